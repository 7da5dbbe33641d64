//! Recovery of jobs after a lost runner, or after the store has lost data.
//!
//! A job that loses its runner gets a crash on its record, and becomes a dead letter (`lost`) after
//! three in a row. Only consecutive crashes count: any run that finishes resets them, and their
//! attempts then no longer count. So a job that runs for months survives three unrelated kills, but
//! a poison pill, which never finishes, does not. A release keeps the crashes, because it does not
//! show that the job can finish.
//!
//! Jobs with two crashes (suspects) run one at a time. So of the jobs that crashed twice together
//! with a poison pill, only the pill crashes a third time. After one crash, jobs still run
//! concurrently: otherwise all jobs of a killed runner would recover one after the other.
//!
//! A runner that is killed while it stops has not crashed. Its jobs use an attempt only if they may have sent a request.
//!
//! A job that may have committed doesn't end here. It returns to its lane with a mark, and a runner looks for its receipt first.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::job::{CRASHES_MAX, JobMarks, JobState, Mark};

use hourhand_core::names::Name;

use crate::{Lane, Lease};

/// After this many crashes, a job ends without a further look for its receipt, because the look itself may be the cause.
const CRASHES_WITH_RECEIPT_MAX: u32 = 2 * CRASHES_MAX;

/// A lease as the store lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedLease {
    /// The lease.
    pub lease: Lease,
    /// The lane to which its job returns.
    pub lane: Lane,
    /// When it was claimed, in milliseconds since 1970.
    pub claimed_ms: u64,
}

/// What the last heartbeat of a lost runner shows of its jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LostRunner {
    /// The kinds whose started jobs may have committed.
    pub kinds_with_receipts: BTreeSet<Name>,
    /// Whether it had begun to stop.
    pub was_stopping: bool,
    /// See [`RunnerInfo::restartable_tokens`](crate::RunnerInfo::restartable_tokens).
    pub restartable_tokens: BTreeSet<u64>,
}

/// What the loss of its runner costs a job that has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossCost {
    /// The runner has crashed.
    AttemptAndCrash,
    /// The runner was stopping, and the job may have sent a request.
    Attempt,
    /// The runner was stopping.
    Nothing,
}

impl LostRunner {
    /// Whether the job of this lease may have a receipt.
    pub fn has_receipts(&self, listed: &ListedLease) -> bool {
        self.kinds_with_receipts
            .contains(&listed.lane.served_kind())
    }

    /// What the loss costs the job of this lease.
    pub fn cost(&self, listed: &ListedLease) -> LossCost {
        if !self.was_stopping {
            LossCost::AttemptAndCrash
        } else if self.restartable_tokens.contains(&listed.lease.token) {
            LossCost::Nothing
        } else {
            LossCost::Attempt
        }
    }
}

/// What a reclaim did with its leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReclaimCounts {
    /// Jobs that are back in their lanes.
    pub ready: u64,
    /// Jobs that are dead letters now (`lost`): after three crashes, or without an attempt left.
    pub dead: u64,
    /// Jobs that are cancelled now, because an operator had asked for it.
    pub cancelled: u64,
    /// Leases that the session no longer had: nothing changed.
    pub stale: u64,
    /// The attempts that the loss has used, by served kind.
    pub lost_attempts: BTreeMap<Name, u64>,
}

impl ReclaimCounts {
    /// Counts an attempt that was lost in this lane.
    pub fn count_lost_attempt(&mut self, lane: &Lane) {
        let kind = lane.served_kind().into_owned();
        *self.lost_attempts.entry(kind).or_default() += 1;
    }
}

/// The store's answer when a runner offers one of its in-flight jobs for restoring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobRestoreOutcome {
    /// The store has the lease: nothing changed.
    Kept {
        /// The job's record.
        record: u64,
    },
    /// The store had lost the lease, or the job too. Both are restored.
    Restored {
        /// The job's record. It differs from the lease's if the store has given that number to
        /// another job.
        record: u64,
    },
    /// The job no longer belongs to the runner: it has ended, another runner has it or had it
    /// since, a newer job has its id, or its id was cancelled since. Nothing changed.
    Taken,
}

/// The input of a [`ReclaimDecision`].
pub struct LeaseOfLostRunner<'a> {
    pub attempt: u32,
    pub max_attempts: u32,
    pub crashes: u32,
    pub due_ms: u64,
    /// The sequence number that orders the job in its lane.
    pub place: u64,
    /// The runner's name.
    pub runner: &'a str,
    /// Whether an operator has cancelled the job during this lease.
    pub cancel: bool,
    /// Whether the job was claimed only to get its key.
    pub for_key: bool,
    /// Whether the job's kind has receipts.
    pub has_receipts: bool,
    pub cost: LossCost,
}

/// What a reclaim does with the job of a lost runner.
#[derive(Debug, PartialEq, Eq)]
pub struct ReclaimDecision<'a> {
    /// The job's new attempt count. `None` if the job was prefetched and had not started: then the
    /// count is unchanged.
    pub attempt: Option<u32>,
    /// Whether that attempt is given back after the events, so that the look for its receipt has the same number.
    pub returns_attempt: bool,
    /// The job's new count of consecutive crashes. It is based on the lease, so it is correct even
    /// after a rollback of the store.
    pub crashes: u32,
    /// The events for its history: word, runner, reason and message of each.
    pub events: Vec<(&'static str, &'a str, &'static str, String)>,
    /// Its new marks.
    pub marks: JobMarks,
    /// Its end, cancelled or dead. `None` if it goes back to its lane.
    pub end: Option<JobState>,
}

impl<'a> LeaseOfLostRunner<'a> {
    /// Decides what happens to the job. lua/work/reclaim.lua duplicates this rule, because it has
    /// to run inside Redis. Don't change the messages: they are stored, and `dead retry --error`
    /// finds jobs by them.
    pub fn fate(&self, mut marks: JobMarks, now_ms: u64) -> ReclaimDecision<'a> {
        let has_started = self.due_ms <= now_ms && !self.for_key;
        let has_crashed = has_started && self.cost == LossCost::AttemptAndCrash;
        let crashes = self.crashes + u32::from(has_crashed);
        let cause = match self.cost {
            LossCost::AttemptAndCrash => "its runner went away",
            LossCost::Attempt | LossCost::Nothing => {
                "its runner was killed during its grace period"
            }
        };

        let mut events = Vec::new();
        marks.set(Mark::Conflicts, false);
        if has_started {
            events.push(("reclaimed", self.runner, "lost", cause.to_owned()));
            for mark in [Mark::Ran, Mark::Started, Mark::Tried, Mark::Lost] {
                marks.set(mark, true);
            }
            marks.set(Mark::FailedStep, false);
            marks.set(Mark::AttemptStartedAt, false);
            marks.set(Mark::AttemptEndedAt, now_ms * 1_000);
            if self.has_receipts {
                marks.set(Mark::Unconfirmed, true);
            }
        }

        let uses_attempt = has_started && self.cost != LossCost::Nothing;
        if uses_attempt {
            marks.record_failure(now_ms * 1_000);
        }

        let is_spent = crashes >= CRASHES_MAX || self.attempt >= self.max_attempts;
        let is_cancelled = self.cancel || marks.has(Mark::Cancelling);
        let dies = !is_cancelled && uses_attempt && is_spent;
        let may_have_receipt = marks.has(Mark::Unconfirmed) && crashes < CRASHES_WITH_RECEIPT_MAX;

        let mut end = None;
        if is_cancelled && may_have_receipt {
            marks.set(Mark::Cancelling, true);
        } else if dies && may_have_receipt {
            marks.set(Mark::Dying, true);
        } else if is_cancelled {
            events.push(("cancelled", "", "", String::new()));
            end = Some(JobState::Cancelled);
        } else if dies {
            events.push(("dead", "", "lost", lost_letter_message(cause, crashes)));
            end = Some(JobState::Dead);
        }

        let attempt = self.attempt.saturating_sub(u32::from(!uses_attempt));
        ReclaimDecision {
            returns_attempt: dies && may_have_receipt,
            attempt: has_started.then_some(attempt),
            crashes,
            events,
            marks,
            end,
        }
    }
}

/// The error of a dead letter whose last attempt was lost for this cause.
pub fn lost_letter_message(cause: &str, crashes: u32) -> String {
    if crashes >= CRASHES_MAX {
        format!("{crashes} runners went away while they had it")
    } else {
        format!("{cause} in its last attempt")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reclaim_counts_a_crash_and_ends_the_job_at_its_limits() {
        let lease = |attempt, crashes, cancel| LeaseOfLostRunner {
            attempt,
            max_attempts: 5,
            crashes,
            due_ms: 100,
            place: 1,
            runner: "r",
            cancel,
            for_key: false,
            has_receipts: false,
            cost: LossCost::AttemptAndCrash,
        };
        let decide = |lease: LeaseOfLostRunner<'_>, now_ms| {
            let ReclaimDecision {
                attempt,
                crashes,
                events,
                end,
                ..
            } = lease.fate(JobMarks::default(), now_ms);
            (
                attempt,
                crashes,
                events.iter().map(|event| event.0).collect::<Vec<_>>(),
                end,
            )
        };

        assert_eq!(
            decide(lease(1, 0, false), 99),
            (None, 0, vec![], None),
            "it had not started"
        );
        assert_eq!(
            decide(lease(1, 0, false), 100),
            (Some(1), 1, vec!["reclaimed"], None)
        );

        let dead = vec!["reclaimed", "dead"];
        assert_eq!(
            decide(lease(3, 2, false), 100),
            (Some(3), 3, dead.clone(), Some(JobState::Dead))
        );
        assert_eq!(
            decide(lease(5, 0, false), 100),
            (Some(5), 1, dead, Some(JobState::Dead)),
            "no attempt is left"
        );

        assert_eq!(
            decide(lease(1, 0, true), 99),
            (None, 0, vec!["cancelled"], Some(JobState::Cancelled))
        );
        let cancelled = vec!["reclaimed", "cancelled"];
        assert_eq!(
            decide(lease(5, 2, true), 100),
            (Some(5), 3, cancelled, Some(JobState::Cancelled))
        );

        for (attempt, crashes, cancel, mark, end) in [
            (5, 0, false, Mark::Dying, None),
            (3, 2, false, Mark::Dying, None),
            (5, 2, true, Mark::Cancelling, None),
            (3, 5, false, Mark::Lost, Some(JobState::Dead)),
            (3, 5, true, Mark::Lost, Some(JobState::Cancelled)),
        ] {
            let with_receipts = LeaseOfLostRunner {
                has_receipts: true,
                ..lease(attempt, crashes, cancel)
            };
            let decision = with_receipts.fate(JobMarks::default(), 100);
            assert_eq!(decision.end, end);
            assert!(decision.marks.has(mark), "{decision:?}");
        }
    }
}
