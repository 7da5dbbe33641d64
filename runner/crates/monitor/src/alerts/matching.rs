//! Matches a stored alert with the problems of a verdict.

use std::time::Duration;

use hourhand_fleet::delay::Delay;
use hourhand_fleet::open_alert::{Open, Subject};

use crate::verdict::{Problem, State};

/// Whether this problem keeps the alert with this key open.
///
/// The key of a shared alert names no queue, kind or file. Its members are not stored, so each
/// problem of its sort counts.
pub(super) fn is_about(key: &str, alert: &Open, problem: &Problem, alert_after: Duration) -> bool {
    let is_shared = alert.alert != Subject::Store && key.matches('/').count() == 1;
    let has_same_target = is_shared || alert.queue == problem.queue && alert.name == problem.name;
    let has_same_cause = alert.cause.as_deref() == Some(problem.cause.as_str());

    match alert.alert {
        Subject::Claims => problem.cause == Delay::FailingClaims,
        Subject::Overdue | Subject::Outbox if problem.age < Some(alert_after / 2) => false,
        Subject::Overdue if alert.cause.is_none() => {
            problem.is_overdue() && (problem.is_urgent() || !alert.urgent)
        }
        Subject::Overdue | Subject::Outbox => {
            has_same_target && (has_same_cause || !is_shared && problem.state == State::Late)
        }
        _ => has_same_target && has_same_cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::message::{Context, Message};
    use crate::scene::late_by;

    #[test]
    fn a_shared_alert_lasts_while_any_problem_of_its_sort_does() {
        let late = Problem {
            cause: Delay::NoHandler,
            ..late_by(60_000).remove(0)
        };
        let paused = Problem {
            state: State::Held,
            cause: Delay::PausedQueue,
            ..late.clone()
        };
        let differs = Problem {
            state: State::Broken,
            cause: Delay::Versions,
            ..late.clone()
        };
        for (key, subject, cause, urgent, expected) in [
            (
                "s/more-queues",
                Subject::Overdue,
                None,
                true,
                [true, false, false],
            ),
            (
                "s/more-queues",
                Subject::Overdue,
                None,
                false,
                [true, true, false],
            ),
            (
                "s/runners",
                Subject::Overdue,
                Some(Delay::NoRunner),
                true,
                [false; 3],
            ),
            (
                "s/overdue/other",
                Subject::Overdue,
                Some(Delay::NoHandler),
                true,
                [false; 3],
            ),
            (
                "s/versions",
                Subject::Versions,
                Some(Delay::Versions),
                false,
                [false, false, true],
            ),
        ] {
            let message = Message::new(subject, key.to_owned(), String::new(), &Context::default());
            let open = Message::to_open(&Message {
                cause,
                urgent,
                name: Some("other".to_owned()),
                ..message
            });
            let found = [&late, &paused, &differs]
                .map(|problem| is_about(key, &open, problem, Duration::from_secs(30)));
            assert_eq!(found, expected, "{key}");
        }
    }
}
