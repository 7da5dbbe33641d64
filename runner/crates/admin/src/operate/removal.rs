//! The order in which many jobs are cancelled or deleted, so that no call of the store unblocks a job of a later call.

use std::collections::HashSet;

use hourhand_core::job::{ConcurrencyKey, JobView};
use hourhand_core::names::Name;
use hourhand_store::checks::lasting_record;
use hourhand_store::{BATCH_MAX, JobChange};

/// The properties of a job that make it wait for other jobs, or block them.
#[derive(Default)]
pub(crate) struct JobBlockingProperties {
    /// Its queue and its ordering key.
    pub(super) ordering_key: Option<(Name, String)>,
    batch: Option<String>,
    after_batch: Option<String>,
    /// A job that has run holds its key, whenever it is due.
    has_run: bool,
    is_blocked: bool,
    /// The job that has taken its id waits for it.
    is_superseded: bool,
}

impl JobBlockingProperties {
    pub(crate) fn from_view(view: &JobView) -> Self {
        let (ordering_key, after_batch) = match view.job.key() {
            Some(ConcurrencyKey::Ordering(key)) => {
                (Some((view.job.queue.clone(), key.to_owned())), None)
            }
            Some(ConcurrencyKey::AfterBatch(batch)) => (None, Some(batch.to_owned())),
            _ => (None, None),
        };
        let has_run = view.attempt > 0 || view.has_attempt_since_requeue();

        Self {
            ordering_key,
            batch: view.job.batch().map(str::to_owned),
            after_batch,
            has_run,
            is_blocked: view.blocked.is_some(),
            is_superseded: lasting_record(&view.job.id).is_some(),
        }
    }

    /// Whether other jobs may wait for this one.
    pub(super) fn may_block(&self) -> bool {
        self.ordering_key.is_some() || self.batch.is_some() || self.is_superseded
    }
}

pub(crate) fn cancels_or_deletes(change: JobChange) -> bool {
    matches!(change, JobChange::Cancel(_) | JobChange::Delete)
}

/// Sorts last jobs so that each comes before those that are members of its batch.
pub(super) fn outermost_first<'a, T>(
    mut last_jobs: Vec<T>,
    properties: impl Fn(&T) -> &'a JobBlockingProperties,
) -> Vec<T> {
    let mut order = Vec::new();

    for _ in 0..last_jobs.len() {
        let awaited_batches: HashSet<_> = last_jobs
            .iter()
            .map(|job| &properties(job).after_batch)
            .collect();
        order.extend(
            last_jobs.extract_if(.., |job| !awaited_batches.contains(&properties(job).batch)),
        );
    }

    // The rest wait for each other in a cycle.
    order.extend(last_jobs);
    order
}

/// Splits jobs, given in list order, into calls of the store. Returns the indexes of each call's jobs.
///
/// Last jobs go before the members of their batches. The jobs of an ordering key go in one call if
/// they fit, and the key's holder goes last. A delete begins with the last blocked job. A cancel
/// can't, because a retry follows the order in which jobs were cancelled.
pub(crate) fn plan_store_calls(
    jobs: &[&JobBlockingProperties],
    change: JobChange,
) -> Vec<Vec<usize>> {
    let (last_jobs, mut others): (Vec<_>, Vec<_>) =
        (0..jobs.len()).partition(|index| jobs[*index].after_batch.is_some());
    let mut order = outermost_first(last_jobs, |index| jobs[*index]);

    if change.deletes() {
        others.reverse();
        others.sort_by_key(|index| !jobs[*index].is_blocked);
    }
    others.sort_by_key(|index| (&jobs[*index].ordering_key, jobs[*index].has_run));
    order.extend(others);

    let mut calls: Vec<Vec<usize>> = Vec::new();
    for same_key in order.chunk_by(|a, b| jobs[*a].ordering_key == jobs[*b].ordering_key) {
        match calls.last_mut() {
            Some(call) if call.len() + same_key.len() <= BATCH_MAX => call.extend(same_key),
            _ => calls.extend(same_key.chunks(BATCH_MAX).map(<[_]>::to_vec)),
        }
    }
    calls
}
