//! Problems that get an alert simply because they last: held jobs, failing kinds, and files that don't load.

use hourhand_core::names::Name;
use hourhand_core::troubles;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_util::phrases::abbreviated_list;

use super::finding::{Absence, AlertCheck, Finding, Measure, OWN_ALERTS_MAX, SharedAlert};
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use crate::verdict::{FleetHealthVerdict, FleetProblem, FleetProblemCategory};

pub(super) struct PersistentProblemCheck<'a> {
    pub(super) verdict: &'a FleetHealthVerdict,
    pub(super) publisher: &'a AlertPublisher<'a>,
}

impl AlertCheck for PersistentProblemCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] = &[
        AlertCategory::Held,
        AlertCategory::Failing,
        AlertCategory::Broken,
        AlertCategory::DataLost,
    ];

    fn findings(&self) -> Vec<Finding> {
        let problems = self.verdict.problems.iter();
        problems
            .filter_map(|problem| self.finding(problem))
            .collect()
    }

    fn absence(&self, message: &AlertMessage) -> Absence {
        // Unserved jobs have fallen due, or failed jobs wait for their retries.
        let continues_it = |problem: &FleetProblem| {
            let is_next_stage = match message.cause {
                Some(cause @ (ProblemCause::NoHandler | ProblemCause::NoRunner)) => {
                    problem.is_overdue() && problem.cause == cause
                }
                Some(ProblemCause::Failing) => problem.cause == ProblemCause::Retrying,
                _ => false,
            };
            let own = target(&message.queue, &message.name);
            let is_about_whole_fleet = own.is_empty();
            is_next_stage && (is_about_whole_fleet || own == target(&problem.queue, &problem.name))
        };
        let mut unjudged = self.verdict.unjudged_causes.iter();

        if unjudged.any(|&cause| message.cause == Some(cause))
            || self.verdict.problems.iter().any(continues_it)
        {
            Absence::Unknown
        } else {
            Absence::Gone
        }
    }

    fn combine(&self, members: &[&AlertMessage]) -> AlertMessage {
        let mut message = members[0].clone();
        if members.len() > 1 {
            let others = members[1..]
                .iter()
                .map(|other| target(&other.queue, &other.name));
            message.text += &format!(". The same for {}", abbreviated_list(others));
        }
        message
    }

    fn ending(&self, message: &AlertMessage, is_shared: bool) -> String {
        match message.cause {
            Some(cause) if is_shared => {
                format!("each problem {cause} that is left has an alert of its own")
            }
            Some(cause) => ending_of(cause, target(&message.queue, &message.name)),
            None => "the problem has ended".to_owned(),
        }
    }
}

impl PersistentProblemCheck<'_> {
    fn finding(&self, problem: &FleetProblem) -> Option<Finding> {
        let subject = alert_category(problem)?;
        let cause = problem.cause;
        let name = format!("{cause}/{}", target(&problem.queue, &problem.name));
        let text = match subject {
            // The error can quote a file, which may have secrets.
            AlertCategory::Broken => format!("{}: `hourhand stats` has the error", problem.summary),
            _ => problem.text(),
        };
        let held_for = problem.age.filter(|_| subject == AlertCategory::Held);

        let message = AlertMessage {
            queue: problem.queue.clone(),
            kind: problem.kinds.first().cloned(),
            late_seconds: held_for.map(|age| age.as_secs()),
            ..self
                .publisher
                .message(subject, &name, text)
                .with_problem(problem)
        };
        Some(Finding {
            shared: Some(SharedAlert {
                key: self.publisher.alert_key(&format!("more-{cause}")),
                own_alerts_max: OWN_ALERTS_MAX,
            }),
            ..Finding::new(message, Measure::Presence)
        })
    }
}

/// The queue that a problem is about, or else its kind, module, schedule or database. Empty for the whole fleet.
fn target<'a>(queue: &'a Option<Name>, name: &'a Option<String>) -> &'a str {
    match queue {
        Some(queue) => queue.as_str(),
        None => name.as_deref().unwrap_or_default(),
    }
}

/// The category of a problem's alert; `None` if other rules decide about it.
fn alert_category(problem: &FleetProblem) -> Option<AlertCategory> {
    use ProblemCause::*;
    match (problem.state, problem.cause) {
        // An alert about the webhook could only arrive once the webhook works again.
        _ if problem.is_runner_problem(troubles::RunnerProblemKind::AlertWebhook) => None,
        (FleetProblemCategory::Held, HeldKey | NoHandler | NoRunner) => Some(AlertCategory::Held),
        (_, DataLost) => Some(AlertCategory::DataLost),
        (_, DeadLetters | FailingClaims | Versions) => None,
        (FleetProblemCategory::Failing, _) => Some(AlertCategory::Failing),
        (FleetProblemCategory::Broken, _) => Some(AlertCategory::Broken),
        _ => None,
    }
}

fn ending_of(cause: ProblemCause, target: &str) -> String {
    match cause {
        ProblemCause::HeldKey => {
            format!("no dead letter holds jobs of queue {target} any more")
        }
        ProblemCause::NoHandler => {
            format!("no job of queue {target} lacks a handler any more")
        }
        ProblemCause::NoRunner => "no job lacks a runner any more".to_owned(),
        ProblemCause::DataLost => {
            "the events have no unacknowledged loss of data any more".to_owned()
        }
        ProblemCause::LostRunner => "lost runners are no longer reported".to_owned(),
        ProblemCause::SkippedSchedule => {
            format!("schedule {target} is no longer blocked, or that is acknowledged")
        }
        ProblemCause::RefusedEnqueues => {
            format!("enqueues are no longer refused with status {target}")
        }
        ProblemCause::RefusingStore => "the store takes new jobs again".to_owned(),
        ProblemCause::Trouble
        | ProblemCause::IgnoredFile
        | ProblemCause::NotGranted
        | ProblemCause::UnservedSchedule
        | ProblemCause::StoreAtRisk => {
            format!("the problem {cause} ({target}) has ended")
        }
        ProblemCause::Failing => format!("kind {target} has few or no new failures"),
        ProblemCause::Expired => format!("kind {target} has few or no newly expired jobs"),
        ProblemCause::Retrying => {
            format!("long retries of kind {target} are no longer reported")
        }
        ProblemCause::UnavailableDatabase => {
            format!("no live runner finds database {target} unavailable any more")
        }
        ProblemCause::UnavailableOrigin => {
            format!("no live runner finds {target} unavailable any more")
        }
        _ => format!("no live runner fails to load {target} any more"),
    }
}
