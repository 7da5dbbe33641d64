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
/// The ids that a runner remembers. With more, it forgets them all.
const IDS_MAX: usize = 100_000;

/// The end of a run that waits for the store.
struct End {
    counted_as: CountedAs,
    /// What counts if its outcome is written.
    counts: Vec<CanaryCount>,
    /// The hashes that it has added to those seen.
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
        let mut ends = self.ends.lock();
        if ends.is_empty() {
            return None;
        }
        let End {
            counted_as,
            counts,
            seen,
            is_retry,
        } = ends.remove(&settlement.lease.token)?;
        let instead = match answer {
            Settled::Done => return Some((counted_as, counts)),
            Settled::Conflict => CanaryCount::TakenBack,
            Settled::Stale => CanaryCount::Released,
        };
        for hash in seen {
            self.seen.lock().remove(&hash);
        }
        (!is_retry).then(|| (counted_as, vec![instead]))
    }

    /// Remembers something. Returns its hash if it is new.
    fn see(&self, what: impl Hash) -> Option<u64> {
        let mut seen = self.seen.lock();
        if seen.len() == IDS_MAX {
            seen.clear();
        }
        let hash = seen.hasher().hash_one(what);
        seen.insert(hash).then_some(hash)
    }

    fn has_seen(&self, what: impl Hash) -> bool {
        let seen = self.seen.lock();
        seen.contains(&seen.hasher().hash_one(what))
    }
}

/// Counts the start of a run, unless it is a retry or belongs to no canary.
pub(crate) fn begun(executor: &Executor, job: &ActiveJob, route: &Route) {
    let Some(counted_as) = route.counted_as.as_ref().filter(|_| job.attempt <= 1) else {
        return;
    };
    let now_us = job.clock.now_us();
    let count = CanaryCount::Begun {
        delay_us: now_us.saturating_sub(job.ready_ms().saturating_mul(1_000)),
    };
    executor.link.runs.of_canary(
        now_us / 60_000_000,
        &counted_as.kind,
        &counted_as.name,
        count,
    );
}

/// Remembers the end of a run until its job is settled.
pub(crate) async fn ended(
    executor: &Executor,
    job: &ActiveJob,
    counted_as: CountedAs,
    report: &RunReport,
    duration_us: u64,
) {
    let (runs, kind, is_retry) = (
        &executor.link.runs.of_canaries,
        job.job.kind.as_str(),
        job.attempt > 1,
    );
    let mut seen = Vec::new();
    // An id fixes the side, so its jobs are no independent samples.
    let mut is_new = |how: &str| {
        runs.see((kind, job.job.id.as_str(), &counted_as.name, how))
            .map(|it| seen.push(it))
            .is_some()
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
        RunEnd::Completed(_) if is_new("completed") => CanaryCount::Completed {
            duration_us,
            memory_bytes: report.memory_bytes_peak,
        },
        RunEnd::Completed(_) => CanaryCount::CompletedAgain,
        RunEnd::Failed { .. } | RunEnd::Permanent { .. } => CanaryCount::Failed,
        RunEnd::Snoozed(_)
            if is_new("snoozed") && has_snoozed(executor, job).await == Some(false) =>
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
        && is_new("ended")
    {
        counts.push(CanaryCount::EndedAfterSnooze);
    }
    runs.ends.lock().insert(
        job.token(),
        End {
            counted_as,
            counts,
            seen,
            is_retry,
        },
    );
}

/// Whether an earlier run has snoozed. A snooze keeps the number of the attempt, so only the store knows.
async fn has_snoozed(executor: &Executor, job: &ActiveJob) -> Option<bool> {
    let last = history(executor, job)
        .await?
        .into_iter()
        .rfind(|it| it.event == "snoozed");
    // The store has the end of a handler's step as a snooze, and the next step begins without any.
    Some(last.is_some_and(|it| it.message.as_deref().and_then(Step::named_in).is_none()))
}

/// When the run began that ended the job's first attempt.
async fn began_ms(executor: &Executor, job: &ActiveJob) -> Option<u64> {
    let history = history(executor, job).await?;
    Some(
        history
            .iter()
            .rfind(|it| it.event == "started" && it.attempt == 1)?
            .at_us
            / 1_000,
    )
}

/// `None` if the store doesn't answer.
async fn history(executor: &Executor, job: &ActiveJob) -> Option<Vec<HistoryEvent>> {
    let (store, queue, id) = (
        executor.link.store.clone(),
        job.job.queue.clone(),
        job.job.id.clone(),
    );
    let find =
        async move { tokio::time::timeout(ANSWER_WITHIN, store.find(Some(&queue), &id)).await };
    let Ok(Ok(Ok(mut found))) = executor.start_check.io.spawn(find).await else {
        return None;
    };
    Some(found.pop()?.history)
}
