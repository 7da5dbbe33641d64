//! The alerts about late queues: one for each of the first few, and one that the others share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::liveness::{is_live, serving_runners};
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_store::SessionSnapshot;
use hourhand_util::phrases::{abbreviated_list, human_duration, job_count};

use super::message::AlertMessage;
use super::overdue::{LateQueueDetector, OverdueQueue};
use super::persistent::UPDATE_INTERVAL_FACTOR;
use super::publisher::StoreAlertPublisher;
use crate::verdict::FleetHealthVerdict;
use crate::verdict::unserved::START_A_RUNNER;

/// How many queues get an alert of their own. For an urgent queue only urgent alerts count, so paused
/// queues can't crowd it out.
const OWN_ALERTS_MAX: usize = 10;
const NO_RUNNER: &str = "no runner is live, start one with `hourhand run`";

pub(super) struct LateQueueAlerter {
    alert_after: Duration,
    detector: LateQueueDetector,
    /// The store's time of the last reading.
    last_reading_ms: Option<u64>,
    shared_members: BTreeMap<Name, LateQueueInSharedAlert>,
    /// When the shared alert may next report new members.
    next_members_update: Monotonic,
    /// When open alerts may next report a changed cause.
    next_causes_update: Monotonic,
}

struct LateQueueInSharedAlert {
    urgent: bool,
    is_reported: bool,
}

impl LateQueueAlerter {
    pub(super) fn new(alert_after: Duration, now: Monotonic) -> Self {
        Self {
            alert_after,
            detector: LateQueueDetector::new(alert_after),
            last_reading_ms: None,
            shared_members: BTreeMap::new(),
            next_members_update: now,
            next_causes_update: now,
        }
    }

    /// Fires, updates and resolves alerts by a new verdict. `is_runner` is false in `hourhand watch`.
    pub(super) fn update(
        &mut self,
        verdict: &FleetHealthVerdict,
        is_runner: bool,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let Some(reading) = &verdict.reading else {
            return;
        };

        // A large store's reading serves several checks. Compared with itself, a queue that catches
        // up would seem stuck.
        let reading_ms = reading.counts.now_ms;
        if self.last_reading_ms == Some(reading_ms) {
            return;
        }
        self.last_reading_ms = Some(reading_ms);

        let mut stuck = self.detector.find_stuck_queues(&verdict.problems, now);
        let has_no_runner = !reading
            .sessions
            .iter()
            .any(|session| has_started(session, reading_ms));
        let mut causes = verdict.problems.iter().map(|problem| problem.cause);
        if has_no_runner && (is_runner || causes.any(|cause| cause == ProblemCause::FailingClaims))
        {
            // Runners only seem lost, because their heartbeats fail. The alert about the claims or
            // the store covers that.
            return;
        }

        let no_runner_key = publisher.alert_key("runners");
        let had_no_runner_alert = publisher.dispatcher.is_open(&no_runner_key);
        self.resolve_recovered(verdict, has_no_runner, now, publisher);
        if had_no_runner_alert {
            // A new runner has until the end of that alert to catch up.
            return;
        }
        if has_no_runner {
            if !stuck.is_empty() {
                stuck.sort_by_key(|late| !late.problem.is_urgent());
                let message = shared_message(
                    no_runner_key,
                    &stuck,
                    Some(ProblemCause::NoRunner),
                    publisher,
                );
                publisher.publish(message);
            }
            return;
        }

        let is_runner_loading =
            serving_runners(&reading.sessions, reading_ms).any(|info| info.loading);
        stuck.sort_by_key(|late| Reverse((late.problem.is_urgent(), late.delay)));
        self.publish_own_alerts(&stuck, is_runner_loading, now, publisher);

        stuck.retain(|late| self.shared_members.contains_key(late.queue));
        self.publish_shared_alert(stuck, now, publisher);
    }

    /// Fires or updates the alerts of single queues. Queues over the limit join the shared alert.
    fn publish_own_alerts(
        &mut self,
        stuck: &[OverdueQueue<'_>],
        is_runner_loading: bool,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let mut own_alerts = publisher.dispatcher.firing_messages(AlertCategory::Overdue);
        own_alerts.retain(|alert| alert.queue.is_some());
        let mut total_count = own_alerts.len();
        let mut urgent_count = own_alerts.iter().filter(|alert| alert.urgent).count();

        let may_update_causes = self.next_causes_update <= now;
        if may_update_causes {
            self.next_causes_update = now + UPDATE_INTERVAL_FACTOR * self.alert_after;
        }

        for late in stuck {
            let cause = late.problem.cause;
            let is_urgent = late.problem.is_urgent();
            let open_alert = own_alerts
                .iter()
                .find(|alert| alert.queue.as_ref() == Some(late.queue));

            if let Some(open) = open_alert {
                let needs_update =
                    open.urgent != is_urgent || may_update_causes && open.cause != Some(cause);
                if !needs_update {
                    continue;
                }
            } else {
                let competing_alerts = if is_urgent { urgent_count } else { total_count };
                if !self.try_assign_own_alert(late, competing_alerts) {
                    continue;
                }
                total_count += 1;
                urgent_count += usize::from(is_urgent);
            }

            let may_be_loading_handler = cause == ProblemCause::NoHandler && is_runner_loading;
            if !may_be_loading_handler {
                publisher.publish(single_queue_message(late, publisher));
            }
        }
    }

    /// Returns whether a queue gets an alert of its own. Otherwise the queue joins the shared alert,
    /// and can leave it only by becoming urgent. A thousand queues that recover in turn must not each
    /// get an alert in turn.
    fn try_assign_own_alert(&mut self, late: &OverdueQueue<'_>, competing_alerts: usize) -> bool {
        let urgent = late.problem.is_urgent();
        let is_reported = match self.shared_members.remove(late.queue) {
            Some(member) if member.urgent || !urgent => member.is_reported,
            _ if competing_alerts < OWN_ALERTS_MAX => return true,
            _ => false,
        };

        let member = LateQueueInSharedAlert {
            urgent,
            is_reported,
        };
        self.shared_members.insert(late.queue.clone(), member);
        false
    }

    /// Sends the shared alert at once if it is new or has another urgency. Updates for new members
    /// are throttled.
    fn publish_shared_alert(
        &mut self,
        mut stuck: Vec<OverdueQueue<'_>>,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let key = publisher.alert_key("more-queues");
        let urgent = self.shared_members.values().any(|member| member.urgent);
        let is_reported = |late: &OverdueQueue<'_>| self.shared_members[late.queue].is_reported;

        stuck.sort_by_key(|late| (!late.problem.is_urgent(), is_reported(late)));
        let Some(worst) = stuck.first() else {
            return;
        };
        if worst.problem.is_urgent() != urgent {
            // The urgent members may be catching up.
            return;
        }

        let open_alert = publisher.dispatcher.firing_message(&key);
        if open_alert.is_some_and(|open| open.urgent == urgent) {
            if now < self.next_members_update || stuck.iter().all(is_reported) {
                return;
            }
            self.next_members_update = now + UPDATE_INTERVAL_FACTOR * self.alert_after;
        }

        publisher.publish(shared_message(key, &stuck, None, publisher));
        for late in stuck {
            if let Some(member) = self.shared_members.get_mut(late.queue) {
                member.is_reported = true;
            }
        }
    }

    /// Resolves the alerts about queues that have been on time for as long as an alert takes to fire.
    fn resolve_recovered(
        &mut self,
        verdict: &FleetHealthVerdict,
        has_no_runner: bool,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        let is_late =
            |queue: &Name| self.detector.is_late(queue) || waits_for_application(queue, verdict);
        self.shared_members
            .retain(|queue, _| self.detector.is_late(queue));

        for open in publisher.dispatcher.firing_messages(AlertCategory::Overdue) {
            let (is_healthy, text) = match (&open.queue, open.cause) {
                (Some(queue), _) => (!is_late(queue), format!("queue {queue} is on time again")),
                (None, Some(_)) if !has_no_runner => (true, "a runner is live again".to_owned()),
                (None, Some(_)) => (
                    self.detector.is_empty(),
                    "no queue is late any more".to_owned(),
                ),
                (None, None) => (
                    self.shared_members.is_empty(),
                    "no other queue is late any more".to_owned(),
                ),
            };
            let resolution = AlertMessage::new(
                AlertCategory::Overdue,
                open.key.clone(),
                text,
                publisher.common,
            );
            publisher
                .dispatcher
                .track_recovery(resolution, is_healthy, now, self.alert_after);
        }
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

fn single_queue_message(
    stuck: &OverdueQueue<'_>,
    publisher: &StoreAlertPublisher<'_>,
) -> AlertMessage {
    let OverdueQueue {
        queue,
        overdue_jobs,
        delay,
        problem,
    } = *stuck;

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

    let key = publisher.alert_key(&format!("overdue/{queue}"));
    AlertMessage {
        queue: Some(queue.clone()),
        overdue: Some(overdue_jobs),
        late_seconds: Some(delay.as_secs()),
        ..AlertMessage::new(AlertCategory::Overdue, key, text, publisher.common)
            .with_problem(problem)
    }
}

/// One alert for several queues. The first is the worst.
fn shared_message(
    key: String,
    stuck: &[OverdueQueue<'_>],
    cause: Option<ProblemCause>,
    publisher: &StoreAlertPublisher<'_>,
) -> AlertMessage {
    let max_delay = stuck
        .iter()
        .map(|member| member.delay)
        .max()
        .unwrap_or_default();
    let overdue = stuck.iter().map(|member| member.overdue_jobs).sum();
    let queues = abbreviated_list(stuck.iter().map(|member| member.queue));

    let (reason, next_step) = if cause.is_some() {
        (format!(": {NO_RUNNER}"), START_A_RUNNER)
    } else {
        (String::new(), "`hourhand stats` lists their causes")
    };
    let text = format!(
        "{} of queues {queues}, overdue by up to {}{reason}",
        job_count(overdue),
        human_duration(max_delay)
    );

    AlertMessage {
        cause,
        size: Some(overdue),
        next_step: Some(next_step.to_owned()),
        overdue: Some(overdue),
        late_seconds: Some(max_delay.as_secs()),
        ..AlertMessage::new(AlertCategory::Overdue, key, text, publisher.common)
            .with_problem(stuck[0].problem)
    }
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
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::{NOW, session};

    use super::*;
    use crate::alerts::dispatcher::AlertDispatcher;
    use crate::alerts::message::CommonAlertFields;
    use crate::snapshot_builder::TestSnapshotBuilder;

    /// Whether the alert is open after each check, ten seconds apart. The queue is `L`ate, on time (`.`), or its only job is
    /// `P`robing or `S`noozing. `=` repeats a late reading.
    fn open_after(checks: &str) -> String {
        let dispatcher = AlertDispatcher::for_urls(0);
        let publisher = StoreAlertPublisher {
            dispatcher: &dispatcher,
            common: &CommonAlertFields::default(),
            store_name: "s",
        };
        let start = monotonic();
        let mut alerter = LateQueueAlerter::new(Duration::from_secs(30), start);
        let mut now_ms = NOW;

        let mut open = String::new();
        for (index, check) in (0..).zip(checks.chars()) {
            now_ms += u64::from(check != '=');
            let builder = match check {
                '.' => TestSnapshotBuilder::new(),
                'S' => TestSnapshotBuilder::new()
                    .scheduled("k", 1)
                    .application_down(),
                'P' => TestSnapshotBuilder::new().running(1, 3).application_down(),
                _ => TestSnapshotBuilder::new().overdue(1, 90_000),
            };
            alerter.update(
                &builder.at(now_ms).verdict(),
                true,
                start + Duration::from_secs(10 * index),
                &publisher,
            );
            open.push(if dispatcher.is_open("s/overdue/q") {
                '!'
            } else {
                '.'
            });
        }
        open
    }

    #[test]
    fn only_a_second_reading_confirms_a_late_queue() {
        assert_eq!(open_after("L=L"), "..!");
    }

    #[test]
    fn overdue_ends_after_thirty_good_seconds_in_a_row() {
        assert_eq!(open_after("LL...L...."), ".!!!!!!!!.");
    }

    #[test]
    fn overdue_stays_open_while_the_only_job_probes_its_application() {
        assert_eq!(open_after("LLPPPPSSSS...."), ".!!!!!!!!!!!!.");
    }

    #[test]
    fn a_runner_that_still_loads_its_first_module_has_not_started() {
        let mut runner = session(&[], 0);
        assert!(has_started(&runner, NOW));
        runner.info.as_mut().expect("info").loading = true;
        assert!(!has_started(&runner, NOW));
    }
}
