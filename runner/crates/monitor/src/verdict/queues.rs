//! The problems of queues: jobs that are late, held, or wait on purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::why_waiting::{Slots, Why, too_many_kinds, why_waiting};
use hourhand_fleet::work::{LATELY, Runs};
use hourhand_store::operate::counts::OVERDUE_MS;
use hourhand_store::store_view::Seen;
use hourhand_store::{HELD_KEYS_MAX, KeySeen, Pile, QueueCounts, StoreError};
use hourhand_util::phrases::{NAMED_MAX, jobs, listed, span};

use super::fleet::REPAIR_ORIGIN;
use super::{Problem, State};

pub(crate) const START_A_RUNNER: &str =
    "start a runner with `hourhand run`; if one is running, read its log";

const ADD_A_RUNNER: &str = "after a burst of jobs, wait; if the delay keeps growing, add a runner";
/// Jobs that fill the runners for this many seconds may hang, and would then fill more runners too.
const MAY_HANG_SECONDS: u64 = 5;

/// The jobs of one queue that have the same cause.
#[derive(Default)]
struct Alike<'a> {
    pile: Pile,
    kinds: Vec<&'a Name>,
    /// What is known of the first kind, beyond its cause.
    note: String,
    /// The kind whose long jobs fill the runners.
    hanging: Option<&'a Name>,
    /// Whether runners have a handler for the first kind, but take only other queues.
    is_queue_left_out: bool,
}

pub(super) fn problems(
    seen: &Seen,
    runners: &[LiveRunner],
    runs: &BTreeMap<&str, Runs>,
    held: &[KeySeen],
    no_claims: Option<&StoreError>,
) -> Vec<Problem> {
    let (now_ms, queues) = (seen.counts.now_ms, &seen.counts.queues);
    let is_paused = |queue: &Name| {
        queues
            .binary_search_by(|counts| counts.queue.cmp(queue))
            .is_ok_and(|at| queues[at].paused)
    };
    let mut alike: BTreeMap<(Name, Delay), Alike<'_>> = BTreeMap::new();
    for (lane, backlog) in &seen.backlogs.0 {
        let runs = || runs.get(lane.kind.as_str()).copied().unwrap_or_default();
        let why = (backlog.overdue.jobs > 0).then(|| {
            why_waiting(lane, backlog.overdue.since_ms, runners).when_late(backlog, runs())
        });
        let hanging = why.as_ref().and_then(hanging_kind);
        let is_queue_left_out = matches!(why, Some(Why::OtherQueues(_)));
        let overdue = why.map(|why| {
            (
                cause_and_note(&lane.kind, backlog.overdue, is_paused(&lane.queue), why),
                backlog.overdue,
            )
        });
        // Runners that can't write can't report that, and soon look lost.
        let overdue = overdue.map(|(why, pile)| match (no_claims, why.0) {
            (Some(error), Delay::NoRunner | Delay::TooSlow) => (
                (Delay::FailingClaims, format!("claims fail: {error}")),
                pile,
            ),
            _ => (why, pile),
        });
        let has_waited = backlog
            .blocked
            .since_ms
            .is_some_and(|due_ms| due_ms + OVERDUE_MS <= now_ms);
        let blocked = has_waited.then_some(((Delay::Key, String::new()), backlog.blocked));
        for ((cause, note), pile) in overdue.into_iter().chain(blocked) {
            let sum = alike
                .entry((lane.queue.clone(), cause))
                .or_insert_with(|| Alike {
                    note,
                    hanging,
                    is_queue_left_out,
                    ..Alike::default()
                });
            sum.pile.add(pile);
            if sum.kinds.last() != Some(&&lane.kind) {
                sum.kinds.push(&lane.kind);
            }
        }
    }
    let mut problems = held_keys(held, now_ms);
    for problem in &problems {
        if let Some(others) = problem
            .queue
            .as_ref()
            .and_then(|queue| alike.get_mut(&(queue.clone(), Delay::Key)))
        {
            // The oldest blocked job may be a held one.
            let is_own =
                |since_ms: &u64| problem.age.is_none_or(|held| age(*since_ms, now_ms) > held);
            others.pile = Pile::new(
                others.pile.jobs.saturating_sub(problem.size),
                others.pile.since_ms.filter(is_own),
            );
        }
    }
    // A runner that is stopping still ends its jobs.
    if no_claims.is_none() && !seen.sessions.iter().any(|session| is_live(session, now_ms)) {
        count_blocked_as_late(&mut alike, queues);
    }
    // Blocked jobs have their own problem.
    let waiting = |queue: &QueueCounts| queue.scheduled + queue.ready;
    for queue in queues
        .iter()
        .filter(|queue| queue.paused && queue.overdue == 0 && waiting(queue) > 0)
    {
        let pile = Pile::new(waiting(queue), None);
        alike.insert(
            (queue.queue.clone(), Delay::PausedQueue),
            Alike {
                pile,
                ..Alike::default()
            },
        );
    }
    let to_run: u64 = queues
        .iter()
        .map(|queue| waiting(queue) + queue.blocked + queue.running)
        .sum();
    if runners.is_empty()
        && no_claims.is_none()
        && to_run > 0
        && !alike.keys().any(|(_, cause)| *cause == Delay::NoRunner)
    {
        let problem = Problem::new(State::Held, Delay::NoRunner, "no runner is live".to_owned());
        problems.push(
            Problem {
                size: to_run,
                ..problem
            }
            .because(format!(
                "none has sent a heartbeat lately, so {} will be late",
                jobs(to_run)
            ))
            .next(START_A_RUNNER),
        );
    }
    alike.retain(|_, alike| alike.pile.jobs > 0);
    problems.extend(
        alike
            .into_iter()
            .map(|((queue, cause), alike)| described(&queue, cause, alike, now_ms)),
    );
    problems
}

/// For a fleet without runners: a lost runner's jobs hold their keys until another runner reclaims them.
fn count_blocked_as_late(alike: &mut BTreeMap<(Name, Delay), Alike<'_>>, queues: &[QueueCounts]) {
    for queue in queues
        .iter()
        .filter(|queue| queue.running > 0 && !queue.paused)
    {
        let blocked = alike.remove(&(queue.queue.clone(), Delay::Key));
        let Some(blocked) = blocked.filter(|blocked| blocked.pile.jobs > 0) else {
            continue;
        };
        let late = alike
            .entry((queue.queue.clone(), Delay::NoRunner))
            .or_default();
        late.pile.add(blocked.pile);
        late.kinds.extend(blocked.kinds);
        late.kinds.sort_unstable();
        late.kinds.dedup();
    }
}

fn hanging_kind<'a>(why: &Why<'a>) -> Option<&'a Name> {
    let Why::Full(slots) = why else { return None };
    let (kind, used) = slots.main_kind()?;
    (used.jobs * 2 >= slots.all && used.oldest_seconds >= MAY_HANG_SECONDS).then_some(kind)
}

fn age(since_ms: u64, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(since_ms))
}

/// The cause of a lane's overdue jobs, with a note.
fn cause_and_note(kind: &Name, overdue: Pile, is_paused: bool, why: Why<'_>) -> (Delay, String) {
    if is_paused && !why.is_unserved() {
        return (Delay::PausedQueue, String::new());
    }
    let cause = why.delay();
    match why {
        Why::NoRunner | Why::OtherQueues(_) | Why::NoHandler(_) | Why::FleetLimit => {
            (cause, String::new())
        }
        Why::TooManyKinds(runner) => (cause, format!("; {}", too_many_kinds(runner))),
        // The module has a problem of its own, with this cause.
        Why::Broken(..) => (Delay::NoHandler, format!("; module {kind} does not load")),
        Why::Database(_, text) => (cause, format!("kind {kind} waits for {text}")),
        Why::Claims(error) => (cause, format!("claims fail: {error}")),
        Why::Rate {
            interval_us,
            percent,
        } => {
            let pace = match percent {
                100 => "at that rate,".to_owned(),
                _ => format!("its burst lets only {percent} % of that start, so"),
            };
            let left = Duration::from_micros(
                interval_us.saturating_mul(overdue.jobs * 100) / u64::from(percent),
            );
            (
                cause,
                format!("; {pace} the jobs of {kind} take {}", span(left)),
            )
        }
        Why::Full(slots) => (
            cause,
            format!(
                "all {} slots of its runners are busy{}",
                slots.all,
                slots.busy_with()
            ),
        ),
        // Only the next jobs of keys are overdue in their turn.
        Why::Turn(_) => (Delay::Key, String::new()),
        Why::Failing(runs) => (
            cause,
            format!(
                "{} % of the attempts failed in the last {LATELY} min",
                runs.percent()
            ),
        ),
        Why::Limit(Slots { busy, all, .. }) => {
            (cause, format!("its runners use {busy} of {all} slots"))
        }
        Why::TooSlow => (
            cause,
            "jobs became due faster than its runners start them".to_owned(),
        ),
    }
}

fn described(
    queue: &Name,
    cause: Delay,
    Alike {
        pile,
        kinds,
        note,
        hanging,
        is_queue_left_out,
    }: Alike<'_>,
    now_ms: u64,
) -> Problem {
    let (size, named) = (jobs(pile.jobs), listed(&kinds));
    let late = |why: &str| {
        Problem::new(
            State::Late,
            cause,
            format!("{queue}: {size} late because {why}"),
        )
    };
    let waiting = |what: &str| {
        Problem::new(
            State::Waiting,
            cause,
            format!("{queue}: {size} waiting {what}"),
        )
    };
    let raise = |what: &str| format!("wait, or raise {what} in `[fleet]` of the manifest");
    let problem = match cause {
        Delay::NoRunner => late("no runner is live").next(START_A_RUNNER),
        Delay::NoHandler if is_queue_left_out => late("no runner serves it")
            .because(format!("no live runner with a handler for {named} takes this queue"))
            .next(format!("add {queue} to the setting `queues` of such a runner")),
        Delay::NoHandler => late("no runner serves it")
            .because(format!("no live runner has a handler for {named}, or takes this queue{note}"))
            .next("add the handler, or delete jobs with a mistyped kind; `hourhand handler list` shows modules with errors"),
        Delay::UnavailableDatabase => late("a database is unavailable")
            .because(note)
            .next("remove this cause; the jobs use no attempts meanwhile"),
        Delay::BusyDatabase => late("all connections to a database are busy")
            .because(note)
            .next("shorten the transactions, or raise the database's `connections`"),
        Delay::UnavailableOrigin => late("its application is unavailable").because(note).next(REPAIR_ORIGIN),
        Delay::BusyOrigin => late("its application is busy")
            .because(note)
            .next("after a burst of jobs, wait; else give the application more workers, or set `parallel` in `[webhook]`"),
        Delay::Outbox => late("an outbox table is not drained").because(note).next(super::fleet::DRAIN_IT),
        Delay::FailingClaims => {
            late("claims fail").because(note).next("run `hourhand doctor` on a runner's machine")
        }
        Delay::FullRunners => late("its runners are full").because(note).next(match hanging {
            Some(kind) => format!(
                "check whether the jobs of `hourhand job list --state running --kind {kind}` hang; \
                 `concurrency` in their manifest keeps slots free for other kinds"
            ),
            None => format!("{ADD_A_RUNNER}, or raise `concurrency`"),
        }),
        Delay::Limit => late("it is at its limit")
            .because(format!(
                "{note}, and the limit of its kinds or the memory for jobs lets no more of {named} start"
            ))
            .next("add a runner, or raise `concurrency` in the manifest, or the memory for jobs"),
        Delay::Failing => late("its attempts fail")
            .because(note)
            .next(format!("`hourhand job list --retrying --queue {queue}` shows the errors")),
        Delay::PausedQueue => waiting("because it is paused").next(format!("hourhand queue resume {queue}")),
        Delay::Rate => waiting("for a rate")
            .because(format!("the rate of {named} is used up{note}"))
            .next(raise("`rate` or `burst`")),
        Delay::FleetLimit => waiting("for a limit")
            .because(format!("the limits of {named} over all runners are used up"))
            .next(raise("them")),
        Delay::Key => waiting("for a key or batch")
            .next(format!("wait; `hourhand job list --queue {queue} --state blocked` lists them")),
        _ => late("its runners lag behind").because(note).next(ADD_A_RUNNER),
    };
    Problem {
        queue: Some(queue.clone()),
        kinds: kinds.into_iter().take(NAMED_MAX).cloned().collect(),
        size: pile.jobs,
        age: pile.since_ms.map(|since_ms| age(since_ms, now_ms)),
        ..problem
    }
}

/// One problem for each queue in which dead letters hold keys. It names the dead letter with the most jobs behind it.
fn held_keys(held: &[KeySeen], now_ms: u64) -> Vec<Problem> {
    let mut by_queue: BTreeMap<&Name, Vec<&KeySeen>> = BTreeMap::new();
    held.iter()
        .for_each(|key| by_queue.entry(&key.name.queue).or_default().push(key));
    let problem = |(queue, keys): (&Name, Vec<&KeySeen>)| {
        let first = &keys.iter().max_by_key(|key| key.due)?.first;
        let mut pile = Pile::default();
        keys.iter()
            .for_each(|key| pile.add(Pile::new(key.due, key.oldest_due_ms)));
        let (id, (by, more)) = (
            &first.id,
            match keys.len() {
                1 => ("a dead letter".to_owned(), String::new()),
                all => (
                    format!("{all} dead letters"),
                    "; `hourhand dead list` has the others".to_owned(),
                ),
            },
        );
        let least = if keys.len() < HELD_KEYS_MAX {
            ""
        } else {
            "at least "
        };
        let problem = Problem::new(
            State::Held,
            Delay::HeldKey,
            format!("{queue}: {least}{} held by {by}", jobs(pile.jobs)),
        )
        .because(format!(
            "the dead letter {id} holds its ordering key, and the jobs behind it never start by themselves"
        ))
        .next(format!("retry it, edit and retry it, or delete it{more}"));
        Some(Problem {
            queue: Some(queue.clone()),
            kinds: vec![first.kind.clone()],
            job: Some(id.clone()),
            size: pile.jobs,
            age: pile.since_ms.map(|since_ms| age(since_ms, now_ms)),
            ..problem
        })
    };
    by_queue.into_iter().filter_map(problem).collect()
}
