//! The order in which many jobs are changed, so that those of an ordering key keep theirs.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::job::{JobView, State};
use hourhand_store::checks::lasting_record;
use hourhand_store::{BATCH_MAX, Change, Counted, JobRef, Operate, StoreError, Verdict};

use crate::json::job_out::finished_us;
use crate::operate::act::{change_released_all, requeues};
use crate::operate::removal::{self, Ties, removes};

/// A job of a list, with what decides its turn.
pub struct Listed {
    pub job: JobRef,
    pub(super) ties: Ties,
    /// Jobs are changed by this time in microseconds, then by this due time. Finished jobs come before waiting ones.
    pub turn: (u64, u64),
    /// Whether it was cancelled while it held its key. It goes by its start: the jobs behind it may have ended before it.
    pub(super) held_key: bool,
    deadline_ms: Option<u64>,
    /// Whether it has ended, and a newer job has taken its id.
    is_outdated: bool,
}

impl From<&JobView> for Listed {
    fn from(view: &JobView) -> Self {
        let ties = Ties::of(view);
        let was_in_line = ties.line.is_some() && view.state == State::Cancelled;
        let requeued = view.history.iter().rfind(|event| event.event == "requeued");
        let held_us = view
            .started_us
            .filter(|us| was_in_line && requeued.is_none_or(|at| at.at_us <= *us));
        let turn = match (held_us, finished_us(view)) {
            (Some(held_us), _) => (held_us, 0),
            (None, Some(ended_us)) => (ended_us, if was_in_line { view.due_ms } else { 0 }),
            (None, None) => (u64::MAX, view.due_ms),
        };
        let job = JobRef {
            queue: view.job.queue.clone(),
            id: view.job.id.clone(),
        };
        Self {
            job,
            ties,
            turn,
            held_key: held_us.is_some(),
            deadline_ms: view.job.deadline_ms(),
            is_outdated: view.state.is_finished() && lasting_record(&view.job.id).is_some(),
        }
    }
}

/// How many of these sorted jobs can be retried before the next page is read. Stores list the jobs that were cancelled in one
/// millisecond by their order of enqueue, so that page may have some that go before the last ones here.
pub(super) fn sure(jobs: &[Listed]) -> usize {
    let last_ms = jobs.last().map_or(0, |job| job.turn.0 / 1_000);
    jobs.iter()
        .position(|job| job.turn.0 / 1_000 == last_ms && job.turn.1 > 0)
        .unwrap_or(jobs.len())
}

/// Parts sorted jobs into calls of [`change_step`]. Jobs that get one due time go by their order of enqueue, so each due time
/// of a key needs a call of its own.
pub fn steps(jobs: &[Listed], change: Change) -> Vec<Vec<&Listed>> {
    if removes(change) {
        let steps = removal::steps(&Vec::from_iter(jobs.iter().map(|job| &job.ties)), change);
        return steps
            .iter()
            .map(|step| step.iter().map(|n| &jobs[*n]).collect())
            .collect();
    }
    let (mut rounds, mut last) = (Vec::<Vec<&Listed>>::new(), HashMap::new());
    for listed @ Listed { ties, turn, .. } in jobs {
        let mut round = 0;
        if let (Some(line), Change::Reschedule(_)) = (&ties.line, change) {
            let before = last.entry(line).or_insert((0, turn));
            round = before.0 + usize::from(before.1 != turn);
            *before = (round, turn);
        }
        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        rounds[round].push(listed);
    }
    rounds
        .iter()
        .flat_map(|round| round.chunks(BATCH_MAX))
        .map(<[_]>::to_vec)
        .collect()
}

/// Removes the jobs that this change would run after their deadline, and counts them.
pub async fn drop_expired(
    store: &dyn Operate,
    jobs: &mut Vec<&Listed>,
    change: Change,
) -> Result<u64, StoreError> {
    let (before, runs) = (
        jobs.len(),
        change
            .state_after()
            .is_some_and(|state| !state.is_finished()),
    );
    if runs && jobs.iter().any(|job| job.deadline_ms.is_some()) {
        let now_ms = store.counts_of(Counted::None).await?.now_ms;
        jobs.retain(|job| job.deadline_ms.is_none_or(|ms| now_ms < ms));
    }
    Ok((before - jobs.len()) as u64)
}

/// Removes the jobs whose retry would apply an old payload after that of a newer job with their id, and counts them.
pub(super) fn drop_outdated(jobs: &mut Vec<&Listed>, change: Change) -> u64 {
    let before = jobs.len();
    jobs.retain(|job| !(requeues(change) && job.is_outdated));
    (before - jobs.len()) as u64
}

/// Changes the jobs of one of the [`steps`].
pub async fn change_step(
    store: &dyn Operate,
    jobs: &[&Listed],
    change: Change,
    by: &str,
) -> Result<Vec<Verdict>, StoreError> {
    if matches!(change, Change::Reschedule(_)) {
        // Now must be later than in the step before.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let jobs: Vec<JobRef> = jobs.iter().map(|job| job.job.clone()).collect();
    change_released_all(store, &jobs, change, by).await
}
