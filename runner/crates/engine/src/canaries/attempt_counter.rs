//! Counts the runs of canaries: their starts at once, and their ends when the store has the outcomes.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash};

use hourhand_core::job::Mark;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::route::{CanaryCounterKey, HandlerVersionRoute};
use hourhand_store::records::minutes::CanaryAttemptEvent;
use hourhand_store::{SettleReply, Settlement};
use parking_lot::Mutex;

use crate::liveness::store_handle::StoreHandle;
use crate::run::ended_attempt::EndedAttempt;
use crate::shared::active_job::ActiveJob;

/// The most ids that a runner remembers. At this limit, it forgets them all.
const IDS_MAX: usize = 100_000;

/// A run that has ended, and whose outcome the store has not yet confirmed.
struct UnsettledCanaryAttempt {
    counted_as: CanaryCounterKey,
    /// The events to count if its outcome is written.
    counts: Vec<CanaryAttemptEvent>,
    /// The hashes that it has added to [`CanaryAttemptCounter::seen`].
    added_hashes: Vec<u64>,
    is_retry: bool,
}

#[derive(Default)]
pub(crate) struct CanaryAttemptCounter {
    /// By the tokens of their jobs.
    unsettled: Mutex<HashMap<u64, UnsettledCanaryAttempt>>,
    /// Hashes of the ids that have completed or snoozed, and of the kinds that have snoozed.
    seen: Mutex<HashSet<u64>>,
}

impl CanaryAttemptCounter {
    /// Counts the ends of the runs whose outcomes the store has answered.
    pub(super) fn count_settled(
        &self,
        store_handle: &StoreHandle,
        settlements: &[Settlement],
        answers: &[SettleReply],
    ) {
        if self.unsettled.lock().is_empty() {
            return;
        }
        let Some(now_ms) = store_handle.now_ms() else {
            return;
        };

        for (settlement, answer) in settlements.iter().zip(answers) {
            if let Some((counted_as, events)) = self.take_counts(settlement, *answer) {
                count_events(store_handle, now_ms, &counted_as, &events);
            }
        }
    }

    /// What to count for a settled job, and under which name.
    fn take_counts(
        &self,
        settlement: &Settlement,
        answer: SettleReply,
    ) -> Option<(CanaryCounterKey, Vec<CanaryAttemptEvent>)> {
        let run = self.unsettled.lock().remove(&settlement.lease.token)?;
        let count = match answer {
            SettleReply::Done => return Some((run.counted_as, run.counts)),
            SettleReply::Conflict => CanaryAttemptEvent::TakenBack,
            SettleReply::Stale => CanaryAttemptEvent::Released,
        };

        // The store has rejected the outcome, so the job's next run must count as new.
        for hash in run.added_hashes {
            self.seen.lock().remove(&hash);
        }
        if run.is_retry {
            return None;
        }
        Some((run.counted_as, vec![count]))
    }

    /// Returns the hash of `key` if the key is new.
    fn mark_seen(&self, key: impl Hash) -> Option<u64> {
        let mut seen = self.seen.lock();
        if seen.len() == IDS_MAX {
            seen.clear();
        }

        let hash = seen.hasher().hash_one(key);
        seen.insert(hash).then_some(hash)
    }

    fn has_seen(&self, key: impl Hash) -> bool {
        let seen = self.seen.lock();
        seen.contains(&seen.hasher().hash_one(key))
    }
}

/// Counts the start of a run, unless it is a retry or belongs to no canary.
pub(crate) fn count_canary_start(
    store_handle: &StoreHandle,
    job: &ActiveJob,
    route: &HandlerVersionRoute,
) {
    let Some(counted_as) = &route.canary_counter else {
        return;
    };
    if job.attempt > 1 {
        return;
    }

    let now_us = job.clock.now_us();
    let ready_us = job.ready_ms().saturating_mul(1_000);
    let count = CanaryAttemptEvent::Begun {
        delay_us: now_us.saturating_sub(ready_us),
    };

    count_events(store_handle, now_us / 1_000, counted_as, &[count]);
}

fn count_events(
    store_handle: &StoreHandle,
    now_ms: u64,
    counted_as: &CanaryCounterKey,
    events: &[CanaryAttemptEvent],
) {
    let minute = now_ms / 60_000;
    let run_counts = &store_handle.run_counts;
    run_counts.update(minute, &counted_as.kind, &counted_as.name, |counts| {
        for event in events {
            counts.of_canary(*event);
        }
    });
}

/// Remembers the end of a run until its job is settled.
pub(crate) fn record_canary_end(
    runs: &CanaryAttemptCounter,
    attempt: &EndedAttempt<'_>,
    counted_as: CanaryCounterKey,
) {
    let job = attempt.job;
    let report = &attempt.report;
    let kind = job.job.kind.as_str();
    let is_retry = job.attempt > 1;

    // The id decides which version runs a job, so jobs with one id are not independent samples.
    let mut added_hashes = Vec::new();
    let mut mark_first_time = |event: &str| {
        let new_hash = runs.mark_seen((kind, job.job.id.as_str(), &counted_as.name, event));
        added_hashes.extend(new_hash);
        new_hash.is_some()
    };
    if matches!(report.outcome, SandboxOutcome::Snoozed(_)) {
        runs.mark_seen(kind);
    }

    let count = match report.outcome {
        SandboxOutcome::Failed { .. } | SandboxOutcome::Permanent { .. }
            if is_retry && job.marks.get(Mark::CanaryFailureAt) / 1_000 >= counted_as.since_ms =>
        {
            CanaryAttemptEvent::FailedAgain
        }
        _ if is_retry => return,
        SandboxOutcome::Completed(_) if mark_first_time("completed") => {
            CanaryAttemptEvent::Completed {
                duration_us: attempt.details.duration_us,
                memory_bytes: report.memory_bytes_peak,
            }
        }
        SandboxOutcome::Completed(_) => CanaryAttemptEvent::CompletedAgain,
        SandboxOutcome::Failed { .. } | SandboxOutcome::Permanent { .. } => {
            job.set_mark(Mark::CanaryFailureAt, attempt.details.started_us);
            CanaryAttemptEvent::Failed
        }
        SandboxOutcome::Snoozed(_)
            if mark_first_time("snoozed") && !job.marks.has(Mark::Snoozed) =>
        {
            CanaryAttemptEvent::Snoozed
        }
        SandboxOutcome::Snoozed(_) | SandboxOutcome::Cancelled => CanaryAttemptEvent::TakenBack,
        SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_) => CanaryAttemptEvent::Released,
    };

    let mut counts = vec![count];
    let has_ended = matches!(
        count,
        CanaryAttemptEvent::Completed { .. }
            | CanaryAttemptEvent::CompletedAgain
            | CanaryAttemptEvent::Failed
    );
    if has_ended && runs.has_seen(kind) && job.marks.has(Mark::Snoozed) && mark_first_time("ended")
    {
        counts.push(CanaryAttemptEvent::EndedAfterSnooze);
    }

    let run = UnsettledCanaryAttempt {
        counted_as,
        counts,
        added_hashes,
        is_retry,
    };
    runs.unsettled.lock().insert(job.token(), run);
}
