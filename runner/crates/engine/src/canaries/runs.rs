//! Counts the runs of canaries: their starts at once, and their ends when the store has the outcomes.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash};
use std::time::Duration;

use hourhand_core::outcome::{HistoryEvent, RunEnd};
use hourhand_core::steps::Step;
use hourhand_handlers::route::{CountedAs, Route};
use hourhand_sandbox::RunReport;
use hourhand_store::records::minutes::CanaryCount;
use hourhand_store::{Settled, Settlement};
use parking_lot::Mutex;

use crate::run::executor::Executor;
use crate::shared::active_job::ActiveJob;

/// How long the end of a run waits for the history of its job.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The most ids that a runner remembers. At this limit, it forgets them all.
const IDS_MAX: usize = 100_000;
const US_PER_MINUTE: u64 = 60_000_000;

/// A run that has ended, and whose outcome the store has not yet confirmed.
struct End {
    counted_as: CountedAs,
    /// The events to count if its outcome is written.
    counts: Vec<CanaryCount>,
    /// The hashes that it has added to [`CanaryRuns::seen`].
    seen: Vec<u64>,
    is_retry: bool,
}

#[derive(Default)]
pub(crate) struct CanaryRuns {
    /// By the tokens of their jobs.
    ends: Mutex<HashMap<u64, End>>,
    /// Hashes of the ids that have completed or snoozed, and of the kinds that have snoozed.
    seen: Mutex<HashSet<u64>>,
}

impl CanaryRuns {
    /// What to count for a settled job, and under which name.
    pub(crate) fn settled(
        &self,
        settlement: &Settlement,
        answer: Settled,
    ) -> Option<(CountedAs, Vec<CanaryCount>)> {
        let mut unsettled = self.ends.lock();
        if unsettled.is_empty() {
            return None;
        }

        let run = unsettled.remove(&settlement.lease.token)?;
        let count = match answer {
            Settled::Done => return Some((run.counted_as, run.counts)),
            Settled::Conflict => CanaryCount::TakenBack,
            Settled::Stale => CanaryCount::Released,
        };

        // The store has rejected the outcome, so the job's next run must count as new.
        for hash in run.seen {
            self.seen.lock().remove(&hash);
        }
        if run.is_retry {
            return None;
        }
        Some((run.counted_as, vec![count]))
    }

    /// Returns the hash of `key` if the key is new.
    fn see(&self, key: impl Hash) -> Option<u64> {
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
pub(crate) fn begun(executor: &Executor, job: &ActiveJob, route: &Route) {
    let Some(counted_as) = &route.counted_as else {
        return;
    };
    if job.attempt > 1 {
        return;
    }

    let now_us = job.clock.now_us();
    let ready_us = job.ready_ms().saturating_mul(1_000);
    let count = CanaryCount::Begun {
        delay_us: now_us.saturating_sub(ready_us),
    };

    let minute = now_us / US_PER_MINUTE;
    let run_counts = &executor.link.runs;
    run_counts.of_canary(minute, &counted_as.kind, &counted_as.name, count);
}

/// Remembers the end of a run until its job is settled.
pub(crate) async fn ended(
    executor: &Executor,
    job: &ActiveJob,
    counted_as: CountedAs,
    report: &RunReport,
    duration_us: u64,
) {
    let runs = &executor.link.runs.of_canaries;
    let kind = job.job.kind.as_str();
    let is_retry = job.attempt > 1;

    // The id decides which version runs a job, so jobs with one id are not independent samples.
    let mut added_hashes = Vec::new();
    let mut mark_first_time = |event: &str| {
        let new_hash = runs.see((kind, job.job.id.as_str(), &counted_as.name, event));
        added_hashes.extend(new_hash);
        new_hash.is_some()
    };
    if matches!(report.end, RunEnd::Snoozed(_)) {
        runs.see(kind);
    }

    let count = match report.end {
        RunEnd::Failed { .. } | RunEnd::Permanent { .. }
            if is_retry && began_ms(executor, job).await >= Some(counted_as.since_ms) =>
        {
            CanaryCount::FailedAgain
        }
        _ if is_retry => return,
        RunEnd::Completed(_) if mark_first_time("completed") => CanaryCount::Completed {
            duration_us,
            memory_bytes: report.memory_bytes_peak,
        },
        RunEnd::Completed(_) => CanaryCount::CompletedAgain,
        RunEnd::Failed { .. } | RunEnd::Permanent { .. } => CanaryCount::Failed,
        RunEnd::Snoozed(_)
            if mark_first_time("snoozed") && has_snoozed(executor, job).await == Some(false) =>
        {
            CanaryCount::Snoozed
        }
        RunEnd::Snoozed(_) | RunEnd::Cancelled => CanaryCount::TakenBack,
        RunEnd::Released(_) | RunEnd::NoRoom(_) => CanaryCount::Released,
    };

    let mut counts = vec![count];
    let has_ended = matches!(
        count,
        CanaryCount::Completed { .. } | CanaryCount::CompletedAgain | CanaryCount::Failed
    );
    // Only kinds that snooze pay for a read of the store.
    if has_ended
        && runs.has_seen(kind)
        && has_snoozed(executor, job).await == Some(true)
        && mark_first_time("ended")
    {
        counts.push(CanaryCount::EndedAfterSnooze);
    }

    let run = End {
        counted_as,
        counts,
        seen: added_hashes,
        is_retry,
    };
    runs.ends.lock().insert(job.token(), run);
}

/// Whether an earlier run has snoozed. A snooze keeps the attempt's number, so only the history
/// shows it.
async fn has_snoozed(executor: &Executor, job: &ActiveJob) -> Option<bool> {
    let events = history(executor, job).await?;
    let Some(last_snooze) = events.iter().rfind(|entry| entry.event == "snoozed") else {
        return Some(false);
    };

    // The store records the end of a step as a snooze. The next step begins without any snooze.
    let ended_step = last_snooze.message.as_deref().and_then(Step::named_in);
    Some(ended_step.is_none())
}

/// When the run began that ended the job's first attempt.
async fn began_ms(executor: &Executor, job: &ActiveJob) -> Option<u64> {
    let events = history(executor, job).await?;
    let started = events
        .iter()
        .rfind(|entry| entry.event == "started" && entry.attempt == 1)?;

    Some(started.at_us / 1_000)
}

/// `None` if the store doesn't answer.
async fn history(executor: &Executor, job: &ActiveJob) -> Option<Vec<HistoryEvent>> {
    let store = executor.link.store.clone();
    let queue = job.job.queue.clone();
    let id = job.job.id.clone();

    let find =
        async move { tokio::time::timeout(ANSWER_WITHIN, store.find(Some(&queue), &id)).await };
    let Ok(Ok(Ok(mut found))) = executor.start_check.io.spawn(find).await else {
        return None;
    };
    Some(found.pop()?.history)
}
