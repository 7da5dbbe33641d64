//! Random effects, and an operator's changes of state.

use bytes::Bytes;
use hourhand_core::effects::{HandlerEffects, StateChange, StateEffects};
use hourhand_core::job::{DueTime, NewJob, OnConflict};
use hourhand_core::names::Name;

use super::{KINDS, features, queue_for_kind, random_due};
use crate::fixture::{id, name};
use crate::model::actors::SimulatedActors;
use crate::model::ops::StoreOp;
use crate::model::state::StoreModel;
use crate::random::XorshiftRng;

const BUCKETS: [&str; 2] = ["counts", "seen"];
/// Keys of a bucket.
const KEYS: usize = 6;
/// Ids of children.
const CHILDREN: usize = 400;

fn random_bucket(random: &mut XorshiftRng) -> Name {
    name(random.pick(&BUCKETS))
}

fn random_key(random: &mut XorshiftRng) -> String {
    format!("k{}", random.below(KEYS))
}

fn random_value(random: &mut XorshiftRng) -> Bytes {
    let text = random.pick(&["", "7", "-7", "9223372036854775800", "text", "\u{0} raw"]);
    Bytes::copy_from_slice(text.as_bytes())
}

/// Effects of a run, or none.
pub(super) fn random_effects(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<Box<HandlerEffects>> {
    if random.once_in(3) {
        return None;
    }

    let children = (0..random.below(4))
        .filter_map(|_| random_child(random, model, actors, now_ms))
        .collect();
    let state = random
        .once_in(2)
        .then(|| random_state_effects(random, model));
    Some(Box::new(HandlerEffects {
        children: features::without_ambiguity(children, model),
        state,
    }))
}

/// A job with a free id, or with the id of a waiting job of its kind.
fn random_child(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<NewJob> {
    let kind = name(random.pick(&KINDS));
    let queue = queue_for_kind(random, &kind);
    let id = id(&format!("child-{kind}{}", random.below(CHILDREN)));

    let job_key = (queue.clone(), id.clone());
    let may_free_id = model
        .jobs
        .get(&job_key)
        .is_some_and(|job| !job.is_waiting() || job.can_expire() || job.job.kind != kind);
    if may_free_id || model.retained_ids.contains_key(&job_key) {
        return None;
    }

    let payload = Bytes::from(vec![b'c'; random.below(30)]);
    let job = NewJob {
        id: Some(id),
        queue,
        // Each settlement may have its own moment, so no time of day passes during the call.
        due: match random_due(random, now_ms) {
            DueTime::At(ms) => DueTime::At(ms - 1_000),
            delay => delay,
        },
        payload,
        on_conflict: OnConflict::Keep,
        meta: vec![("hourhand.depth".to_owned(), "1".to_owned())],
        ..NewJob::new(kind)
    };

    let is_new = !model.jobs.contains_key(&job_key);
    Some(if actors.uses_all_features && is_new {
        features::with_random_features(random, job, now_ms)
    } else {
        job
    })
}

fn random_state_effects(random: &mut XorshiftRng, model: &StoreModel) -> StateEffects {
    let bucket = random_bucket(random);
    let mut effects = StateEffects {
        entries_max: random.pick(&[u64::MAX, u64::MAX, 3, 1]),
        bytes_max: random.pick(&[u64::MAX, u64::MAX, 20, 0]),
        ..StateEffects::unbounded(bucket.clone())
    };

    for _ in 0..random.below(3) {
        let key = random_key(random);
        if effects.reads.iter().any(|(read, _)| *read == key) {
            continue;
        }

        let entry = model
            .buckets
            .get(&bucket)
            .and_then(|entries| entries.get(&key));
        let version = entry.and_then(|entry| entry.version).unwrap_or(0);
        // Mostly the present version.
        let version = if random.once_in(8) {
            version + 1
        } else {
            version
        };
        effects.reads.push((key, version));
    }

    for _ in 0..random.below(4) {
        let key = random_key(random);
        if effects.changes.iter().any(|(changed, _)| *changed == key) {
            continue;
        }

        let amount = random.pick(&[1, -1, 5, -1_000_000_007, i64::MAX, i64::MIN]);
        let change = match random.below(5) {
            0 | 1 => StateChange::Set(random_value(random)),
            2 => StateChange::Delete,
            _ => StateChange::Add(amount),
        };
        effects.changes.push((key, change));
    }
    effects
}

/// An operator's change of state.
pub(super) fn random_state_op(random: &mut XorshiftRng) -> StoreOp {
    let bucket = random_bucket(random);
    match random.below(10) {
        0..=5 => {
            let keys = (0..random.below(2 * KEYS))
                .map(|_| random_key(random))
                .collect();
            StoreOp::ReadState(bucket, keys)
        }
        6 | 7 => StoreOp::SetState(bucket, random_key(random), random_value(random)),
        8 => StoreOp::DeleteState(bucket, random_key(random)),
        _ => StoreOp::EmptyBucket(bucket),
    }
}
