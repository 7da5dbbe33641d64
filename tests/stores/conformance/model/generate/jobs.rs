//! Random jobs to enqueue, and random outcomes of claimed jobs.

use std::collections::BTreeSet;

use bytes::Bytes;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{AGE_MS_MAX, MarkChanges, NewJob, OnConflict, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{AttemptDetails, IdRetention, Lane, ListedLease, Settlement};

use super::{
    FAR_MS, KINDS, chosen_id, features, queue_for_kind, random_due, random_lease, random_retention,
};
use crate::fixture::{KEEP, dead, name};
use crate::model::actors::SimulatedActors;
use crate::model::job::ModelJob;
use crate::model::ops::StoreOp;
use crate::model::state::StoreModel;
use crate::random::XorshiftRng;

/// Some jobs, of which several may have one id.
pub(super) fn random_new_jobs(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Vec<NewJob> {
    let max = if random.once_in(40) { 40 } else { 4 };
    let jobs = (0..1 + random.below(max))
        .map(|_| random_new_job(random, model, actors, now_ms))
        .collect();
    features::without_ambiguity(jobs, model)
}

fn random_new_job(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> NewJob {
    // With fewer kinds, more jobs wait for the same key.
    let kind_count = if actors.uses_all_features { 2 } else { 3 };
    let kind = name(random.pick(&KINDS[..kind_count]));
    let (queue, id) = random_queue_and_id(random, model, actors, &kind);
    let text = |random: &mut XorshiftRng| "xyz".repeat(random.below(5));
    let due = random_due(random, now_ms);
    let age_ms = if random.once_in(6) {
        random.pick(&[1, 30, AGE_MS_MAX])
    } else {
        0
    };

    let job = NewJob {
        id,
        queue,
        priority: random.pick(&[
            Priority::High,
            Priority::Normal,
            Priority::Normal,
            Priority::Low,
        ]),
        due,
        age_ms,
        payload: random_payload(random),
        max_attempts: random.pick(&[None, None, Some(1), Some(2), Some(4), Some(1_000)]),
        timeout_ms: random.pick(&[None, Some(1_000)]),
        meta: (0..random.below(3))
            .map(|i| (format!("key{i}"), text(random)))
            .collect(),
        traceparent: random.once_in(4).then(|| format!("00-{}", text(random))),
        source: text(random),
        on_conflict: random.pick(&OnConflict::ALL),
        ..NewJob::new(kind)
    };
    if !actors.uses_all_features {
        return job;
    }

    match &job.id {
        None => features::with_random_features(random, job, now_ms),
        Some(id) if id.as_str().starts_with("id") => {
            let job = features::with_random_features(random, job, now_ms);
            features::with_id_rules(random, job)
        }
        // A job gets its generated id back when the next job of that id is forgotten. The model doesn't follow
        // that, so the next job gets no rule that frees the id early.
        Some(_) => job,
    }
}

/// Queue and id of a job: an id that others use too, a generated one, or none.
fn random_queue_and_id(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    kind: &Name,
) -> (Name, Option<JobId>) {
    let count = actors.generated_ids.len();
    if count > 0 && random.once_in(20) {
        let key = actors.generated_ids[random.below(count)].clone();
        // Once a job has freed its generated id, its name depends on when the next job of that id is forgotten.
        let may_free_id = |job: &ModelJob| {
            let is_over = job.finished().is_some() || job.doubt.is_ending();
            !job.is_superseded && (is_over || job.can_expire())
        };
        if !model.jobs.get(&key).is_some_and(may_free_id) {
            return (key.0, Some(key.1));
        }
    }

    let queue = queue_for_kind(random, kind);
    let id = (!random.once_in(3)).then(|| chosen_id(random));
    (queue, id)
}

fn random_payload(random: &mut XorshiftRng) -> Bytes {
    let length = if random.once_in(20) {
        random.below(5_000)
    } else {
        random.below(60)
    };

    // Repeats need equal payloads.
    if length % 2 == 0 {
        return Bytes::from(vec![b'='; length / 30]);
    }

    (0..length)
        .map(|i| {
            (i as u8)
                .wrapping_mul(31)
                .wrapping_add(random.below(256) as u8)
        })
        .collect()
}

/// Outcomes of jobs, or of old leases.
pub(super) fn random_settle(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> StoreOp {
    // All settlements of a call share their count and byte limits, because the store may choose among different ones.
    let limits = random_retention(random);
    let mut settlements: Vec<Settlement> = Vec::new();
    for _ in 0..1 + random.below(4) {
        let Some(listed) = random_lease(random, model, actors) else {
            break;
        };

        let mut settlement = random_settlement(random, model, actors, listed, now_ms);
        super::doubt::add_doubt(random, model, &mut settlement);
        settlement.retention = limits;
        if actors.uses_all_features && limits != KEEP {
            // The store may apply a limit before or after a new job waits behind a dead letter.
            settlement.effects = None;
        }
        if limits.age_ms.is_some_and(|age_ms| age_ms > 0) && random.once_in(2) {
            settlement.retention.age_ms = random.pick(&[None, Some(10), Some(FAR_MS)]);
        }
        settlements.push(settlement);
    }

    remove_ambiguous_children(&mut settlements, actors);
    for settlement in &mut settlements {
        // Most snoozes with effects become steps. The others must drop their effects.
        if let Outcome::Snoozed { delay_ms } = settlement.outcome
            && settlement
                .effects
                .as_ref()
                .is_some_and(|effects| !effects.is_empty())
            && !random.once_in(8)
        {
            settlement.outcome = Outcome::Step { delay_ms };
        }
    }
    if random.once_in(10) {
        settlements.extend(settlements.first().cloned());
    }
    StoreOp::Settle(settlements)
}

/// Removes the child jobs whose result depends on the order or the timing of the settlements in a call.
fn remove_ambiguous_children(settlements: &mut [Settlement], actors: &SimulatedActors) {
    let has_several = settlements.len() > 1;
    let mut ids = BTreeSet::new();

    for settlement in settlements {
        let Some(effects) = &mut settlement.effects else {
            continue;
        };

        if has_several {
            // The store may choose the order of the settlements, and that decides whether a child begins a new batch.
            effects.children.retain(features::is_without_batch);
        }
        if actors.uses_all_features {
            // A child may expire between two settlements, and so free its id for another child.
            effects
                .children
                .retain(|child| ids.insert(child.id.clone()));
        }
    }
}

/// A settlement with the wrong lane, among valid ones.
pub(super) fn settle_in_wrong_lane(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> StoreOp {
    let StoreOp::Settle(mut settlements) = random_settle(random, model, actors, now_ms) else {
        return super::random_prune(random);
    };
    let Some(listed) = model.leases().pop() else {
        return StoreOp::Settle(Vec::new());
    };

    let mut wrong = random_settlement(random, model, actors, listed, now_ms);
    settlements.retain(|other| other.lease != wrong.lease);
    wrong.lane = Lane {
        kind: name("other"),
        ..wrong.lane
    };
    settlements.push(wrong);

    // A store may write settlements with effects one by one, and so write some before it rejects the call.
    for settlement in &mut settlements {
        settlement.effects = None;
    }
    StoreOp::Settle(settlements)
}

/// A prefetched job that hasn't started can only be released or cancelled.
fn random_outcome(random: &mut XorshiftRng, has_started: bool) -> Outcome {
    match (has_started, random.below(14)) {
        (true, 0..=3) => Outcome::Completed {
            result: random.pick(&[None, Some(Bytes::from("result"))]),
        },
        (true, 4..=7) => Outcome::Retry {
            reason: random.pick(&[
                FailureReason::Error,
                FailureReason::Panic,
                FailureReason::Timeout,
            ]),
            message: random.pick(&["", "not yet"]).to_owned(),
            delay_ms: random_delay_ms(random),
        },
        (true, 8) => dead(),
        (true, 9) => Outcome::Snoozed {
            delay_ms: random_delay_ms(random),
        },
        (_, 0..=11) => Outcome::Released {
            message: random.pick(&[None, Some("stopping".to_owned())]),
        },
        _ => Outcome::Cancelled,
    }
}

pub(super) fn random_settlement(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    listed: ListedLease,
    now_ms: u64,
) -> Settlement {
    let job = model
        .key_by_lease(&listed.lease)
        .and_then(|key| model.jobs.get(&key));
    let mut run = random_attempt(random, actors, job, &listed, now_ms);
    let outcome = random_outcome(random, run.is_some());

    let is_put_back = matches!(outcome, Outcome::Snoozed { .. } | Outcome::Released { .. });
    if let Some(run) = &mut run
        && is_put_back
        && actors.uses_all_features
        && random.once_in(2)
    {
        run.note = Some("the database is down".to_owned());
        run.is_no_start = true;
    }

    let effects = super::effects::random_effects(random, model, actors, now_ms);
    let default_age_ms = random.pick(&[0, 30, FAR_MS]);
    let age_ms = job
        .and_then(|job| job.job.id_stays_ms(now_ms))
        .unwrap_or(default_age_ms);
    let id_memory = IdRetention {
        age_ms,
        ..IdRetention::default()
    };

    let claimed = actors
        .claimed
        .iter()
        .find(|claimed| claimed.lease == listed.lease);
    let receipt = claimed
        .map(|claimed| claimed.receipt.clone())
        .unwrap_or_default();

    Settlement {
        marks: MarkChanges::default(),
        lease: listed.lease,
        lane: listed.lane,
        outcome,
        run,
        cpu: None,
        retention: random_retention(random),
        id_memory,
        effects,
        receipt,
    }
}

fn random_delay_ms(random: &mut XorshiftRng) -> u64 {
    random.pick(&[0, 0, 1, 4, 20, FAR_MS])
}

/// A run from the claim until a moment ago; `None` for a prefetched job.
fn random_attempt(
    random: &mut XorshiftRng,
    actors: &SimulatedActors,
    job: Option<&ModelJob>,
    listed: &ListedLease,
    now_ms: u64,
) -> Option<AttemptDetails> {
    let due_ms = job.map_or(listed.claimed_ms, ModelJob::due);
    if due_ms > now_ms
        || job.is_some_and(ModelJob::is_leased_for_key)
        || random.once_in(if actors.uses_all_features { 5 } else { 12 })
    {
        return None;
    }

    let started_us = (due_ms.max(listed.claimed_ms) * 1_000).min(now_ms * 1_000);
    Some(AttemptDetails {
        is_no_start: false,
        started_us,
        duration_us: now_ms * 1_000 - started_us,
        lateness_us: random.below(100_000) as u64,
        runner: crate::fixture::info(&listed.lease.session).name,
        handler: format!("{:012x}", random.below(1 << 20)),
        version: None,
        note: None,
        completion: CompletionNote::default(),
        steps_summary: None,
    })
}
