//! Jobs as text: a row of a list, all details, or the outcome in one line.

use hourhand_admin::json::job_out::{duration_us, finished_us, ms_of_us};
use hourhand_admin::json::step_out::StepOut;
use hourhand_admin::json::waits_out::WaitOut;
use hourhand_admin::operate::steps::advice;
use hourhand_core::job::facts::MAY_HAVE_WORKED;
use hourhand_core::job::{JobView, Key, State};
use hourhand_core::steps::history::event_word;
use hourhand_util::units::rfc3339;

use super::output::{Out, plain};
use super::table::Table;

/// Most characters shown of a payload or a result; `--json` prints all.
const TEXT_SHOWN_MAX: usize = 400;

/// An empty table for jobs.
pub(crate) fn job_table() -> Table {
    Table::new(&["id", "kind", "queue", "state", "attempt", "due", "error"])
}

/// Adds a job to a table of jobs.
pub(crate) fn job_row(table: &mut Table, view: &JobView) {
    table.row([
        view.job.id.to_string(),
        view.job.kind.to_string(),
        view.job.queue.to_string(),
        view.state_word().to_owned(),
        format!("{}/{}", view.attempt, view.max_attempts),
        rfc3339(view.due_ms),
        view.error
            .as_ref()
            .map(|e| format!("{}: {}", e.reason, e.message))
            .unwrap_or_default(),
    ]);
}

/// How a job ended: `completed in 3.1 ms, 0.4 ms late`, `dead: timeout: ... (attempt 5 of 5)`.
pub(crate) fn outcome_line(view: &JobView) -> String {
    let mut line = view.state.to_string();
    if view.state == State::Completed {
        if let Some(us) = duration_us(view) {
            line += &format!(" in {} ms", ms_of_us(us));
        }
        if let Some(us) = view.lateness_us {
            line += &format!(", {} ms late", ms_of_us(us));
        }
        return line;
    }
    if let Some(error) = &view.error {
        line += &format!(": {}: {}", error.reason, plain(&error.message));
    }
    line + &format!(" (attempt {} of {})", view.attempt, view.max_attempts)
}

/// The message of a job's `completed` event, such as a note that its result was not kept.
pub(crate) fn completion_note(view: &JobView) -> Option<&str> {
    view.history
        .last()
        .filter(|event| event.event == "completed")?
        .message
        .as_deref()
}

/// Writes all details of a job. `now_ms` is the store's clock.
pub fn job(out: &mut Out, view: &JobView, waits: &[WaitOut], steps: &[StepOut], now_ms: u64) {
    let job = &view.job;
    let ago = |ms: u64| format!("{} ({})", rfc3339(ms), relative(ms, now_ms));
    let mut fields: Vec<(&str, String)> = vec![
        ("id", job.id.to_string()),
        ("kind", job.kind.to_string()),
        ("queue", job.queue.to_string()),
        ("state", view.state_word().to_owned()),
        ("priority", job.priority.to_string()),
        (
            "attempt",
            format!("{} of {}", view.attempt, view.max_attempts),
        ),
    ];
    if view.crashes > 0 {
        fields.push(("crashes", view.crashes.to_string()));
    }
    fields.push((
        "enqueued",
        format!("{} by {}", ago(job.enqueued_ms), plain(&job.source)),
    ));
    fields.push(("due", ago(view.due_ms)));
    fields.extend(job.deadline_ms().map(|ms| ("deadline", ago(ms))));
    fields.extend(job.expires_ms().map(|ms| ("expires", ago(ms))));
    if let Some(Key::Ordering(key)) = job.key().filter(|_| !view.state.is_finished()) {
        fields.push((
            "order",
            format!(
                "by key {}, so no limit in [fleet.key] applies to this job",
                plain(key)
            ),
        ));
    }
    fields.extend(waits.iter().map(|wait| ("waits for", plain(&wait.message))));
    let times = [
        ("started", view.started_us),
        ("finished", finished_us(view)),
    ];
    fields.extend(
        times
            .into_iter()
            .filter_map(|(name, us)| Some((name, ago(us? / 1_000)))),
    );
    let spans = [
        ("lateness", view.lateness_us),
        ("duration", duration_us(view)),
    ];
    fields.extend(
        spans
            .into_iter()
            .filter_map(|(name, us)| Some((name, format!("{} ms", ms_of_us(us?))))),
    );
    if let Some(ms) = job.timeout_ms {
        fields.push(("timeout", format!("{ms} ms")));
    }
    for (name, text) in [
        ("runner", &view.runner),
        ("handler", &view.handler),
        ("traceparent", &job.traceparent),
    ] {
        fields.extend(text.as_ref().map(|t| (name, plain(t))));
    }
    if let Some(error) = &view.error {
        let at = rfc3339(error.at_us / 1_000);
        let message = plain(&error.message);
        fields.push((
            "error",
            format!(
                "{}: {message} (attempt {} at {at})",
                error.reason, error.attempt
            ),
        ));
    }
    if let count @ 1.. = view.warnings() {
        fields.push(("warnings", format!("{count}: see `hourhand job logs`")));
    }
    for warning in steps.iter().flat_map(|step| &step.warnings) {
        fields.push(("warning", plain(warning)));
    }
    fields.extend(
        view.may_have_worked()
            .then(|| ("note", MAY_HAVE_WORKED.to_owned())),
    );
    fields.extend(
        advice(steps)
            .filter(|_| view.state.is_finished())
            .map(|text| ("note", plain(&text))),
    );
    if let Some(progress) = &view.progress {
        let at = rfc3339(progress.at_us / 1_000);
        let message = plain(&progress.message);
        let said = if message.is_empty() {
            String::new()
        } else {
            format!(": {message}")
        };
        fields.push((
            "progress",
            format!("{} %{said} (at {at})", progress.percent),
        ));
    }
    fields.extend(
        job.shown_meta()
            .map(|(k, v)| ("meta", format!("{}={}", plain(k), plain(v)))),
    );
    fields.push(("payload", bytes_shown(&job.payload)));
    if let Some(result) = &view.result {
        fields.push(("result", bytes_shown(result)));
    }
    out.fields(11, fields);
    if !steps.is_empty() {
        out.line("");
        step_table(steps).print(out, "");
    }
    history(out, view);
}

fn step_table(steps: &[StepOut]) -> Table {
    let mut table = Table::new(&[
        "#", "step", "state", "started", "duration", "attempts", "value",
    ]);
    for step in steps {
        let children = Vec::from_iter(step.children.iter().map(|(_, id)| id.as_str())).join(" ");
        table.row([
            step.number.to_string(),
            step.title(),
            step.state.to_owned(),
            step.started_ms.map(rfc3339).unwrap_or_default(),
            step.duration_ms()
                .map(|ms| format!("{ms} ms"))
                .unwrap_or_default(),
            step.attempts.to_string(),
            bytes_shown(
                step.error
                    .as_ref()
                    .or(step.value_text().as_ref())
                    .unwrap_or(&children)
                    .as_bytes(),
            ),
        ]);
    }
    table
}

fn history(out: &mut Out, view: &JobView) {
    if view.history.is_empty() {
        return;
    }
    let mut table = Table::new(&["at", "event", "attempt", "runner", "handler", "why"]);
    for event in &view.history {
        let why = match (event.reason, &event.message) {
            (Some(reason), Some(message)) => format!("{reason}: {message}"),
            (Some(reason), None) => reason.to_string(),
            (None, message) => message.clone().unwrap_or_default(),
        };
        table.row([
            rfc3339(event.at_us / 1_000),
            event_word(event).to_owned(),
            event.attempt.to_string(),
            event.runner.clone().unwrap_or_default(),
            event.handler.clone().unwrap_or_default(),
            why,
        ]);
    }
    out.line("");
    table.print(out, "");
}

/// Bytes as text, cut after [`TEXT_SHOWN_MAX`] characters.
pub(crate) fn bytes_shown(bytes: &[u8]) -> String {
    let count = bytes.len();
    match std::str::from_utf8(bytes) {
        Err(_) => format!("({count} bytes that are not text: --json prints them)"),
        Ok(text) => match text.char_indices().nth(TEXT_SHOWN_MAX) {
            Some((end, _)) => format!(
                "{}... ({count} bytes: --json prints all)",
                plain(&text[..end])
            ),
            None => plain(text),
        },
    }
}

/// The distance of `ms` from `now_ms` in its largest unit: `in 3m`, `2h ago`, `now`.
pub(crate) fn relative(ms: u64, now_ms: u64) -> String {
    let distance = ms.abs_diff(now_ms) / 1_000;
    let (number, unit) = match distance {
        0 => return "now".to_owned(),
        1..60 => (distance, "s"),
        60..3_600 => (distance / 60, "m"),
        3_600..86_400 => (distance / 3_600, "h"),
        _ => (distance / 86_400, "d"),
    };
    if ms > now_ms {
        format!("in {number}{unit}")
    } else {
        format!("{number}{unit} ago")
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hourhand_core::effects::ProgressSeen;
    use hourhand_fleet::samples::sample;

    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn everything_about_a_job_is_shown() {
        let (mut out, captured) = captured(false, None);
        let mut view = sample();
        view.job.payload = Bytes::from_static(b"{\"a\": \"\x1b[2J\"}");
        view.result = Some(Bytes::from_static(b"\xff"));
        view.progress = Some(ProgressSeen {
            percent: 40,
            message: "2 of 5\n".to_owned(),
            attempt: 2,
            at_us: 1_796_115_601_002_000,
        });
        let waits = [WaitOut {
            reason: hourhand_fleet::delay::Delay::NoRunner,
            message: "a runner: none is live".to_owned(),
        }];
        job(&mut out, &view, &waits, &[], view.due_ms + 60_000);
        let text = captured.text();
        for part in [
            "id          order 7\n",
            "attempt     2 of 2\n",
            "crashes     1\n",
            " by cli:me@here\n",
            "due         2026-12-01T09:00:01.000Z (1m ago)\nwaits for   a runner: none is live\n",
            "lateness    1.234 ms\n",
            "duration    2.066 ms\n",
            "error       panic: bad id 7 (attempt 2 at 2026-12-01T09:00:01.003Z)\n",
            "progress    40 %: 2 of 5\\n (at 2026-12-01T09:00:01.002Z)\n",
            "meta        b=1\nmeta        a=2\n",
            "payload     {\"a\": \"\\u{1b}[2J\"}\n",
            "result      (1 bytes that are not text: --json prints them)\n",
            "AT                        EVENT     ATTEMPT",
        ] {
            assert!(text.contains(part), "{part:?} is missing in:\n{text}");
        }
    }

    #[test]
    fn an_outcome_is_one_line() {
        let mut view = sample();
        assert_eq!(
            outcome_line(&view),
            "dead: panic: bad id 7 (attempt 2 of 2)"
        );
        (view.state, view.error) = (State::Completed, None);
        assert_eq!(outcome_line(&view), "completed in 2.066 ms, 1.234 ms late");
        view.state = State::Cancelled;
        assert_eq!(outcome_line(&view), "cancelled (attempt 2 of 2)");
    }

    #[test]
    fn distances_are_shown_in_their_largest_unit() {
        for (ms, text) in [
            (1_000_000_999, "now"),
            (1_000_059_000, "in 59s"),
            (999_940_000, "1m ago"),
            (1_007_200_000, "in 2h"),
            (827_200_000, "2d ago"),
        ] {
            assert_eq!(relative(ms, 1_000_000_000), text);
        }
    }
}
