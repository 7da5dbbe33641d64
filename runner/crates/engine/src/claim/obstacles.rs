//! The limits and errors that this runner's claims have recently hit. Its heartbeats report them,
//! so that observers can distinguish throttled jobs from late ones.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::report::{JobStartObstacles, ReportedFleetLimitUsage};
use hourhand_store::{ClaimReply, LaneClaimRequest, StoreError, ThroughputLimits};
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::{HeartbeatListener, OutgoingHeartbeat};
use crate::shared::earliest;

/// How long a limit is reported after it was last hit. A waiting claimer polls once a second.
const OBSTACLE_TTL: Duration = Duration::from_secs(3);
/// The shortest time over which the use of a rate is averaged.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(10);
/// Longest error in a heartbeat, in bytes.
const ERROR_BYTES_MAX: usize = 200;

#[derive(Default)]
pub(crate) struct ClaimObstacleTracker {
    state: Mutex<ClaimObstacleState>,
}

#[derive(Default)]
struct ClaimObstacleState {
    claim_error: Option<String>,
    fleet: BTreeMap<Name, FleetLimitUsage>,
    /// When each kind was last at a limit of this runner.
    no_room_at: BTreeMap<Name, Monotonic>,
    /// When that limit was last the number of cores.
    short_of_cores_at: BTreeMap<Name, Monotonic>,
    /// When all slots were last busy.
    full_at: Option<Monotonic>,
}

/// How much this runner uses of a kind's limits in `[fleet]`.
struct FleetLimitUsage {
    limits: ThroughputLimits,
    last_hit: Option<FleetLimitHit>,
    running: u32,
    /// The number of jobs claimed after `since`, with exponential decay up to the last claim.
    starts: f64,
    since: Monotonic,
    last_claim_at: Monotonic,
    /// The last claim left no job that waits for the rate.
    is_idle: bool,
}

/// A claim after which no more jobs of a kind could start.
#[derive(Clone, Copy)]
struct FleetLimitHit {
    /// The time of the claim, on the store's clock.
    store_ms: u64,
    /// When the next job may start.
    until: Monotonic,
}

impl FleetLimitUsage {
    fn new(limits: ThroughputLimits, now: Monotonic) -> Self {
        Self {
            limits,
            last_hit: None,
            running: 0,
            starts: 0.0,
            since: now,
            last_claim_at: now,
            is_idle: false,
        }
    }

    /// The time between starts that the rate limit allows, if there is one.
    fn interval_us(&self) -> Option<u64> {
        self.limits.rate.map(|rate| rate.interval_us)
    }

    /// The time over which starts are averaged.
    fn window(&self) -> Duration {
        let ten_intervals_us = self.interval_us().unwrap_or(0).saturating_mul(10);
        RATE_WINDOW_MIN.max(Duration::from_micros(ten_intervals_us))
    }

    /// The weight that a start at `then` still has, from 1 down to 0.
    fn decay(&self, then: Monotonic, now: Monotonic) -> f64 {
        let age = now.saturating_duration_since(then);
        (-age.div_duration_f64(self.window())).exp()
    }

    /// Adds the jobs of a claim to the moving average.
    fn count_starts(&mut self, jobs: usize, now: Monotonic) {
        if self.is_idle {
            // Time without due jobs is no evidence of how fast this runner starts jobs.
            self.starts = 0.0;
            self.since = now;
        }

        self.starts = self.starts * self.decay(self.last_claim_at, now) + jobs as f64;
        self.last_claim_at = now;
    }

    /// Records when the kind's next job may start, on the store's clock. Returns whether the kind
    /// has newly hit its limit.
    fn record_next_start(
        &mut self,
        next_start_ms: Option<u64>,
        store_now_us: u64,
        now: Monotonic,
    ) -> bool {
        let interval_us = self.interval_us().unwrap_or(0);
        let next_start_us = next_start_ms.unwrap_or(0).saturating_mul(1_000);
        let wait_us = next_start_us.saturating_sub(store_now_us);

        // Due times are rounded up to milliseconds.
        let max_limit_wait_us = interval_us.max(1_000_000) + 1_000;
        self.is_idle = next_start_ms.is_none() || wait_us > max_limit_wait_us;

        if wait_us == 0 {
            if let Some(hit) = &mut self.last_hit {
                hit.until = hit.until.min(now);
            }
            return false;
        }

        if self.since == now && !self.is_idle {
            // The first job waits for an earlier start, which counts too.
            self.starts = self.starts.max(1.0);
        }

        let is_new_hit = self.recent_hit(now).is_none();
        self.last_hit = Some(FleetLimitHit {
            store_ms: store_now_us / 1_000,
            until: now + Duration::from_micros(wait_us.min(interval_us)),
        });
        is_new_hit
    }

    fn recent_hit(&self, now: Monotonic) -> Option<FleetLimitHit> {
        self.last_hit.filter(|hit| now < hit.until + OBSTACLE_TTL)
    }

    /// How much of the rate limit this runner has recently used.
    fn used_percent(&self, now: Monotonic) -> u32 {
        let interval_us = self.interval_us().unwrap_or(0);
        // A rate can be measured only after a whole interval.
        if now < self.since + Duration::from_micros(interval_us) {
            return 100;
        }

        let used_us = self.starts * self.decay(self.last_claim_at, now) * interval_us as f64;
        // A fading allowance, so that a slow first job doesn't look like a low rate.
        let allowance_us = OBSTACLE_TTL.as_micros() as f64 / 2.0 * self.decay(self.since, now);
        let elapsed_us = self.window().as_micros() as f64 * (1.0 - self.decay(self.since, now));

        (100.0 * (used_us + allowance_us) / elapsed_us.max(1.0)).min(100.0) as u32
    }

    fn report(&self, now: Monotonic) -> ReportedFleetLimitUsage {
        ReportedFleetLimitUsage {
            places: self.limits.concurrency,
            running: self.running,
            interval_us: self.interval_us(),
            percent: self.used_percent(now),
            met_ms: self.recent_hit(now).map(|hit| hit.store_ms),
        }
    }
}

impl ClaimObstacleTracker {
    /// Updates the usage of fleet limits from a claim's reply. Reads the clock only for kinds that
    /// have such a limit. Returns whether a kind has newly hit its limit.
    pub(super) fn on_claim_reply(
        &self,
        lanes: &[LaneClaimRequest],
        claimed: &ClaimReply,
        clock: impl Fn() -> Monotonic,
    ) -> bool {
        let mut state = self.state.lock();
        state.claim_error = None;

        // The earliest job of each kind decides: its other lanes may have only later jobs.
        let mut limited_kinds: BTreeMap<&Name, (ThroughputLimits, Option<u64>)> = BTreeMap::new();
        for (claim, head) in lanes.iter().zip(&claimed.heads) {
            let kind = &claim.lane.kind;
            let limits = claim.fleet.map(|fleet| fleet.kind).unwrap_or_default();
            if limits == ThroughputLimits::default() {
                state.fleet.remove(kind);
                continue;
            }

            let lane_start_ms = earliest(head.due_ms, head.suspect_ms);
            let (_, next_start_ms) = limited_kinds.entry(kind).or_insert((limits, None));
            *next_start_ms = earliest(*next_start_ms, lane_start_ms);
        }

        let mut has_new_hit = false;
        for (kind, (limits, next_start_ms)) in limited_kinds {
            let now = clock();
            let usage = state
                .fleet
                .entry(kind.clone())
                .or_insert(FleetLimitUsage::new(limits, now));

            let jobs = claimed.jobs.iter().filter(|job| job.job.kind == *kind);
            usage.count_starts(jobs.count(), now);
            usage.limits = limits;

            has_new_hit |= usage.record_next_start(next_start_ms, claimed.now_us, now);
        }
        has_new_hit
    }

    /// Updates how many jobs of each kind run here. Updates their limits too, because a full runner
    /// makes no claims.
    fn update_running_and_limits(
        &self,
        running: impl Fn(&Name) -> u32,
        limits: impl Fn(&Name) -> Option<ThroughputLimits>,
    ) {
        self.state.lock().fleet.retain(|kind, usage| {
            usage.running = running(kind);
            usage.limits = limits(kind).unwrap_or_default();
            usage.limits != ThroughputLimits::default()
        });
    }

    pub(super) fn on_claim_failed(&self, error: &StoreError) {
        self.state.lock().claim_error = Some(capped(error.to_string(), ERROR_BYTES_MAX));
    }

    /// Records that a limit of this runner lets no job of a kind start. Returns whether that is new.
    pub(super) fn record_kind_at_limit(&self, kind: &Name, now: Monotonic) -> bool {
        let earlier = self.state.lock().no_room_at.insert(kind.clone(), now);
        earlier.is_none()
    }

    pub(super) fn record_kind_short_of_cores(&self, kind: &Name, now: Monotonic) {
        self.state
            .lock()
            .short_of_cores_at
            .insert(kind.clone(), now);
    }

    pub(super) fn record_slots_full(&self, now: Monotonic) {
        self.state.lock().full_at = Some(now);
    }

    /// The current obstacles, for a heartbeat. Forgets the old ones.
    fn report(&self, now: Monotonic) -> JobStartObstacles {
        let ClaimObstacleState {
            claim_error,
            fleet,
            no_room_at,
            short_of_cores_at,
            full_at,
        } = &mut *self.state.lock();

        let is_recent = |at: Monotonic| now < at + OBSTACLE_TTL;
        no_room_at.retain(|_, at| is_recent(*at));
        short_of_cores_at.retain(|_, at| is_recent(*at));
        fleet
            .retain(|_, usage| usage.running > 0 || now < usage.last_claim_at + usage.window() * 2);

        JobStartObstacles {
            claims: claim_error.clone(),
            fleet: fleet
                .iter()
                .map(|(kind, usage)| (kind.clone(), usage.report(now)))
                .collect(),
            was_full: full_at.is_some_and(is_recent),
            no_room: no_room_at.keys().cloned().collect(),
            short_of_cores: short_of_cores_at.keys().cloned().collect(),
            ..JobStartObstacles::default()
        }
    }
}

impl HeartbeatListener for ClaimObstacleTracker {
    fn add_to_report(&self, heartbeat: &mut OutgoingHeartbeat<'_>) {
        self.update_running_and_limits(
            |kind| heartbeat.in_flight.active_count(kind),
            |kind| Some(heartbeat.served.handler(kind)?.fleet.limits.kind),
        );
        heartbeat.report.obstacles = JobStartObstacles {
            reserved_slots: heartbeat.in_flight.reserved_slots() as u32,
            ..self.report(monotonic())
        };
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{NOW, name};
    use hourhand_store::{FleetLimits, Lane, LaneNextDue, StartRateLimit};

    use super::*;

    /// With this wait, a second claim follows just before the report.
    const AFTER_A_PAUSE: u64 = 15_000;

    /// A lane of the kind `k`, which may start one job in each interval.
    fn rate_limited_lane(interval_us: u64) -> LaneClaimRequest {
        let kind = ThroughputLimits {
            concurrency: None,
            rate: Some(StartRateLimit {
                interval_us,
                burst: 1,
            }),
        };
        let lane = Lane {
            queue: name("q"),
            kind: name("k"),
        };

        LaneClaimRequest {
            fleet: Some(FleetLimits {
                kind,
                ..FleetLimits::default()
            }),
            ..LaneClaimRequest::new(lane, 1)
        }
    }

    /// A reply without jobs, for one lane whose next job may start at `due_ms`.
    fn empty_reply(now_us: u64, due_ms: Option<u64>) -> ClaimReply {
        ClaimReply {
            jobs: Vec::new(),
            now_us,
            answered_us: now_us,
            next_due_ms: None,
            heads: vec![LaneNextDue::of_any_priority(due_ms)],
            damaged: 0,
            beat: 1,
        }
    }

    #[test]
    fn a_rate_is_met_until_just_after_the_next_start_and_its_use_fades() {
        let seen = |interval_ms: u64, wait_ms: u64, after_s: u64| {
            let lanes = [rate_limited_lane(interval_ms * 1_000)];
            let tracker = ClaimObstacleTracker::default();
            let start = monotonic();
            let report_at = start + Duration::from_secs(after_s);

            let claimed = empty_reply(NOW * 1_000, Some(NOW + wait_ms));
            tracker.on_claim_reply(&lanes, &claimed, || start);
            if wait_ms == AFTER_A_PAUSE {
                tracker.on_claim_reply(&lanes, &claimed, || report_at);
            }
            for usage in tracker.state.lock().fleet.values_mut() {
                usage.starts = 1.0;
            }

            let usage = tracker.report(report_at).fleet.into_values().next();
            usage.map(|usage| (usage.met_ms.is_some(), usage.percent))
        };

        assert_eq!(seen(500, 500, 1), Some((true, 100)));
        assert_eq!(
            seen(500, 0, 1),
            Some((false, 100)),
            "the next job may start"
        );
        assert_eq!(
            seen(500, 3_600_000, 4),
            Some((false, 40)),
            "that job is not due yet"
        );
        assert_eq!(seen(500, AFTER_A_PAUSE, 15), Some((true, 100)));
        assert_eq!(seen(500, 500, 20), None);
        assert_eq!(seen(3_600_000, 3_600_000, 3_000), Some((true, 100)));
    }

    #[test]
    fn a_slow_rate_is_in_full_use_while_jobs_wait_for_a_start_before_an_idle_time() {
        let lanes = [rate_limited_lane(3_600_000_000)];
        let tracker = ClaimObstacleTracker::default();
        let start = monotonic();

        let claim = |at_s: u64, next_s: Option<u64>| {
            let now_us = (NOW + at_s * 1_000) * 1_000;
            let claimed = empty_reply(now_us, next_s.map(|s| NOW + s * 1_000));
            tracker.on_claim_reply(&lanes, &claimed, || start + Duration::from_secs(at_s));
        };
        let count_start = || {
            for usage in tracker.state.lock().fleet.values_mut() {
                usage.starts += 1.0;
            }
        };
        let percent =
            |at_s: u64| tracker.report(start + Duration::from_secs(at_s)).fleet[&name("k")].percent;

        claim(0, None);
        count_start();
        claim(3, Some(3_600));
        claim(6, Some(3_600));
        assert_eq!([9, 60, 3_599].map(percent), [100; 3]);

        claim(3_600, Some(7_200));
        count_start();
        assert_eq!([3_610, 7_199].map(percent), [100, 95]);
    }
}
