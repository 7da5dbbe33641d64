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

/// How many queues get an alert of their own. For an urgent queue only urgent alerts count, so paused
/// queues can't crowd it out.
const QUEUES_MAX: usize = 10;
const NO_RUNNER: &str = "no runner is live, start one with `hourhand run`";

pub(super) struct Queues {
    after: Duration,
    late: LateQueues,
    /// The store's time of the last reading.
    read_ms: Option<u64>,
    sharing: BTreeMap<Name, Member>,
    /// When the shared alert may next report new members.
    next_members: Monotonic,
    /// When open alerts may next report a changed cause.
    next_causes: Monotonic,
}

/// A late queue that shares an alert.
struct Member {
    urgent: bool,
    told: bool,
}

impl Queues {
    pub(super) fn new(alert_after: Duration, now: Monotonic) -> Self {
        Self {
            after: alert_after,
            late: LateQueues::new(alert_after),
            read_ms: None,
            sharing: BTreeMap::new(),
            next_members: now,
            next_causes: now,
        }
    }

    /// Fires, updates and resolves alerts by a new verdict. `is_runner` is false in `hourhand watch`.
    pub(super) fn look(
        &mut self,
        verdict: &Verdict,
        is_runner: bool,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) {
        let Some(reading) = &verdict.seen else {
            return;
        };

        // A large store's reading serves several checks. Compared with itself, a queue that catches
        // up would seem stuck.
        let reading_ms = reading.counts.now_ms;
        if self.read_ms == Some(reading_ms) {
            return;
        }
        self.read_ms = Some(reading_ms);

        let mut stuck = self.late.look(&verdict.problems, now);
        let has_no_runner = !reading
            .sessions
            .iter()
            .any(|session| has_started(session, reading_ms));
        let mut causes = verdict.problems.iter().map(|problem| problem.cause);
        if has_no_runner && (is_runner || causes.any(|cause| cause == Delay::FailingClaims)) {
            // Runners only seem lost, because their heartbeats fail. The alert about the claims or
            // the store covers that.
            return;
        }

        let no_runner_key = outlet.key("runners");
        let had_no_runner_alert = outlet.board.is_open(&no_runner_key);
        self.resolve(verdict, has_no_runner, now, outlet);
        if had_no_runner_alert {
            // A new runner has until the end of that alert to catch up.
            return;
        }
        if has_no_runner {
            if !stuck.is_empty() {
                stuck.sort_by_key(|late| !late.problem.is_urgent());
                let message = shared(no_runner_key, &stuck, Some(Delay::NoRunner), outlet);
                outlet.board.publish(message);
            }
            return;
        }

        let is_runner_loading = serving(&reading.sessions, reading_ms).any(|info| info.loading);
        stuck.sort_by_key(|late| Reverse((late.problem.is_urgent(), late.late)));
        self.publish_own_alerts(&stuck, is_runner_loading, now, outlet);

        stuck.retain(|late| self.sharing.contains_key(late.queue));
        self.report_sharing(stuck, now, outlet);
    }

    /// Fires or updates the alerts of single queues. Queues over the limit join the shared alert.
    fn publish_own_alerts(
        &mut self,
        stuck: &[Found<'_>],
        is_runner_loading: bool,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) {
        let mut own_alerts = outlet.board.open(Subject::Overdue);
        own_alerts.retain(|alert| alert.queue.is_some());
        let mut total_count = own_alerts.len();
        let mut urgent_count = own_alerts.iter().filter(|alert| alert.urgent).count();

        let may_update_causes = self.next_causes <= now;
        if may_update_causes {
            self.next_causes = now + NEWS_AFTER * self.after;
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
                if !self.gets_place(late, competing_alerts) {
                    continue;
                }
                total_count += 1;
                urgent_count += usize::from(is_urgent);
            }

            let may_be_loading_handler = cause == Delay::NoHandler && is_runner_loading;
            if !may_be_loading_handler {
                outlet.board.publish(alone(late, outlet));
            }
        }
    }

    /// Returns whether a queue gets an alert of its own. Otherwise the queue joins the shared alert,
    /// and can leave it only by becoming urgent. A thousand queues that recover in turn must not each
    /// get an alert in turn.
    fn gets_place(&mut self, late: &Found<'_>, competing_alerts: usize) -> bool {
        let urgent = late.problem.is_urgent();
        let is_reported = match self.sharing.remove(late.queue) {
            Some(member) if member.urgent || !urgent => member.told,
            _ if competing_alerts < QUEUES_MAX => return true,
            _ => false,
        };

        let member = Member {
            urgent,
            told: is_reported,
        };
        self.sharing.insert(late.queue.clone(), member);
        false
    }

    /// Sends the shared alert at once if it is new or has another urgency. Updates for new members
    /// are throttled.
    fn report_sharing(&mut self, mut stuck: Vec<Found<'_>>, now: Monotonic, outlet: &Outlet<'_>) {
        let key = outlet.key("more-queues");
        let urgent = self.sharing.values().any(|member| member.urgent);
        let is_reported = |late: &Found<'_>| self.sharing[late.queue].told;

        stuck.sort_by_key(|late| (!late.problem.is_urgent(), is_reported(late)));
        let Some(worst) = stuck.first() else {
            return;
        };
        if worst.problem.is_urgent() != urgent {
            // The urgent members may be catching up.
            return;
        }

        let open_alert = outlet.board.firing(&key);
        if open_alert.is_some_and(|open| open.urgent == urgent) {
            if now < self.next_members || stuck.iter().all(is_reported) {
                return;
            }
            self.next_members = now + NEWS_AFTER * self.after;
        }

        outlet.board.publish(shared(key, &stuck, None, outlet));
        for late in stuck {
            if let Some(member) = self.sharing.get_mut(late.queue) {
                member.told = true;
            }
        }
    }

    /// Resolves the alerts about queues that have been on time for as long as an alert takes to fire.
    fn resolve(
        &mut self,
        verdict: &Verdict,
        has_no_runner: bool,
        now: Monotonic,
        outlet: &Outlet<'_>,
    ) {
        let is_late = |queue: &Name| self.late.has(queue) || waits_for_application(queue, verdict);
        self.sharing.retain(|queue, _| self.late.has(queue));

        for open in outlet.board.open(Subject::Overdue) {
            let (is_healthy, text) = match (&open.queue, open.cause) {
                (Some(queue), _) => (!is_late(queue), format!("queue {queue} is on time again")),
                (None, Some(_)) if !has_no_runner => (true, "a runner is live again".to_owned()),
                (None, Some(_)) => (self.late.is_empty(), "no queue is late any more".to_owned()),
                (None, None) => (
                    self.sharing.is_empty(),
                    "no other queue is late any more".to_owned(),
                ),
            };
            let resolution = Message::new(Subject::Overdue, open.key.clone(), text, outlet.context);
            outlet
                .board
                .track_recovery(resolution, is_healthy, now, self.after);
        }
    }
}

/// Whether the receiver of a webhook kind in this queue is down. A job that probes the receiver runs
/// or snoozes, but is still late.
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

    let has_completed_lately = |kind: &Name| {
        hour.counts.iter().any(|runs| {
            runs.minute + LATELY > hour.minute && runs.kind == kind.as_str() && runs.succeeded() > 0
        })
    };
    let mut waiting_kinds = runners
        .iter()
        .flat_map(LiveRunner::origin_waits)
        .flat_map(|wait| &wait.kinds);

    let has_jobs = counts.scheduled + counts.ready + counts.running > 0;
    has_jobs && waiting_kinds.any(|kind| counts.kinds.contains(kind) && !has_completed_lately(kind))
}

fn alone(stuck: &Found<'_>, outlet: &Outlet<'_>) -> Message {
    let Found {
        queue,
        overdue,
        late,
        problem,
    } = *stuck;

    let reason = match problem.cause {
        Delay::PausedQueue => "the queue is paused",
        Delay::NoRunner => NO_RUNNER,
        _ => &problem.detail,
    };
    let text = format!(
        "{} of queue {queue}, overdue by up to {}: {reason}",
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
fn shared(key: String, stuck: &[Found<'_>], cause: Option<Delay>, outlet: &Outlet<'_>) -> Message {
    let late = stuck
        .iter()
        .map(|member| member.late)
        .max()
        .unwrap_or_default();
    let overdue = stuck.iter().map(|member| member.overdue).sum();
    let queues = listed(stuck.iter().map(|member| member.queue));

    let (reason, next_step) = if cause.is_some() {
        (format!(": {NO_RUNNER}"), START_A_RUNNER)
    } else {
        (String::new(), "`hourhand stats` lists their causes")
    };
    let text = format!(
        "{} of queues {queues}, overdue by up to {}{reason}",
        jobs(overdue),
        span(late)
    );

    Message {
        cause,
        size: Some(overdue),
        next_step: Some(next_step.to_owned()),
        overdue: Some(overdue),
        late_seconds: Some(late.as_secs()),
        ..Message::new(Subject::Overdue, key, text, outlet.context).about(stuck[0].problem)
    }
}

/// Whether a runner is live, and no longer waits for its first handler.
fn has_started(session: &SessionSeen, now_ms: u64) -> bool {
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
