//! `job logs`: prints the logs of a job's attempts, and follows them while the job runs.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_admin::json::job_out::AttemptLogOut;
use hourhand_admin::json::step_out::{StepLogText, WorkflowStepOut, split_step_log};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::find::find_job;
use hourhand_admin::operate::follow::reread_job;
use hourhand_admin::operate::steps::read_steps;
use hourhand_core::job::JobView;
use hourhand_store::{AttemptLog, JobRef, Store, StoreError};
use hourhand_util::terminal::escaped;

use super::SingleJobArgs;
use crate::context::CommandContext;
use crate::jobs::listing;
use crate::jobs::outage::StoreOutageTracker;
use crate::print::output::{StdoutPrinter, escape_line};

/// The pause between two reads.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How many of the last printed bytes are searched for in a log that has since been truncated in the middle.
const ANCHOR_BYTES: usize = 256;

/// Prints the logs of a job. With `follow`, goes on until the job has finished.
pub(super) async fn run(
    context: &mut CommandContext,
    job: &SingleJobArgs,
    follow: bool,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let SingleJobArgs { id, queue } = &job.resolve(&*store).await?;
    let view = find_job(&*store, queue.as_ref(), id).await?;
    let job_ref = JobRef {
        queue: view.job.queue.clone(),
        id: id.clone(),
    };
    if follow {
        return follow_logs(context, &*store, &job_ref).await;
    }

    let logs = store.logs(&job_ref).await?;
    let steps = read_steps(&*store, &view).await?;
    if context.out.is_json() {
        let items: Vec<AttemptLogOut<'_>> = logs
            .iter()
            .map(|log| AttemptLogOut::new(log, &log.text, &steps))
            .collect();
        listing::print_json_list(context, items);
        return Ok(ExitCode::Done);
    }

    let with_headings = logs.len() > 1 || !steps.is_empty();
    let mut printer = JobLogPrinter {
        steps,
        ..JobLogPrinter::default()
    };
    for log in &logs {
        printer.print(&mut context.out, log, with_headings);
    }
    Ok(ExitCode::Done)
}

/// Polls and prints the logs until the job has finished, or stdout is closed.
async fn follow_logs(
    context: &mut CommandContext,
    store: &dyn Store,
    job_ref: &JobRef,
) -> Result<ExitCode, ActionError> {
    let mut printer = JobLogPrinter::default();
    let mut outage = StoreOutageTracker::default();
    let mut last_view = store
        .find(Some(&job_ref.queue), &job_ref.id)
        .await?
        .into_iter()
        .next();

    loop {
        if let Some((view, logs)) =
            outage.tolerate(read_job_and_logs(store, job_ref, last_view.as_ref()).await)?
        {
            // Steps can be large, so only a new log is a reason to read them.
            let has_new_log = logs
                .iter()
                .any(|log| !printer.printed.contains_key(&(log.life, log.attempt)));
            if has_new_log
                && let Some(view) = &view
                && let Ok(Some(current)) = reread_job(store, view).await
            {
                printer.steps = read_steps(store, &current).await.unwrap_or_default();
            }

            for log in &logs {
                if context.out.is_json() {
                    if let Some(new) = printer.take_unprinted(log) {
                        context
                            .out
                            .json_line(&AttemptLogOut::new(log, &new, &printer.steps));
                    }
                } else {
                    printer.print(&mut context.out, log, true);
                }
            }
            context.out.flush();

            if view.as_ref().is_none_or(|view| view.state.is_finished()) {
                return Ok(ExitCode::Done);
            }
            last_view = view;
        }

        if context.out.is_closed() {
            return Ok(ExitCode::Done);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the job again, and then its logs. In this order, the logs of a finished job include its last lines.
async fn read_job_and_logs(
    store: &dyn Store,
    job_ref: &JobRef,
    last_view: Option<&JobView>,
) -> Result<(Option<JobView>, Vec<AttemptLog>), StoreError> {
    let view = match last_view {
        Some(last_view) => reread_job(store, last_view).await?,
        None => None,
    };

    // If a newer job has taken the id, this job has another id now.
    let mut current_ref = job_ref.clone();
    if let Some(view) = &view {
        current_ref.id = view.job.id.clone();
    }

    let logs = store.logs(&current_ref).await?;
    Ok((view, logs))
}

/// Prints logs, and remembers the printed text of each life and attempt. Each `job retry` starts a new life.
#[derive(Debug, Default)]
struct JobLogPrinter {
    steps: Vec<WorkflowStepOut>,
    printed: BTreeMap<(u32, u32), String>,
    last_attempt: Option<(u32, u32)>,
    /// Whether the printed text does not end with a line end.
    is_mid_line: bool,
}

impl JobLogPrinter {
    /// Prints the new part of a log, with a heading when the attempt changes.
    fn print(&mut self, out: &mut StdoutPrinter, log: &AttemptLog, headings: bool) {
        let Some(new) = self.take_unprinted(log) else {
            return;
        };
        let step_log = split_step_log(&self.steps, &log.text);

        if self.last_attempt != Some((log.life, log.attempt)) {
            if self.is_mid_line {
                out.line("");
            }
            if let Some(StepLogText { number, step, .. }) = step_log {
                let title = match step {
                    Some(step) => escape_line(&step.title()),
                    None => format!("after step {}", number - 1),
                };
                out.line(&format!("== {title}, attempt {} ==", log.attempt));
            } else if headings {
                let retried = if log.life > 1 {
                    ", after job retry"
                } else {
                    ""
                };
                out.line(&format!("== attempt {}{retried} ==", log.attempt));
            }
            self.last_attempt = Some((log.life, log.attempt));
        }

        let new = match step_log {
            Some(step_log) if new == log.text => step_log.text,
            _ => &new,
        };
        out.bytes(escaped(new).as_bytes());
        self.is_mid_line = !new.ends_with('\n');
    }

    /// Returns the new part of a log, if any, and records the log as printed.
    fn take_unprinted(&mut self, log: &AttemptLog) -> Option<String> {
        let printed = self.printed.entry((log.life, log.attempt)).or_default();
        let new = unseen_text(printed, &log.text);
        if new.is_empty() {
            return None;
        }

        printed.clone_from(&log.text);
        Some(new)
    }
}

/// The part of `text` that is not in `seen`. If the log was truncated in the middle, that is the text after the end of `seen`.
/// If that end was truncated too, returns `[...]` and everything from the first difference on.
fn unseen_text(seen: &str, text: &str) -> String {
    if let Some(new) = text.strip_prefix(seen) {
        return new.to_owned();
    }

    let mut start = seen.len().saturating_sub(ANCHOR_BYTES);
    while !seen.is_char_boundary(start) {
        start += 1;
    }
    let anchor = &seen[start..];
    if !anchor.is_empty()
        && let Some(at) = text.rfind(anchor)
    {
        return text[at + anchor.len()..].to_owned();
    }

    let first_difference = seen
        .char_indices()
        .zip(text.chars())
        .find(|((_, a), b)| a != b);
    let at = first_difference.map_or(0, |((at, _), _)| at);
    format!("\n[...]\n{}", &text[at..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn only_new_log_text_is_printed() {
        assert_eq!(unseen_text("", "a\n"), "a\n");
        assert_eq!(unseen_text("a\n", "a\nb\n"), "b\n");
        assert_eq!(unseen_text("a\n", "a\n"), "");
        let old = format!("head {}", "x".repeat(1_000) + "éend");
        let new = format!(
            "head ... 700 bytes cut ... {} more",
            &old[old.len() - 300..]
        );
        assert_eq!(unseen_text(&old, &new), " more", "the middle was cut");
        assert_eq!(
            unseen_text("head old", "head ... cut ... new"),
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

        JobLogPrinter::default().print(&mut out, &log, false);
        out.flush();
        assert_eq!(captured.text(), "a\\u{202e}b");
    }

    #[test]
    fn attempts_get_headings_and_start_on_their_own_line() {
        let (mut out, captured) = captured(false, None);
        let mut printer = JobLogPrinter::default();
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
