//! A runner's claim, and the leased jobs that it returns.

use bytes::Bytes;
use hourhand_core::job::{Job, JobMarks, Priority};

use crate::{Lane, SessionId};

/// Most lanes that one claim looks at.
pub const CLAIM_LANES_MAX: usize = 64;

/// What to claim from one lane, with the retry settings of its handler. A job's own settings take
/// precedence. The effective values are stored in the lease, for a later reclaim.
#[derive(Debug, Clone, PartialEq)]
pub struct LaneClaimRequest {
    /// The lane.
    pub lane: Lane,
    /// Attempts for jobs without a setting of their own.
    pub max_attempts: u32,
    /// How many of its jobs the claim takes before any lane gets more than its quota.
    pub quota: u32,
    /// Most jobs of the lane's kind in this claim; the same in all lanes of a kind. `None` is no
    /// limit.
    pub kind_max: Option<u32>,
    /// Most attempts of any job in the lane, whatever its own setting.
    pub attempts_cap: Option<u32>,
    /// The limits of the lane's kind over all runners; the same in all lanes of a kind.
    pub fleet: Option<FleetLimits>,
}

impl LaneClaimRequest {
    /// A lane without a quota or limits.
    pub fn new(lane: Lane, max_attempts: u32) -> Self {
        Self {
            lane,
            max_attempts,
            quota: 0,
            kind_max: None,
            attempts_cap: None,
            fleet: None,
        }
    }
}

/// Limits that apply across all runners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FleetLimits {
    /// The limits of the kind as a whole.
    pub kind: ThroughputLimits,
    /// The limits of each key. A job with an ordering key always runs alone.
    pub key: ThroughputLimits,
    /// Whether a dead letter blocks its ordering key until an operator resolves it.
    pub dead_keeps_key: bool,
}

/// A concurrency limit and a rate limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ThroughputLimits {
    /// Most jobs at once.
    pub concurrency: Option<u32>,
    /// The rate of starts.
    pub rate: Option<StartRateLimit>,
}

/// A claimed job that returns to waiting, in the lane for keys. Its metadata has the key. A job
/// without a key waits in that lane too, but no other job blocks it.
#[derive(Debug, Clone, PartialEq)]
pub struct JobKeyAssignment {
    /// The job.
    pub job: ClaimedJob,
    /// May be `None`: the store records which rate limits have counted the claim, and refunds them.
    pub rate: Option<StartRateLimit>,
}

/// A rate limit for job starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartRateLimit {
    /// The time between two starts, in microseconds.
    pub interval_us: u64,
    /// How many starts may come at once after a time without any; 1 or more.
    pub burst: u32,
}

impl StartRateLimit {
    /// When the full burst is available again, in microseconds since 1970. `stored_us` is the
    /// stored value of that time. It is clamped: a value too far ahead stems from a different rate,
    /// or from before the clock was set back.
    pub fn rested_us(self, stored_us: u64, now_us: u64) -> u64 {
        let refill_duration_us = u64::from(self.burst.max(1)) * self.interval_us;
        stored_us.min(now_us + refill_duration_us).max(now_us)
    }

    /// The earliest time at which the next job may start, in microseconds since 1970.
    pub fn next_start_us(self, stored_us: u64, now_us: u64) -> u64 {
        let refilled_at_us = self.rested_us(stored_us, now_us);
        let burst_tolerance_us = u64::from(self.burst.max(1) - 1) * self.interval_us;
        refilled_at_us.saturating_sub(burst_tolerance_us)
    }

    /// How many jobs may start by now, if the first of them may at `next_us`.
    pub fn starts_by(self, next_us: u64, now_us: u64) -> usize {
        match now_us.checked_sub(next_us) {
            Some(elapsed_us) => (elapsed_us / self.interval_us.max(1)) as usize + 1,
            None => 0,
        }
    }
}

/// A claim by one session.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimRequest {
    /// The session that claims.
    pub session: SessionId,
    /// At most [`CLAIM_LANES_MAX`] lanes.
    ///
    /// Jobs of a higher priority come first, whatever their lane. Within a priority, each lane gives
    /// up to its quota, in this order. If the claim is not full then, the lanes that have more fill
    /// it in equal parts. Each lane's first job comes before the others, which follow lane by lane. So
    /// the large payloads of one lane can't use up all bytes of each claim.
    ///
    /// A lane covers its jobs with and without keys, by due time. If its
    /// [lane for keys](Lane::for_keys) follows it in this list with other limits, each of the two
    /// uses its own limits. The jobs of the first lane are then claimed only for
    /// [`give_keys`](crate::ClaimJobs::give_keys). Like prefetched jobs, they have not started.
    pub lanes: Vec<LaneClaimRequest>,
    /// Jobs of a lower priority stay.
    pub lowest_priority: Priority,
    /// Most jobs that are due, up to [`BATCH_MAX`](crate::BATCH_MAX).
    pub due_max: usize,
    /// Most jobs that become due within `look_ahead_ms` (prefetched jobs).
    pub ahead_max: usize,
    /// How far to look ahead, in milliseconds.
    pub look_ahead_ms: u64,
    /// Whether the claim may include one suspect: a job with two recorded crashes. It never
    /// includes more than one, so that a poison pill can be identified.
    pub suspect: bool,
    /// The first of `due_max + ahead_max` lease tokens that this session has never used.
    pub first_token: u64,
    /// The highest beat (the session's counter) that the runner has received; 0 before the first
    /// reply. If the store has a lower beat or none, it has lost data or dropped the session. Then
    /// the claim takes no jobs, because this session may already have the waiting jobs in flight.
    pub beat: u64,
}

impl ClaimRequest {
    /// The earliest due time among the jobs that remain in the lanes and that the same runner may
    /// still claim.
    pub fn next_due_ms(
        &self,
        jobs: &[ClaimedJob],
        next_due_by_lane: &[LaneNextDue],
    ) -> Option<u64> {
        let mut earliest = LaneNextDue::default();
        for (claim, next_due) in self.lanes.iter().zip(next_due_by_lane) {
            let of_kind = jobs.iter().filter(|job| job.job.kind == claim.lane.kind);
            let is_kind_full = claim
                .kind_max
                .is_some_and(|max| of_kind.count() >= max as usize);
            if !is_kind_full {
                earliest = earliest.merged_with(*next_due);
            }
        }

        let may_claim_suspect = self.suspect && !jobs.iter().any(ClaimedJob::is_suspect);
        if may_claim_suspect {
            earlier(earliest.due_ms, earliest.suspect_ms)
        } else {
            earliest.due_ms
        }
    }
}

/// The answer to a claim.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimReply {
    /// The jobs, each under a lease of the session. Due jobs come first.
    pub jobs: Vec<ClaimedJob>,
    /// The store's clock during the claim, in microseconds since 1970. The claim compared due times
    /// with this value. Shards answer one after the other, so with shards it is the time of the reply.
    pub now_us: u64,
    /// The store's clock, read as late as possible before replying, in microseconds since 1970. The
    /// caller synchronises its own clock with it. It is later than `now_us` if the reply waited for
    /// other calls or for the disk.
    pub answered_us: u64,
    /// The earliest due time of the jobs that are left and may be claimed, in milliseconds
    /// since 1970. It lies in the past when more jobs are ready than were asked for. A kind that
    /// has reached its limit does not count.
    pub next_due_ms: Option<u64>,
    /// When the next jobs of each lane are due, in the order of the request. Empty for paused
    /// queues.
    pub heads: Vec<LaneNextDue>,
    /// Damaged entries that the claim passed over: entries without a record, entries with a due
    /// time of 0 or below, and indexes with foreign data. The entries are in quarantine now.
    pub damaged: u64,
    /// The session's beat; 0 when it is not registered. A claim that takes jobs increments it, as a
    /// heartbeat does. If it is lower than the request's beat, the claim took no jobs, and the next
    /// heartbeat shows why.
    pub beat: u64,
}

/// When the first jobs in a lane are due, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneNextDue {
    /// The first job that is no suspect.
    pub due_ms: Option<u64>,
    /// The first suspect: a job that lost its runner twice in a row. Suspects run one at a time.
    pub suspect_ms: Option<u64>,
    /// False if all its jobs but suspects are known to have normal priority.
    pub may_have_other_priorities: bool,
}

impl LaneNextDue {
    /// A lane of which only its first due time is known.
    pub const fn of_any_priority(due_ms: Option<u64>) -> Self {
        Self {
            due_ms,
            suspect_ms: None,
            may_have_other_priorities: due_ms.is_some(),
        }
    }

    /// Combines two parts of a lane.
    pub fn merged_with(self, other: Self) -> Self {
        Self {
            due_ms: earlier(self.due_ms, other.due_ms),
            suspect_ms: earlier(self.suspect_ms, other.suspect_ms),
            may_have_other_priorities: self.may_have_other_priorities
                || other.may_have_other_priorities,
        }
    }
}

/// The earlier of two timestamps, ignoring a missing one.
fn earlier(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    a.into_iter().chain(b).min()
}

/// A claimed job.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimedJob {
    /// The job as it was enqueued.
    pub job: Job,
    /// The lane from which it was claimed.
    pub lane: Lane,
    /// The right to settle it.
    pub lease: Lease,
    /// This attempt; the first is 1.
    pub attempt: u32,
    /// The effective limit of attempts.
    pub max_attempts: u32,
    /// Crashes in a row before this attempt.
    pub crashes: u32,
    /// Its marks before this attempt.
    pub marks: JobMarks,
    /// When it is due, in milliseconds since 1970.
    pub due_ms: u64,
    /// Opaque store data, to be passed back with the outcome. It may be empty. It only makes
    /// settling faster.
    pub receipt: Bytes,
}

impl ClaimedJob {
    /// From when its start delay counts, in milliseconds since 1970. A job can be due before it was
    /// enqueued.
    pub fn ready_ms(&self) -> u64 {
        self.due_ms.max(self.job.enqueued_ms)
    }

    /// Whether the job may be a poison pill. One crash may be the fault of another job. After two,
    /// the job runs without other suspects (rule 11).
    pub fn is_suspect(&self) -> bool {
        self.crashes + 1 >= hourhand_core::job::CRASHES_MAX
    }
}

/// The right to settle a claimed job.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The store's internal reference to the job; opaque to callers.
    pub record: u64,
    /// The session that has the lease.
    pub session: SessionId,
    /// Unique within the session.
    pub token: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_allows_a_burst_after_a_rest_and_outlives_a_clock_that_is_set_back() {
        let rate = StartRateLimit {
            interval_us: 10_000,
            burst: 10,
        };
        let now = 1_000_000_000;

        let starts = |known| rate.starts_by(rate.next_start_us(known, now), now);
        assert_eq!((starts(0), starts(now), starts(now + 30_000)), (10, 10, 7));
        assert_eq!(starts(now + 100_000), 0);

        let hour_ahead = now + 3_600_000_000;
        assert_eq!(rate.next_start_us(hour_ahead, now), now + rate.interval_us);
    }
}
