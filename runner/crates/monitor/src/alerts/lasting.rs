//! Problems that get an alert simply because they last: held jobs, failing kinds, and files that don't load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::troubles;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::open_alert::Subject;
use hourhand_util::phrases::listed;

use super::message::Message;
use super::outlet::Outlet;
use crate::verdict::{Problem, State, Verdict};

/// How many problems of one cause get an alert of their own. The others share one alert until one
/// of these ends.
const ALERTS_MAX: usize = 10;
/// The alert `failing` is resolved after this multiple of `alert_after` without its problem: retries come in waves.
const FAILURES_OVER: u32 = 10;
/// The same for another process's alert `dead_letters`. While that process lives, it keeps the alert open for ten minutes.
const DEAD_LETTERS_OVER: u32 = 20;
/// An open alert gets an update of its cause or its members at most once in this multiple of
/// `alert_after`.
pub(super) const NEWS_AFTER: u32 = 10;
const EXPIRED_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) struct Lasting {
    after: Duration,
    /// The store's time of the last reading.
    read_ms: Option<u64>,
    /// By the key of its alert.
    known: BTreeMap<String, Known>,
}

struct Known {
    subject: Subject,
    cause: Delay,
    /// The queue, kind or file that the alert is about; `None` if several problems share it.
    what: Option<String>,
    /// When it may next be sent.
    next: Monotonic,
    seen: Monotonic,
    /// The targets of its last message. Empty until the alert has fired.
    told: BTreeSet<String>,
}

/// How long the problem of an alert has to be gone. A runner that restarts reports nothing for a moment.
pub(super) fn quiet(subject: Subject, alert_after: Duration) -> Duration {
    match subject {
        Subject::Failing => alert_after * FAILURES_OVER,
        Subject::DeadLetters => alert_after * DEAD_LETTERS_OVER,
        _ => alert_after,
    }
}

/// The queue that a problem is about, or else its kind, module, schedule or database.
fn what(problem: &Problem) -> &str {
    match &problem.queue {
        Some(queue) => queue.as_str(),
        None => problem.name.as_deref().unwrap_or_default(),
    }
}

/// The subject of a problem's alert; `None` if other rules decide about it.
fn subject(problem: &Problem) -> Option<Subject> {
    use Delay::*;
    match (problem.state, problem.cause) {
        // An alert about the webhook could only arrive once the webhook works again.
        _ if problem.is_trouble(troubles::Trouble::AlertWebhook) => None,
        (State::Held, HeldKey | NoHandler | NoRunner) => Some(Subject::Held),
        (_, DataLost) => Some(Subject::DataLost),
        (_, DeadLetters | FailingClaims | Versions) => None,
        (State::Failing, _) => Some(Subject::Failing),
        (State::Broken, _) => Some(Subject::Broken),
        _ => None,
    }
}

impl Lasting {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            after: alert_after,
            read_ms: None,
            known: BTreeMap::new(),
        }
    }

    /// Whether no problem is about to get an alert.
    pub(super) fn is_calm(&self) -> bool {
        self.known.values().all(|known| !known.told.is_empty())
    }

    /// Fires, updates and resolves alerts by a new verdict. Alerts with a cause that the verdict
    /// couldn't judge stay open.
    pub(super) fn look(&mut self, verdict: &Verdict, now: Monotonic, outlet: &Outlet<'_>) {
        // One reading can serve several checks, but shows neither that a problem lasts nor that it
        // stays away.
        if let Some(reading) = &verdict.seen {
            if self.read_ms == Some(reading.counts.now_ms) {
                return;
            }
            self.read_ms = Some(reading.counts.now_ms);
        }

        let mut problems_by_key: BTreeMap<String, Vec<&Problem>> = BTreeMap::new();
        for problem in &verdict.problems {
            if let Some(subject) = subject(problem) {
                let key = self.track(problem, subject, now, outlet);
                problems_by_key.entry(key).or_default().push(problem);
            }
        }

        self.known.retain(|key, alert| {
            if let Some(problems) = problems_by_key.get_mut(key) {
                // Unreported problems sort first.
                problems.sort_by_key(|problem| alert.told.contains(what(problem)));
                let has_unreported = !alert.told.contains(what(problems[0]));

                if alert.next <= now && has_unreported {
                    outlet
                        .board
                        .publish(message(key.clone(), alert, problems, outlet));
                    alert.told = problems
                        .iter()
                        .map(|problem| what(problem).to_owned())
                        .collect();
                    alert.next = now + NEWS_AFTER * self.after;
                }
                return true;
            }

            if verdict.unjudged.contains(&alert.cause) || has_successor(alert, &verdict.problems) {
                alert.seen = now;
            }

            let gone_for = now.saturating_duration_since(alert.seen);
            if gone_for >= quiet(alert.subject, self.after) {
                let resolution =
                    Message::new(alert.subject, key.clone(), end(alert), outlet.context);
                outlet.board.resolve(resolution);
                return false;
            }

            // An alert that has not fired yet is dropped as soon as its problem is gone.
            !alert.told.is_empty()
        });
    }

    /// Records that a problem exists now. Returns the key of its own alert, or of the shared one.
    fn track(
        &mut self,
        problem: &Problem,
        subject: Subject,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) -> String {
        let cause = problem.cause;
        let own_key = outlet.key(&format!("{}/{}", cause.as_str(), what(problem)));
        let own_alert_count = self
            .known
            .values()
            .filter(|alert| alert.cause == cause && alert.what.is_some())
            .count();

        let gets_own_alert = own_alert_count < ALERTS_MAX || self.known.contains_key(&own_key);
        let (key, target) = if gets_own_alert {
            (own_key, Some(what(problem).to_owned()))
        } else {
            (outlet.key(&format!("more-{}", cause.as_str())), None)
        };

        // Expired jobs are a problem only for some minutes, which `alert_after` can exceed.
        let delay = if cause == Delay::Expired {
            self.after.min(EXPIRED_WAIT_MAX)
        } else {
            self.after
        };

        let alert = self.known.entry(key.clone()).or_insert(Known {
            subject,
            cause,
            what: target,
            next: now + delay,
            seen: now,
            told: BTreeSet::new(),
        });
        alert.seen = now;
        key
    }
}

/// Whether the problem of an alert goes on as another: unserved jobs have fallen due, or failed jobs wait for their retries.
fn has_successor(alert: &Known, problems: &[Problem]) -> bool {
    let target = alert.what.as_deref().unwrap_or_default();

    problems
        .iter()
        .filter(|problem| target.is_empty() || target == what(problem))
        .any(|problem| match alert.cause {
            Delay::NoHandler | Delay::NoRunner => {
                problem.is_overdue() && problem.cause == alert.cause
            }
            Delay::Failing => problem.cause == Delay::Retrying,
            _ => false,
        })
}

/// The alert for these problems, of which the first was not reported before.
fn message(key: String, alert: &Known, problems: &[&Problem], outlet: &Outlet<'_>) -> Message {
    let subject = alert.subject;
    let problem = problems[0];

    let mut text = match subject {
        // The error can quote a file, which may have secrets.
        Subject::Broken => format!("{}: `hourhand stats` has the error", problem.summary),
        _ => problem.text(),
    };
    if problems.len() > 1 {
        let others = listed(problems[1..].iter().map(|other| what(other)));
        text += &format!(". The same for {others}");
    }

    let held_for = if subject == Subject::Held {
        problem.age
    } else {
        None
    };
    Message {
        queue: problem.queue.clone(),
        kind: problem.kinds.first().cloned(),
        late_seconds: held_for.map(|age| age.as_secs()),
        ..Message::new(subject, key, text, outlet.context).about(problem)
    }
}

fn end(alert: &Known) -> String {
    let cause = alert.cause;
    let Some(target) = &alert.what else {
        return format!(
            "each problem {} that is left has an alert of its own",
            cause.as_str()
        );
    };

    match cause {
        Delay::HeldKey => format!("no dead letter holds jobs of queue {target} any more"),
        Delay::NoHandler => format!("no job of queue {target} lacks a handler any more"),
        Delay::NoRunner => "no job lacks a runner any more".to_owned(),
        Delay::DataLost => "the events have no unacknowledged loss of data any more".to_owned(),
        Delay::LostRunner => "lost runners are no longer reported".to_owned(),
        Delay::SkippedSchedule => {
            format!("schedule {target} is no longer blocked, or that is acknowledged")
        }
        Delay::RefusedEnqueues => format!("enqueues are no longer refused with status {target}"),
        Delay::RefusingStore => "the store takes new jobs again".to_owned(),
        Delay::Trouble
        | Delay::IgnoredFile
        | Delay::NotGranted
        | Delay::UnservedSchedule
        | Delay::StoreAtRisk => {
            format!("the problem {cause} ({target}) has ended")
        }
        Delay::Failing => format!("kind {target} has few or no new failures"),
        Delay::Expired => format!("kind {target} has few or no newly expired jobs"),
        Delay::Retrying => format!("long retries of kind {target} are no longer reported"),
        Delay::UnavailableDatabase => {
            format!("no live runner finds database {target} unavailable any more")
        }
        Delay::UnavailableOrigin => format!("no live runner finds {target} unavailable any more"),
        _ => format!("no live runner fails to load {target} any more"),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::{NOW, name};

    use super::*;
    use crate::alerts::board::Board;
    use crate::alerts::message::Context;
    use crate::scene::{Scene, late_by};

    /// Judges one scene each minute. Returns the urgency of the alert with this key after each, or `None` while it isn't open.
    fn urgency_after<const N: usize>(
        key: &str,
        alert_after: Duration,
        scenes: [Scene; N],
    ) -> [Option<bool>; N] {
        let board = Board::new(false);
        let outlet = Outlet {
            board: &board,
            context: &Context::default(),
            store: "s",
        };
        let mut alerter = Lasting::new(alert_after);
        let mut now = monotonic();

        scenes.map(|scene| {
            now += Duration::from_secs(60);
            alerter.look(&scene.verdict(), now, &outlet);
            board.firing(key).map(|alert| alert.urgent)
        })
    }

    #[test]
    fn the_alert_about_failures_stays_open_while_their_jobs_wait_for_retries() {
        let scenes = [
            Scene::new().ran(0, 0, 3),
            Scene::new().ran(0, 0, 3).at(NOW + 1),
            Scene::new().long_retry(|_| ()).at(NOW + 2),
            Scene::new().at(NOW + 3),
        ];

        assert_eq!(
            urgency_after("s/failing/k", Duration::from_secs(3), scenes),
            [None, Some(false), Some(false), None]
        );
    }

    #[test]
    fn the_alert_about_unserved_jobs_ends_only_when_they_are_served() {
        let scenes = [
            Scene::new().scheduled("typo", 1),
            // The same reading.
            Scene::new().scheduled("typo", 1),
            Scene::new().scheduled("typo", 1).at(NOW + 1),
            Scene::without_runners().scheduled("typo", 1).at(NOW + 2),
            Scene::new().overdue_of("typo", 1, 9_000).at(NOW + 3),
            Scene::new().at(NOW + 4),
        ];

        assert_eq!(
            urgency_after("s/no_handler/q", Duration::from_secs(30), scenes),
            [None, None, Some(false), Some(false), Some(false), None]
        );
    }

    #[test]
    fn an_expired_job_alerts_after_a_minute_however_long_alert_after_is() {
        let scenes = [NOW, NOW + 1].map(|now_ms| Scene::new().expired(0, 1, true).at(now_ms));

        assert_eq!(
            urgency_after("s/expired/k", Duration::from_secs(3_600), scenes),
            [None, Some(false)]
        );
    }

    #[test]
    fn problems_without_a_place_share_an_alert_that_names_new_ones_now_and_then() {
        let board = Board::new(false);
        let context = Context::default();
        let start = monotonic();
        let outlet = Outlet {
            board: &board,
            context: &context,
            store: "s",
        };
        let mut alerter = Lasting::new(Duration::from_secs(1));
        let held = |n: u64| {
            let queue = Some(name(&format!("q{n}")));
            Problem {
                state: State::Held,
                cause: Delay::HeldKey,
                queue,
                ..late_by(9_000).remove(0)
            }
        };
        let check = |(second, queues): (u64, u64)| {
            let problems: Vec<Problem> = (0..queues).map(held).collect();
            alerter.look(
                &Verdict {
                    problems,
                    ..Verdict::default()
                },
                start + Duration::from_secs(second),
                &outlet,
            );
            board
                .firing("s/more-held_key")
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
