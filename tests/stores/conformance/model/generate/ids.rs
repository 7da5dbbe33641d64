//! Random steps that bring several jobs of one id together, and change jobs that hold a key or belong to a batch.

use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::facts::META_EXPIRES;
use hourhand_core::job::{
    ConcurrencyKey, DueTime, IdReservation, NewJob, OnConflict, Priority, id_until,
};
use hourhand_core::outcome::Outcome;
use hourhand_store::{AttemptDetails, Settlement};

use super::features::{BATCHES, pick_job, with_deadline};
use super::{FAR_MS, KINDS, chosen_id, holds_chosen_id, random_due, random_retention};
use crate::fixture::{KEEP, completed, name, retry};
use crate::model::actors::SimulatedActors;
use crate::model::job::ModelJob;
use crate::model::ops::StoreOp;
use crate::model::state::{StoreModel, key_of};
use crate::model::window::TimeWindow;
use crate::random::XorshiftRng;

/// How many kinds of steps are tried before a new job is enqueued.
const TRIES: usize = 4;

/// One of the steps for which the store has a fitting job, or a job that leads to them.
pub(super) fn next_op(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> StoreOp {
    let op = (0..TRIES).find_map(|_| try_next_op(random, model, actors, now_ms));
    op.unwrap_or_else(|| StoreOp::Enqueue(vec![first_job(random, now_ms)]))
}

fn try_next_op(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    let job = match random.below(18) {
        0 | 1 => first_job(random, now_ms),
        2..=4 => {
            let old = pick_id_holder(random, model, |job| frees_id(job, now_ms))?;
            next_job_of_id(old, OnConflict::Keep)
        }
        5 => {
            let old = pick_id_holder(random, model, |job| job.has_run && job.deadline.is_some())?;
            next_job_of_id(old, OnConflict::Keep)
        }

        6 | 7 => {
            let old = pick_id_holder(random, model, |job| job.is_waiting() && job.holds_key)?;
            let mut job = next_job_of_id(old, OnConflict::Replace);
            job.due = random_due(random, now_ms);
            job.with_key(old.job.key()?)
        }
        8 => {
            let old = pick_id_holder(random, model, |job| {
                job.is_waiting() && (job.is_member || !job.follows.is_empty())
            })?;
            next_job_of_id(old, OnConflict::Replace)
        }
        9 | 10 => {
            let old = pick_id_holder(random, model, ModelJob::is_waiting)?;
            let mut job = next_job_of_id(old, OnConflict::Reschedule);
            job.due = DueTime::In(random.pick(&[0, 0, FAR_MS]));
            with_deadline(random, job, now_ms).in_batch(random.pick(&BATCHES))
        }
        11 => {
            let old = pick_id_holder(random, model, |_| true)?;
            NewJob {
                kind: name(KINDS[1]),
                ..next_job_of_id(old, OnConflict::Keep)
            }
        }

        12 => {
            let later = pick_job(random, model, |job| !model.earlier_jobs(job).is_empty())?;
            return Some(StoreOp::Cancel(vec![later], random_retention(random)));
        }
        13 => {
            let member = pick_job(random, model, |job| {
                job.job.batch().is_some() && job.finished().is_some()
            })?;
            return Some(StoreOp::Requeue(vec![member]));
        }
        14 => {
            let old = pick_id_holder(random, model, |job| job.is_waiting() && job.has_run)?;
            let mut job = next_job_of_id(old, OnConflict::Reschedule);
            job.due = DueTime::In(FAR_MS);
            job.at_latest(10)
        }
        15 => return complete_with_child(random, model, actors, now_ms),
        _ => return retry_running_job(random, model, actors, now_ms),
    };

    Some(StoreOp::Enqueue(vec![job]))
}

/// Whether an unfinished job leaves its id to the next job.
fn frees_id(job: &ModelJob, now_ms: u64) -> bool {
    let by_expiry = job.has_expired(now_ms) && !job.may_have_written();
    let by_start = job.has_started(TimeWindow::exact(now_ms))
        && id_until(&job.job.meta) == Some(IdReservation::Started);

    by_expiry || by_start
}

/// Completes a running job, with a child that takes the id of an unfinished job.
fn complete_with_child(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    let old = pick_id_holder(random, model, |job| frees_id(job, now_ms))?;
    let effects = HandlerEffects {
        children: vec![next_job_of_id(old, OnConflict::Keep)],
        state: None,
    };

    let running = pick_job(random, model, |job| {
        job.is_running(TimeWindow::exact(now_ms))
    })?;
    let parent = &model.jobs[&key_of(&running)];
    let mut completion = settlement_with(random, model, actors, parent, completed(b""), now_ms)?;
    completion.effects = Some(Box::new(effects));

    Some(StoreOp::Settle(vec![completion]))
}

fn retry_running_job(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    let job = pick_id_holder(random, model, |job| {
        job.is_running(TimeWindow::exact(now_ms))
    })?;
    let outcome = retry(random.pick(&[0, FAR_MS, FAR_MS]));
    let failure = settlement_with(random, model, actors, job, outcome, now_ms)?;

    Some(StoreOp::Settle(vec![failure]))
}

/// A job with a chosen id that is claimed soon.
fn first_job(random: &mut XorshiftRng, now_ms: u64) -> NewJob {
    let job = NewJob {
        id: Some(chosen_id(random)),
        priority: Priority::High,
        on_conflict: OnConflict::Replace,
        meta: far_expiry(),
        ..NewJob::new(name(KINDS[2]))
    };

    match random.below(7) {
        0..=2 => job.with_key(ConcurrencyKey::Ordering(random.pick(&["u", "v", "w"]))),
        3 | 4 => with_deadline(random, job, now_ms),
        _ => job.id_until(IdReservation::Started),
    }
}

fn far_expiry() -> Vec<(String, String)> {
    vec![(META_EXPIRES.to_owned(), FAR_MS.to_string())]
}

/// An unfinished job with a chosen id.
fn pick_id_holder<'a>(
    random: &mut XorshiftRng,
    model: &'a StoreModel,
    is_wanted: impl Fn(&ModelJob) -> bool,
) -> Option<&'a ModelJob> {
    let job = pick_job(random, model, |job| {
        holds_chosen_id(job) && job.finished().is_none() && is_wanted(job)
    })?;
    model.jobs.get(&key_of(&job))
}

/// The next job of the id of `old`.
fn next_job_of_id(old: &ModelJob, on_conflict: OnConflict) -> NewJob {
    NewJob {
        id: Some(old.job.id.clone()),
        queue: old.job.queue.clone(),
        priority: old.job.priority,
        on_conflict,
        meta: far_expiry(),
        ..NewJob::new(old.job.kind.clone())
    }
    .id_until(IdReservation::Started)
}

/// Settles a running job with this outcome. `None` if the draw leaves the job unstarted.
pub(super) fn settlement_with(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    job: &ModelJob,
    outcome: Outcome,
    now_ms: u64,
) -> Option<Settlement> {
    let listed = model
        .leases()
        .into_iter()
        .find(|listed| job.is_under(&listed.lease))?;
    let drawn = super::jobs::random_settlement(random, model, actors, listed, now_ms);

    let run = Some(AttemptDetails {
        note: None,
        ..drawn.run?
    });
    Some(Settlement {
        outcome,
        run,
        retention: KEEP,
        ..drawn
    })
}
