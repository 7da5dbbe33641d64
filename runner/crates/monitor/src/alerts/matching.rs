//! Matches a stored alert with the problems of a verdict.

use std::time::Duration;

use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::{AlertCategory, OpenAlert};

use crate::verdict::{FleetProblem, FleetProblemCategory};

/// Whether this problem keeps the alert with this key open.
///
/// The key of a shared alert names no queue, kind or file. Its members are not stored, so each
/// problem of its sort counts.
pub(super) fn alert_covers_problem(
    key: &str,
    alert: &OpenAlert,
    problem: &FleetProblem,
    alert_after: Duration,
) -> bool {
    let is_shared = alert.alert != AlertCategory::Store && key.matches('/').count() == 1;
    let has_same_target = is_shared || alert.queue == problem.queue && alert.name == problem.name;
    let has_same_cause = alert.cause.as_deref() == Some(problem.cause.as_str());

    match alert.alert {
        AlertCategory::Claims => problem.cause == ProblemCause::FailingClaims,
        AlertCategory::Overdue | AlertCategory::Outbox if problem.age < Some(alert_after / 2) => {
            false
        }
        AlertCategory::Overdue if alert.cause.is_none() => {
            problem.is_overdue() && (problem.is_urgent() || !alert.urgent)
        }
        AlertCategory::Overdue | AlertCategory::Outbox => {
            has_same_target
                && (has_same_cause || !is_shared && problem.state == FleetProblemCategory::Late)
        }
        _ => has_same_target && has_same_cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alerts::message::{AlertMessage, CommonAlertFields};
    use crate::snapshot_builder::problems_of_late_job;

    #[test]
    fn a_shared_alert_lasts_while_any_problem_of_its_sort_does() {
        let late = FleetProblem {
            cause: ProblemCause::NoHandler,
            ..problems_of_late_job(60_000).remove(0)
        };
        let paused = FleetProblem {
            state: FleetProblemCategory::Held,
            cause: ProblemCause::PausedQueue,
            ..late.clone()
        };
        let differs = FleetProblem {
            state: FleetProblemCategory::Broken,
            cause: ProblemCause::Versions,
            ..late.clone()
        };
        for (key, subject, cause, urgent, expected) in [
            (
                "s/more-queues",
                AlertCategory::Overdue,
                None,
                true,
                [true, false, false],
            ),
            (
                "s/more-queues",
                AlertCategory::Overdue,
                None,
                false,
                [true, true, false],
            ),
            (
                "s/runners",
                AlertCategory::Overdue,
                Some(ProblemCause::NoRunner),
                true,
                [false; 3],
            ),
            (
                "s/overdue/other",
                AlertCategory::Overdue,
                Some(ProblemCause::NoHandler),
                true,
                [false; 3],
            ),
            (
                "s/versions",
                AlertCategory::Versions,
                Some(ProblemCause::Versions),
                false,
                [false, false, true],
            ),
        ] {
            let message = AlertMessage::new(
                subject,
                key.to_owned(),
                String::new(),
                &CommonAlertFields::default(),
            );
            let open = AlertMessage::to_open_alert(&AlertMessage {
                cause,
                urgent,
                name: Some("other".to_owned()),
                ..message
            });
            let found = [&late, &paused, &differs]
                .map(|problem| alert_covers_problem(key, &open, problem, Duration::from_secs(30)));
            assert_eq!(found, expected, "{key}");
        }
    }
}
