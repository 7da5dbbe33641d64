//! Random steps for jobs that may have committed.

use hourhand_core::job::{Mark, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{LostRunner, Settlement};

use super::random_retention;
use crate::model::ops::StoreOp;
use crate::model::state::{StoreModel, to_job_ref};
use crate::random::XorshiftRng;

/// Cancels such a job. Once it is ending, loses its runner or enqueues its id again. `None` leaves the step to others.
pub(super) fn next_op(random: &mut XorshiftRng, model: &StoreModel) -> Option<StoreOp> {
    let in_doubt: Vec<_> = model
        .jobs
        .iter()
        .filter(|(_, job)| job.doubt.is_unconfirmed && job.finished().is_none())
        .collect();
    if in_doubt.is_empty() {
        return None;
    }

    let (key, job) = random.pick(&in_doubt);
    if !job.is_being_cancelled() && !job.doubt.is_ending() {
        let jobs = vec![to_job_ref(key)];
        return random
            .once_in(3)
            .then(|| StoreOp::Cancel(jobs, random_retention(random)));
    }

    let mut leases = model.leases();
    leases.retain(|listed| job.is_under(&listed.lease));
    if !leases.is_empty() {
        let retention = random_retention(random);
        return random
            .once_in(3)
            .then(|| StoreOp::Reclaim(leases, retention, LostRunner::default()));
    }
    if !job.has_chosen_id {
        return None;
    }

    let (queue, id) = key.clone();
    Some(StoreOp::Enqueue(vec![NewJob {
        id: Some(id),
        queue,
        on_conflict: random.pick(&[OnConflict::Unset, OnConflict::Replace]),
        payload: job.job.payload.clone(),
        ..NewJob::new(job.job.kind.clone())
    }]))
}

/// Adds what the attempt has learnt about the job's commit. Like a runner, it then defers the end of a job in doubt.
pub(super) fn add_doubt(random: &mut XorshiftRng, model: &StoreModel, settlement: &mut Settlement) {
    let job = model.job_by_record(settlement.lease.record);
    let mut is_unconfirmed = job.is_some_and(|job| job.doubt.is_unconfirmed);
    if settlement.run.is_some() && random.once_in(2) {
        is_unconfirmed = random.once_in(2);
        settlement.marks.set(Mark::Unconfirmed, is_unconfirmed);
    }
    if !is_unconfirmed {
        return;
    }

    match &settlement.outcome {
        Outcome::Dead { reason, message } => {
            settlement.marks.set(Mark::Dying, true);
            settlement.outcome = Outcome::Retry {
                reason: *reason,
                message: message.clone(),
                delay_ms: 0,
            };
        }
        Outcome::Cancelled => {
            settlement.marks.set(Mark::Cancelling, true);
            settlement.outcome = Outcome::Released { message: None };
        }
        _ => {}
    }
}
