//! The alerts about late queues: one for each of the first few, and one that the others share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::{is_live, serving};
use hourhand_fleet::open_alert::Subject;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::work::LATELY;
use hourhand_store::SessionSeen;
use hourhand_util::phrases::{jobs, listed, span};

use super::lasting::NEWS_AFTER;
use super::message::Message;
use super::outlet::Outlet;
use super::overdue::{Found, LateQueues};
use crate::verdict::Verdict;
use crate::verdict::unserved::START_A_RUNNER;

/// Most queues with an alert of their own. Paused queues take no place from urgent ones.
const QUEUES_MAX: usize = 10;
const NO_RUNNER: &str = "no runner is live, start one with `hourhand run`";

pub(super) struct Queues {
    after: Duration,
    late: LateQueues,
    /// The store's time of the last reading.
    read_ms: Option<u64>,
    sharing: BTreeMap<Name, Member>,
    /// When the shared alert may next tell of new members.
    next_members: Monotonic,
    /// When the causes of open alerts are next looked at.
    next_causes: Monotonic,
}

/// A late queue that shares an alert.
struct Member {
    urgent: bool,
    told: bool,
}

impl Queues {
    pub(super) fn new(after: Duration, now: Monotonic) -> Self {
        let (late, sharing) = (LateQueues::new(after), BTreeMap::new());
        Self {
            after,
            late,
            read_ms: None,
            sharing,
            next_members: now,
            next_causes: now,
        }
    }

    /// Takes in the latest reading, which a runner or `watch` has made.
    pub(super) fn look(
        &mut self,
        verdict: &Verdict,
        is_runner: bool,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) {
        let Verdict {
            problems,
            seen: Some(seen),
            ..
        } = verdict
        else {
            return;
        };
        // A large store's reading serves several looks. Compared with itself, a queue that catches up would seem stuck.
        if self.read_ms.replace(seen.counts.now_ms) == Some(seen.counts.now_ms) {
            return;
        }
        let (board, mut found) = (outlet.board, self.late.look(problems, now));
        let is_dead = !seen
            .sessions
            .iter()
            .any(|session| has_started(session, seen.counts.now_ms));
        if is_dead && (is_runner || problems.iter().any(|one| one.cause == Delay::FailingClaims)) {
            // Runners look lost because their heartbeats fail. The claims or the store have an alert for that.
            return;
        }
        let was_dead = board.is_open(&outlet.key("runners"));
        self.resolve(verdict, is_dead, now, outlet);
        if is_dead && !was_dead && !found.is_empty() {
            found.sort_by_key(|one| !one.problem.is_urgent());
            board.raise(shared(
                outlet.key("runners"),
                &found,
                Some(Delay::NoRunner),
                outlet,
            ));
        }
        if is_dead || was_dead {
            // A new runner has until the end of that alert to catch up.
            return;
        }
        let own: Vec<_> = board
            .open(Subject::Overdue)
            .into_iter()
            .filter(|it| it.queue.is_some())
            .collect();
        let (mut all, mut urgent) = (
            own.len(),
            own.iter().filter(|message| message.urgent).count(),
        );
        let is_time = self.next_causes <= now;
        if is_time {
            self.next_causes = now + NEWS_AFTER * self.after;
        }
        let is_loading = serving(&seen.sessions, seen.counts.now_ms).any(|info| info.loading);
        found.sort_by_key(|one| Reverse((one.problem.is_urgent(), one.late)));
        for one in &found {
            let (cause, is_urgent) = (one.problem.cause, one.problem.is_urgent());
            let is_news = match own
                .iter()
                .find(|message| message.queue.as_ref() == Some(one.queue))
            {
                Some(open) => open.urgent != is_urgent || is_time && open.cause != Some(cause),
                None if self.gets_place(one, if is_urgent { urgent } else { all }) => {
                    (all, urgent) = (all + 1, urgent + usize::from(is_urgent));
                    true
                }
                None => false,
            };
            // A runner that has just started may be loading that handler.
            if is_news && !(cause == Delay::NoHandler && is_loading) {
                board.raise(alone(one, outlet));
            }
        }
        found.retain(|one| self.sharing.contains_key(one.queue));
        self.report_sharing(found, now, outlet);
    }

    /// Whether a queue gets an alert of its own, when so many places are taken. Otherwise it shares one, and asks again only
    /// if it becomes urgent: a thousand queues that recover in turn must not get a place in turn.
    fn gets_place(&mut self, one: &Found<'_>, taken: usize) -> bool {
        let (urgent, member) = (one.problem.is_urgent(), self.sharing.remove(one.queue));
        let stays = member.filter(|member| member.urgent || !urgent);
        if stays.is_none() && taken < QUEUES_MAX {
            return true;
        }
        self.sharing.insert(
            one.queue.clone(),
            Member {
                urgent,
                told: stays.is_some_and(|it| it.told),
            },
        );
        false
    }

    /// Sends the shared alert at once if it is new or has another urgency, and now and then if it has new members.
    fn report_sharing(&mut self, mut found: Vec<Found<'_>>, now: Monotonic, outlet: &Outlet<'_>) {
        let (key, urgent) = (
            outlet.key("more-queues"),
            self.sharing.values().any(|member| member.urgent),
        );
        found.sort_by_key(|one| (!one.problem.is_urgent(), self.sharing[one.queue].told));
        // The urgent members may be catching up.
        if found
            .first()
            .is_none_or(|worst| worst.problem.is_urgent() != urgent)
        {
            return;
        }
        if outlet
            .board
            .firing(&key)
            .is_some_and(|open| open.urgent == urgent)
        {
            if now < self.next_members || found.iter().all(|one| self.sharing[one.queue].told) {
                return;
            }
            self.next_members = now + NEWS_AFTER * self.after;
        }
        outlet.board.raise(shared(key, &found, None, outlet));
        for one in found {
            self.sharing
                .entry(one.queue.clone())
                .and_modify(|member| member.told = true);
        }
    }

    /// Resolves the alerts about queues that have been on time for as long as an alert takes to fire.
    fn resolve(&mut self, verdict: &Verdict, is_dead: bool, now: Monotonic, outlet: &Outlet<'_>) {
        let is_late = |queue: &Name| self.late.has(queue) || waits_for_application(queue, verdict);
        self.sharing.retain(|queue, _| self.late.has(queue));

        for open in outlet.board.open(Subject::Overdue) {
            let (is_good, text) = match (&open.queue, open.cause) {
                (Some(queue), _) => (!is_late(queue), format!("queue {queue} is on time again")),
                (None, Some(_)) if !is_dead => (true, "a runner is live again".to_owned()),
                (None, Some(_)) => (self.late.is_empty(), "no queue is late any more".to_owned()),
                (None, None) => (
                    self.sharing.is_empty(),
                    "no other queue is late any more".to_owned(),
                ),
            };
            let end = Message::new(Subject::Overdue, open.key.clone(), text, outlet.context);
            outlet.board.track_recovery(end, is_good, now, self.after);
        }
    }
}

/// Whether the application of a kind in this queue takes no jobs. A job that tries it runs or snoozes, but is still late.
fn waits_for_application(queue: &Name, verdict: &Verdict) -> bool {
    let Verdict {
        seen,
        hour,
        runners,
        ..
    } = verdict;
    let mut queues = seen.iter().flat_map(|seen| &seen.counts.queues);
    let Some(counts) = queues.find(|counts| counts.queue == *queue) else {
        return false;
    };

    let has_completed = |kind: &Name| {
        hour.counts.iter().any(|runs| {
            runs.minute + LATELY > hour.minute && runs.kind == kind.as_str() && runs.succeeded() > 0
        })
    };
    let mut waiting = runners
        .iter()
        .flat_map(LiveRunner::origin_waits)
        .flat_map(|wait| &wait.kinds);

    counts.scheduled + counts.ready + counts.running > 0
        && waiting.any(|kind| counts.kinds.contains(kind) && !has_completed(kind))
}

fn alone(
    &Found {
        queue,
        overdue,
        late,
        problem,
    }: &Found<'_>,
    outlet: &Outlet<'_>,
) -> Message {
    let why = match problem.cause {
        Delay::PausedQueue => "the queue is paused",
        Delay::NoRunner => NO_RUNNER,
        _ => &problem.detail,
    };
    let text = format!(
        "{} of queue {queue}, overdue by up to {}: {why}",
        jobs(overdue),
        span(late)
    );
    let key = outlet.key(&format!("overdue/{queue}"));
    Message {
        queue: Some(queue.clone()),
        overdue: Some(overdue),
        late_seconds: Some(late.as_secs()),
        ..Message::new(Subject::Overdue, key, text, outlet.context).about(problem)
    }
}

/// One alert for several queues. The first is the worst.
fn shared(key: String, found: &[Found<'_>], cause: Option<Delay>, outlet: &Outlet<'_>) -> Message {
    let late = found.iter().map(|one| one.late).max().unwrap_or_default();
    let (overdue, queues) = (
        found.iter().map(|one| one.overdue).sum(),
        listed(found.iter().map(|one| one.queue)),
    );
    let why = cause.map(|_| format!(": {NO_RUNNER}")).unwrap_or_default();
    let text = format!(
        "{} of queues {queues}, overdue by up to {}{why}",
        jobs(overdue),
        span(late)
    );
    let next_step = if cause.is_some() {
        START_A_RUNNER
    } else {
        "`hourhand stats` lists their causes"
    };
    Message {
        cause,
        size: Some(overdue),
        next_step: Some(next_step.to_owned()),
        overdue: Some(overdue),
        late_seconds: Some(late.as_secs()),
        ..Message::new(Subject::Overdue, key, text, outlet.context).about(found[0].problem)
    }
}

/// Whether a runner is live, and no longer waits for its first handler.
fn has_started(session: &SessionSeen, now_ms: u64) -> bool {
    is_live(session, now_ms)
        && !session
            .info
            .as_ref()
            .is_some_and(|info| info.loading && info.kinds.is_empty())
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::{NOW, session};

    use super::*;
    use crate::alerts::board::Board;
    use crate::alerts::message::Context;
    use crate::scene::Scene;

    /// Whether the alert is open after each look, ten seconds apart. The queue is `L`ate, on time (`.`), or its only job is
    /// `P`robing or `S`noozing. `=` repeats a late reading.
    fn open_after(looks: &str) -> String {
        let board = Board::new(false);
        let outlet = Outlet {
            board: &board,
            context: &Context::default(),
            store: "s",
        };
        let start = monotonic();
        let mut queues = Queues::new(Duration::from_secs(30), start);
        let mut now_ms = NOW;

        let mut open = String::new();
        for (index, look) in (0..).zip(looks.chars()) {
            now_ms += u64::from(look != '=');
            let scene = match look {
                '.' => Scene::new(),
                'S' => Scene::new().scheduled("k", 1).application_down(),
                'P' => Scene::new().running(1, 3).application_down(),
                _ => Scene::new().overdue(1, 90_000),
            };
            queues.look(
                &scene.at(now_ms).verdict(),
                true,
                start + Duration::from_secs(10 * index),
                &outlet,
            );
            open.push(if board.is_open("s/overdue/q") {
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
