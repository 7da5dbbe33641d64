//! Jobs as text: a row of a list, all details, or the outcome in one line.

use hourhand_admin::json::job_out::{duration_us, finished_us, micros_to_millis};
use hourhand_admin::json::step_out::WorkflowStepOut;
use hourhand_admin::json::waits_out::WaitReasonOut;
use hourhand_admin::operate::steps::retry_or_reschedule_advice;
use hourhand_core::call_stack;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::job::facts::MAY_HAVE_WORKED;
use hourhand_core::job::{ConcurrencyKey, JobState, JobView, Mark};
use hourhand_util::units::rfc3339;

use super::output::{StdoutPrinter, escape_line};
use super::table::TextTable;

/// Maximum number of characters shown of a payload or a result; `--json` prints all.
const TEXT_SHOWN_MAX: usize = 400;

/// An empty table for jobs.
pub(crate) fn job_table() -> TextTable {
    TextTable::new(&["id", "kind", "queue", "state", "attempt", "due", "error"])
}

/// Adds a job to a table of jobs.
pub(crate) fn add_job_row(table: &mut TextTable, view: &JobView) {
    table.add_row([
        view.job.id.to_string(),
        view.job.kind.to_string(),
        view.job.queue.to_string(),
        view.state_word().to_owned(),
        view.attempts_text("/"),
        rfc3339(view.due_ms),
        view.error
            .as_ref()
            .map(|e| format!("{}: {}", e.reason, call_stack::strip(&e.message)))
            .unwrap_or_default(),
    ]);
}

/// How a job ended: `completed in 3.1 ms, 0.4 ms late`, `dead: timeout: ... (attempt 5 of 5)`.
pub(crate) fn outcome_line(view: &JobView) -> String {
    let mut line = view.state.to_string();
    if view.state == JobState::Completed {
        if let Some(us) = duration_us(view) {
            line += &format!(" in {} ms", micros_to_millis(us));
        }
        if let Some(us) = view.lateness_us {
            line += &format!(", {} ms late", micros_to_millis(us));
        }
        return line;
    }

    if let Some(error) = &view.error {
        line += &format!(
            ": {}: {}",
            error.reason,
            escape_line(call_stack::strip(&error.message))
        );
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
pub fn print_job_details(
    out: &mut StdoutPrinter,
    view: &JobView,
    waits: &[WaitReasonOut],
    steps: &[WorkflowStepOut],
    now_ms: u64,
) {
    let mut fields = summary_fields(view);
    fields.extend(timing_fields(view, waits, now_ms));
    if let Some(usage) = view.cpu {
        fields.push(("cpu", describe_cpu_usage(usage)));
    }
    fields.extend(attempt_fields(view, steps));
    fields.extend(data_fields(view));
    out.fields(11, fields);

    if !steps.is_empty() {
        out.line("");
        step_table(steps).print(out, "");
    }
    print_history(out, view);
}

/// The label and value of each line of a job's details.
type JobDetailFields = Vec<(&'static str, String)>;

fn summary_fields(view: &JobView) -> JobDetailFields {
    let job = &view.job;
    let mut fields = vec![
        ("id", escape_line(job.id.as_str())),
        ("kind", job.kind.to_string()),
        ("queue", job.queue.to_string()),
        ("state", view.state_word().to_owned()),
        ("priority", job.priority.to_string()),
        ("attempt", view.attempts_text(" of ")),
    ];
    if view.crashes > 0 {
        fields.push(("crashes", view.crashes.to_string()));
    }
    fields
}

fn timing_fields(view: &JobView, waits: &[WaitReasonOut], now_ms: u64) -> JobDetailFields {
    let job = &view.job;
    let timestamp = |ms: u64| format!("{} ({})", rfc3339(ms), relative_time(ms, now_ms));
    let duration = |us: u64| format!("{} ms", micros_to_millis(us));

    let enqueued = format!(
        "{} by {}",
        timestamp(job.enqueued_ms),
        escape_line(&job.source)
    );
    let mut fields = vec![("enqueued", enqueued), ("due", timestamp(view.due_ms))];
    fields.extend(job.deadline_ms().map(|ms| ("deadline", timestamp(ms))));
    fields.extend(job.expires_ms().map(|ms| ("expires", timestamp(ms))));

    if let Some(ConcurrencyKey::Ordering(key)) = job.key()
        && !view.state.is_finished()
    {
        fields.push((
            "order",
            format!(
                "by key {}, so no limit in [fleet.key] applies to this job",
                escape_line(key)
            ),
        ));
    }
    fields.extend(
        waits
            .iter()
            .map(|wait| ("waits for", escape_line(&wait.message))),
    );

    if let Some(us) = view.started_us {
        fields.push(("started", timestamp(us / 1_000)));
    }
    if let Some(us) = finished_us(view) {
        fields.push(("finished", timestamp(us / 1_000)));
    }
    fields.extend(view.kept_until_ms.map(|ms| ("kept until", timestamp(ms))));
    if let Some(us) = view.lateness_us {
        fields.push(("lateness", duration(us)));
    }
    if let Some(us) = duration_us(view) {
        fields.push(("duration", duration(us)));
    }
    if let Some(ms) = job.timeout_ms {
        fields.push(("timeout", format!("{ms} ms")));
    }
    fields
}

/// The call stack in a failure's message, one call on each line.
pub fn stack_fields(message: &str) -> Vec<(&'static str, String)> {
    let labels = std::iter::once("stack").chain(std::iter::repeat(""));
    labels
        .zip(call_stack::calls(message).map(escape_line))
        .collect()
}

/// Where the job ran, with its error, warnings and progress.
fn attempt_fields(view: &JobView, steps: &[WorkflowStepOut]) -> JobDetailFields {
    let mut fields = Vec::new();
    for (name, text) in [
        ("runner", &view.runner),
        ("handler", &view.handler),
        ("traceparent", &view.job.traceparent),
    ] {
        if let Some(text) = text {
            fields.push((name, escape_line(text)));
        }
    }

    if let Some(error) = &view.error {
        let at = rfc3339(error.at_us / 1_000);
        let message = escape_line(call_stack::strip(&error.message));
        fields.push((
            "error",
            format!(
                "{}: {message} (attempt {} at {at})",
                error.reason, error.attempt
            ),
        ));
        fields.extend(stack_fields(&error.message));
    }
    if let count @ 1.. = view.warnings() {
        fields.push(("warnings", format!("{count}: see `hourhand job logs`")));
    }
    for warning in steps.iter().flat_map(|step| &step.warnings) {
        fields.push(("warning", escape_line(warning)));
    }

    if view.marks.has(Mark::Cancelling) {
        let text = "it was cancelled, and a runner checks its receipt first";
        fields.push(("note", text.to_owned()));
    } else if view.marks.has(Mark::Dying) {
        let text = "it becomes a dead letter, unless a runner finds its receipt";
        fields.push(("note", text.to_owned()));
    }
    if view.may_have_worked() {
        fields.push(("note", MAY_HAVE_WORKED.to_owned()));
    }
    if let Some(text) = retry_or_reschedule_advice(steps)
        && view.state.is_finished()
    {
        fields.push(("note", escape_line(&text)));
    }

    if let Some(progress) = &view.progress {
        let at = rfc3339(progress.at_us / 1_000);
        let message = escape_line(&progress.message);
        let suffix = if message.is_empty() {
            String::new()
        } else {
            format!(": {message}")
        };
        fields.push((
            "progress",
            format!("{} %{suffix} (at {at})", progress.percent),
        ));
    }
    fields
}

fn data_fields(view: &JobView) -> JobDetailFields {
    let mut fields = Vec::new();
    for (key, value) in view.job.shown_meta() {
        fields.push((
            "meta",
            format!("{}={}", escape_line(key), escape_line(value)),
        ));
    }
    fields.push(("payload", preview_bytes(&view.job.payload)));
    if let Some(result) = &view.result {
        fields.push(("result", preview_bytes(result)));
    }
    fields
}

fn step_table(steps: &[WorkflowStepOut]) -> TextTable {
    let mut table = TextTable::new(&[
        "#", "step", "state", "started", "duration", "attempts", "value",
    ]);
    for step in steps {
        let children = Vec::from_iter(step.children.iter().map(|(_, id)| id.as_str())).join(" ");
        let value = step.value_text();
        let result = step.error.as_ref().or(value.as_ref()).unwrap_or(&children);

        table.add_row([
            step.number.to_string(),
            step.title(),
            step.state.to_owned(),
            step.started_ms.map(rfc3339).unwrap_or_default(),
            step.duration_ms()
                .map(|ms| format!("{ms} ms"))
                .unwrap_or_default(),
            step.attempts.to_string(),
            preview_bytes(result.as_bytes()),
        ]);
    }
    table
}

/// The text after the label `cpu`: `1.2 ms, waited 0.3 ms for a core`.
pub(crate) fn describe_cpu_usage(usage: CpuUsage) -> String {
    let cpu_ms = micros_to_millis(usage.cpu_us);
    let wait_ms = micros_to_millis(usage.core_wait_us);
    format!("{cpu_ms} ms, waited {wait_ms} ms for a core")
}

fn print_history(out: &mut StdoutPrinter, view: &JobView) {
    if view.history.is_empty() {
        return;
    }

    let mut table = TextTable::new(&["at", "event", "attempt", "runner", "handler", "why"]);
    for event in &view.history {
        let details = match (
            event.reason,
            event.message.as_deref().map(call_stack::strip),
        ) {
            (Some(reason), Some(message)) => format!("{reason}: {message}"),
            (Some(reason), None) => reason.to_string(),
            (None, None) => match event.cpu {
                Some(usage) => format!("cpu {}", describe_cpu_usage(usage)),
                None => String::new(),
            },
            (None, Some(message)) => message.to_owned(),
        };
        table.add_row([
            rfc3339(event.at_us / 1_000),
            event.event.clone(),
            event.attempt.to_string(),
            event.runner.clone().unwrap_or_default(),
            event.handler.clone().unwrap_or_default(),
            details,
        ]);
    }
    out.line("");
    table.print(out, "");
}

/// Bytes as text, cut after [`TEXT_SHOWN_MAX`] characters.
pub(crate) fn preview_bytes(bytes: &[u8]) -> String {
    let count = bytes.len();
    match std::str::from_utf8(bytes) {
        Err(_) => format!("({count} bytes that are not text: --json prints them)"),
        Ok(text) => match text.char_indices().nth(TEXT_SHOWN_MAX) {
            Some((end, _)) => format!(
                "{}... ({count} bytes: --json prints all)",
                escape_line(&text[..end])
            ),
            None => escape_line(text),
        },
    }
}

/// The distance of `ms` from `now_ms` in its largest unit: `in 3m`, `2h ago`, `now`.
pub(crate) fn relative_time(ms: u64, now_ms: u64) -> String {
    let seconds = ms.abs_diff(now_ms) / 1_000;
    let (number, unit) = match seconds {
        0 => return "now".to_owned(),
        1..60 => (seconds, "s"),
        60..3_600 => (seconds / 60, "m"),
        3_600..86_400 => (seconds / 3_600, "h"),
        _ => (seconds / 86_400, "d"),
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
    use hourhand_core::effects::StoredProgress;
    use hourhand_fleet::samples::dead_job;

    use super::*;
    use crate::print::output::tests::captured;

    #[test]
    fn everything_about_a_job_is_shown() {
        let (mut out, captured) = captured(false, None);
        let mut view = dead_job();
        view.job.payload = Bytes::from_static(b"{\"a\": \"\x1b[2J\"}");
        view.result = Some(Bytes::from_static(b"\xff"));
        view.progress = Some(StoredProgress {
            percent: 40,
            message: "2 of 5\n".to_owned(),
            attempt: 2,
            at_us: 1_796_115_601_002_000,
        });
        let waits = [WaitReasonOut {
            reason: hourhand_fleet::delay::ProblemCause::NoRunner,
            message: "a runner: none is live".to_owned(),
        }];
        let usage = CpuUsage {
            cpu_us: 1_200,
            core_wait_us: 300,
        };
        view.cpu = Some(usage);
        print_job_details(&mut out, &view, &waits, &[], view.due_ms + 60_000);
        let text = captured.text();
        for part in [
            "id          order 7\n",
            "attempt     2 of 2\n",
            "crashes     1\n",
            " by cli:me@here\n",
            "due         2026-12-01T09:00:01.000Z (1m ago)\nwaits for   a runner: none is live\n",
            "lateness    1.234 ms\n",
            "duration    2.066 ms\n",
            "cpu         1.2 ms, waited 0.3 ms for a core\n",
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
        let mut view = dead_job();
        assert_eq!(
            outcome_line(&view),
            "dead: panic: bad id 7 (attempt 2 of 2)"
        );
        view.state = JobState::Completed;
        view.error = None;
        assert_eq!(outcome_line(&view), "completed in 2.066 ms, 1.234 ms late");
        view.state = JobState::Cancelled;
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
            assert_eq!(relative_time(ms, 1_000_000_000), text);
        }
    }
}
