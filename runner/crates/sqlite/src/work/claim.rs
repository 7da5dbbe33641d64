//! Claiming: leases the due jobs of some lanes to a session.
//!
//! A claim is never retried after a lost reply: it would take a second set of jobs. The runner finds the lost leases in
//! the list of leases, and releases them; those attempts do not count.

use std::collections::HashSet;

use async_trait::async_trait;
use hourhand_core::job::Key;
use hourhand_store::checks::check_claim;
use hourhand_store::{
    BATCH_PAYLOAD_BYTES_MAX, ClaimJobs, ClaimRequest, Claimed, ClaimedJob, GetsKey, Lane,
    LaneClaim, LaneHead, Lease, SessionId, StoreError,
};

use self::fairness::fair;
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::Tx;
use crate::tables::gates::{KindGate, give_keys, note_limits};
use crate::tables::holders::Holder;
use crate::tables::lane_heads::{Heads, head};
use crate::tables::lanes::listed_lanes;
use crate::tables::rows::{JOB_COLUMNS, SUSPECTS, delete_waiting, read_job};

mod fairness;

/// Most damaged entries that are kept in quarantine.
const SET_ASIDE_MAX: u64 = 10_000;

#[async_trait]
impl ClaimJobs for SqliteStore {
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError> {
        self.database.read(listed_lanes).await
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<Claimed, StoreError> {
        check_claim(request)?;
        let request = request.clone();
        // No need to wait for the disk: if a power failure loses the lease, the job is still in its lane.
        let claimed = self
            .database
            .write(Durable::No, move |tx| claim(tx, &request))
            .await?;
        Ok(Claimed {
            answered_us: self.database.shared.time.latest_us(),
            ..claimed
        })
    }

    async fn give_keys(&self, jobs: &[GetsKey]) -> Result<u64, StoreError> {
        let jobs = jobs.to_vec();
        // As for a claim: a job that loses its key to a power failure gets it again.
        self.database
            .write(Durable::No, move |tx| give_keys(tx, &jobs))
            .await
    }
}

/// A lane that this claim may take from.
struct Open {
    /// Its index in the request's lanes.
    place: usize,
    lane: i64,
    name: Lane,
    max_attempts: u32,
    attempts_cap: Option<u32>,
    /// The index of its kind in `kinds`.
    kind: usize,
    /// The first due time of each part.
    heads: [Option<u64>; 4],
    /// The index in `open` of its lane for keys, if the two are claimed as one.
    with_keys: Option<usize>,
    /// Whether it is claimed as a part of another lane.
    is_part: bool,
    /// Whether its jobs are claimed only to get their keys.
    for_keys: bool,
}

/// A kind of these lanes.
struct Kind {
    /// The first lane of the request that has this kind and these limits.
    first: usize,
    weight: usize,
    /// How many more of its jobs this claim may take.
    room: usize,
    /// Its limits over all runners.
    gate: Option<KindGate>,
}

/// An entry of a lane. It may be damaged.
#[derive(Debug, Clone)]
struct Entry {
    /// The index of its lane in `open`.
    of: usize,
    part: u8,
    due_ms: i64,
    /// When it may start: the due time, or later if a rate limit delays it.
    at_ms: i64,
    place: u64,
    anchor: i64,
    record: u64,
    attempt: i64,
    crashes: i64,
    /// The gate of its key.
    gate: Option<String>,
}

fn claim(tx: &Tx<'_>, request: &ClaimRequest) -> Result<Claimed, StoreError> {
    let beat = beat_of(tx, &request.session)?;
    if beat < request.beat || tx.correcting {
        return Ok(Claimed {
            jobs: Vec::new(),
            now_us: tx.now_us,
            answered_us: tx.now_us,
            // The next call continues the correction of the clock.
            next_due_ms: tx.correcting.then_some(tx.now_ms),
            heads: vec![
                LaneHead {
                    due_ms: tx.correcting.then_some(tx.now_ms),
                    suspect_ms: None
                };
                request.lanes.len()
            ],
            damaged: 0,
            beat,
        });
    }
    let (mut open, mut kinds) = open_lanes(tx, request)?;
    let mut entries = Vec::new();
    let now = tx.now_ms as i64;
    let mut left = request.due_max;
    if request.suspect && left > 0 {
        left -= fair(
            tx,
            &open,
            &mut kinds,
            SUSPECTS,
            (i64::MIN, now),
            1,
            &mut entries,
        )?;
    }
    for part in 1..SUSPECTS {
        left -= fair(
            tx,
            &open,
            &mut kinds,
            part,
            (i64::MIN, now),
            left,
            &mut entries,
        )?;
    }
    let mut left = request.ahead_max;
    let horizon = now.saturating_add(i64::try_from(request.look_ahead_ms).unwrap_or(i64::MAX));
    for part in 1..SUSPECTS {
        left -= fair(
            tx,
            &open,
            &mut kinds,
            part,
            (now, horizon),
            left,
            &mut entries,
        )?;
    }
    let (jobs, damaged) = take(tx, request, (&open, &kinds), &entries)?;
    let beat = if beat > 0 && !jobs.is_empty() {
        show_life(tx, request)?
    } else {
        beat
    };
    let touched: HashSet<(usize, u8)> =
        entries.iter().map(|entry| (entry.of, entry.part)).collect();
    // A start in one lane for keys may change what another one shows.
    let of_keys = entries.iter().any(|entry| entry.gate.is_some());
    for (of, lane) in open.iter_mut().enumerate() {
        for part in
            (1..=SUSPECTS).filter(|part| touched.contains(&(of, *part)) || of_keys && lane.lane < 0)
        {
            lane.heads[usize::from(part) - 1] = head(tx, lane.lane, part)?;
        }
    }
    let mut heads = vec![LaneHead::default(); request.lanes.len()];
    for lane in &open {
        let due_ms = lane.heads[..3].iter().flatten().min().copied();
        let mut head = LaneHead {
            due_ms,
            suspect_ms: lane.heads[3],
        };
        if let Some(gate) = &kinds[lane.kind].gate
            && head != LaneHead::default()
        {
            let from_ms = gate.held_back_ms(tx, lane.lane)?;
            head.due_ms = head.due_ms.map(|due_ms| due_ms.max(from_ms));
            head.suspect_ms = head.suspect_ms.map(|due_ms| due_ms.max(from_ms));
        }
        heads[lane.place] = heads[lane.place].or_earlier(head);
    }
    let next_due_ms = request.next_due_ms(&jobs, &heads);
    Ok(Claimed {
        jobs,
        now_us: tx.now_us,
        answered_us: tx.now_us,
        next_due_ms,
        heads,
        damaged,
        beat,
    })
}

/// The session's beat; 0 when it is not registered.
pub(crate) fn beat_of(tx: &Tx<'_>, session: &SessionId) -> Result<u64, StoreError> {
    tx.number(
        "SELECT beat FROM sessions WHERE ns = ?1 AND session = ?2",
        (tx.ns, &*session.0),
    )
}

/// Increments and returns the session's beat, so that a runner can detect that the store has lost this claim.
fn show_life(tx: &Tx<'_>, request: &ClaimRequest) -> Result<u64, StoreError> {
    tx.number(
        "UPDATE sessions SET beat = beat + 1 WHERE ns = ?1 AND session = ?2 RETURNING beat",
        (tx.ns, &*request.session.0),
    )
}

/// Whether a queue is paused.
pub(crate) fn is_paused(tx: &Tx<'_>, queue: i64) -> Result<bool, StoreError> {
    Ok(tx.number("SELECT paused FROM queues WHERE queue = ?1", [queue])? > 0)
}

/// The lanes of the request that exist and are not paused, in its order, and their kinds.
fn open_lanes(tx: &Tx<'_>, request: &ClaimRequest) -> Result<(Vec<Open>, Vec<Kind>), StoreError> {
    let (mut open, mut kinds) = (
        Vec::<Open>::with_capacity(request.lanes.len()),
        Vec::<Kind>::new(),
    );
    for (place, row) in tx.with_keys(request.lanes.iter().map(|wanted| &wanted.lane))? {
        let wanted = &request.lanes[place];
        let has_keys = row.lane < 0;
        // Also in a paused queue. A claim that only looks need not know the limits.
        if has_keys && request.due_max + request.ahead_max > 0 {
            note_limits(tx, row.lane, wanted.fleet)?;
        }
        if is_paused(tx, row.queue)? {
            continue;
        }
        let mut heads = [None; 4];
        for (part, first) in (1..).zip(&mut heads) {
            *first = head(tx, row.lane, part)?;
        }
        let name = wanted.lane.served_kind();
        let is_same = |other: &LaneClaim| {
            other.lane.served_kind() == name
                && (other.fleet, other.kind_max) == (wanted.fleet, wanted.kind_max)
        };
        let kind = match kinds
            .iter()
            .position(|kind| is_same(&request.lanes[kind.first]))
        {
            Some(kind) => kind,
            None => {
                let gate = wanted.fleet.map(|limits| KindGate::new(tx, &name, limits));
                let room = wanted.kind_max.map_or(usize::MAX, |most| most as usize);
                let room = room.min(gate.as_ref().map_or(Ok(usize::MAX), |gate| gate.room(tx))?);
                kinds.push(Kind {
                    first: place,
                    weight: wanted.weight.max(1) as usize,
                    room,
                    gate,
                });
                kinds.len() - 1
            }
        };
        let next = open.len();
        let is_plain = |other: &&mut Open| {
            has_keys && other.kind == kind && other.name.queue == wanted.lane.queue
        };
        let is_part = open
            .iter_mut()
            .find(is_plain)
            .map(|plain| plain.with_keys = Some(next))
            .is_some();
        let is_apart = |other: &&LaneClaim| other.lane.is_for_keys() && !is_same(other);
        let mut apart = request.lanes[place..].iter().filter(is_apart);
        let for_keys = !has_keys && apart.any(|other| other.lane == wanted.lane.for_keys());
        open.push(Open {
            place,
            lane: row.lane,
            name: if has_keys && !wanted.lane.is_for_keys() {
                wanted.lane.for_keys()
            } else {
                wanted.lane.clone()
            },
            max_attempts: wanted.max_attempts,
            attempts_cap: wanted.attempts_cap,
            kind,
            heads,
            with_keys: None,
            is_part,
            for_keys,
        });
    }
    Ok((open, kinds))
}

/// Moves jobs from their lanes into leases, up to a limit in bytes. A larger payload gets a claim of its own. Also
/// returns the number of damaged entries.
fn take(
    tx: &Tx<'_>,
    request: &ClaimRequest,
    (open, kinds): (&[Open], &[Kind]),
    entries: &[Entry],
) -> Result<(Vec<ClaimedJob>, u64), StoreError> {
    let sql = format!("SELECT {JOB_COLUMNS} FROM jobs WHERE record = ?1 AND lane = ?2");
    let (mut jobs, mut bytes, mut damaged) = (Vec::with_capacity(entries.len()), 0, 0);
    for entry in entries {
        let lane = &open[entry.of];
        if entry.due_ms <= 0 || entry.attempt < 0 || entry.crashes < 0 {
            set_aside(tx, lane, entry, "dirt")?;
            damaged += 1;
            continue;
        }
        let Some((job, _)) = tx
            .row(&sql, (entry.record, lane.lane), |row| {
                Ok(read_job(row, lane.name.clone()))
            })?
            .flatten()
        else {
            set_aside(tx, lane, entry, "orphan")?;
            damaged += 1;
            continue;
        };
        bytes += job.payload.len();
        if bytes > BATCH_PAYLOAD_BYTES_MAX && !jobs.is_empty() {
            break;
        }
        // A later due time would cost a job its place in an ordering key, and the earlier job may wait behind it.
        let may_wait =
            job.follows().next().is_some() && !matches!(job.key(), Some(Key::Ordering(_)));
        if may_wait && postpone(tx, entry.record, request.look_ahead_ms)? {
            continue;
        }
        let claimed = ClaimedJob {
            lease: Lease {
                record: entry.record,
                session: request.session.clone(),
                token: request.first_token + jobs.len() as u64,
            },
            attempt: entry.attempt as u32 + 1,
            max_attempts: job
                .max_attempts
                .unwrap_or(lane.max_attempts)
                .min(lane.attempts_cap.unwrap_or(u32::MAX)),
            crashes: entry.crashes as u32,
            due_ms: if entry.at_ms > tx.now_ms as i64 {
                entry.at_ms
            } else {
                entry.due_ms
            } as u64,
            receipt: bytes::Bytes::new(),
            lane: lane.name.clone(),
            job,
        };
        lease(tx, lane, entry, &claimed, kinds[lane.kind].gate.as_ref())?;
        jobs.push(claimed);
    }
    if damaged > 0 {
        tx.exec(
            "DELETE FROM aside WHERE ns = ?1 AND aside <= (SELECT max(aside) FROM aside) - ?2",
            (tx.ns, SET_ASIDE_MAX),
        )?;
    }
    Ok((jobs, damaged))
}

/// Gives a job a later due time if an earlier job of its id may still run, and returns whether it did. The wait grows
/// with the job's age, so that a long outage costs few claims.
fn postpone(tx: &Tx<'_>, record: u64, look_ahead_ms: u64) -> Result<bool, StoreError> {
    let Some(holder) = Holder::load(tx, record)? else {
        return Ok(false);
    };
    if holder.has_started(tx) || holder.has_expired(tx) || holder.earlier_jobs(tx)?.is_empty() {
        return Ok(false);
    }
    let Holder { row, job } = holder;
    row.waiting().delete(tx)?;
    let mut past = row.past_or_fresh();
    past.due_ms = tx.now_ms
        + look_ahead_ms
        + (tx.now_ms.saturating_sub(job.enqueued_ms) / 10).clamp(100, 30_000);
    past.save(tx, record)?;
    Heads::default().put(tx, &row.waiting_with(&past, tx.anchor))?;
    Ok(true)
}

fn has_expired(tx: &Tx<'_>, job: &ClaimedJob) -> Result<bool, StoreError> {
    Ok(job
        .job
        .start_by_ms(job.due_ms, true)
        .is_some_and(|ms| ms < tx.now_ms)
        && Holder::load(tx, job.lease.record)?.is_some_and(|holder| holder.has_expired(tx)))
}

/// Leases a job, with a place and a start of its kind's limits. One that has expired only holds its key until it is settled.
fn lease(
    tx: &Tx<'_>,
    &Open { lane, for_keys, .. }: &Open,
    entry: &Entry,
    job: &ClaimedJob,
    limits: Option<&KindGate>,
) -> Result<(), StoreError> {
    let (gate, drawn) = match limits {
        Some(limits) if !has_expired(tx, job)? => {
            let limit_key = entry
                .gate
                .as_deref()
                .filter(|_| matches!(job.job.key(), Some(Key::Limit(_))));
            (limits.with_places(), limits.draw(tx, limit_key)?)
        }
        _ => (None, None),
    };
    delete_waiting(
        tx,
        lane,
        entry.part.into(),
        entry.due_ms,
        entry.place as i64,
    )?;
    tx.exec(
        "INSERT INTO leases (record, ns, lane, session, token, attempt, max_attempts, crashes, due_ms, place, claimed_ms, \
         anchor, gate, drawn, for_key) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15)",
        rusqlite::params![
            entry.record,
            tx.ns,
            lane,
            &*job.lease.session.0,
            job.lease.token,
            job.attempt,
            job.max_attempts,
            job.crashes,
            job.due_ms,
            entry.place,
            tx.now_ms,
            entry.anchor,
            gate,
            drawn,
            for_keys,
        ],
    )?;
    if lane < 0 {
        tx.exec("INSERT INTO starting_jobs VALUES (?1)", [entry.record])?;
    }
    if matches!(job.job.key(), Some(Key::Ordering(_))) {
        let keeps = limits.is_some_and(|gate| gate.limits.dead_keeps_key);
        tx.exec(
            "UPDATE places SET keeps = ?2 WHERE record = ?1",
            (entry.record, keeps),
        )?;
    }
    Ok(())
}

fn set_aside(tx: &Tx<'_>, lane: &Open, entry: &Entry, what: &str) -> Result<(), StoreError> {
    delete_waiting(
        tx,
        lane.lane,
        entry.part.into(),
        entry.due_ms,
        entry.place as i64,
    )?;
    tx.exec(
        "INSERT INTO aside (ns, what, at_ms, lane, part, due_ms, place, record) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
        (tx.ns, what, tx.now_ms, lane.lane, entry.part, entry.due_ms, entry.place, entry.record as i64),
    )
    .map(drop)
}
