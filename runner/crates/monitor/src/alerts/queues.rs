//! The alerts about late queues: one for each of the first few, and one that the others share. While no
//! runner is live, one alert stands for all.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::liveness::{is_live, serving_runners};
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_store::SessionSnapshot;
use hourhand_store::store_view::StoreStatsSnapshot;
use hourhand_util::phrases::{abbreviated_list, human_duration, job_count};

use super::finding::{Absence, AlertCheck, Finding, Measure, OWN_ALERTS_MAX, SharedAlert};
use super::message::AlertMessage;
use super::overdue::OverdueQueue;
use super::publisher::AlertPublisher;
use crate::verdict::FleetHealthVerdict;
use crate::verdict::unserved::START_A_RUNNER;

const NO_RUNNER: &str = "no runner is live, start one with `hourhand run`";
/// The name of the alert that no runner is live.
const RUNNERS: &str = "runners";

pub(super) struct LateQueueCheck<'a> {
    pub(super) verdict: &'a FleetHealthVerdict,
    pub(super) reading: &'a StoreStatsSnapshot,
    /// The worst comes first.
    pub(super) queues: Vec<OverdueQueue<'a>>,
    pub(super) alert_after: Duration,
    pub(super) publisher: &'a AlertPublisher<'a>,
}

impl AlertCheck for LateQueueCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] = &[AlertCategory::Overdue];

    fn findings(&self) -> Vec<Finding> {
        let has_runner = self.has_runner();
        // A new runner has until the end of that alert to catch up.
        let lacked_runner = self
            .publisher
            .dispatcher
            .is_open(&self.publisher.alert_key(RUNNERS));
        let is_runner_loading = serving_runners(&self.reading.sessions, self.reading.counts.now_ms)
            .any(|info| info.loading);

        let queues = self.queues.iter().map(|late| {
            let cause = late.problem.cause;
            let may_be_loading_handler = cause == ProblemCause::NoHandler && is_runner_loading;
            Finding {
                variant: Some(cause.to_string()),
                shared: Some(SharedAlert {
                    key: self.publisher.alert_key("more-queues"),
                    own_alerts_max: OWN_ALERTS_MAX,
                }),
                is_silent: !has_runner || lacked_runner || may_be_loading_handler,
                ..Finding::new(self.queue_message(late), Measure::Lag(late.delay))
            }
        });

        let mut findings: Vec<Finding> = queues.collect();
        if !has_runner {
            findings.extend(self.no_runner_finding());
        }
        findings
    }

    fn absence(&self, message: &AlertMessage) -> Absence {
        match &message.queue {
            Some(queue) if waits_for_application(queue, self.verdict) => Absence::Unknown,
            _ => Absence::Gone,
        }
    }

    fn combine(&self, members: &[&AlertMessage]) -> AlertMessage {
        let longest = members
            .iter()
            .filter_map(|member| member.late_seconds)
            .max();
        let overdue = members.iter().filter_map(|member| member.overdue).sum();
        let text = format!(
            "{} of queues {}, overdue by up to {}",
            job_count(overdue),
            abbreviated_list(members.iter().filter_map(|member| member.queue.as_ref())),
            human_duration(Duration::from_secs(longest.unwrap_or_default()))
        );

        AlertMessage {
            text,
            queue: None,
            cause: None,
            size: Some(overdue),
            next_step: Some("`hourhand stats` lists their causes".to_owned()),
            overdue: Some(overdue),
            late_seconds: longest,
            ..members[0].clone()
        }
    }

    fn ending(&self, message: &AlertMessage, is_shared: bool) -> String {
        match &message.queue {
            Some(queue) => format!("queue {queue} is on time again"),
            None if is_shared => "no other queue is late any more".to_owned(),
            None if self.has_runner() => "a runner is live again".to_owned(),
            None => "no queue is late any more".to_owned(),
        }
    }
}

impl LateQueueCheck<'_> {
    pub(super) fn has_runner(&self) -> bool {
        let mut sessions = self.reading.sessions.iter();
        sessions.any(|session| has_started(session, self.reading.counts.now_ms))
    }

    fn queue_message(&self, late: &OverdueQueue<'_>) -> AlertMessage {
        let OverdueQueue {
            queue,
            overdue_jobs,
            delay,
            problem,
        } = *late;

        let reason = match problem.cause {
            ProblemCause::PausedQueue => "the queue is paused",
            ProblemCause::NoRunner => NO_RUNNER,
            _ => &problem.detail,
        };
        let text = format!(
            "{} of queue {queue}, overdue by up to {}: {reason}",
            job_count(overdue_jobs),
            human_duration(delay)
        );

        let message =
            self.publisher
                .message(AlertCategory::Overdue, &format!("overdue/{queue}"), text);
        AlertMessage {
            queue: Some(queue.clone()),
            overdue: Some(overdue_jobs),
            late_seconds: Some(delay.as_secs()),
            ..message.with_problem(problem)
        }
    }

    /// Sums up the queues that are late enough for an alert.
    fn no_runner_finding(&self) -> Option<Finding> {
        let longest = self.queues.iter().map(|late| late.delay).max()?;
        let members: Vec<AlertMessage> = self
            .queues
            .iter()
            .filter(|late| late.delay >= self.alert_after.min(longest))
            .map(|late| self.queue_message(late))
            .collect();

        let sum = self.combine(&Vec::from_iter(&members));
        let message = AlertMessage {
            key: self.publisher.alert_key(RUNNERS),
            text: format!("{}: {NO_RUNNER}", sum.text),
            cause: Some(ProblemCause::NoRunner),
            next_step: Some(START_A_RUNNER.to_owned()),
            ..sum
        };
        Some(Finding::new(message, Measure::Lag(longest)))
    }
}

/// Whether the receiver of a webhook kind in this queue is down. A job that probes the receiver runs
/// or snoozes, but is still late.
fn waits_for_application(queue: &Name, verdict: &FleetHealthVerdict) -> bool {
    let FleetHealthVerdict {
        reading,
        last_hour,
        runners,
        ..
    } = verdict;
    let mut queues = reading.iter().flat_map(|reading| &reading.counts.queues);
    let Some(counts) = queues.find(|counts| counts.queue == *queue) else {
        return false;
    };

    let has_completed_lately = |kind: &Name| {
        last_hour.counts.iter().any(|runs| {
            runs.minute + RECENT_MINUTES > last_hour.minute
                && runs.kind == kind.as_str()
                && runs.succeeded() > 0
        })
    };
    let mut waiting_kinds = runners
        .iter()
        .flat_map(LiveRunner::origin_waits)
        .flat_map(|wait| &wait.kinds);

    let has_jobs = counts.scheduled + counts.ready + counts.running > 0;
    has_jobs && waiting_kinds.any(|kind| counts.kinds.contains(kind) && !has_completed_lately(kind))
}

/// Whether a runner is live, and no longer waits for its first handler.
fn has_started(session: &SessionSnapshot, now_ms: u64) -> bool {
    let is_loading_first_handler = session
        .info
        .as_ref()
        .is_some_and(|info| info.loading && info.kinds.is_empty());
    is_live(session, now_ms) && !is_loading_first_handler
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, session};

    use super::*;

    #[test]
    fn a_runner_that_still_loads_its_first_module_has_not_started() {
        let mut runner = session(&[], 0);
        assert!(has_started(&runner, NOW));
        runner.info.as_mut().expect("info").loading = true;
        assert!(!has_started(&runner, NOW));
    }
}
