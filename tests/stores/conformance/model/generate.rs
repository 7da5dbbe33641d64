//! Chooses the next step: a random one that fits the state, so that most steps have an effect.
//!
//! Mutants depend on the steps that the fixed seeds draw. If you add, remove or reorder a draw here or in a submodule,
//! run `make mutants`.

mod doubt;
mod effects;
pub(super) mod features;
mod ids;
mod jobs;

use std::collections::BTreeMap;

use hourhand_core::effects::JobProgress;
use hourhand_core::job::{DELAY_MS_MAX, DueTime, JobState, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BATCH_MAX, ClaimRequest, ClaimedJob, JobListQuery, JobRef, KindRetention, Lane,
    LaneClaimRequest, ListedLease, LogWrite, LostRunner, Retention,
};

use super::actors::SimulatedActors;
use super::job::ModelJob;
use super::ops::StoreOp;
use super::state::{JobKey, StoreModel, to_job_ref};
use crate::fixture::{KEEP, id, name};
use crate::random::XorshiftRng;

pub(super) const KINDS: [&str; 3] = ["a", "b", "c"];
/// A queue of several kinds.
pub(super) const MIXED: &str = "mixed";
/// Ids that callers choose among.
const IDS: usize = 30;
/// A due time that no run reaches, in milliseconds from now.
pub(super) const FAR_MS: u64 = 3_600_000;

/// The next step. `model` describes the store, whose clock was `now_ms` a moment ago.
pub(super) fn next_op(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
    now_ms: u64,
) -> StoreOp {
    if random.once_in(80) {
        actors.crash(random);
    }

    if model.jobs.len() > actors.jobs_max && random.once_in(3) {
        return if actors.uses_all_features {
            features::remove_some_jobs(random, model, actors)
        } else {
            remove_some_jobs(random, model, actors)
        };
    }
    if random.once_in(6)
        && let Some(op) = doubt::next_op(random, model)
    {
        return op;
    }
    if actors.uses_all_features
        && let Some(op) = features::next_op(random, model, actors, now_ms)
    {
        return op;
    }

    match random.below(100) {
        0..=21 => StoreOp::Enqueue(jobs::random_new_jobs(random, model, actors, now_ms)),
        22..=40 => StoreOp::Claim(random_claim(random, model, actors)),
        41..=59 => jobs::random_settle(random, model, actors, now_ms),
        60..=63 => StoreOp::WriteLogs(random_logs(random, model, actors)),
        64 => effects::random_state_op(random),
        65..=66 => StoreOp::Heartbeat(actors.session(random)),
        67 => StoreOp::EndSession(actors.session(random)),
        68..=70 => random_reclaim(random, model, actors),
        71 if !actors.uses_all_features => StoreOp::Offer(random_offers(random, actors)),

        72..=75 => StoreOp::Cancel(
            random_job_refs(random, model, actors, 3),
            random_retention(random),
        ),
        76..=79 => StoreOp::Reschedule(
            random_job_ref(random, model, actors),
            random_due(random, now_ms),
        ),
        80..=84 => StoreOp::Requeue(random_job_refs(random, model, actors, 5)),
        85..=87 => StoreOp::Delete(random_job_refs(random, model, actors, 2)),
        88 => StoreOp::Pause(random_queue(random)),
        89..=90 => StoreOp::Resume(random_queue(random)),
        91 if random.once_in(4) => StoreOp::Purge(random_queue(random)),
        91 | 92 => random_prune(random),

        93 => StoreOp::Find(
            (!random.once_in(3)).then(|| random_queue(random)),
            random_job_ref(random, model, actors).id,
        ),
        94..=95 => StoreOp::List(random_query(random, actors, now_ms)),
        96 => StoreOp::Logs(random_job_ref(random, model, actors)),

        // Runs with rate limits never set the clock back, because the last sweep decides whether an old debt returns.
        97 if actors.uses_all_features && random.once_in(2) => StoreOp::StepClock(60_000),
        97 if !actors.uses_all_features && random.once_in(2) => {
            StoreOp::StepClock(random.pick(&[-3_600_000, -60_000, 60_000, 7_200_000]))
        }
        97 => StoreOp::PassTime(random.pick(&[100, 2_000, 61_000, FAR_MS + 2_000])),
        _ => invalid_op(random, model, actors, now_ms),
    }
}

/// Removes some jobs when there are too many.
fn remove_some_jobs(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
) -> StoreOp {
    if random.once_in(8) {
        return StoreOp::Purge(random_queue(random));
    }
    StoreOp::Delete(random_job_refs(random, model, actors, 20))
}

pub(super) fn random_queue(random: &mut XorshiftRng) -> Name {
    name(random.pick(&[KINDS[0], KINDS[1], KINDS[2], MIXED]))
}

/// Mostly the kind's own queue.
fn queue_for_kind(random: &mut XorshiftRng, kind: &Name) -> Name {
    if random.once_in(3) {
        random_queue(random)
    } else {
        kind.clone()
    }
}

/// An id that callers choose.
pub(super) fn chosen_id(random: &mut XorshiftRng) -> JobId {
    id(&format!("id{}", random.below(IDS)))
}

/// Whether a job holds an id from [`chosen_id`].
fn holds_chosen_id(job: &ModelJob) -> bool {
    job.has_chosen_id && job.job.id.as_str().starts_with("id")
}

/// An existing job, or rarely one that may not exist. It is often the same one for some time, so that several things
/// happen to one job.
fn random_job_ref(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
) -> JobRef {
    if model.jobs.is_empty() || random.once_in(10) {
        return JobRef {
            queue: random_queue(random),
            id: chosen_id(random),
        };
    }
    if let Some(job) = &actors.focused_job
        && random.once_in(3)
    {
        return job.clone();
    }

    let keys: Vec<&JobKey> = model.jobs.keys().collect();
    let job = to_job_ref(random.pick(&keys));
    if actors.focused_job.is_none() || random.once_in(10) {
        actors.focused_job = Some(job.clone());
    }
    job
}

/// Some jobs, each once.
fn random_job_refs(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &mut SimulatedActors,
    max: usize,
) -> Vec<JobRef> {
    let mut jobs: Vec<JobRef> = Vec::new();
    for _ in 0..1 + random.below(max) {
        let picked = random_job_ref(random, model, actors);
        if !jobs.contains(&picked) {
            jobs.push(picked);
        }
    }
    jobs
}

/// Mostly now or within the run, otherwise far ahead, so that the exact moment rarely matters.
pub(super) fn random_due(random: &mut XorshiftRng, now_ms: u64) -> DueTime {
    let far = FAR_MS + random.below(1_000) as u64;
    match random.below(12) {
        0..=4 => DueTime::NOW,
        5..=7 => DueTime::In(random.below(50) as u64),
        8 => DueTime::At(now_ms - random.below(1_000) as u64),
        9 => DueTime::At(now_ms + random.below(40) as u64),
        10 => DueTime::In(far),
        _ => DueTime::At(now_ms + far),
    }
}

/// Limits on how long finished jobs are kept.
pub(super) fn random_retention(random: &mut XorshiftRng) -> Retention {
    match random.below(10) {
        0..=3 => KEEP,
        4 => Retention {
            age_ms: Some(0),
            ..KEEP
        },
        5 | 6 => Retention {
            age_ms: Some(random.pick(&[1, 20, FAR_MS])),
            ..KEEP
        },
        7 | 8 => Retention {
            count: Some(random.pick(&[0, 1, 3, 8])),
            ..KEEP
        },
        _ => Retention {
            bytes: Some(random.pick(&[0, 4_000, 20_000])),
            ..KEEP
        },
    }
}

/// A prune by a runner that serves some of the kinds.
fn random_prune(random: &mut XorshiftRng) -> StoreOp {
    let mut by_kind = BTreeMap::new();
    for kind in KINDS {
        if random.once_in(2) {
            let finished = random_retention(random);
            let dead = random_retention(random);
            by_kind.insert(name(kind), KindRetention { finished, dead });
        }
    }
    StoreOp::Prune(by_kind)
}

/// The settings of a claim that all lanes of a kind share.
struct KindPolicy {
    kind_max: Option<u32>,
    attempts_cap: Option<u32>,
}

fn random_policy(random: &mut XorshiftRng) -> KindPolicy {
    KindPolicy {
        kind_max: random.once_in(2).then(|| random.pick(&[0, 1, 2, 5])),
        attempts_cap: random.once_in(2).then(|| random.pick(&[1, 3])),
    }
}

/// Some lanes in a random order. One of them may not exist.
fn random_lane_requests(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> Vec<LaneClaimRequest> {
    let mut known: Vec<Lane> = model.served_lanes().into_iter().collect();
    known.push(Lane {
        queue: name("nowhere"),
        kind: name("nothing"),
    });

    let uses_policies = random.once_in(2);
    let policies = KINDS.map(|_| random_policy(random));
    let count = if actors.uses_all_features && !random.once_in(4) {
        known.len()
    } else {
        random.below(known.len() + 1)
    };

    let mut lanes = Vec::new();
    for _ in 0..count {
        let lane = known.swap_remove(random.below(known.len()));
        let max_attempts = if lane.kind.as_str() == KINDS[0] { 2 } else { 5 };
        let kind_index = KINDS.iter().position(|kind| lane.kind.as_str() == *kind);

        let mut request = LaneClaimRequest::new(lane, max_attempts);
        if uses_policies && let Some(index) = kind_index {
            let policy = &policies[index];
            request.quota = random.pick(&[0, 1, 2, 5]);
            request.kind_max = policy.kind_max;
            request.attempts_cap = policy.attempts_cap;
        }
        lanes.push(request);
    }
    lanes
}

fn random_claim(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> ClaimRequest {
    let runner = &actors.runners[random.below(actors.runners.len())];
    let lanes = random_lane_requests(random, model, actors);
    let ahead = random.once_in(3);

    let mut request = ClaimRequest {
        session: runner.session.clone(),
        lanes,
        lowest_priority: Priority::Low,
        due_max: random.pick(&[0, 1, 2, 3, 5, 8, 20]),
        ahead_max: if ahead { random.below(4) } else { 0 },
        look_ahead_ms: random.pick(&[0, 5, 20, 2 * FAR_MS]),
        suspect: random.below(3) > 0,
        first_token: runner.next_token,
        beat: 0,
    };

    if actors.uses_all_features {
        features::add_fleet_limits(&mut request, model, actors);
    }
    request
}

/// Mostly a valid lease, sometimes an invalid one.
pub(super) fn random_lease(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> Option<ListedLease> {
    let current = model.leases();
    let old: Vec<ListedLease> = actors.old_leases.iter().cloned().collect();
    if !old.is_empty() && (current.is_empty() || random.once_in(6)) {
        return Some(random.pick(&old));
    }
    if current.is_empty() {
        return None;
    }

    let mut listed = random.pick(&current);
    if random.once_in(30) {
        listed.lease = crate::fixture::forged(&listed.lease);
    }
    Some(listed)
}

fn random_logs(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> Vec<LogWrite> {
    let mut logs = Vec::new();
    for _ in 0..1 + random.below(3) {
        let Some(listed) = random_lease(random, model, actors) else {
            break;
        };

        let attempt = model
            .key_by_lease(&listed.lease)
            .and_then(|key| Some(model.jobs.get(&key)?.active_lease()?.attempt));
        let text = format!("line {}\n", random.below(1_000)).repeat(random.below(4));
        let progress = random.once_in(2).then(|| JobProgress {
            percent: random.below(101) as u8,
            message: random.pick(&["", "1 of 2", "two\nlines"]).to_owned(),
        });

        logs.push(LogWrite {
            lease: listed.lease,
            attempt: attempt.unwrap_or(1),
            text,
            progress,
        });
    }
    logs
}

/// Leases of lost sessions, all or some; rarely those of a live runner.
fn random_reclaim(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
) -> StoreOp {
    let mut leases = model.leases();
    if !random.once_in(4) {
        leases.retain(|listed| actors.lost.contains(&listed.lease.session));
    } else {
        leases.truncate(1 + random.below(3));
    }

    if random.once_in(3) {
        leases.extend(random_lease(random, model, actors));
    }

    leases.truncate(BATCH_MAX);

    let mut lost = LostRunner {
        was_stopping: random.once_in(4),
        ..LostRunner::default()
    };
    if random.once_in(2) {
        lost.kinds_with_receipts = [name(KINDS[0]), name(KINDS[1])].into();
    }
    for listed in &leases {
        if random.once_in(2) {
            lost.restartable_tokens.insert(listed.lease.token);
        }
    }
    StoreOp::Reclaim(leases, random_retention(random), lost)
}

/// Jobs that were claimed earlier, offered as if the store had lost them. Superseded jobs are left out, because they
/// would have two names once they are restored.
fn random_offers(random: &mut XorshiftRng, actors: &SimulatedActors) -> Vec<ClaimedJob> {
    let all: Vec<&ClaimedJob> = actors.claimed.iter().collect();
    let mut offers: Vec<ClaimedJob> = Vec::new();
    for _ in 0..1 + random.below(5) {
        if all.is_empty() {
            break;
        }

        let picked = random.pick(&all);
        let name = format!("{}~{}", picked.job.id, picked.lease.record);
        let is_superseded = actors
            .generated_ids
            .iter()
            .any(|(queue, id)| *queue == picked.job.queue && id.as_str() == name);
        if !is_superseded && offers.iter().all(|other| other.job.id != picked.job.id) {
            offers.push(picked.clone());
        }
    }
    offers
}

fn random_query(random: &mut XorshiftRng, actors: &SimulatedActors, now_ms: u64) -> JobListQuery {
    let mut query = JobListQuery {
        limit: random.pick(&[1, 3, 10, 1_000]),
        ..JobListQuery::default()
    };
    query.queue = random.once_in(3).then(|| random_queue(random));
    query.kind = random.once_in(3).then(|| name(random.pick(&KINDS)));

    for _ in 0..random.below(3) {
        let state = random.pick(&JobState::ALL);
        if !query.states.contains(&state) {
            query.states.push(state);
        }
    }

    query.error = random
        .once_in(5)
        .then(|| random.pick(&["not yet", "lost", "no such", "x"]).to_owned());
    query.since_ms = random
        .once_in(4)
        .then(|| now_ms - random.pick(&[0, 5, 100, 1_000]));
    query.blocked = (actors.uses_all_features && random.once_in(2)).then(|| random.once_in(2));
    query
}

/// An invalid step.
fn invalid_op(
    random: &mut XorshiftRng,
    model: &StoreModel,
    actors: &SimulatedActors,
    now_ms: u64,
) -> StoreOp {
    let op = match random.below(7) {
        0 => {
            let mut jobs = jobs::random_new_jobs(random, model, actors, now_ms);
            let bad = NewJob {
                max_attempts: Some(0),
                ..NewJob::new(name(KINDS[0]))
            };
            jobs.insert(random.below(jobs.len() + 1), bad);
            StoreOp::Enqueue(jobs)
        }
        1 => {
            let mut jobs = jobs::random_new_jobs(random, model, actors, now_ms);
            let far = DueTime::At(now_ms + DELAY_MS_MAX + FAR_MS * 100);
            jobs.push(NewJob {
                due: far,
                ..NewJob::new(name(KINDS[0]))
            });
            StoreOp::Enqueue(jobs)
        }
        2 => StoreOp::Claim(ClaimRequest {
            due_max: BATCH_MAX + 1,
            ..random_claim(random, model, actors)
        }),
        3 => StoreOp::List(JobListQuery {
            limit: random.pick(&[0, 1_001]),
            ..random_query(random, actors, now_ms)
        }),
        4 => StoreOp::List(JobListQuery {
            cursor: Some("no cursor".to_owned()),
            ..random_query(random, actors, now_ms)
        }),
        5 => jobs::settle_in_wrong_lane(random, model, actors, now_ms),
        _ => return StoreOp::Heartbeat(actors.session(random)),
    };

    if matches!(&op, StoreOp::Settle(settlements) if settlements.is_empty()) {
        return op;
    }
    StoreOp::Invalid(Box::new(op))
}
