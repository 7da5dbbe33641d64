//! Chooses the next step: a random one that fits the state, so that most steps have an effect.

pub(super) mod crossed;
mod effects;
mod ids;
mod jobs;

use hourhand_core::effects::JobProgress;
use hourhand_core::job::{DELAY_MS_MAX, DueTime, JobState, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BATCH_MAX, ClaimRequest, ClaimedJob, JobListQuery, JobRef, Lane, LaneClaimRequest, ListedLease,
    LogWrite, Retention,
};

use super::actors::Actors;
use super::ops::Op;
use super::state::{Key, Model};
use crate::fixture::{KEEP, id, name};
use crate::random::Random;

pub(super) const KINDS: [&str; 3] = ["a", "b", "c"];
/// A queue of several kinds.
pub(super) const MIXED: &str = "mixed";
/// Ids that callers choose among.
const IDS: usize = 30;
/// A due time that no run reaches, in milliseconds from now.
pub(super) const FAR_MS: u64 = 3_600_000;

/// The next step. `model` describes the store, whose clock was `now_ms` a moment ago.
pub(super) fn next(random: &mut Random, model: &Model, actors: &mut Actors, now_ms: u64) -> Op {
    if random.once_in(80) {
        actors.crash(random);
    }
    if model.jobs.len() > actors.jobs_max && random.once_in(3) {
        return if actors.is_crossed {
            crossed::crowded(random, model, actors)
        } else {
            crowded(random, model, actors)
        };
    }
    if actors.is_crossed
        && let Some(op) = crossed::next(random, model, actors, now_ms)
    {
        return op;
    }
    match random.below(100) {
        0..=21 => Op::Enqueue(jobs::batch(random, model, actors, now_ms)),
        22..=40 => Op::Claim(claim(random, model, actors)),
        41..=59 => jobs::settle(random, model, actors, now_ms),
        60..=63 => Op::WriteLogs(logs(random, model, actors)),
        64 => effects::by_hand(random),
        65..=66 => Op::Heartbeat(actors.session(random)),
        67 => Op::EndSession(actors.session(random)),
        68..=70 => reclaim(random, model, actors),
        71 if !actors.is_crossed => Op::Offer(offers(random, actors)),
        72..=75 => Op::Cancel(jobs(random, model, actors, 3), retention(random)),
        76..=79 => Op::Reschedule(job(random, model, actors), due(random, now_ms)),
        80..=84 => Op::Requeue(jobs(random, model, actors, 5)),
        85..=87 => Op::Delete(jobs(random, model, actors, 2)),
        88 => Op::Pause(queue(random)),
        89..=90 => Op::Resume(queue(random)),
        91 if random.once_in(4) => Op::Purge(queue(random)),
        91 | 92 => Op::Prune,
        93 => Op::Find(
            (!random.once_in(3)).then(|| queue(random)),
            job(random, model, actors).id,
        ),
        94..=95 => Op::List(query(random, actors, now_ms)),
        96 => Op::Logs(job(random, model, actors)),
        // Whether a rate that has rested comes back when the clock is set back depends on the last sweep.
        97 if actors.is_crossed && random.once_in(2) => Op::StepClock(60_000),
        97 if !actors.is_crossed && random.once_in(2) => {
            Op::StepClock(random.pick(&[-3_600_000, -60_000, 60_000, 7_200_000]))
        }
        97 => Op::PassTime(random.pick(&[100, 2_000, 61_000, FAR_MS + 2_000])),
        _ => refused(random, model, actors, now_ms),
    }
}

/// There are too many jobs: removes some.
fn crowded(random: &mut Random, model: &Model, actors: &mut Actors) -> Op {
    if random.once_in(8) {
        return Op::Purge(queue(random));
    }
    Op::Delete(jobs(random, model, actors, 20))
}

pub(super) fn queue(random: &mut Random) -> Name {
    name(random.pick(&[KINDS[0], KINDS[1], KINDS[2], MIXED]))
}

/// An id that callers choose.
pub(super) fn chosen_id(random: &mut Random) -> JobId {
    id(&format!("id{}", random.below(IDS)))
}

/// An existing job, or rarely one that may not exist. It is often the same one for some time, so that several things
/// happen to one job.
fn job(random: &mut Random, model: &Model, actors: &mut Actors) -> JobRef {
    if model.jobs.is_empty() || random.once_in(10) {
        return JobRef {
            queue: queue(random),
            id: chosen_id(random),
        };
    }
    if let Some(job) = &actors.favourite
        && random.once_in(3)
    {
        return job.clone();
    }
    let keys: Vec<&Key> = model.jobs.keys().collect();
    let (queue, id) = random.pick(&keys).clone();
    let job = JobRef { queue, id };
    if actors.favourite.is_none() || random.once_in(10) {
        actors.favourite = Some(job.clone());
    }
    job
}

/// Some jobs, each once.
fn jobs(random: &mut Random, model: &Model, actors: &mut Actors, most: usize) -> Vec<JobRef> {
    let mut jobs: Vec<JobRef> = Vec::new();
    for _ in 0..1 + random.below(most) {
        let one = job(random, model, actors);
        if !jobs.contains(&one) {
            jobs.push(one);
        }
    }
    jobs
}

/// Mostly now or within the run, otherwise far ahead, so that the exact moment rarely matters.
pub(super) fn due(random: &mut Random, now_ms: u64) -> DueTime {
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
pub(super) fn retention(random: &mut Random) -> Retention {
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

fn claim(random: &mut Random, model: &Model, actors: &Actors) -> ClaimRequest {
    let runner = &actors.runners[random.below(actors.runners.len())];
    let mut known: Vec<Lane> = model.served_lanes().into_iter().collect();
    known.push(Lane {
        queue: name("nowhere"),
        kind: name("nothing"),
    });
    let mut lanes = Vec::new();
    // Weights, limits and attempts belong to the kind.
    let special = random.once_in(2);
    let policies: Vec<(u32, Option<u32>, Option<u32>)> = KINDS
        .iter()
        .map(|_| {
            let bound =
                |random: &mut Random, some: &[u32]| random.once_in(2).then(|| random.pick(some));
            (
                random.pick(&[1, 1, 2, 3]),
                bound(random, &[0, 1, 2, 5]),
                bound(random, &[1, 3]),
            )
        })
        .collect();
    let count = if actors.is_crossed && !random.once_in(4) {
        known.len()
    } else {
        random.below(known.len() + 1)
    };
    for _ in 0..count {
        let lane = known.swap_remove(random.below(known.len()));
        let max_attempts = if lane.kind.as_str() == KINDS[0] { 2 } else { 5 };
        let mut claim = LaneClaimRequest::new(lane, max_attempts);
        if let Some(at) = KINDS
            .iter()
            .position(|kind| special && claim.lane.kind.as_str() == *kind)
        {
            (claim.weight, claim.kind_max, claim.attempts_cap) = policies[at];
        }
        lanes.push(claim);
    }
    let ahead = random.once_in(3);
    let mut request = ClaimRequest {
        session: runner.session.clone(),
        lanes,
        due_max: random.pick(&[0, 1, 2, 3, 5, 8, 20]),
        ahead_max: if ahead { random.below(4) } else { 0 },
        look_ahead_ms: random.pick(&[0, 5, 20, 2 * FAR_MS]),
        suspect: random.below(3) > 0,
        first_token: runner.next_token,
        beat: 0,
    };
    if actors.is_crossed {
        crossed::limit(&mut request, model, actors);
    }
    request
}

/// Mostly a valid lease, sometimes an invalid one.
pub(super) fn lease(random: &mut Random, model: &Model, actors: &Actors) -> Option<ListedLease> {
    let now = model.leases();
    let old: Vec<ListedLease> = actors.old.iter().cloned().collect();
    if !old.is_empty() && (now.is_empty() || random.once_in(6)) {
        return Some(random.pick(&old));
    }
    let mut seen = (!now.is_empty()).then(|| random.pick(&now))?;
    if random.once_in(30) {
        seen.lease = crate::fixture::forged(&seen.lease);
    }
    Some(seen)
}

fn logs(random: &mut Random, model: &Model, actors: &Actors) -> Vec<LogWrite> {
    let mut logs = Vec::new();
    for _ in 0..1 + random.below(3) {
        let Some(seen) = lease(random, model, actors) else {
            break;
        };
        let attempt = model
            .leased(&seen.lease)
            .and_then(|key| Some(model.jobs.get(&key)?.taken()?.attempt));
        let text = format!("line {}\n", random.below(1_000)).repeat(random.below(4));
        let progress = random.once_in(2).then(|| JobProgress {
            percent: random.below(101) as u8,
            message: random.pick(&["", "1 of 2", "two\nlines"]).to_owned(),
        });
        logs.push(LogWrite {
            lease: seen.lease,
            attempt: attempt.unwrap_or(1),
            text,
            progress,
        });
    }
    logs
}

/// Leases of lost sessions, all or some; rarely those of a live runner.
fn reclaim(random: &mut Random, model: &Model, actors: &Actors) -> Op {
    let mut leases = model.leases();
    if !random.once_in(4) {
        leases.retain(|seen| actors.lost.contains(&seen.lease.session));
    } else {
        leases.truncate(1 + random.below(3));
    }
    if random.once_in(3) {
        leases.extend(lease(random, model, actors));
    }
    leases.truncate(BATCH_MAX);
    Op::Reclaim(leases, retention(random))
}

/// Jobs that a runner had once, each once, as if the store had lost data since. Jobs with a lasting name are left out:
/// made again, they would have two names.
fn offers(random: &mut Random, actors: &Actors) -> Vec<ClaimedJob> {
    let all: Vec<&ClaimedJob> = actors.claimed.iter().collect();
    let mut offers: Vec<ClaimedJob> = Vec::new();
    for _ in 0..1 + random.below(5) {
        if all.is_empty() {
            break;
        }
        let one = random.pick(&all);
        let name = format!("{}~{}", one.job.id, one.lease.record);
        let is_called = actors
            .made
            .iter()
            .any(|(queue, id)| *queue == one.job.queue && id.as_str() == name);
        if !is_called && offers.iter().all(|other| other.job.id != one.job.id) {
            offers.push(one.clone());
        }
    }
    offers
}

fn query(random: &mut Random, actors: &Actors, now_ms: u64) -> JobListQuery {
    let mut query = JobListQuery {
        limit: random.pick(&[1, 3, 10, 1_000]),
        ..JobListQuery::default()
    };
    query.queue = random.once_in(3).then(|| queue(random));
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
    query.blocked = (actors.is_crossed && random.once_in(2)).then(|| random.once_in(2));
    query
}

/// An invalid step.
fn refused(random: &mut Random, model: &Model, actors: &Actors, now_ms: u64) -> Op {
    let op = match random.below(7) {
        0 => {
            let mut jobs = jobs::batch(random, model, actors, now_ms);
            let bad = NewJob {
                max_attempts: Some(0),
                ..NewJob::new(name(KINDS[0]))
            };
            jobs.insert(random.below(jobs.len() + 1), bad);
            Op::Enqueue(jobs)
        }
        1 => {
            let mut jobs = jobs::batch(random, model, actors, now_ms);
            let far = DueTime::At(now_ms + DELAY_MS_MAX + FAR_MS * 100);
            jobs.push(NewJob {
                due: far,
                ..NewJob::new(name(KINDS[0]))
            });
            Op::Enqueue(jobs)
        }
        2 => Op::Claim(ClaimRequest {
            due_max: BATCH_MAX + 1,
            ..claim(random, model, actors)
        }),
        3 => Op::List(JobListQuery {
            limit: random.pick(&[0, 1_001]),
            ..query(random, actors, now_ms)
        }),
        4 => Op::List(JobListQuery {
            cursor: Some("no cursor".to_owned()),
            ..query(random, actors, now_ms)
        }),
        5 => jobs::foreign_lane(random, model, actors, now_ms),
        _ => return Op::Heartbeat(actors.session(random)),
    };
    if matches!(&op, Op::Settle(settlements) if settlements.is_empty()) {
        return op;
    }
    Op::Refused(Box::new(op))
}
