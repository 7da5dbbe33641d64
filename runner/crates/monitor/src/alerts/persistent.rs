//! Problems that get an alert simply because they last: held jobs, failing kinds, and files that don't load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::troubles;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_util::phrases::abbreviated_list;

use super::message::AlertMessage;
use super::publisher::StoreAlertPublisher;
use crate::verdict::{FleetHealthVerdict, FleetProblem, FleetProblemCategory};

/// How many problems of one cause get an alert of their own. The others share one alert until one
/// of these ends.
const OWN_ALERTS_PER_CAUSE_MAX: usize = 10;
/// The alert `failing` is resolved after this multiple of `alert_after` without its problem: retries come in waves.
const FAILING_RECOVERY_FACTOR: u32 = 10;
/// The same for another process's alert `dead_letters`. While that process lives, it keeps the alert open for ten minutes.
const DEAD_LETTERS_RECOVERY_FACTOR: u32 = 20;
/// An open alert gets an update of its cause or its members at most once in this multiple of
/// `alert_after`.
pub(super) const UPDATE_INTERVAL_FACTOR: u32 = 10;
const EXPIRED_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) struct PersistentProblemAlerter {
    alert_after: Duration,
    /// The store's time of the last reading.
    last_reading_ms: Option<u64>,
    /// By the key of its alert.
    tracked: BTreeMap<String, TrackedProblemAlert>,
}

struct TrackedProblemAlert {
    subject: AlertCategory,
    cause: ProblemCause,
    /// The queue, kind or file that the alert is about; `None` if several problems share it.
    target: Option<String>,
    /// When it may next be sent.
    next_send: Monotonic,
    last_seen: Monotonic,
    /// The targets of its last message. Empty until the alert has fired.
    reported_targets: BTreeSet<String>,
}

impl TrackedProblemAlert {
    /// Fires or updates the alert, if a message is due and one of its problems is unreported.
    fn publish_unreported(
        &mut self,
        key: &str,
        problems: &mut [&FleetProblem],
        now: Monotonic,
        alert_after: Duration,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        // Unreported problems sort first.
        problems.sort_by_key(|problem| self.reported_targets.contains(target_name(problem)));
        let are_all_reported = self.reported_targets.contains(target_name(problems[0]));
        if now < self.next_send || are_all_reported {
            return;
        }

        publisher.publish(firing_message(key.to_owned(), self, problems, publisher));
        self.reported_targets = problems
            .iter()
            .map(|problem| target_name(problem).to_owned())
            .collect();
        self.next_send = now + UPDATE_INTERVAL_FACTOR * alert_after;
    }
}

/// How long the problem of an alert has to be gone. A runner that restarts reports nothing for a moment.
pub(super) fn recovery_time(subject: AlertCategory, alert_after: Duration) -> Duration {
    match subject {
        AlertCategory::Failing => alert_after * FAILING_RECOVERY_FACTOR,
        AlertCategory::DeadLetters => alert_after * DEAD_LETTERS_RECOVERY_FACTOR,
        _ => alert_after,
    }
}

/// The queue that a problem is about, or else its kind, module, schedule or database.
fn target_name(problem: &FleetProblem) -> &str {
    match &problem.queue {
        Some(queue) => queue.as_str(),
        None => problem.name.as_deref().unwrap_or_default(),
    }
}

/// The subject of a problem's alert; `None` if other rules decide about it.
fn alert_subject(problem: &FleetProblem) -> Option<AlertCategory> {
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

impl PersistentProblemAlerter {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            alert_after,
            last_reading_ms: None,
            tracked: BTreeMap::new(),
        }
    }

    /// Whether no problem is about to get an alert.
    pub(super) fn has_no_pending_alert(&self) -> bool {
        self.tracked
            .values()
            .all(|alert| !alert.reported_targets.is_empty())
    }

    /// Fires, updates and resolves alerts by a new verdict. Alerts with a cause that the verdict
    /// couldn't judge stay open.
    pub(super) fn update(
        &mut self,
        verdict: &FleetHealthVerdict,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) {
        // One reading can serve several checks, but shows neither that a problem lasts nor that it
        // stays away.
        if let Some(reading) = &verdict.reading {
            if self.last_reading_ms == Some(reading.counts.now_ms) {
                return;
            }
            self.last_reading_ms = Some(reading.counts.now_ms);
        }

        let mut problems_by_key: BTreeMap<String, Vec<&FleetProblem>> = BTreeMap::new();
        for problem in &verdict.problems {
            if let Some(subject) = alert_subject(problem) {
                let key = self.track(problem, subject, now, publisher);
                problems_by_key.entry(key).or_default().push(problem);
            }
        }

        self.tracked.retain(|key, alert| {
            if let Some(problems) = problems_by_key.get_mut(key) {
                alert.publish_unreported(key, problems, now, self.alert_after, publisher);
                return true;
            }

            if verdict.unjudged_causes.contains(&alert.cause)
                || continues_as_other_problem(alert, &verdict.problems)
            {
                alert.last_seen = now;
            }

            let gone_for = now.saturating_duration_since(alert.last_seen);
            if gone_for >= recovery_time(alert.subject, self.alert_after) {
                let resolution = AlertMessage::new(
                    alert.subject,
                    key.clone(),
                    resolution_text(alert),
                    publisher.common,
                );
                publisher.resolve(resolution);
                return false;
            }

            // An alert that has not fired yet is dropped as soon as its problem is gone.
            !alert.reported_targets.is_empty()
        });
    }

    /// Records that a problem exists now. Returns the key of its own alert, or of the shared one.
    fn track(
        &mut self,
        problem: &FleetProblem,
        subject: AlertCategory,
        now: Monotonic,
        publisher: &StoreAlertPublisher<'_>,
    ) -> String {
        let cause = problem.cause;
        let own_key = publisher.alert_key(&format!("{}/{}", cause.as_str(), target_name(problem)));
        let own_alert_count = self
            .tracked
            .values()
            .filter(|alert| alert.cause == cause && alert.target.is_some())
            .count();

        let gets_own_alert =
            own_alert_count < OWN_ALERTS_PER_CAUSE_MAX || self.tracked.contains_key(&own_key);
        let (key, target) = if gets_own_alert {
            (own_key, Some(target_name(problem).to_owned()))
        } else {
            (
                publisher.alert_key(&format!("more-{}", cause.as_str())),
                None,
            )
        };

        // Expired jobs are a problem only for some minutes, which `alert_after` can exceed.
        let delay = if cause == ProblemCause::Expired {
            self.alert_after.min(EXPIRED_WAIT_MAX)
        } else {
            self.alert_after
        };

        let alert = self
            .tracked
            .entry(key.clone())
            .or_insert(TrackedProblemAlert {
                subject,
                cause,
                target,
                next_send: now + delay,
                last_seen: now,
                reported_targets: BTreeSet::new(),
            });
        alert.last_seen = now;
        key
    }
}

/// Whether the problem of an alert goes on as another: unserved jobs have fallen due, or failed jobs wait for their retries.
fn continues_as_other_problem(alert: &TrackedProblemAlert, problems: &[FleetProblem]) -> bool {
    let target = alert.target.as_deref().unwrap_or_default();

    problems
        .iter()
        .filter(|problem| target.is_empty() || target == target_name(problem))
        .any(|problem| match alert.cause {
            ProblemCause::NoHandler | ProblemCause::NoRunner => {
                problem.is_overdue() && problem.cause == alert.cause
            }
            ProblemCause::Failing => problem.cause == ProblemCause::Retrying,
            _ => false,
        })
}

/// The alert for these problems, of which the first was not reported before.
fn firing_message(
    key: String,
    alert: &TrackedProblemAlert,
    problems: &[&FleetProblem],
    publisher: &StoreAlertPublisher<'_>,
) -> AlertMessage {
    let subject = alert.subject;
    let problem = problems[0];

    let mut text = match subject {
        // The error can quote a file, which may have secrets.
        AlertCategory::Broken => format!("{}: `hourhand stats` has the error", problem.summary),
        _ => problem.text(),
    };
    if problems.len() > 1 {
        let others = abbreviated_list(problems[1..].iter().map(|other| target_name(other)));
        text += &format!(". The same for {others}");
    }

    let held_for = if subject == AlertCategory::Held {
        problem.age
    } else {
        None
    };
    AlertMessage {
        queue: problem.queue.clone(),
        kind: problem.kinds.first().cloned(),
        late_seconds: held_for.map(|age| age.as_secs()),
        ..AlertMessage::new(subject, key, text, publisher.common).with_problem(problem)
    }
}

fn resolution_text(alert: &TrackedProblemAlert) -> String {
    let cause = alert.cause;
    let Some(target) = &alert.target else {
        return format!(
            "each problem {} that is left has an alert of its own",
            cause.as_str()
        );
    };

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

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::{NOW, name};

    use super::*;
    use crate::alerts::dispatcher::AlertDispatcher;
    use crate::alerts::message::CommonAlertFields;
    use crate::snapshot_builder::{TestSnapshotBuilder, problems_of_late_job};

    /// Judges one snapshot each minute. Returns the urgency of the alert with this key after each, or `None` while it isn't open.
    fn urgency_after<const N: usize>(
        key: &str,
        alert_after: Duration,
        builders: [TestSnapshotBuilder; N],
    ) -> [Option<bool>; N] {
        let dispatcher = AlertDispatcher::for_urls(0);
        let publisher = StoreAlertPublisher {
            dispatcher: &dispatcher,
            common: &CommonAlertFields::default(),
            store_name: "s",
        };
        let mut alerter = PersistentProblemAlerter::new(alert_after);
        let mut now = monotonic();

        builders.map(|builder| {
            now += Duration::from_secs(60);
            alerter.update(&builder.verdict(), now, &publisher);
            dispatcher.firing_message(key).map(|alert| alert.urgent)
        })
    }

    #[test]
    fn the_alert_about_failures_stays_open_while_their_jobs_wait_for_retries() {
        let builders = [
            TestSnapshotBuilder::new().ran(0, 0, 3),
            TestSnapshotBuilder::new().ran(0, 0, 3).at(NOW + 1),
            TestSnapshotBuilder::new().long_retry(|_| ()).at(NOW + 2),
            TestSnapshotBuilder::new().at(NOW + 3),
        ];

        assert_eq!(
            urgency_after("s/failing/k", Duration::from_secs(3), builders),
            [None, Some(false), Some(false), None]
        );
    }

    #[test]
    fn the_alert_about_unserved_jobs_ends_only_when_they_are_served() {
        let builders = [
            TestSnapshotBuilder::new().scheduled("typo", 1),
            // The same reading.
            TestSnapshotBuilder::new().scheduled("typo", 1),
            TestSnapshotBuilder::new().scheduled("typo", 1).at(NOW + 1),
            TestSnapshotBuilder::without_runners()
                .scheduled("typo", 1)
                .at(NOW + 2),
            TestSnapshotBuilder::new()
                .overdue_of("typo", 1, 9_000)
                .at(NOW + 3),
            TestSnapshotBuilder::new().at(NOW + 4),
        ];

        assert_eq!(
            urgency_after("s/no_handler/q", Duration::from_secs(30), builders),
            [None, None, Some(false), Some(false), Some(false), None]
        );
    }

    #[test]
    fn an_expired_job_alerts_after_a_minute_however_long_alert_after_is() {
        let builders = [NOW, NOW + 1].map(|now_ms| {
            TestSnapshotBuilder::new()
                .expired_after_failure(0, 1)
                .at(now_ms)
        });

        assert_eq!(
            urgency_after("s/expired/k", Duration::from_secs(3_600), builders),
            [None, Some(false)]
        );
    }

    #[test]
    fn problems_over_the_limit_share_an_alert_with_throttled_updates() {
        let dispatcher = AlertDispatcher::for_urls(0);
        let common = CommonAlertFields::default();
        let start = monotonic();
        let publisher = StoreAlertPublisher {
            dispatcher: &dispatcher,
            common: &common,
            store_name: "s",
        };
        let mut alerter = PersistentProblemAlerter::new(Duration::from_secs(1));
        let held = |n: u64| {
            let queue = Some(name(&format!("q{n}")));
            FleetProblem {
                state: FleetProblemCategory::Held,
                cause: ProblemCause::HeldKey,
                queue,
                ..problems_of_late_job(9_000).remove(0)
            }
        };
        let check = |(second, queues): (u64, u64)| {
            let problems: Vec<FleetProblem> = (0..queues).map(held).collect();
            alerter.update(
                &FleetHealthVerdict {
                    problems,
                    ..FleetHealthVerdict::default()
                },
                start + Duration::from_secs(second),
                &publisher,
            );
            dispatcher
                .firing_message("s/more-held_key")
                .and_then(|message| message.queue.clone())
        };
        let first = [(0, 11), (1, 11), (2, 12), (11, 12), (12, 10)].map(check);
        assert_eq!(
            first,
            [
                None,
                Some(name("q10")),
                Some(name("q10")),
                Some(name("q11")),
                None
            ]
        );
    }
}
