//! Claiming: leases the due jobs of some lanes to a session.
//!
//! A claim is never retried after a lost reply: it would take a second set of jobs. The runner finds the lost leases in
//! the list of leases, and releases them; those attempts do not count.

use async_trait::async_trait;
use hourhand_core::job::{ConcurrencyKey, Mark};
use hourhand_core::names::Name;
use hourhand_store::checks::check_claim;
use hourhand_store::{
    BATCH_PAYLOAD_BYTES_MAX, ClaimJobs, ClaimReply, ClaimRequest, ClaimedJob, JobKeyAssignment,
    Lane, LaneClaimRequest, LaneNextDue, Lease, SessionId, StoreError,
};

use self::selection::{DueTimeRange, select_by_quotas};
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{Tx, is_keyed_lane};
use crate::tables::gates::{FleetWideKindLimiter, assign_keys, save_key_limits};
use crate::tables::holders::JobWithoutPayload;
use crate::tables::lane_heads::{WaitingJobInserter, first_start_ms, first_starts_by_part};
use crate::tables::lanes::listed_lanes;
use crate::tables::rows::{
    JOB_COLUMNS, JobHistoryRow, LANE_PARTS, PRIORITY_PARTS, PositionInLane, QuarantineReason,
    SUSPECTS_PART, delete_waiting, lane_part, quarantine_waiting, read_job,
};

mod selection;

/// Most damaged entries that are kept in quarantine.
const QUARANTINED_ENTRIES_MAX: u64 = 10_000;
/// A postponed job waits for its age divided by this, within the two bounds below.
const POSTPONE_AGE_DIVISOR: u64 = 10;
const POSTPONE_MS_MIN: u64 = 100;
const POSTPONE_MS_MAX: u64 = 30_000;

#[async_trait]
impl ClaimJobs for SqliteStore {
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError> {
        self.database.read(listed_lanes).await
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<ClaimReply, StoreError> {
        check_claim(request)?;
        let request = request.clone();
        // No need to wait for the disk: if a power failure loses the lease, the job is still in its lane.
        let claimed = self
            .database
            .write(NeedsFsync::No, move |tx| claim(tx, &request))
            .await?;
        Ok(ClaimReply {
            answered_us: self.database.pool.clock.latest_us(),
            ..claimed
        })
    }

    async fn give_keys(&self, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError> {
        let jobs = jobs.to_vec();
        // As for a claim: a job that loses its key to a power failure gets it again.
        self.database
            .write(NeedsFsync::No, move |tx| assign_keys(tx, &jobs))
            .await
    }
}

/// A lane that this claim may take from.
struct ClaimableLane {
    /// Its index in the request's lanes.
    request_index: usize,
    row_id: i64,
    name: Lane,
    max_attempts: u32,
    attempts_cap: Option<u32>,
    quota: usize,
    /// The index of its kind in `kinds`.
    kind_index: usize,
    /// The first due time of each part.
    heads: [Option<u64>; 4],
    /// The index in `lanes` of its lane for keys, if the two are claimed as one.
    keyed_lane_index: Option<usize>,
    /// Whether it is claimed as a part of another lane.
    is_merged: bool,
    /// Whether its jobs are claimed only to get their keys.
    only_assigns_keys: bool,
}

/// The limits of one kind in this claim.
struct KindClaimLimits {
    /// The first lane of the request that has this kind and these limits.
    first_request_index: usize,
    /// How many more of its jobs this claim may take.
    remaining: usize,
    /// Its limits over all runners.
    limiter: Option<FleetWideKindLimiter>,
}

/// An entry of a lane that the claim has selected. It may be damaged.
#[derive(Debug, Clone)]
struct ClaimCandidate {
    /// The index of its lane in `lanes`.
    lane_index: usize,
    part: u8,
    due_ms: i64,
    /// When it may start: the due time, or later if a rate limit delays it.
    start_ms: i64,
    place: u64,
    anchor: i64,
    record: u64,
    attempt: i64,
    crashes: i64,
    /// The gate of its key.
    gate: Option<String>,
}

impl ClaimCandidate {
    fn position_in(&self, lane: &ClaimableLane) -> PositionInLane {
        PositionInLane {
            lane: lane.row_id,
            part: self.part.into(),
            due_ms: self.due_ms,
            place: self.place as i64,
        }
    }

    fn has_invalid_values(&self) -> bool {
        self.due_ms <= 0 || self.attempt < 0 || self.crashes < 0
    }

    fn quarantine(
        &self,
        tx: &Tx<'_>,
        lane: &ClaimableLane,
        reason: QuarantineReason,
    ) -> Result<(), StoreError> {
        quarantine_waiting(tx, self.position_in(lane), self.record as i64, reason)
    }
}

impl KindClaimLimits {
    fn new(
        tx: &Tx<'_>,
        wanted: &LaneClaimRequest,
        name: &Name,
        request_index: usize,
    ) -> Result<Self, StoreError> {
        let limiter = wanted
            .fleet
            .map(|limits| FleetWideKindLimiter::new(tx, name, limits));
        let mut remaining = wanted.kind_max.map_or(usize::MAX, |max| max as usize);
        if let Some(limiter) = &limiter {
            remaining = remaining.min(limiter.available_starts(tx)?);
        }

        Ok(Self {
            first_request_index: request_index,
            remaining,
            limiter,
        })
    }
}

fn claim(tx: &Tx<'_>, request: &ClaimRequest) -> Result<ClaimReply, StoreError> {
    let mut beat = session_beat(tx, &request.session)?;
    let has_lost_writes = beat < request.beat;
    if has_lost_writes || tx.is_correcting_clock {
        return Ok(empty_claim(tx, request, beat));
    }

    let (mut lanes, mut kinds) = claimable_lanes(tx, request)?;
    let candidates = select_candidates(tx, request, &lanes, &mut kinds)?;
    let (jobs, damaged) = lease_candidates(tx, request, &lanes, &kinds, &candidates)?;

    let is_registered = beat > 0;
    if is_registered && !jobs.is_empty() {
        beat = increment_beat(tx, request)?;
    }

    refresh_heads(tx, &mut lanes, &candidates)?;
    let heads = heads_for_reply(tx, request, &lanes, &kinds)?;
    let next_due_ms = request.next_due_ms(&jobs, &heads);
    Ok(ClaimReply {
        jobs,
        now_us: tx.now_us,
        answered_us: tx.now_us,
        next_due_ms,
        heads,
        damaged,
        beat,
    })
}

/// The reply to a claim that may not take jobs.
fn empty_claim(tx: &Tx<'_>, request: &ClaimRequest, beat: u64) -> ClaimReply {
    // The runner should claim again at once, because each call continues a clock correction.
    let next_due_ms = tx.is_correcting_clock.then_some(tx.now_ms);
    let lane_head = LaneNextDue::of_any_priority(next_due_ms);

    ClaimReply {
        jobs: Vec::new(),
        now_us: tx.now_us,
        answered_us: tx.now_us,
        next_due_ms,
        heads: vec![lane_head; request.lanes.len()],
        damaged: 0,
        beat,
    }
}

/// Selects the entries to lease: one suspect if the request allows it, then due jobs by priority,
/// then jobs to prefetch.
fn select_candidates(
    tx: &Tx<'_>,
    request: &ClaimRequest,
    lanes: &[ClaimableLane],
    kinds: &mut [KindClaimLimits],
) -> Result<Vec<ClaimCandidate>, StoreError> {
    let now_ms = tx.now_ms as i64;
    let mut candidates = Vec::new();
    let mut select = |part, range, limit| {
        select_by_quotas(tx, lanes, kinds, part, range, limit, &mut candidates)
    };

    let due = DueTimeRange {
        after_ms: i64::MIN,
        until_ms: now_ms,
    };
    let parts = *PRIORITY_PARTS.start()..=lane_part(request.lowest_priority, 0);
    let mut due_left = request.due_max;
    if request.suspect && due_left > 0 {
        due_left -= select(SUSPECTS_PART, due, 1)?;
    }
    for part in parts.clone() {
        due_left -= select(part, due, due_left)?;
    }

    let look_ahead_ms = i64::try_from(request.look_ahead_ms).unwrap_or(i64::MAX);
    let upcoming = DueTimeRange {
        after_ms: now_ms,
        until_ms: now_ms.saturating_add(look_ahead_ms),
    };
    let mut prefetch_left = request.ahead_max;
    for part in parts {
        prefetch_left -= select(part, upcoming, prefetch_left)?;
    }

    Ok(candidates)
}

/// Reads the first due times again where leasing `candidates` may have changed them.
fn refresh_heads(
    tx: &Tx<'_>,
    lanes: &mut [ClaimableLane],
    candidates: &[ClaimCandidate],
) -> Result<(), StoreError> {
    let mut touched = vec![[false; 4]; lanes.len()];
    for entry in candidates {
        touched[entry.lane_index][usize::from(entry.part) - 1] = true;
    }
    let took_keyed_job = candidates.iter().any(|entry| entry.gate.is_some());

    for (lane, touched_parts) in lanes.iter_mut().zip(touched) {
        // A start in one lane for keys may change which jobs may start in another.
        let may_share_keys = took_keyed_job && is_keyed_lane(lane.row_id);
        for (part, is_touched) in LANE_PARTS.zip(touched_parts) {
            if is_touched || may_share_keys {
                lane.heads[usize::from(part) - 1] = first_start_ms(tx, lane.row_id, part)?;
            }
        }
    }
    Ok(())
}

/// When each lane of the request next has a job that its kind's limits allow to start.
fn heads_for_reply(
    tx: &Tx<'_>,
    request: &ClaimRequest,
    lanes: &[ClaimableLane],
    kinds: &[KindClaimLimits],
) -> Result<Vec<LaneNextDue>, StoreError> {
    let mut heads = vec![LaneNextDue::default(); request.lanes.len()];
    for lane in lanes {
        let [high_ms, normal_ms, low_ms, suspect_ms] = lane.heads;
        let mut head = LaneNextDue {
            due_ms: [high_ms, normal_ms, low_ms].into_iter().flatten().min(),
            suspect_ms,
            may_have_other_priorities: high_ms.or(low_ms).is_some(),
        };

        let has_jobs = head != LaneNextDue::default();
        if has_jobs && let Some(limiter) = &kinds[lane.kind_index].limiter {
            let allowed_ms = limiter.hold_back_lane(tx, lane.row_id)?;
            head.due_ms = head.due_ms.map(|due_ms| due_ms.max(allowed_ms));
            head.suspect_ms = head.suspect_ms.map(|due_ms| due_ms.max(allowed_ms));
        }

        heads[lane.request_index] = heads[lane.request_index].merged_with(head);
    }
    Ok(heads)
}

/// The session's beat; 0 when it is not registered.
pub(crate) fn session_beat(tx: &Tx<'_>, session: &SessionId) -> Result<u64, StoreError> {
    tx.number(
        "SELECT beat FROM sessions WHERE ns = ?1 AND session = ?2",
        (tx.ns, &*session.0),
    )
}

/// Increments and returns the session's beat, so that a runner can detect that the store has lost this claim.
fn increment_beat(tx: &Tx<'_>, request: &ClaimRequest) -> Result<u64, StoreError> {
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
fn claimable_lanes(
    tx: &Tx<'_>,
    request: &ClaimRequest,
) -> Result<(Vec<ClaimableLane>, Vec<KindClaimLimits>), StoreError> {
    let mut lanes = Vec::<ClaimableLane>::with_capacity(request.lanes.len());
    let mut kinds = Vec::<KindClaimLimits>::new();

    for (request_index, row) in
        tx.find_lanes_including_keyed(request.lanes.iter().map(|wanted| &wanted.lane))?
    {
        let wanted = &request.lanes[request_index];
        let is_keyed = is_keyed_lane(row.lane);
        // Limits are saved for a paused queue too. A claim for zero jobs may come without them.
        if is_keyed && request.due_max + request.ahead_max > 0 {
            save_key_limits(tx, row.lane, wanted.fleet)?;
        }
        if is_paused(tx, row.queue)? {
            continue;
        }

        let heads = first_starts_by_part(tx, row.lane)?;

        let kind_name = wanted.lane.served_kind();
        let shares_limits = |other: &LaneClaimRequest| {
            other.lane.served_kind() == kind_name
                && other.fleet == wanted.fleet
                && other.kind_max == wanted.kind_max
        };
        let known_kind = kinds
            .iter()
            .position(|kind| shares_limits(&request.lanes[kind.first_request_index]));
        let kind_index = match known_kind {
            Some(index) => index,
            None => {
                kinds.push(KindClaimLimits::new(tx, wanted, &kind_name, request_index)?);
                kinds.len() - 1
            }
        };

        // A lane for keys is claimed together with its ordinary lane if they share their limits.
        let lane_index = lanes.len();
        let is_sibling = |other: &&mut ClaimableLane| {
            other.kind_index == kind_index && other.name.queue == wanted.lane.queue
        };
        let mut is_merged = false;
        if is_keyed && let Some(ordinary) = lanes.iter_mut().find(is_sibling) {
            ordinary.keyed_lane_index = Some(lane_index);
            is_merged = true;
        }

        // If the lane for keys has limits of its own, the ordinary lane only feeds it.
        let is_separate_keyed_lane = |other: &LaneClaimRequest| {
            other.lane.is_for_keys()
                && !shares_limits(other)
                && other.lane == wanted.lane.for_keys()
        };
        let later_lanes = &request.lanes[request_index..];
        let only_assigns_keys = !is_keyed && later_lanes.iter().any(is_separate_keyed_lane);

        let name = if is_keyed && !wanted.lane.is_for_keys() {
            wanted.lane.for_keys()
        } else {
            wanted.lane.clone()
        };
        lanes.push(ClaimableLane {
            request_index,
            row_id: row.lane,
            name,
            max_attempts: wanted.max_attempts,
            attempts_cap: wanted.attempts_cap,
            quota: wanted.quota as usize,
            kind_index,
            heads,
            keyed_lane_index: None,
            is_merged,
            only_assigns_keys,
        });
    }
    Ok((lanes, kinds))
}

/// Moves jobs from their lanes into leases, up to a limit in bytes. A larger payload gets a claim of its own. Also
/// returns the number of damaged entries.
fn lease_candidates(
    tx: &Tx<'_>,
    request: &ClaimRequest,
    lanes: &[ClaimableLane],
    kinds: &[KindClaimLimits],
    candidates: &[ClaimCandidate],
) -> Result<(Vec<ClaimedJob>, u64), StoreError> {
    let sql = format!("SELECT {JOB_COLUMNS} FROM jobs WHERE record = ?1 AND lane = ?2");
    let mut jobs = Vec::with_capacity(candidates.len());
    let mut payload_bytes = 0;
    let mut damaged = 0;

    for entry in candidates {
        let lane = &lanes[entry.lane_index];
        if entry.has_invalid_values() {
            entry.quarantine(tx, lane, QuarantineReason::InvalidValues)?;
            damaged += 1;
            continue;
        }

        let stored = tx.row(&sql, (entry.record, lane.row_id), |row| {
            Ok(read_job(row, lane.name.clone()))
        })?;
        let Some((job, _)) = stored.flatten() else {
            entry.quarantine(tx, lane, QuarantineReason::Orphan)?;
            damaged += 1;
            continue;
        };

        payload_bytes += job.payload.len();
        if payload_bytes > BATCH_PAYLOAD_BYTES_MAX && !jobs.is_empty() {
            break;
        }

        // A later due time would cost a job its place in an ordering key, and the earlier job may wait behind it.
        let may_postpone = job.follows().next().is_some()
            && !matches!(job.key(), Some(ConcurrencyKey::Ordering(_)));
        if may_postpone && postpone_behind_earlier_jobs(tx, entry.record, request.look_ahead_ms)? {
            continue;
        }

        let max_attempts = job.max_attempts.unwrap_or(lane.max_attempts);
        let is_prefetched = entry.start_ms > tx.now_ms as i64;
        let due_ms = if is_prefetched {
            entry.start_ms
        } else {
            entry.due_ms
        };
        let claimed = ClaimedJob {
            lease: Lease {
                record: entry.record,
                session: request.session.clone(),
                token: request.first_token + jobs.len() as u64,
            },
            attempt: entry.attempt as u32 + 1,
            max_attempts: max_attempts.min(lane.attempts_cap.unwrap_or(u32::MAX)),
            crashes: entry.crashes as u32,
            marks: JobHistoryRow::load_marks(tx, entry.record)?,
            due_ms: due_ms as u64,
            receipt: bytes::Bytes::new(),
            lane: lane.name.clone(),
            job,
        };
        insert_lease(
            tx,
            lane,
            entry,
            &claimed,
            kinds[lane.kind_index].limiter.as_ref(),
        )?;
        jobs.push(claimed);
    }

    if damaged > 0 {
        tx.exec(
            "DELETE FROM aside WHERE ns = ?1 AND aside <= (SELECT max(aside) FROM aside) - ?2",
            (tx.ns, QUARANTINED_ENTRIES_MAX),
        )?;
    }
    Ok((jobs, damaged))
}

/// Gives a job a later due time if an earlier job of its id may still run, and returns whether it did. The wait grows
/// with the job's age, so that a long outage costs few claims.
fn postpone_behind_earlier_jobs(
    tx: &Tx<'_>,
    record: u64,
    look_ahead_ms: u64,
) -> Result<bool, StoreError> {
    let Some(holder) = JobWithoutPayload::load(tx, record)? else {
        return Ok(false);
    };
    if holder.has_started(tx) || holder.has_expired(tx) {
        return Ok(false);
    }

    let earlier_jobs = holder.earlier_jobs(tx)?;
    let is_superseded = |earlier: &JobWithoutPayload| {
        let has_used_attempt = earlier
            .row
            .past
            .as_ref()
            .is_some_and(|past| past.attempt > 0);
        let waits_for_retry =
            earlier.row.is_waiting() && has_used_attempt && earlier.has_started(tx);
        let is_out_of_reach = earlier.row.due_ms() > tx.now_ms + look_ahead_ms;
        waits_for_retry && is_out_of_reach && holder.job.supersedes(&earlier.job)
    };
    if earlier_jobs.iter().all(is_superseded) {
        // A runner cancels them instead of retrying them.
        for earlier in earlier_jobs {
            let mut past = earlier.row.past_or_new();
            past.marks.set(Mark::Superseded, true);
            past.save(tx, earlier.row.record)?;
        }
        return Ok(false);
    }

    let JobWithoutPayload { row, job } = holder;
    let wait_ms = if job.event().is_some() {
        // Events are delivered quickly, so an event waits until about its turn, however old it is.
        let until_first_ms = earlier_jobs[0].row.due_ms().saturating_sub(tx.now_ms);
        until_first_ms + earlier_jobs.len() as u64 * POSTPONE_MS_MIN
    } else {
        tx.now_ms.saturating_sub(job.enqueued_ms) / POSTPONE_AGE_DIVISOR
    };
    let wait_ms = wait_ms.clamp(POSTPONE_MS_MIN, POSTPONE_MS_MAX);

    row.waiting_row().delete(tx)?;
    let mut past = row.past_or_new();
    past.due_ms = tx.now_ms + look_ahead_ms + wait_ms;
    past.marks.record_postponing(row.due_ms(), past.due_ms);
    past.save(tx, record)?;
    WaitingJobInserter::default().insert(tx, &row.waiting_row_with(&past, tx.anchor))?;
    Ok(true)
}

fn has_expired(tx: &Tx<'_>, claimed: &ClaimedJob) -> Result<bool, StoreError> {
    // Assume the strictest case first, which spares most jobs a read of their history.
    let is_untouched = true;
    let start_by_ms = claimed.job.start_by_ms(claimed.due_ms, is_untouched);
    if start_by_ms.is_none_or(|ms| ms >= tx.now_ms) {
        return Ok(false);
    }

    let stored = JobWithoutPayload::load(tx, claimed.lease.record)?;
    Ok(stored.is_some_and(|stored| stored.has_expired(tx)))
}

/// Moves a job from its lane into a lease, and counts it against its kind's concurrency and rate
/// limits. An expired job is not counted: it only holds its key until it is settled.
fn insert_lease(
    tx: &Tx<'_>,
    lane: &ClaimableLane,
    entry: &ClaimCandidate,
    job: &ClaimedJob,
    limits: Option<&FleetWideKindLimiter>,
) -> Result<(), StoreError> {
    let (gate, rate_charges) = match limits {
        Some(limits) if !has_expired(tx, job)? => {
            let limit_key = match job.job.key() {
                Some(ConcurrencyKey::Limit(_)) => entry.gate.as_deref(),
                _ => None,
            };
            (
                limits.concurrency_gate(),
                limits.charge_rates(tx, limit_key)?,
            )
        }
        _ => (None, None),
    };

    delete_waiting(tx, entry.position_in(lane))?;
    tx.exec(
        "INSERT INTO leases (record, ns, lane, session, token, attempt, max_attempts, crashes, due_ms, place, claimed_ms, \
         anchor, gate, drawn, for_key) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15)",
        rusqlite::params![
            entry.record,
            tx.ns,
            lane.row_id,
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
            rate_charges,
            lane.only_assigns_keys,
        ],
    )?;

    if is_keyed_lane(lane.row_id) {
        tx.exec("INSERT INTO starting_jobs VALUES (?1)", [entry.record])?;
    }
    if matches!(job.job.key(), Some(ConcurrencyKey::Ordering(_))) {
        let dead_keeps_key = limits.is_some_and(|gate| gate.limits.dead_keeps_key);
        tx.exec(
            "UPDATE places SET keeps = ?2 WHERE record = ?1",
            (entry.record, dead_keeps_key),
        )?;
    }
    Ok(())
}
