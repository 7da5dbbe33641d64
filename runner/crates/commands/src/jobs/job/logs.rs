//! `job logs`: prints the logs of a job's attempts, and follows them while the job runs.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_admin::json::job_out::LogOut;
use hourhand_admin::json::step_out::{StepOut, of_log};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::find::find;
use hourhand_admin::operate::follow::find_same;
use hourhand_admin::operate::steps::steps_of;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::{AttemptLog, JobRef, Store, StoreError};
use hourhand_util::terminal::escaped;

use crate::context::Context;
use crate::jobs::listing;
use crate::jobs::outage::Outage;
use crate::print::output::Out;

/// The pause between two reads.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How many of the last printed bytes are searched for in a log that has since been truncated in the middle.
const ANCHOR_BYTES: usize = 256;

/// Prints the logs of a job. With `follow`, goes on until the job has finished.
pub(super) async fn run(
    context: &mut Context,
    queue: Option<&Name>,
    id: &JobId,
    follow: bool,
) -> Result<ExitCode, ActionError> {
    let store = context.store()?;
    let view = find(&*store, queue, id).await?;
    let place = JobRef {
        queue: view.job.queue.clone(),
        id: id.clone(),
    };
    if follow {
        return self::follow(context, &*store, &place).await;
    }
    let logs = store.logs(&place).await?;
    let steps = steps_of(&*store, &view).await?;
    if context.out.json() {
        let items: Vec<LogOut<'_>> = logs
            .iter()
            .map(|log| LogOut::new(log, &log.text, &steps))
            .collect();
        listing::whole(context, items);
        return Ok(ExitCode::Done);
    }
    let several = logs.len() > 1 || !steps.is_empty();
    let mut printer = Printer {
        steps,
        ..Printer::default()
    };
    for log in &logs {
        printer.print(&mut context.out, log, several);
    }
    Ok(ExitCode::Done)
}

async fn follow(
    context: &mut Context,
    store: &dyn Store,
    place: &JobRef,
) -> Result<ExitCode, ActionError> {
    let mut printer = Printer::default();
    let mut outage = Outage::default();
    let mut seen = store
        .find(Some(&place.queue), &place.id)
        .await?
        .into_iter()
        .next();
    loop {
        if let Some((view, logs)) = outage.bridge(look(store, place, seen.as_ref()).await)? {
            // Steps can be large, so only a new log is a reason to read them.
            if logs
                .iter()
                .any(|log| !printer.seen.contains_key(&(log.life, log.attempt)))
                && let Some(view) = &view
                && let Ok(Some(now)) = find_same(store, view).await
            {
                printer.steps = steps_of(store, &now).await.unwrap_or_default();
            }
            for log in &logs {
                if context.out.json() {
                    if let Some(new) = printer.news(log) {
                        context.out.value(&LogOut::new(log, &new, &printer.steps));
                    }
                } else {
                    printer.print(&mut context.out, log, true);
                }
            }
            context.out.flush();
            if view.as_ref().is_none_or(|view| view.state.is_finished()) {
                return Ok(ExitCode::Done);
            }
            seen = view;
        }
        if context.out.is_closed() {
            return Ok(ExitCode::Done);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Reads the `seen` job again, and then its logs. In this order, the logs of a finished job include its last lines.
async fn look(
    store: &dyn Store,
    place: &JobRef,
    seen: Option<&JobView>,
) -> Result<(Option<JobView>, Vec<AttemptLog>), StoreError> {
    let view = match seen {
        Some(seen) => find_same(store, seen).await?,
        None => None,
    };
    // If a newer job has taken the id, this job has another id now.
    let id = view
        .as_ref()
        .map_or_else(|| place.id.clone(), |view| view.job.id.clone());
    let logs = store
        .logs(&JobRef {
            queue: place.queue.clone(),
            id,
        })
        .await?;
    Ok((view, logs))
}

/// Prints logs, and remembers the printed text of each life and attempt. Each `job retry` starts a new life.
#[derive(Debug, Default)]
struct Printer {
    steps: Vec<StepOut>,
    seen: BTreeMap<(u32, u32), String>,
    last: Option<(u32, u32)>,
    /// Whether the printed text does not end with a line end.
    in_line: bool,
}

impl Printer {
    /// Prints the new part of a log, with a heading when the attempt changes.
    fn print(&mut self, out: &mut Out, log: &AttemptLog, headings: bool) {
        let Some(new) = self.news(log) else { return };
        let of_step = of_log(&self.steps, &log.text);
        if self.last != Some((log.life, log.attempt)) {
            if self.in_line {
                out.line("");
            }
            if let Some((number, step, _)) = of_step {
                let title =
                    step.map_or_else(|| format!("after step {}", number - 1), StepOut::title);
                out.line(&format!("== {title}, attempt {} ==", log.attempt));
            } else if headings {
                let retried = if log.life > 1 {
                    ", after job retry"
                } else {
                    ""
                };
                out.line(&format!("== attempt {}{retried} ==", log.attempt));
            }
            self.last = Some((log.life, log.attempt));
        }
        let new = of_step
            .filter(|_| new == log.text)
            .map_or(&*new, |(.., text)| text);
        out.bytes(escaped(new).as_bytes());
        self.in_line = !new.ends_with('\n');
    }

    /// The new part of a log; `None` without any.
    fn news(&mut self, log: &AttemptLog) -> Option<String> {
        let seen = self.seen.entry((log.life, log.attempt)).or_default();
        let new = news(seen, &log.text);
        if !new.is_empty() {
            seen.clone_from(&log.text);
        }
        (!new.is_empty()).then_some(new)
    }
}

/// The part of `text` that is not in `seen`. If the log was truncated in the middle, that is the text after the end of `seen`.
/// If that end was truncated too, returns `[...]` and everything from the first difference on.
fn news(seen: &str, text: &str) -> String {
    if let Some(new) = text.strip_prefix(seen) {
        return new.to_owned();
    }
    let mut start = seen.len().saturating_sub(ANCHOR_BYTES);
    while !seen.is_char_boundary(start) {
        start += 1;
    }
    if let Some(at) = text.rfind(&seen[start..]).filter(|_| start < seen.len()) {
        return text[at + (seen.len() - start)..].to_owned();
    }
    let same = seen
        .char_indices()
        .zip(text.chars())
        .find(|((_, a), b)| a != b);
    let at = same.map_or(0, |((at, _), _)| at);
    format!("\n[...]\n{}", &text[at..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn only_what_is_new_is_printed() {
        assert_eq!(news("", "a\n"), "a\n");
        assert_eq!(news("a\n", "a\nb\n"), "b\n");
        assert_eq!(news("a\n", "a\n"), "");
        let old = format!("head {}", "x".repeat(1_000) + "éend");
        let new = format!(
            "head ... 700 bytes cut ... {} more",
            &old[old.len() - 300..]
        );
        assert_eq!(news(&old, &new), " more", "the middle was cut");
        assert_eq!(
            news("head old", "head ... cut ... new"),
            "\n[...]\n... cut ... new",
            "the end was cut too"
        );
    }

    #[test]
    fn a_pipe_gets_no_character_that_reverses_text() {
        let (mut out, captured) = captured(false, None);
        let log = AttemptLog {
            attempt: 1,
            text: "a\u{202e}b".to_owned(),
            life: 1,
        };

        Printer::default().print(&mut out, &log, false);
        out.flush();
        assert_eq!(captured.text(), "a\\u{202e}b");
    }

    #[test]
    fn attempts_get_headings_and_start_on_their_own_line() {
        let (mut out, captured) = captured(false, None);
        let mut printer = Printer::default();
        let log = |life, attempt, text: &str| AttemptLog {
            attempt,
            text: text.to_owned(),
            life,
        };
        for log in [
            log(1, 1, "a"),
            log(1, 1, "ab"),
            log(1, 1, "ab"),
            log(1, 2, "c\n"),
            log(1, 2, "c\nd\n"),
            log(2, 1, "a"),
        ] {
            printer.print(&mut out, &log, true);
        }
        out.flush();
        assert_eq!(
            captured.text(),
            "== attempt 1 ==\nab\n== attempt 2 ==\nc\nd\n== attempt 1, after job retry ==\na"
        );
    }
}
