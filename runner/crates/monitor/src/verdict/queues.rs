//! The problems of queues: due jobs that are late, held, or wait on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_fleet::why_waiting::{LaneWaitReason, why_waiting};
use hourhand_fleet::work::RECENT_MINUTES;
use hourhand_store::operate::counts::OVERDUE_MS;
use hourhand_store::records::minutes::quantile_us;
use hourhand_store::{
    ConcurrencyKeyStatus, HELD_KEYS_MAX, JobCountWithOldestTime, Lane, LaneBacklog,
};
use hourhand_util::phrases::{abbreviated_list, human_duration, job_count};

use super::kind_history::{AttemptHistoriesByKind, KindAttemptHistory};
use super::runners::{DRAIN_OUTBOX, REPAIR_ORIGIN};
use super::unserved::{START_A_RUNNER, explain_no_handler};
use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::FleetSnapshot;

const ADD_A_RUNNER: &str = "after a burst of jobs, wait; if the delay keeps growing, add a runner";
/// A job hangs once it has run this multiple of the longest good run of its kind.
const HANG_FACTOR: u32 = 10;
const HANG_MIN: Duration = Duration::from_secs(30);

/// The jobs of one queue that wait for the same cause.
#[derive(Default)]
struct WaitingJobGroup<'a> {
    waiting: JobCountWithOldestTime,
    kinds: BTreeSet<&'a Name>,
    /// What the runners report for the first kind.
    reason: Option<LaneWaitReason<'a>>,
    /// The number of jobs of the first kind.
    first_kind_jobs: u64,
}

/// Groups the overdue, blocked and paused jobs by queue and cause.
fn group_waiting_jobs<'a>(
    snapshot: &'a FleetSnapshot,
    histories: &AttemptHistoriesByKind<'_>,
) -> BTreeMap<(&'a Name, ProblemCause), WaitingJobGroup<'a>> {
    let now_ms = snapshot.now_ms();
    let mut groups: BTreeMap<(&Name, ProblemCause), WaitingJobGroup<'_>> = BTreeMap::new();

    for (lane, backlog) in &snapshot.reading.backlogs.0 {
        let mut add = |cause, waiting: JobCountWithOldestTime, reason| {
            let group = groups
                .entry((&lane.queue, cause))
                .or_insert(WaitingJobGroup {
                    reason,
                    first_kind_jobs: waiting.jobs,
                    ..WaitingJobGroup::default()
                });
            group.waiting.add(waiting);
            group.kinds.insert(&lane.kind);
        };
        let LaneBacklog {
            overdue, blocked, ..
        } = *backlog;

        if overdue.jobs > 0 {
            let runs = histories[lane.kind.as_str()].attempts_in_last(RECENT_MINUTES);
            let reason = why_waiting(lane, overdue.since_ms, &snapshot.runners)
                .refine_for_overdue(backlog, runs);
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

    for queue in &snapshot.reading.counts.queues {
        if queue.paused && queue.overdue == 0 {
            let group = groups
                .entry((&queue.queue, ProblemCause::PausedQueue))
                .or_default();
            group.waiting.jobs = queue.scheduled + queue.ready;
        }
    }
    groups
}

pub(super) fn problems(
    snapshot: &FleetSnapshot,
    histories: &AttemptHistoriesByKind<'_>,
) -> Vec<FleetProblem> {
    let mut groups = group_waiting_jobs(snapshot, histories);

    let mut held_keys_by_queue: BTreeMap<&Name, Vec<&ConcurrencyKeyStatus>> = BTreeMap::new();
    for key in &snapshot.held_keys {
        held_keys_by_queue
            .entry(&key.name.queue)
            .or_default()
            .push(key);
    }

    let mut problems = Vec::new();
    for (queue, keys) in held_keys_by_queue {
        let problem = held_keys_problem(queue, &keys, snapshot);
        // The held jobs are among the blocked ones, and may include the oldest.
        if let Some(blocked) = groups.get_mut(&(queue, cause_of_blocked(queue, snapshot))) {
            blocked.waiting.jobs = blocked.waiting.jobs.saturating_sub(problem.size);
            if snapshot.age(blocked.waiting.since_ms) <= problem.age {
                blocked.waiting.since_ms = None;
            }
        }
        problems.push(problem);
    }

    for ((queue, cause), group) in groups {
        if group.waiting.jobs > 0 {
            let problem = group_problem(queue, cause, &group, snapshot, histories)
                .in_queue(queue, group.waiting.jobs)
                .affecting(group.kinds)
                .with_age(snapshot.age(group.waiting.since_ms));
            problems.push(problem);
        }
    }
    problems
}

fn cause_of_overdue(
    lane: &Lane,
    reason: &LaneWaitReason<'_>,
    snapshot: &FleetSnapshot,
) -> ProblemCause {
    match reason {
        _ if snapshot.is_paused(&lane.queue) && !reason.is_unserved() => ProblemCause::PausedQueue,
        LaneWaitReason::NoRunner | LaneWaitReason::TooSlow if snapshot.claim_error().is_some() => {
            ProblemCause::FailingClaims
        }
        // The module has a problem of its own, with the cause `broken_module`.
        LaneWaitReason::BrokenModule(..) => ProblemCause::NoHandler,
        // Only the next jobs of keys are overdue in their turn.
        LaneWaitReason::Turn(_) => ProblemCause::Key,
        _ => reason.delay_cause(),
    }
}

/// A lost runner's jobs hold their keys until another runner reclaims them.
fn cause_of_blocked(queue: &Name, snapshot: &FleetSnapshot) -> ProblemCause {
    let has_running_jobs = snapshot
        .queue(queue)
        .is_some_and(|queue| queue.running > 0 && !queue.paused);

    if has_running_jobs && snapshot.has_no_runner() {
        ProblemCause::NoRunner
    } else {
        ProblemCause::Key
    }
}

/// How long the oldest running job of a kind has run, if a runner reports that.
fn oldest_running_age(kind: &Name, snapshot: &FleetSnapshot) -> Option<Duration> {
    let ages = snapshot
        .runners
        .iter()
        .filter_map(|runner| Some(runner.work()?.slots.get(kind)?.oldest_seconds));
    ages.max().map(Duration::from_secs)
}

/// Whether no job of a kind completes any more, and one has timed out or runs far longer than the good runs did.
fn is_hanging(history: &KindAttemptHistory<'_>, oldest_running_for: Option<Duration>) -> bool {
    let good_minutes = history.sum_where(|counts| {
        counts.completed() > 0 && counts.failed_with(FailureReason::Timeout) == 0
    });
    let is_too_long = |longest_good_us| {
        let threshold = HANG_MIN.max(Duration::from_micros(longest_good_us) * HANG_FACTOR);
        oldest_running_for >= Some(threshold)
    };

    let recent = history.sum_of_last(RECENT_MINUTES);
    let has_timed_out = recent.failed_with(FailureReason::Timeout) > 0;
    recent.succeeded() == 0
        && (has_timed_out || quantile_us(&good_minutes.run, 1.0).is_some_and(is_too_long))
}

/// The state and the texts of a group's problem.
fn group_problem(
    queue: &Name,
    cause: ProblemCause,
    group: &WaitingJobGroup<'_>,
    snapshot: &FleetSnapshot,
    histories: &AttemptHistoriesByKind<'_>,
) -> FleetProblem {
    let size = job_count(group.waiting.jobs);
    let kinds = abbreviated_list(&group.kinds);
    let late = |reason: &str| {
        let summary = format!("{queue}: {size} late because {reason}");
        FleetProblem::new(FleetProblemCategory::Late, cause, summary)
    };
    let waiting = |reason: &str| {
        let summary = format!("{queue}: {size} waiting {reason}");
        FleetProblem::new(FleetProblemCategory::Waiting, cause, summary)
    };
    let age_of_oldest = |kind| match oldest_running_age(kind, snapshot) {
        Some(age) => format!("; a job of {kind} has run for {}", human_duration(age)),
        None => String::new(),
    };

    // Jobs wait for a limit or a key on purpose only while the jobs ahead of them end in their usual time.
    if matches!(cause, ProblemCause::FleetLimit | ProblemCause::Key) && !snapshot.is_paused(queue) {
        for kind in &group.kinds {
            if is_hanging(
                &histories[kind.as_str()],
                oldest_running_age(kind, snapshot),
            ) {
                return late("the jobs ahead hang")
                    .with_detail(format!(
                        "attempts time out, or take far longer than before{}",
                        age_of_oldest(kind)
                    ))
                    .with_next_step(format!(
                        "check the jobs of `hourhand job list --state running --kind {kind}`"
                    ));
            }
        }
    }

    let is_loss_since_due = |event: &FleetEventRecord| {
        event.sort == FleetEventType::RunnerLost && Some(event.last_ms) >= group.waiting.since_ms
    };

    match (cause, &group.reason) {
        (ProblemCause::NoRunner, _) => late("no runner is live").with_next_step(START_A_RUNNER),
        (ProblemCause::NoHandler, Some(reason)) => {
            explain_no_handler(late("no runner serves it"), reason, queue, &kinds)
        }
        (ProblemCause::PausedQueue, _) => {
            waiting("because it is paused").with_next_step(format!("hourhand queue resume {queue}"))
        }
        (ProblemCause::Key, _) => waiting("for a key or batch").with_next_step(format!(
            "wait; `hourhand job list --queue {queue} --state blocked` lists them"
        )),
        (ProblemCause::FleetLimit, _) => {
            let mut detail = format!("the limits of {kinds} over all runners are used up");
            if let Some(kind) = group.kinds.first() {
                detail += &age_of_oldest(kind);
            }
            waiting("for a limit")
                .with_detail(detail)
                .with_next_step("wait, or raise them in `[fleet]` of the manifest")
        }
        (ProblemCause::FailingClaims, reason) => {
            let error = match reason {
                Some(LaneWaitReason::FailingClaims(error)) => error.to_string(),
                _ => abbreviated_list(snapshot.claim_error()),
            };
            late("claims fail")
                .with_detail(error)
                .with_next_step("run `hourhand doctor` on a runner's machine")
        }
        (_, Some(LaneWaitReason::Dependency(_, awaited))) => {
            let is_stalled = group.kinds.iter().all(|kind| {
                let history = &histories[kind.as_str()];
                history.attempts_in_last(RECENT_MINUTES).completed == 0
            });
            let (reason, next_step) = dependency_texts(cause, is_stalled);

            let mut problem = late(reason);
            problem.dependency = group
                .kinds
                .first()
                .and_then(|kind| snapshot.unavailable_dependency(kind));
            problem
                .with_detail(format!(
                    "kind {} waits for {awaited}",
                    abbreviated_list(group.kinds.first())
                ))
                .with_next_step(next_step)
        }
        (
            _,
            Some(LaneWaitReason::Rate {
                interval_us,
                percent,
            }),
        ) => {
            let pace = match percent {
                100 => "at that rate,",
                _ => &format!("its burst lets only {percent} % of that start, so"),
            };
            let remaining_us =
                interval_us.saturating_mul(group.first_kind_jobs * 100) / u64::from(*percent);
            let remaining = human_duration(Duration::from_micros(remaining_us));
            let first_kind = abbreviated_list(group.kinds.first());

            waiting("for a rate")
                .with_detail(format!(
                    "the rate of {kinds} is used up; {pace} the jobs of {first_kind} take {remaining}"
                ))
                .with_next_step("wait, or raise `rate` or `burst` in `[fleet]` of the manifest")
        }
        (_, Some(LaneWaitReason::ShortOfCores(runner))) => {
            let kind = abbreviated_list(group.kinds.first());
            late("its runners are short of cores")
                .with_detail(format!(
                    "running jobs of {kind} wait for cores on {runner}, so no more of them start"
                ))
                .with_next_step(format!(
                    "{ADD_A_RUNNER} or more cores. Raising `concurrency` doesn't help"
                ))
        }
        (_, Some(LaneWaitReason::SlotsFull(slots))) => {
            let mut next_step = format!("{ADD_A_RUNNER}, or raise `concurrency`");
            if let Some((kind, _)) = slots.main_kind() {
                next_step += &format!(
                    ". If the jobs of `hourhand job list --state running --kind {kind}` hang, \
                     `concurrency` in their manifest keeps slots free for other kinds"
                );
            }
            late("its runners are full")
                .with_detail(format!(
                    "{} slots of its runners are busy{}{}",
                    slots.describe_busy(),
                    slots.describe_main_kind(),
                    slots.describe_reserve()
                ))
                .with_next_step(next_step)
        }
        (_, Some(LaneWaitReason::RunnerLimit(slots))) => late("it is at its limit")
            .with_detail(format!(
                "its runners use {} of {} slots, and the limit of its kinds \
                 or the memory for jobs lets no more of {kinds} start",
                slots.busy, slots.total
            ))
            .with_next_step(
                "add a runner, or raise `concurrency` in the manifest, or the memory for jobs",
            ),
        (_, Some(LaneWaitReason::Failing(runs))) => late("its attempts fail")
            .with_detail(format!(
                "{} % of the attempts failed in the last {RECENT_MINUTES} min",
                runs.failure_percent()
            ))
            .with_next_step(format!(
                "`hourhand job list --retrying --queue {queue}` shows the errors"
            )),
        _ if snapshot.events.iter().any(is_loss_since_due) => late("a runner was lost")
            .with_detail(
                "a runner vanished while they were due; after two crashes, jobs run one at a time",
            )
            .with_next_step(
                "`hourhand events` names the runner; read its machine's log, and replace it",
            ),
        _ => late("its runners lag behind")
            .with_detail("jobs became due faster than its runners start them")
            .with_next_step(ADD_A_RUNNER),
    }
}

/// The reason and the next step for jobs that wait for a database, an application or an outbox table.
/// `is_stalled` means that no job of their kinds has completed lately.
fn dependency_texts(cause: ProblemCause, is_stalled: bool) -> (&'static str, &'static str) {
    match cause {
        ProblemCause::UnavailableDatabase => (
            "a database is unavailable",
            "remove this cause; the jobs use no attempts meanwhile",
        ),
        ProblemCause::BusyDatabase if is_stalled => (
            "all connections to a database are busy, and no job completes",
            "look for a session that holds locks, such as a forgotten transaction, and end it. PostgreSQL lists \
             sessions in `pg_stat_activity`, and MySQL in `information_schema.innodb_trx`",
        ),
        ProblemCause::BusyDatabase => (
            "all connections to a database are busy",
            "if the jobs wait for locks, end the session that holds them; otherwise shorten the transactions, or \
             raise the database's `connections`",
        ),
        ProblemCause::UnavailableOrigin => ("its application is unavailable", REPAIR_ORIGIN),
        ProblemCause::BusyOrigin if is_stalled => (
            "its application is busy, and no job completes",
            "look at what the application waits for, such as a lock or another service; restart it if it hangs, and \
             set `parallel` in `[webhook]` if its jobs are only slow",
        ),
        ProblemCause::BusyOrigin => (
            "its application is busy",
            "after a burst of jobs, wait; else give the application more workers, or set `parallel` in `[webhook]`",
        ),
        _ => ("an outbox table is not drained", DRAIN_OUTBOX),
    }
}

/// The problem of jobs whose ordering keys dead letters hold. It names the dead letter with the most
/// jobs behind it.
fn held_keys_problem(
    queue: &Name,
    keys: &[&ConcurrencyKeyStatus],
    snapshot: &FleetSnapshot,
) -> FleetProblem {
    let longest_key = keys
        .iter()
        .max_by_key(|key| key.due)
        .expect("a queue is listed for its keys");
    let holder = &longest_key.first;

    let mut held = JobCountWithOldestTime::default();
    for key in keys {
        held.add(JobCountWithOldestTime::new(key.due, key.oldest_due_ms));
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
    let summary = format!(
        "{queue}: {at_least}{} held by {holders}",
        job_count(held.jobs)
    );

    let problem = FleetProblem::new(FleetProblemCategory::Held, ProblemCause::HeldKey, summary)
        .in_queue(queue, held.jobs)
        .affecting([&holder.kind])
        .with_age(snapshot.age(held.since_ms))
        .with_detail(format!(
            "the dead letter {} holds its ordering key, \
             and the jobs behind it never start by themselves",
            holder.id
        ))
        .with_next_step(format!("retry it, edit and retry it, or delete it{more}"));
    FleetProblem {
        job: Some(holder.id.clone()),
        ..problem
    }
}
