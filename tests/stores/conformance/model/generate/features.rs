//! Random steps that mix keys, limits, batches, ids, expiry and schedules.

use bytes::Bytes;
use hourhand_core::job::facts::{META_DEADLINE, META_EXPIRES};
use hourhand_core::job::{
    ConcurrencyKey, DueTime, IdReservation, JobState, NewJob, OnConflict, Priority, id_until,
};
use hourhand_store::{
    ClaimRequest, FleetLimits, JobAmendment, JobKeyAssignment, JobRef, KindRetention,
    LaneClaimRequest, Retention, ScheduleChange, ScheduleContent, Settlement, StartRateLimit,
    ThroughputLimits,
};

use super::{
    FAR_MS, KINDS, holds_chosen_id, random_claim, random_due, random_job_ref, random_job_refs,
    random_retention,
};
use crate::fixture::{KEEP, dead, id, lane, name};
use crate::model::actors::SimulatedActors;
use crate::model::gates::batches::IDLE_BATCH_RETENTION_MS;
use crate::model::job::ModelJob;
use crate::model::ops::StoreOp;
use crate::model::state::{StoreModel, key_of, to_job_ref};
use crate::random::XorshiftRng;

const KEYS: [&str; 3] = ["x", "x", "y"];
pub(super) const BATCHES: [&str; 2] = ["day", "night"];
/// With more leases than this, steps settle more than they claim.
const LEASES_MAX: usize = 8;
/// No run lasts so long, so a start at this rate is never earned back.
const YEAR_US: u64 = 365 * 24 * 3_600_000_000;
/// Every step takes longer, so a start at this rate is earned back by the next one.
const MOMENT_US: u64 = 1;

/// The limits in the manifest of a kind.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KindManifest {
    fleet: Option<FleetLimits>,
    /// Whether keys come from payloads. Then runners claim the two lanes of the kind apart.
    keys_from_payload: bool,
}

/// The next step, or `None` to let the basic generator choose it.
pub(super) fn next_op(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    if random.once_in(60) {
        // Some faults show only while no other job has a key, others only when many jobs wait for one.
        actors.jobs_max = random.pick(&[5, 25, 25, 40]);
    }
    if random.once_in(12) {
        let changed = random_manifest(random);
        let kind_index = usize::from(random.once_in(3));
        actors.manifests[kind_index] = changed;
    }

    if let Some(queue) = model.paused.first()
        && random.once_in(10)
    {
        return Some(StoreOp::Resume(queue.clone()));
    }
    if actors.clears_keys || random.once_in(150) {
        return clear_keys(random, model, actors, now_ms);
    }

    let is_leased_slot =
        |job: &ModelJob| job.active_lease().is_some() && job.job.id.as_str().starts_with("a@");
    if model.jobs.values().any(is_leased_slot) && random.once_in(8) {
        return Some(StoreOp::ChangeSchedules(random_schedule_changes(
            random, model, now_ms,
        )));
    }
    if model.leases().len() > LEASES_MAX && random.once_in(2) {
        return Some(super::jobs::random_settle(random, model, actors, now_ms));
    }
    if random.once_in(5) {
        return Some(super::ids::next_op(random, model, actors, now_ms));
    }

    Some(match random.below(100) {
        0..=16 => StoreOp::Claim(random_claim(random, model, actors)),
        17..=19 => StoreOp::Claim(random_prefetch(random, model, actors)),
        20..=26 => super::jobs::random_settle(random, model, actors, now_ms),
        27..=33 => kill_key_holder(random, model, actors, now_ms)?,
        34..=38 => StoreOp::GiveKeys(random_key_assignments(random, model, actors)?),
        39..=45 => StoreOp::Enqueue(related_jobs(random)),
        46..=56 => StoreOp::Enqueue(without_ambiguity(
            vec![job_with_used_id(random, model, now_ms)?],
            model,
        )),
        57..=62 => StoreOp::ChangeSchedules(random_schedule_changes(random, model, now_ms)),
        63..=65 => random_edit(random, model, actors),
        66..=67 => StoreOp::Release(random_job_ref(random, model, actors)),
        68..=70 => StoreOp::DeleteBatch(random.pick(&BATCHES).to_owned()),
        71..=72 => {
            let finished = pick_job(random, model, |job| {
                job.is_keyed && job.finished().is_some()
            })?;
            StoreOp::Requeue(vec![finished])
        }
        73..=77 => StoreOp::Cancel(
            matching_jobs(model, |job| job.is_member),
            random_retention(random),
        ),
        78 if random.once_in(3) => StoreOp::PassTime(IDLE_BATCH_RETENTION_MS + FAR_MS / 2),
        78 => super::random_prune(random),
        79 => prune_with_short_dead_age(model)?,
        _ => return None,
    })
}

/// A prune with a shorter age than a stored dead letter has, which must keep its date.
fn prune_with_short_dead_age(model: &StoreModel) -> Option<StoreOp> {
    let is_dead = |job: &&ModelJob| {
        job.finished()
            .is_some_and(|finished| finished.state == JobState::Dead)
    };
    let kind = model.jobs.values().find(is_dead)?.job.kind.clone();
    let limits = KindRetention {
        finished: KEEP,
        dead: Retention {
            age_ms: Some(1),
            ..KEEP
        },
    };
    Some(StoreOp::Prune([(kind, limits)].into()))
}

/// Removes some jobs when there are too many. It prefers jobs that neither hold a key nor wait for one.
pub(super) fn remove_some_jobs(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
) -> StoreOp {
    let mut expendable = matching_jobs(model, |job| {
        let is_done = job.finished().is_some() && !job.holds_key;
        let is_plain = job.is_waiting() && !job.has_chosen_id && !job.is_keyed;
        is_done || is_plain
    });
    expendable.retain(|_| !random.once_in(4));

    if expendable.len() > 3 {
        StoreOp::Delete(expendable)
    } else {
        StoreOp::Delete(random_job_refs(random, model, actors, 20))
    }
}

/// Leads to a store in which no key is in use, and then requeues a job with a key.
fn clear_keys(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    let in_use = matching_jobs(model, |job| job.is_keyed && job.finished().is_none());
    let holders = matching_jobs(model, ModelJob::is_dead_holder);
    // Only a runner would end these.
    let cancelling = matching_jobs(model, |job| job.is_waiting() && job.doubt.is_cancelling);
    actors.clears_keys = !in_use.is_empty() || !holders.is_empty();

    let op = if !cancelling.is_empty() {
        StoreOp::Delete(cancelling)
    } else if model
        .jobs
        .values()
        .any(|job| job.is_keyed && job.is_waiting())
    {
        StoreOp::Cancel(in_use, KEEP)
    } else if !in_use.is_empty() {
        super::jobs::random_settle(random, model, actors, now_ms)
    } else if !holders.is_empty() {
        StoreOp::Delete(holders)
    } else {
        StoreOp::Requeue(vec![pick_job(random, model, |job| job.is_keyed)?])
    };
    Some(op)
}

/// A job with an ordering key dies, often under a retention that keeps nothing.
fn kill_key_holder(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> Option<StoreOp> {
    let is_running = |job: &ModelJob| {
        job.active_lease().is_some() && job.has_ordering_key() && job.due() <= now_ms
    };
    let blocker = pick_job(random, model, |job| {
        is_running(job) && model.has_jobs_behind(job)
    });
    let chosen = blocker.or_else(|| pick_job(random, model, is_running))?;

    let job = &model.jobs[&key_of(&chosen)];
    let end = super::ids::settlement_with(random, model, actors, job, dead(), now_ms)?;
    let retention = random.pick(&[
        KEEP,
        Retention {
            count: Some(0),
            ..KEEP
        },
        Retention {
            age_ms: Some(0),
            ..KEEP
        },
    ]);
    Some(StoreOp::Settle(vec![Settlement { retention, ..end }]))
}

/// A claim of jobs that are due much later, by a runner whose manifests have no limits.
fn random_prefetch(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> ClaimRequest {
    let lanes = model
        .served_lanes()
        .into_iter()
        .map(|lane| LaneClaimRequest::new(lane, 5))
        .collect();

    ClaimRequest {
        lanes,
        due_max: 0,
        ahead_max: 4,
        look_ahead_ms: 2 * FAR_MS,
        ..random_claim(random, model, actors)
    }
}

/// Jobs of one key, or a batch with its last jobs.
fn related_jobs(random: &mut XorshiftRng) -> Vec<NewJob> {
    let key = random.pick(&KEYS);
    let batch = random.pick(&BATCHES);
    let mut job = NewJob::new(name(KINDS[0]));
    if random.once_in(4) {
        job.meta.push((META_EXPIRES.to_owned(), "0".to_owned()));
    }

    match random.below(3) {
        0 => {
            job.priority = Priority::High;
            vec![job.with_key(ConcurrencyKey::Ordering(key)); 3]
        }
        1 => vec![job.with_key(ConcurrencyKey::Limit(key)); 4],
        _ => {
            let last = |kind| NewJob::new(name(kind)).with_key(ConcurrencyKey::AfterBatch(batch));
            vec![job.in_batch(batch), last(KINDS[0]), last(KINDS[1])]
        }
    }
}

fn matching_jobs(model: &StoreModel, is_wanted: impl Fn(&ModelJob) -> bool) -> Vec<JobRef> {
    let wanted = model.jobs.iter().filter(|(_, job)| is_wanted(job));
    wanted.map(|(key, _)| to_job_ref(key)).collect()
}

pub(super) fn pick_job(
    random: &mut XorshiftRng,
    model: &StoreModel,
    is_wanted: impl Fn(&ModelJob) -> bool,
) -> Option<JobRef> {
    let wanted = matching_jobs(model, is_wanted);
    (!wanted.is_empty()).then(|| random.pick(&wanted))
}

/// A concurrency limit and a rate limit, each of which is set once in `rarity` times.
fn random_limits(
    random: &mut XorshiftRng,
    concurrencies: &[u32],
    intervals_us: &[u64],
    rarity: usize,
) -> ThroughputLimits {
    let rate = StartRateLimit {
        interval_us: random.pick(intervals_us),
        burst: random.pick(&[1, 2, 5]),
    };

    ThroughputLimits {
        concurrency: random.once_in(rarity).then(|| random.pick(concurrencies)),
        rate: random.once_in(rarity).then_some(rate),
    }
}

fn random_manifest(random: &mut XorshiftRng) -> KindManifest {
    let kind_intervals_us = [MOMENT_US, MOMENT_US, YEAR_US, 2 * YEAR_US];
    let kind = random_limits(random, &[1, 2, 4], &kind_intervals_us, 3);
    let key = random_limits(random, &[1, 1, 2], &[YEAR_US, 2 * YEAR_US], 2);
    let fleet = FleetLimits {
        kind,
        key,
        dead_keeps_key: !random.once_in(3),
    };

    if random.once_in(6) {
        KindManifest::default()
    } else {
        KindManifest {
            fleet: Some(fleet),
            keys_from_payload: random.once_in(4),
        }
    }
}

/// Adds the limits of the manifests to a claim, unless it requests no jobs.
pub(super) fn add_fleet_limits(
    request: &mut ClaimRequest,
    model: &StoreModel,
    actors: &SimulatedActors,
) {
    if request.due_max + request.ahead_max == 0 {
        return;
    }

    for lane_request in std::mem::take(&mut request.lanes) {
        let index = KINDS
            .iter()
            .position(|kind| *kind == lane_request.lane.kind.as_str());
        let KindManifest {
            fleet,
            keys_from_payload,
        } = index
            .map(|index| actors.manifests[index])
            .unwrap_or_default();
        if !keys_from_payload {
            request.lanes.push(LaneClaimRequest {
                fleet,
                ..lane_request
            });
            continue;
        }

        let for_keys = LaneClaimRequest {
            lane: lane_request.lane.for_keys(),
            fleet,
            kind_max: None,
            ..lane_request.clone()
        };
        request.lanes.push(LaneClaimRequest {
            kind_max: None,
            ..lane_request
        });

        // The rules do not say whether a claim from a lane that does not exist changes the rate of its kind.
        if model.lanes.contains(&for_keys.lane)
            || fleet.is_some_and(|fleet| fleet.kind.rate.is_none())
        {
            request.lanes.push(for_keys);
        }
    }
}

/// The same job, often with a key, a batch, an expiry or a deadline.
pub(super) fn with_random_features(
    random: &mut XorshiftRng,
    mut job: NewJob,
    now_ms: u64,
) -> NewJob {
    let key = random.pick(&KEYS);
    let batch = random.pick(&BATCHES);
    job = match random.below(10) {
        0..=2 => job.with_key(ConcurrencyKey::Ordering(key)),
        3..=4 => job.with_key(ConcurrencyKey::Limit(key)),
        5 => NewJob {
            payload: Bytes::new(),
            ..job
        }
        .with_key(ConcurrencyKey::AfterBatch(batch)),
        _ => job,
    };

    let batch = random.pick(&BATCHES);
    if random.once_in(6) && job.key() != Some(ConcurrencyKey::AfterBatch(batch)) {
        job = job.in_batch(batch);
    }

    if random.once_in(3) {
        let expires_in_ms = random.pick(&[0, 0, 20, 2 * FAR_MS]);
        job.meta
            .push((META_EXPIRES.to_owned(), expires_in_ms.to_string()));
    }
    if random.once_in(5) {
        with_deadline(random, job, now_ms)
    } else {
        job
    }
}

/// The same job with a deadline, as a duration or as a time, which may have passed.
pub(super) fn with_deadline(random: &mut XorshiftRng, mut job: NewJob, now_ms: u64) -> NewJob {
    let ms = random.pick(&[0, 20, 1_000, FAR_MS / 4, 2 * FAR_MS]);
    let text = if random.once_in(2) {
        ms.to_string()
    } else {
        format!("@{}", now_ms + ms - 10)
    };
    job.meta.push((META_DEADLINE.to_owned(), text));
    job
}

pub(super) fn is_without_batch(job: &NewJob) -> bool {
    job.batch().is_none() && !matches!(job.key(), Some(ConcurrencyKey::AfterBatch(_)))
}

/// The same job, often with its own rules for its id.
pub(super) fn with_id_rules(random: &mut XorshiftRng, mut job: NewJob) -> NewJob {
    if random.once_in(2) {
        let ends = [
            IdReservation::Started,
            IdReservation::Started,
            IdReservation::Ended,
            IdReservation::For(30),
            IdReservation::For(FAR_MS),
        ];
        job = job.id_until(random.pick(&ends));
    }

    // The rules do not say whether a time of day that `at_latest` has moved follows a correction of the clock.
    if random.once_in(4) || matches!(job.due, DueTime::At(_)) {
        job
    } else {
        job.at_latest(random.pick(&[0, 10, FAR_MS / 2]))
    }
}

/// Avoids calls whose result depends on whether a store writes their jobs one by one or all at once.
pub(super) fn without_ambiguity(mut jobs: Vec<NewJob>, model: &StoreModel) -> Vec<NewJob> {
    jobs.sort_by_key(|job| matches!(job.key(), Some(ConcurrencyKey::AfterBatch(_))));
    let mixes_batches = jobs.len() > 1 && !jobs.iter().all(is_without_batch);
    let ids: Vec<_> = jobs.iter().map(|job| job.id.clone()).collect();

    for job in &mut jobs {
        let old = job
            .id
            .clone()
            .and_then(|id| model.jobs.get(&(job.queue.clone(), id)));

        if job.on_conflict == OnConflict::Replace {
            let is_repeated = ids.iter().filter(|id| **id == job.id).count() > 1;
            if is_repeated && job.put_off_ms().is_some() {
                // With an age, it would be due before its first enqueue.
                job.age_ms = 0;
            }

            let awaited = old.and_then(ModelJob::awaited_batch);
            let joins_awaited_batch = awaited.is_some() && awaited == job.batch();
            if mixes_batches || joins_awaited_batch {
                job.on_conflict = OnConflict::Reschedule;
            }
        }

        // It may leave a batch that another job of the call joins.
        let may_leave_batch = job.batch().is_some() && old.is_none_or(|old| old.is_member);
        if mixes_batches && may_leave_batch && job.on_conflict == OnConflict::Reschedule {
            job.on_conflict = OnConflict::Keep;
        }
    }
    jobs
}

/// A job with the chosen id of another one.
fn job_with_used_id(random: &mut XorshiftRng, model: &StoreModel, now_ms: u64) -> Option<NewJob> {
    // The search for the other job begins at a random one of these stages, and falls back to the later ones.
    let stages: [fn(&ModelJob) -> bool; 5] = [
        |job| {
            job.active_lease()
                .is_some_and(|active| active.claimed_ms < job.due())
        },
        |job| job.has_run && job.is_waiting(),
        |job| id_until(&job.job.meta).is_some() && (job.has_run || !job.is_waiting()),
        |job| job.is_waiting() && job.can_expire(),
        |_| true,
    ];
    let first = random.pick(&[0, 1, 1, 2, 3, 4]);
    let old = stages[first..]
        .iter()
        .find_map(|is_at| pick_job(random, model, |job| holds_chosen_id(job) && is_at(job)))?;

    let kind = model.jobs.get(&key_of(&old))?.job.kind.clone();
    let on_conflict = random.pick(&[
        OnConflict::Replace,
        OnConflict::Reschedule,
        OnConflict::Replace,
        OnConflict::Keep,
    ]);
    let due = if random.once_in(3) {
        DueTime::In(FAR_MS)
    } else {
        random_due(random, now_ms)
    };

    let job = NewJob {
        id: Some(old.id),
        queue: old.queue,
        due,
        on_conflict,
        ..NewJob::new(kind)
    };
    let job = with_random_features(random, job, now_ms);
    Some(with_id_rules(random, job))
}

/// Claimed jobs with a limit key or none, rarely under a lease that has ended. Most get a key.
fn random_key_assignments(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> Option<Vec<JobKeyAssignment>> {
    let mut all = Vec::new();
    for claimed in &actors.claimed {
        if !matches!(claimed.job.key(), None | Some(ConcurrencyKey::Limit(_))) {
            continue;
        }

        let is_leased = model.key_by_lease(&claimed.lease).is_some();
        let rarity = if is_leased { 2 } else { 40 };
        if random.once_in(rarity) {
            let mut job = claimed.clone();
            if !random.once_in(3) {
                ConcurrencyKey::Limit(random.pick(&KEYS)).put(&mut job.job.meta);
            }
            all.push(JobKeyAssignment { job, rate: None });
        }
    }
    (!all.is_empty()).then_some(all)
}

fn random_edit(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
) -> StoreOp {
    let holder = pick_job(random, model, |job| job.holds_key).filter(|_| random.once_in(2));
    let job = holder.unwrap_or_else(|| random_job_ref(random, model, actors));
    let key = model.jobs.get(&key_of(&job)).and_then(|job| job.job.key());

    let payload_edit = JobAmendment {
        payload: Some(Bytes::from(random.pick(&["", "mended", "mended again"]))),
        requeue: random.once_in(2),
        ..JobAmendment::default()
    };
    let op = StoreOp::Edit(job, payload_edit);

    // The payload of a last job has the counts of its batch, so it can't be edited.
    if matches!(key, Some(ConcurrencyKey::AfterBatch(_))) {
        StoreOp::Invalid(Box::new(op))
    } else {
        op
    }
}

/// Changes of one or two schedules. Each has its own kind, and three slots.
fn random_schedule_changes(
    random: &mut XorshiftRng,
    model: &StoreModel,
    now_ms: u64,
) -> Vec<ScheduleChange> {
    let count = if random.once_in(4) { 2 } else { 1 };
    KINDS[..count]
        .iter()
        .map(|kind| random_schedule_change(random, model, kind, now_ms))
        .collect()
}

fn random_schedule_change(
    random: &mut XorshiftRng,
    model: &StoreModel,
    kind: &str,
    now_ms: u64,
) -> ScheduleChange {
    let version = model
        .schedules
        .get(&name(kind))
        .map_or(0, |schedule| schedule.version);
    let wake_ms = random.pick(&[None, Some(now_ms), Some(now_ms + FAR_MS)]);
    let text = ScheduleContent {
        wake_ms,
        record: format!(r#"{{"changed":{now_ms}}}"#),
    };
    let becomes = (!random.once_in(6)).then_some(text);
    let has_wrong_version = random.once_in(12);

    let mut change =
        ScheduleChange::new(name(kind), version + u64::from(has_wrong_version), becomes);
    // In the past, or later than the end of any step, so that the exact moment doesn't matter.
    change.before_ms = random
        .once_in(4)
        .then(|| random.pick(&[now_ms - 1_000, now_ms + 100 * FAR_MS]));

    for slot in 0..3 {
        let id = id(&format!("{kind}@{slot}"));
        let is_leased = model
            .jobs
            .get(&(name(kind), id.clone()))
            .is_some_and(|job| job.active_lease().is_some());
        if random.once_in(3) || is_leased {
            change.withdrawn.push((lane(kind), id.clone()));
        }

        if random.once_in(3) {
            let due = DueTime::At(now_ms + random.pick(&[0, 20, FAR_MS, FAR_MS]));
            let job = NewJob {
                id: Some(id),
                due,
                priority: Priority::High,
                ..NewJob::new(name(kind))
            };
            change.jobs.push(with_random_features(random, job, now_ms));
        }
    }

    change.jobs.retain(is_without_batch);
    change
}
