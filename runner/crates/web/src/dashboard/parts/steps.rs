//! The table of a run's steps, with their logs.

use hourhand_admin::json::step_out::{WorkflowStepOut, split_step_log};
use hourhand_admin::operate::steps::retry_or_reschedule_advice;
use hourhand_core::outcome::capped;
use hourhand_store::AttemptLog;
use maud::{Html, html};

use super::attempts::log_box;
use super::markup::table_head;
use super::related::linked_job;
use super::text::{format_count_with_noun, format_micros, time};

/// Bytes of a value or an error that a row shows.
const TEXT_SHOWN: usize = 400;

pub(crate) fn render(steps: &[WorkflowStepOut], logs: &[AttemptLog], now_ms: u64) -> Html {
    html! {
        section #steps {
            h2 { "Steps" }
            @if let Some(advice) = retry_or_reschedule_advice(steps) { p.dim { "Note: " (advice) "." } }
            table.cards {
                (table_head(&["Step", "State", "Started", "Duration", "Attempts", "Value and log"]))
                tbody { @for step in steps { (step_row(step, steps, logs, now_ms)) } }
            }
            (step_logs(steps, logs, None))
        }
    }
}

fn step_row(
    step: &WorkflowStepOut,
    steps: &[WorkflowStepOut],
    logs: &[AttemptLog],
    now_ms: u64,
) -> Html {
    html! {
        tr {
            th scope="row" { span.name { span.dim { (step.number) } " " (step.title()) } }
            td { span.state.(step.state) { (step.state.replace('_', " ")) } }
            td { @if let Some(ms) = step.started_ms { (time(ms, now_ms)) } }
            td.when {
                @if let Some(ms) = step.duration_ms() {
                    @if ms == 0 { "< 1 ms" } @else { (format_micros(ms * 1_000)) }
                } @else if let Some(ms) = step.until_ms {
                    "until " (time(ms, now_ms))
                }
            }
            td data-label="attempts" { (step.attempts) }
            td.long {
                @if let Some(value) = step.value_text() { code { (capped(value, TEXT_SHOWN)) } }
                @for warning in &step.warnings { p.late { "Warning: " (warning) "." } }
                @if let Some(error) = &step.error {
                    p.bad[step.state != "timed_out"] { (capped(error.clone(), TEXT_SHOWN)) }
                }
                @if !step.children.is_empty() {
                    details {
                        summary { (format_count_with_noun(step.children.len() as u64, "child job")) }
                        ul { @for (queue, id) in &step.children { li { (linked_job(queue, id)) } } }
                    }
                }
                (step_logs(steps, logs, Some(step.number)))
            }
        }
    }
}

/// The logs of the step with this number. `None` selects those of the code after the last step.
fn step_logs(steps: &[WorkflowStepOut], logs: &[AttemptLog], number: Option<usize>) -> Html {
    html! {
        @for log in logs.iter().filter(|log| !log.text.is_empty()) {
            @let step_log = split_step_log(steps, &log.text);
            @let step = step_log.and_then(|it| it.step);
            @let text = step_log.map_or(log.text.as_str(), |it| it.text);
            @if step.map(|step| step.number) == number {
                @let title = step.map_or("the code after these steps".into(), WorkflowStepOut::title);
                @let label = format!("Log of {title}, attempt {}", log.attempt);
                details {
                    summary { (label) }
                    (log_box(&label, text))
                }
            }
        }
    }
}
