//! The problems of queues: due jobs that are late, held, or wait on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::outcome::Reason;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::events::{Event, Sort};
use hourhand_fleet::why_waiting::{Why, why_waiting};
use hourhand_fleet::work::LATELY;
use hourhand_store::operate::counts::OVERDUE_MS;
use hourhand_store::records::minutes::quantile_us;
use hourhand_store::{Backlog, HELD_KEYS_MAX, KeySeen, Lane, Pile};
use hourhand_util::phrases::{jobs, listed, span};

use super::kind_history::{KindHistories, KindHistory};
use super::runners::{DRAIN_IT, REPAIR_ORIGIN};
use super::unserved::{START_A_RUNNER, explain_no_handler};
use super::{Problem, State};
use crate::snapshot::Snapshot;

const ADD_A_RUNNER: &str = "after a burst of jobs, wait; if the delay keeps growing, add a runner";
/// A job hangs once it has run this multiple of the longest good run of its kind.
const HANG_FACTOR: u32 = 10;
const HANG_MIN: Duration = Duration::from_secs(30);

/// The jobs of one queue that wait for the same cause.
#[derive(Default)]
struct WaitGroup<'a> {
    pile: Pile,
    kinds: BTreeSet<&'a Name>,
    /// What the runners report for the first kind.
    why: Option<Why<'a>>,
    /// The number of jobs of the first kind.
    first_size: u64,
}

/// Groups the overdue, blocked and paused jobs by queue and cause.
fn group_waiting_jobs<'a>(
    snapshot: &'a Snapshot,
    histories: &KindHistories<'_>,
) -> BTreeMap<(&'a Name, Delay), WaitGroup<'a>> {
    let now_ms = snapshot.now_ms();
    let mut groups: BTreeMap<(&Name, Delay), WaitGroup<'_>> = BTreeMap::new();

    for (lane, backlog) in &snapshot.seen.backlogs.0 {
        let mut add = |cause, waiting: Pile, reason| {
            let group = groups.entry((&lane.queue, cause)).or_insert(WaitGroup {
                why: reason,
                first_size: waiting.jobs,
                ..WaitGroup::default()
            });
            group.pile.add(waiting);
            group.kinds.insert(&lane.kind);
        };
        let Backlog {
            overdue, blocked, ..
        } = *backlog;

        if overdue.jobs > 0 {
            let runs = histories[lane.kind.as_str()].runs_in_last(LATELY);
            let reason =
                why_waiting(lane, overdue.since_ms, &snapshot.runners).when_late(backlog, runs);
            add(
                cause_of_overdue(lane, &reason, snapshot),
                overdue,
                Some(reason),
            );
        }

        let has_overdue_blocked_job = blocked
            .since_ms
            .is_some_and(|due_ms| due_ms + OVERDUE_MS <= now_ms);
        if has_overdue_blocked_job {
            add(cause_of_blocked(&lane.queue, snapshot), blocked, None);
        }
    }

    for queue in &snapshot.seen.counts.queues {
        if queue.paused && queue.overdue == 0 {
            let group = groups
                .entry((&queue.queue, Delay::PausedQueue))
                .or_default();
            group.pile.jobs = queue.scheduled + queue.ready;
        }
    }
    groups
}

pub(super) fn problems(snapshot: &Snapshot, histories: &KindHistories<'_>) -> Vec<Problem> {
    let mut groups = group_waiting_jobs(snapshot, histories);

    let mut held_keys_by_queue: BTreeMap<&Name, Vec<&KeySeen>> = BTreeMap::new();
    for key in &snapshot.held_keys {
        held_keys_by_queue
            .entry(&key.name.queue)
            .or_default()
            .push(key);
    }

    let mut problems = Vec::new();
    for (queue, keys) in held_keys_by_queue {
        let problem = held_by_dead_letters(queue, &keys, snapshot);
        // The held jobs are among the blocked ones, and may include the oldest.
        if let Some(blocked) = groups.get_mut(&(queue, cause_of_blocked(queue, snapshot))) {
            blocked.pile.jobs = blocked.pile.jobs.saturating_sub(problem.size);
            if snapshot.age(blocked.pile.since_ms) <= problem.age {
                blocked.pile.since_ms = None;
            }
        }
        problems.push(problem);
    }

    for ((queue, cause), group) in groups {
        if group.pile.jobs > 0 {
            let problem = describe(queue, cause, &group, snapshot, histories)
                .in_queue(queue, group.pile.jobs)
                .affecting(group.kinds)
                .aged(snapshot.age(group.pile.since_ms));
            problems.push(problem);
        }
    }
    problems
}

fn cause_of_overdue(lane: &Lane, reason: &Why<'_>, snapshot: &Snapshot) -> Delay {
    match reason {
        _ if snapshot.is_paused(&lane.queue) && !reason.is_unserved() => Delay::PausedQueue,
        Why::NoRunner | Why::TooSlow if snapshot.claim_error().is_some() => Delay::FailingClaims,
        // The module has a problem of its own, with the cause `broken_module`.
        Why::Broken(..) => Delay::NoHandler,
        // Only the next jobs of keys are overdue in their turn.
        Why::Turn(_) => Delay::Key,
        _ => reason.delay(),
    }
}

/// A lost runner's jobs hold their keys until another runner reclaims them.
fn cause_of_blocked(queue: &Name, snapshot: &Snapshot) -> Delay {
    let has_running_jobs = snapshot
        .queue(queue)
        .is_some_and(|queue| queue.running > 0 && !queue.paused);

    if has_running_jobs && snapshot.has_no_runner() {
        Delay::NoRunner
    } else {
        Delay::Key
    }
}

/// How long the oldest running job of a kind has run, if a runner reports that.
fn oldest_running(kind: &Name, snapshot: &Snapshot) -> Option<Duration> {
    let ages = snapshot
        .runners
        .iter()
        .filter_map(|runner| Some(runner.work()?.slots.get(kind)?.oldest_seconds));
    ages.max().map(Duration::from_secs)
}

/// Whether no job of a kind completes any more, and one has timed out or runs far longer than the good runs did.
fn hangs(history: &KindHistory<'_>, oldest_running_for: Option<Duration>) -> bool {
    let good_minutes =
        history.sum(|counts| counts.completed() > 0 && counts.failed_with(Reason::Timeout) == 0);
    let is_too_long = |longest_good_us| {
        let threshold = HANG_MIN.max(Duration::from_micros(longest_good_us) * HANG_FACTOR);
        oldest_running_for >= Some(threshold)
    };

    let recent = history.last(LATELY);
    let has_timed_out = recent.failed_with(Reason::Timeout) > 0;
    recent.succeeded() == 0
        && (has_timed_out || quantile_us(&good_minutes.run, 1.0).is_some_and(is_too_long))
}

/// The state and the texts of a group's problem.
fn describe(
    queue: &Name,
    cause: Delay,
    group: &WaitGroup<'_>,
    snapshot: &Snapshot,
    histories: &KindHistories<'_>,
) -> Problem {
    let size = jobs(group.pile.jobs);
    let kinds = listed(&group.kinds);
    let late = |reason: &str| {
        let summary = format!("{queue}: {size} late because {reason}");
        Problem::new(State::Late, cause, summary)
    };
    let waiting = |reason: &str| {
        let summary = format!("{queue}: {size} waiting {reason}");
        Problem::new(State::Waiting, cause, summary)
    };
    let age_of_oldest = |kind| match oldest_running(kind, snapshot) {
        Some(age) => format!("; a job of {kind} has run for {}", span(age)),
        None => String::new(),
    };

    // Jobs wait for a limit or a key on purpose only while the jobs ahead of them end in their usual time.
    if matches!(cause, Delay::FleetLimit | Delay::Key) && !snapshot.is_paused(queue) {
        for kind in &group.kinds {
            if hangs(&histories[kind.as_str()], oldest_running(kind, snapshot)) {
                return late("the jobs ahead hang")
                    .because(format!(
                        "attempts time out, or take far longer than before{}",
                        age_of_oldest(kind)
                    ))
                    .next(format!(
                        "check the jobs of `hourhand job list --state running --kind {kind}`"
                    ));
            }
        }
    }

    let is_loss_since_due = |event: &Event| {
        event.sort == Sort::RunnerLost && Some(event.last_ms) >= group.pile.since_ms
    };

    match (cause, &group.why) {
        (Delay::NoRunner, _) => late("no runner is live").next(START_A_RUNNER),
        (Delay::NoHandler, Some(reason)) => {
            explain_no_handler(late("no runner serves it"), reason, queue, &kinds)
        }
        (Delay::PausedQueue, _) => {
            waiting("because it is paused").next(format!("hourhand queue resume {queue}"))
        }
        (Delay::Key, _) => waiting("for a key or batch").next(format!(
            "wait; `hourhand job list --queue {queue} --state blocked` lists them"
        )),
        (Delay::FleetLimit, _) => {
            let mut detail = format!("the limits of {kinds} over all runners are used up");
            if let Some(kind) = group.kinds.first() {
                detail += &age_of_oldest(kind);
            }
            waiting("for a limit")
                .because(detail)
                .next("wait, or raise them in `[fleet]` of the manifest")
        }
        (Delay::FailingClaims, reason) => {
            let error = match reason {
                Some(Why::Claims(error)) => error.to_string(),
                _ => listed(snapshot.claim_error()),
            };
            late("claims fail")
                .because(format!("claims fail: {error}"))
                .next("run `hourhand doctor` on a runner's machine")
        }
        (_, Some(Why::Database(_, awaited))) => {
            let (reason, next_step) = dependency_texts(cause);
            late(reason)
                .because(format!(
                    "kind {} waits for {awaited}",
                    listed(group.kinds.first())
                ))
                .next(next_step)
        }
        (
            _,
            Some(Why::Rate {
                interval_us,
                percent,
            }),
        ) => {
            let pace = match percent {
                100 => "at that rate,",
                _ => &format!("its burst lets only {percent} % of that start, so"),
            };
            let remaining_us =
                interval_us.saturating_mul(group.first_size * 100) / u64::from(*percent);
            let remaining = span(Duration::from_micros(remaining_us));
            let first_kind = listed(group.kinds.first());

            waiting("for a rate")
                .because(format!(
                    "the rate of {kinds} is used up; {pace} the jobs of {first_kind} take {remaining}"
                ))
                .next("wait, or raise `rate` or `burst` in `[fleet]` of the manifest")
        }
        (_, Some(Why::Full(slots))) => {
            let mut next_step = format!("{ADD_A_RUNNER}, or raise `concurrency`");
            if let Some((kind, _)) = slots.main_kind() {
                next_step += &format!(
                    ". If the jobs of `hourhand job list --state running --kind {kind}` hang, \
                     `concurrency` in their manifest keeps slots free for other kinds"
                );
            }
            late("its runners are full")
                .because(format!(
                    "all {} slots of its runners are busy{}",
                    slots.all,
                    slots.busy_with()
                ))
                .next(next_step)
        }
        (_, Some(Why::Limit(slots))) => late("it is at its limit")
            .because(format!(
                "its runners use {} of {} slots, and the limit of its kinds \
                 or the memory for jobs lets no more of {kinds} start",
                slots.busy, slots.all
            ))
            .next("add a runner, or raise `concurrency` in the manifest, or the memory for jobs"),
        (_, Some(Why::Failing(runs))) => late("its attempts fail")
            .because(format!(
                "{} % of the attempts failed in the last {LATELY} min",
                runs.percent()
            ))
            .next(format!(
                "`hourhand job list --retrying --queue {queue}` shows the errors"
            )),
        _ if snapshot.events.iter().any(is_loss_since_due) => late("a runner was lost")
            .because(
                "a runner vanished while they were due; after two crashes, jobs run one at a time",
            )
            .next("`hourhand events` names the runner; read its machine's log, and replace it"),
        _ => late("its runners lag behind")
            .because("jobs became due faster than its runners start them")
            .next(ADD_A_RUNNER),
    }
}

/// The reason and the next step for jobs that wait for a database, an application or an outbox table.
fn dependency_texts(cause: Delay) -> (&'static str, &'static str) {
    match cause {
        Delay::UnavailableDatabase => (
            "a database is unavailable",
            "remove this cause; the jobs use no attempts meanwhile",
        ),
        Delay::BusyDatabase => (
            "all connections to a database are busy",
            "shorten the transactions, or raise the database's `connections`",
        ),
        Delay::UnavailableOrigin => ("its application is unavailable", REPAIR_ORIGIN),
        Delay::BusyOrigin => (
            "its application is busy",
            "after a burst of jobs, wait; else give the application more workers, or set `parallel` in `[webhook]`",
        ),
        _ => ("an outbox table is not drained", DRAIN_IT),
    }
}

/// The problem of jobs whose ordering keys dead letters hold. It names the dead letter with the most
/// jobs behind it.
fn held_by_dead_letters(queue: &Name, keys: &[&KeySeen], snapshot: &Snapshot) -> Problem {
    let longest_key = keys
        .iter()
        .max_by_key(|key| key.due)
        .expect("a queue is listed for its keys");
    let holder = &longest_key.first;

    let mut held = Pile::default();
    for key in keys {
        held.add(Pile::new(key.due, key.oldest_due_ms));
    }

    let at_least = if keys.len() < HELD_KEYS_MAX {
        ""
    } else {
        "at least "
    };
    let (holders, more) = match keys.len() {
        1 => ("a dead letter".to_owned(), ""),
        count => (
            format!("{count} dead letters"),
            "; `hourhand dead list` has the others",
        ),
    };
    let summary = format!("{queue}: {at_least}{} held by {holders}", jobs(held.jobs));

    let problem = Problem::new(State::Held, Delay::HeldKey, summary)
        .in_queue(queue, held.jobs)
        .affecting([&holder.kind])
        .aged(snapshot.age(held.since_ms))
        .because(format!(
            "the dead letter {} holds its ordering key, \
             and the jobs behind it never start by themselves",
            holder.id
        ))
        .next(format!("retry it, edit and retry it, or delete it{more}"));
    Problem {
        job: Some(holder.id.clone()),
        ..problem
    }
}
