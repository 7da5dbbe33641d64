//! Decides when a session is lost. Pure.
//!
//! A session is lost only when one observer has seen its heartbeat counter unchanged for the whole lease *of that session*,
//! while the store answered all the time (rule 3). No wall clock is used. A gap between the observer's own checks (an outage, a
//! busy store, a stopped process, a machine that slept) restarts every watch: no heartbeat could have been seen in the gap.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use hourhand_core::clock::BootTime;
use hourhand_store::{LEASE_DEFAULT, SessionId, SessionSnapshot};

/// This many slow checks in a row mean a slow link to the store, not a stall of this process.
const GAP_SAMPLES: usize = 8;
/// A gap of more than this many intervals between two checks restarts a watch.
const GAP_INTERVALS_MAX: u32 = 3;

/// Whether any runner holds a lease.
#[derive(Clone, Copy)]
pub(super) enum FleetIdleOrBusy {
    Idle,
    HasLeases,
}

/// What this runner has seen of the others' heartbeats.
pub(super) struct LostSessionDetector {
    /// This runner's own lease.
    lease: Duration,
    /// The shortest of all leases, its own among them.
    shortest_lease: Duration,
    /// The planned interval until the next check.
    interval: Duration,
    checked_at: Option<BootTime>,
    /// The intervals between the latest checks.
    gaps: VecDeque<Duration>,
    watched: HashMap<SessionId, LastHeartbeatChange>,
}

struct LastHeartbeatChange {
    /// `None` while the session is known by its leases alone.
    beat: Option<u64>,
    since: BootTime,
}

struct SessionBeatAndLease {
    /// `None` for a session that is not registered.
    beat: Option<u64>,
    lease: Duration,
}

/// The heartbeat interval: a little over a sixth of the lease, and a second at most. So for an observer with the same lease,
/// six intervals cover a whole lease, and a crash is noticed within a lease and a sixth.
fn heartbeat_interval(lease: Duration) -> Duration {
    (lease / 6 + Duration::from_millis(1)).min(Duration::from_secs(1))
}

/// The same while no session has a lease: there is nothing to reclaim.
fn idle_heartbeat_interval(lease: Duration) -> Duration {
    (lease / 5).clamp(heartbeat_interval(lease), Duration::from_secs(1))
}

impl LostSessionDetector {
    /// `lease` is that of the observer's own runner.
    pub(super) fn new(lease: Duration) -> Self {
        Self {
            lease,
            shortest_lease: lease,
            interval: heartbeat_interval(lease),
            checked_at: None,
            gaps: VecDeque::new(),
            watched: HashMap::new(),
        }
    }

    /// The store did not answer: every watch restarts.
    pub(super) fn restart_watches(&mut self) {
        self.checked_at = None;
        self.gaps.clear();
    }

    /// Returns how long a check takes over the link to the store: the shortest recent gap, or zero
    /// while there are too few samples.
    fn record_gap(&mut self, gap: Option<Duration>) -> Duration {
        self.gaps.extend(gap);
        if self.gaps.len() > GAP_SAMPLES {
            self.gaps.pop_front();
        }

        if self.gaps.len() < GAP_SAMPLES {
            return Duration::ZERO;
        }
        self.gaps.iter().min().copied().unwrap_or_default()
    }

    /// The time until the next heartbeat and check. The shortest lease of all sessions decides, or
    /// a runner with a long lease would never detect the loss of a session with a short one.
    pub(super) fn plan_next_check(&mut self, activity: FleetIdleOrBusy) -> Duration {
        self.interval = match activity {
            FleetIdleOrBusy::HasLeases => heartbeat_interval(self.shortest_lease),
            FleetIdleOrBusy::Idle => idle_heartbeat_interval(self.lease),
        };
        self.interval
    }

    /// Records the current heartbeat counters, and returns the lost sessions. `holders` are the sessions that hold leases,
    /// registered or not.
    pub(super) fn observe(
        &mut self,
        now: BootTime,
        own: &SessionId,
        sessions: &[SessionSnapshot],
        holders: impl Iterator<Item = SessionId>,
    ) -> Vec<SessionId> {
        let gap = self.checked_at.replace(now).map(|before| now.since(before));
        let pace = self.record_gap(gap).max(self.interval);
        let leases = sessions.iter().filter_map(SessionSnapshot::lease);
        self.shortest_lease = leases.fold(self.lease, Duration::min);

        let mut others = self.beats_and_leases(sessions, holders);
        others.remove(own);
        self.watched
            .retain(|session, _| others.contains_key(session));

        let mut lost = Vec::new();
        for (session, SessionBeatAndLease { beat, lease }) in others {
            let watch = self
                .watched
                .entry(session.clone())
                .or_insert(LastHeartbeatChange { beat, since: now });
            let max_gap = GAP_INTERVALS_MAX * heartbeat_interval(lease).max(pace);
            let is_continuous = gap.is_some_and(|gap| gap <= max_gap);

            if !is_continuous || watch.beat != beat {
                *watch = LastHeartbeatChange { beat, since: now };
            } else if now.since(watch.since) >= lease {
                lost.push(session);
            }
        }
        lost
    }

    /// The heartbeat counter and the lease of each session that is registered or holds a job.
    fn beats_and_leases(
        &self,
        sessions: &[SessionSnapshot],
        holders: impl Iterator<Item = SessionId>,
    ) -> HashMap<SessionId, SessionBeatAndLease> {
        // Each heartbeat registers its runner. So a holder that is not registered has no contact,
        // and its entry was deleted. Its lease is presumed to be the longest of all runners.
        let leases = sessions.iter().filter_map(SessionSnapshot::lease);
        let longest = leases.fold(self.lease.max(LEASE_DEFAULT), Duration::max);

        let mut by_session = HashMap::new();
        for session in holders {
            let unregistered = SessionBeatAndLease {
                beat: None,
                lease: longest,
            };
            by_session.insert(session, unregistered);
        }

        for snapshot in sessions {
            let Some(mut lease) = snapshot.lease() else {
                continue;
            };
            // A session that does not report its lease probably has the same lease as this runner.
            if snapshot.lease_ms == 0 {
                lease = lease.max(self.lease);
            }

            let registered = SessionBeatAndLease {
                beat: Some(snapshot.beat),
                lease,
            };
            by_session.insert(snapshot.session.clone(), registered);
        }
        by_session
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::boot_time;
    use hourhand_fleet::samples::session;

    use super::*;

    const LEASE_MS: u64 = 5_000;

    fn id(name: &str) -> SessionId {
        SessionId(name.into())
    }

    /// A session with its beat and lease, in milliseconds; 0 for a lease that is not reported.
    type SessionNameBeatAndLease<'a> = (&'a str, u64, u64);

    struct LostSessionSimulation {
        detector: LostSessionDetector,
        start: BootTime,
    }

    impl LostSessionSimulation {
        fn new(lease_ms: u64) -> Self {
            Self {
                detector: LostSessionDetector::new(Duration::from_millis(lease_ms)),
                start: boot_time(),
            }
        }

        fn check_at(
            &mut self,
            at_ms: u64,
            sessions: &[SessionNameBeatAndLease<'_>],
            holders: &[&str],
        ) -> Vec<SessionId> {
            let now = self.start + Duration::from_millis(at_ms);
            let snapshots = sessions
                .iter()
                .map(|(name, beat, lease_ms)| SessionSnapshot {
                    session: id(name),
                    beat: *beat,
                    lease_ms: *lease_ms,
                    ..session(&[], 0)
                });
            let snapshots: Vec<SessionSnapshot> = snapshots.collect();
            self.detector
                .observe(now, &id("me"), &snapshots, holders.iter().map(|s| id(s)))
        }

        /// Checks at the detector's own pace until sessions are lost. Returns the time and the sessions.
        fn until_lost(
            &mut self,
            sessions: &[SessionNameBeatAndLease<'_>],
            holders: &[&str],
        ) -> (u64, Vec<SessionId>) {
            let mut at_ms = 0;
            loop {
                let lost = self.check_at(at_ms, sessions, holders);
                if !lost.is_empty() {
                    return (at_ms, lost);
                }
                assert!(at_ms < 10_000_000, "no session is ever lost");
                at_ms += self
                    .detector
                    .plan_next_check(FleetIdleOrBusy::HasLeases)
                    .as_millis() as u64;
            }
        }
    }

    #[test]
    fn a_session_is_lost_after_the_whole_of_its_own_lease_without_a_beat() {
        for observer_ms in [1_000, 5_000, 60_000, 3_600_000] {
            for lease_ms in [1_000, 5_000, 60_000, 3_600_000] {
                let (at_ms, lost) = LostSessionSimulation::new(observer_ms)
                    .until_lost(&[("a", 7, lease_ms)], &["a"]);
                assert_eq!(lost, [id("a")]);
                let latest = lease_ms + lease_ms / 6 + 10;
                assert!(
                    (lease_ms..=latest).contains(&at_ms),
                    "{lease_ms} by {observer_ms}: {at_ms}"
                );
            }
        }
    }

    #[test]
    fn a_session_that_does_not_report_its_lease_has_the_longer_one() {
        let (at_ms, _) = LostSessionSimulation::new(1_000).until_lost(&[("unreadable", 7, 0)], &[]);
        assert!(at_ms >= 5_000, "{at_ms}");
        let (at_ms, _) =
            LostSessionSimulation::new(600_000).until_lost(&[("unreadable", 7, 0)], &[]);
        assert!(at_ms >= 600_000, "as long as this one's: {at_ms}");
    }

    #[test]
    fn an_unregistered_holder_gets_the_longest_lease_of_the_fleet() {
        let (at_ms, lost) = LostSessionSimulation::new(1_000).until_lost(&[], &["unregistered"]);
        assert!(
            (5_000..6_000).contains(&at_ms) && lost == [id("unregistered")],
            "{at_ms}"
        );

        let mut simulation = LostSessionSimulation::new(1_000);
        for at_ms in (0..30_000).step_by(160) {
            let lost = simulation.check_at(at_ms, &[("a", at_ms, 30_000)], &["unregistered"]);
            assert_eq!(lost, [], "the others have 30 s");
        }
    }

    #[test]
    fn a_session_stays_alive_while_its_counter_changes_in_either_direction() {
        let mut simulation = LostSessionSimulation::new(LEASE_MS);
        for step in 0..40u64 {
            let beat = if step % 5 == 0 { step } else { step / 5 * 5 };
            assert_eq!(
                simulation.check_at(step * 800, &[("a", beat + 1, LEASE_MS)], &["a"]),
                []
            );
        }
        assert_eq!(
            simulation.check_at(32_800, &[("a", 1, LEASE_MS)], &[]),
            [],
            "a store that lost data is no proof"
        );
    }

    #[test]
    fn an_outage_and_a_gap_restart_the_watch() {
        let mut simulation = LostSessionSimulation::new(LEASE_MS);
        let a = [("a", 7, LEASE_MS)];
        for at_ms in (0..=4_800).step_by(800) {
            simulation.check_at(at_ms, &a, &[]);
        }

        simulation.detector.restart_watches();
        assert_eq!(
            simulation.check_at(5_600, &a, &[]),
            [],
            "the store was away"
        );
        assert_eq!(
            simulation.check_at(13_600, &a, &[]),
            [],
            "this process was stopped, or its machine slept, for 8 s"
        );

        for at_ms in (14_400..18_600).step_by(800) {
            assert_eq!(simulation.check_at(at_ms, &a, &[]), []);
        }
        assert_eq!(simulation.check_at(19_200, &a, &[]), [id("a")]);
    }

    #[test]
    fn over_a_slow_link_a_short_lease_ends_too_and_an_outage_restarts_the_watch() {
        let mut simulation = LostSessionSimulation::new(LEASE_MS);
        let a = [("a", 7, 1_000)];
        let lost_at = (0..20)
            .map(|check| check * 700)
            .find(|at_ms| !simulation.check_at(*at_ms, &a, &["a"]).is_empty());
        assert!(lost_at.is_some_and(|at_ms| at_ms <= 8_000), "{lost_at:?}");
        assert_eq!(
            simulation.check_at(20_000, &a, &["a"]),
            [],
            "no heartbeat could arrive for long"
        );
    }

    #[test]
    fn an_idle_observer_checks_at_the_interval_of_its_own_lease() {
        let mut simulation = LostSessionSimulation::new(LEASE_MS);
        simulation.check_at(0, &[("a", 7, 1_000)], &[]);
        assert_eq!(
            simulation.detector.plan_next_check(FleetIdleOrBusy::Idle),
            Duration::from_secs(1)
        );
        assert_eq!(
            simulation
                .detector
                .plan_next_check(FleetIdleOrBusy::HasLeases),
            heartbeat_interval(Duration::from_secs(1))
        );

        simulation.detector.plan_next_check(FleetIdleOrBusy::Idle);
        assert_eq!(
            simulation.check_at(1_000, &[("a", 7, 1_000)], &[]),
            [id("a")],
            "and still sees who is gone"
        );
    }

    #[test]
    fn a_runner_never_takes_itself_for_lost() {
        let mut simulation = LostSessionSimulation::new(LEASE_MS);
        for at_ms in (0..20_000).step_by(800) {
            assert_eq!(
                simulation.check_at(at_ms, &[("me", 1, LEASE_MS)], &["me"]),
                []
            );
        }
    }
}
