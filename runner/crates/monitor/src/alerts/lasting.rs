//! Problems that get an alert simply because they last: held jobs, failing kinds, and files that don't load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_core::troubles;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::open_alert::Subject;
use hourhand_util::phrases::listed;

use super::message::Message;
use super::outlet::Outlet;
use crate::verdict::{Problem, State, Verdict};

/// Most problems of one cause with an alert of their own. The others share one while they wait for a place.
const ALERTS_MAX: usize = 10;
/// The alert `failing` is resolved after this multiple of `alert_after` without its problem: retries come in waves.
const FAILURES_OVER: u32 = 10;
/// The same for another process's alert `dead_letters`. While that process lives, it keeps the alert open for ten minutes.
const DEAD_LETTERS_OVER: u32 = 20;
/// An open alert has news of its cause or its members at most once in this multiple of `alert_after`.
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
    /// What it is about; `None` if it is shared.
    what: Option<String>,
    /// When it may next be sent.
    next: Monotonic,
    seen: Monotonic,
    /// What its last message was about.
    told: BTreeSet<String>,
}

/// How long the problem of an alert has to be gone. A runner that restarts reports nothing for a moment.
pub(super) fn quiet(subject: Subject, after: Duration) -> Duration {
    match subject {
        Subject::Failing => after * FAILURES_OVER,
        Subject::DeadLetters => after * DEAD_LETTERS_OVER,
        _ => after,
    }
}

fn what(problem: &Problem) -> &str {
    problem
        .queue
        .as_ref()
        .map(Name::as_str)
        .or(problem.name.as_deref())
        .unwrap_or_default()
}

/// The subject of a problem's alert; `None` if other rules decide about it.
fn subject(problem: &Problem) -> Option<Subject> {
    use Delay::*;
    match (problem.state, problem.cause) {
        // Its alert could only arrive once it is over.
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
    pub(super) fn new(after: Duration) -> Self {
        Self {
            after,
            read_ms: None,
            known: BTreeMap::new(),
        }
    }

    /// Whether no problem is about to get an alert.
    pub(super) fn is_calm(&self) -> bool {
        self.known.values().all(|known| !known.told.is_empty())
    }

    /// Takes in a verdict. Alerts with a cause that it couldn't judge stay open.
    pub(super) fn look(&mut self, verdict: &Verdict, now: Monotonic, outlet: &Outlet<'_>) {
        // One reading can serve several looks, but shows neither that a problem lasts nor that it stays away.
        if let Some(seen) = &verdict.seen
            && self.read_ms.replace(seen.counts.now_ms) == Some(seen.counts.now_ms)
        {
            return;
        }
        let Verdict {
            problems, unjudged, ..
        } = verdict;

        let mut alerts: BTreeMap<String, Vec<&Problem>> = BTreeMap::new();
        for (subject, problem) in problems.iter().filter_map(|one| Some((subject(one)?, one))) {
            let cause = problem.cause;
            let own = outlet.key(&format!("{}/{}", cause.as_str(), what(problem)));
            let taken = self
                .known
                .values()
                .filter(|it| it.cause == cause && it.what.is_some())
                .count();
            let (key, what) = if taken < ALERTS_MAX || self.known.contains_key(&own) {
                (own, Some(what(problem).to_owned()))
            } else {
                (outlet.key(&format!("more-{}", cause.as_str())), None)
            };
            // Expired jobs are a problem only for some minutes, which `alert_after` can exceed.
            let wait = if cause == Delay::Expired {
                self.after.min(EXPIRED_WAIT_MAX)
            } else {
                self.after
            };
            let new = Known {
                subject,
                cause,
                what,
                next: now + wait,
                seen: now,
                told: BTreeSet::new(),
            };
            self.known.entry(key.clone()).or_insert(new).seen = now;
            alerts.entry(key).or_default().push(problem);
        }
        self.known.retain(|key, known| {
            let Some(problems) = alerts.get_mut(key) else {
                if unjudged.contains(&known.cause) || has_successor(known, problems) {
                    known.seen = now;
                }
                let lasts =
                    now.saturating_duration_since(known.seen) < quiet(known.subject, self.after);
                if !lasts {
                    outlet.board.resolve(Message::new(
                        known.subject,
                        key.clone(),
                        end(known),
                        outlet.context,
                    ));
                }
                return lasts && !known.told.is_empty();
            };
            problems.sort_by_key(|one| known.told.contains(what(one)));
            if known.next <= now && !known.told.contains(what(problems[0])) {
                outlet
                    .board
                    .raise(message(key.clone(), known, problems, outlet));
                known.told = problems.iter().map(|one| what(one).to_owned()).collect();
                known.next = now + NEWS_AFTER * self.after;
            }
            true
        });
    }
}

/// Whether the problem of an alert goes on as another: unserved jobs have fallen due, or failed jobs wait for their retries.
fn has_successor(known: &Known, problems: &[Problem]) -> bool {
    let subject = known.what.as_deref().unwrap_or_default();

    problems
        .iter()
        .filter(|problem| subject.is_empty() || subject == what(problem))
        .any(|problem| match known.cause {
            Delay::NoHandler | Delay::NoRunner => {
                problem.is_overdue() && problem.cause == known.cause
            }
            Delay::Failing => problem.cause == Delay::Retrying,
            _ => false,
        })
}

/// The alert for these problems, of which the first is news.
fn message(key: String, known: &Known, problems: &[&Problem], outlet: &Outlet<'_>) -> Message {
    let (subject, problem) = (known.subject, problems[0]);
    let mut text = match subject {
        // The error can quote a file, which may have secrets.
        Subject::Broken => format!("{}: `hourhand stats` has the error", problem.summary),
        _ => problem.text(),
    };
    if problems.len() > 1 {
        text += &format!(
            ". The same for {}",
            listed(problems[1..].iter().map(|one| what(one)))
        );
    }
    Message {
        queue: problem.queue.clone(),
        kind: problem.kinds.first().cloned(),
        late_seconds: problem
            .age
            .filter(|_| subject == Subject::Held)
            .map(|age| age.as_secs()),
        ..Message::new(subject, key, text, outlet.context).about(problem)
    }
}

fn end(Known { cause, what, .. }: &Known) -> String {
    let Some(what) = what else {
        return format!(
            "each problem {} that is left has an alert of its own",
            cause.as_str()
        );
    };
    match cause {
        Delay::HeldKey => format!("no dead letter holds jobs of queue {what} any more"),
        Delay::NoHandler => format!("no job of queue {what} lacks a handler any more"),
        Delay::NoRunner => "no job lacks a runner any more".to_owned(),
        Delay::DataLost => "the events have no unacknowledged loss of data any more".to_owned(),
        Delay::LostRunner => "lost runners are no longer reported".to_owned(),
        Delay::SkippedSchedule => {
            format!("schedule {what} is no longer blocked, or that is acknowledged")
        }
        Delay::RefusedEnqueues => format!("enqueues are no longer refused with status {what}"),
        Delay::RefusingStore => "the store takes new jobs again".to_owned(),
        Delay::Trouble
        | Delay::IgnoredFile
        | Delay::NotGranted
        | Delay::UnservedSchedule
        | Delay::StoreAtRisk => {
            format!("the problem {cause} ({what}) has ended")
        }
        Delay::Failing => format!("kind {what} has few or no new failures"),
        Delay::Expired => format!("kind {what} has few or no newly expired jobs"),
        Delay::Retrying => format!("long retries of kind {what} are no longer reported"),
        Delay::UnavailableDatabase => {
            format!("no live runner finds database {what} unavailable any more")
        }
        Delay::UnavailableOrigin => format!("no live runner finds {what} unavailable any more"),
        _ => format!("no live runner fails to load {what} any more"),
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
        let mut lasting = Lasting::new(alert_after);
        let mut now = monotonic();

        scenes.map(|scene| {
            now += Duration::from_secs(60);
            lasting.look(&scene.verdict(), now, &outlet);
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
        let (board, context, start) = (Board::new(false), Context::default(), monotonic());
        let outlet = Outlet {
            board: &board,
            context: &context,
            store: "s",
        };
        let mut lasting = Lasting::new(Duration::from_secs(1));
        let held = |n: u64| {
            let queue = Some(name(&format!("q{n}")));
            Problem {
                state: State::Held,
                cause: Delay::HeldKey,
                queue,
                ..late_by(9_000).remove(0)
            }
        };
        let look = |(second, queues): (u64, u64)| {
            let problems: Vec<Problem> = (0..queues).map(held).collect();
            lasting.look(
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
        let first = [(0, 11), (1, 11), (2, 12), (11, 12), (12, 10)].map(look);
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
