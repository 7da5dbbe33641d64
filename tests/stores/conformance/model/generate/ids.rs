//! Random steps that bring several jobs of one id together, and change jobs that have a place to lose.

use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::facts::META_EXPIRES;
use hourhand_core::job::{
    ConcurrencyKey as JobKey, DueTime, IdReservation, NewJob, OnConflict, Priority, id_until,
};
use hourhand_core::outcome::Outcome;
use hourhand_store::{AttemptDetails, Settlement};

use super::crossed::{BATCHES, one_of, with_deadline};
use super::{FAR_MS, KINDS, chosen_id, due, retention};
use crate::fixture::{KEEP, completed, name, retry};
use crate::model::actors::Actors;
use crate::model::job::ModelJob;
use crate::model::ops::Op;
use crate::model::state::{Model, key_of};
use crate::model::window::Window;
use crate::random::Random;

/// How many kinds of steps are tried before a new job is enqueued.
const TRIES: usize = 4;

/// One of the steps for which the store has a fitting job, or a job that leads to them.
pub(super) fn next(random: &mut Random, model: &Model, actors: &Actors, now_ms: u64) -> Op {
    let op = (0..TRIES).find_map(|_| fitting(random, model, actors, now_ms));
    op.unwrap_or_else(|| Op::Enqueue(vec![first_job(random, now_ms)]))
}

fn fitting(random: &mut Random, model: &Model, actors: &Actors, now_ms: u64) -> Option<Op> {
    let now = Window::exact(now_ms);
    let frees_id = |job: &ModelJob| {
        job.has_expired(now_ms) && !job.may_have_written()
            || job.has_started(now) && id_until(&job.job.meta) == Some(IdReservation::Started)
    };
    let job = match random.below(18) {
        0 | 1 => first_job(random, now_ms),
        2..=4 => event(holder(random, model, frees_id)?, OnConflict::Keep),
        5 => event(
            holder(random, model, |job| job.has_run && job.deadline.is_some())?,
            OnConflict::Keep,
        ),
        6 | 7 => {
            let old = holder(random, model, |job| job.waits() && job.holds_key)?;
            NewJob {
                due: due(random, now_ms),
                ..event(old, OnConflict::Replace)
            }
            .with_key(old.job.key()?)
        }
        8 => {
            let old = holder(random, model, |job| {
                job.waits() && (job.is_member || !job.follows.is_empty())
            })?;
            event(old, OnConflict::Replace)
        }
        9 | 10 => {
            let job = event(
                holder(random, model, ModelJob::waits)?,
                OnConflict::Reschedule,
            );
            let job = NewJob {
                due: DueTime::In(random.pick(&[0, 0, FAR_MS])),
                ..job
            };
            with_deadline(random, job, now_ms).in_batch(random.pick(&BATCHES))
        }
        11 => NewJob {
            kind: name(KINDS[1]),
            ..event(holder(random, model, |_| true)?, OnConflict::Keep)
        },
        12 => {
            let later = one_of(random, model, |job| !model.earlier_jobs(job).is_empty())?;
            return Some(Op::Cancel(vec![later], retention(random)));
        }
        13 => {
            let member = one_of(random, model, |job| {
                job.job.batch().is_some() && job.finished().is_some()
            })?;
            return Some(Op::Requeue(vec![member]));
        }
        14 => {
            let old = holder(random, model, |job| job.waits() && job.has_run)?;
            NewJob {
                due: DueTime::In(FAR_MS),
                ..event(old, OnConflict::Reschedule)
            }
            .at_latest(10)
        }
        15 => {
            let child = event(holder(random, model, frees_id)?, OnConflict::Keep);
            let parent = one_of(random, model, |job| job.runs(now))?;
            let end = ended(
                random,
                model,
                actors,
                &model.jobs[&key_of(&parent)],
                completed(b""),
                now_ms,
            )?;
            let effects = Some(Box::new(HandlerEffects {
                children: vec![child],
                state: None,
            }));
            return Some(Op::Settle(vec![Settlement { effects, ..end }]));
        }
        _ => {
            let (job, outcome) = (
                holder(random, model, |job| job.runs(now))?,
                retry(random.pick(&[0, FAR_MS, FAR_MS])),
            );
            return Some(Op::Settle(vec![ended(
                random, model, actors, job, outcome, now_ms,
            )?]));
        }
    };
    Some(Op::Enqueue(vec![job]))
}

/// A job with a chosen id that is claimed soon.
fn first_job(random: &mut Random, now_ms: u64) -> NewJob {
    let job = NewJob {
        id: Some(chosen_id(random)),
        priority: Priority::High,
        ..NewJob::new(name(KINDS[2]))
    };
    let job = NewJob {
        on_conflict: OnConflict::Replace,
        meta: far_expiry(),
        ..job
    };
    match random.below(7) {
        0..=2 => job.with_key(JobKey::Ordering(random.pick(&["u", "v", "w"]))),
        3 | 4 => with_deadline(random, job, now_ms),
        _ => job.id_until(IdReservation::Started),
    }
}

fn far_expiry() -> Vec<(String, String)> {
    vec![(META_EXPIRES.to_owned(), FAR_MS.to_string())]
}

/// An unfinished job with a chosen id.
fn holder<'a>(
    random: &mut Random,
    model: &'a Model,
    is_wanted: impl Fn(&ModelJob) -> bool,
) -> Option<&'a ModelJob> {
    let is_chosen = |job: &ModelJob| job.explicit && job.job.id.as_str().starts_with("id");
    let job = one_of(random, model, |job| {
        is_chosen(job) && job.finished().is_none() && is_wanted(job)
    })?;
    model.jobs.get(&key_of(&job))
}

/// The next job of the id of `old`.
fn event(old: &ModelJob, on_conflict: OnConflict) -> NewJob {
    let (id, queue, priority) = (
        Some(old.job.id.clone()),
        old.job.queue.clone(),
        old.job.priority,
    );
    NewJob {
        id,
        queue,
        priority,
        on_conflict,
        meta: far_expiry(),
        ..NewJob::new(old.job.kind.clone())
    }
    .id_until(IdReservation::Started)
}

/// The end of a job's run.
pub(super) fn ended(
    random: &mut Random,
    model: &Model,
    actors: &Actors,
    job: &ModelJob,
    outcome: Outcome,
    now_ms: u64,
) -> Option<Settlement> {
    let seen = model
        .leases()
        .into_iter()
        .find(|seen| job.is_under(&seen.lease))?;
    let any = super::jobs::settlement(random, model, actors, seen, now_ms);
    let run = Some(AttemptDetails {
        note: None,
        ..any.run?
    });
    Some(Settlement {
        outcome,
        run,
        retention: KEEP,
        ..any
    })
}
