//! How long the other runners keep finished jobs. Of all runners that serve a kind, the one with the longest limit decides.

use std::collections::BTreeMap;
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_store::{KindRetention, Lane, SessionId, SessionSnapshot};
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::{AnsweredHeartbeat, HeartbeatListener};

/// How long the limits of a runner still count when it has gone, so that its restart deletes nothing.
const REMEMBERED_MS: u64 = 30_000;

/// The limits of one runner, or of several with the same kinds and settings.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RunnerLimits {
    /// All when empty.
    queues: Vec<Name>,
    by_kind: BTreeMap<Name, KindRetention>,
}

impl RunnerLimits {
    fn of(&self, lane: &Lane) -> Option<KindRetention> {
        if !self.queues.is_empty() && !self.queues.contains(&lane.queue) {
            return None;
        }

        // A pattern is a kind that ends with a dot.
        let kind = lane.served_kind();
        let text = kind.as_str();
        let by_pattern = || {
            let mut patterns = text
                .rmatch_indices('.')
                .flat_map(|(dot, _)| Name::new(&text[..=dot]));
            patterns.find_map(|pattern| self.by_kind.get(&pattern))
        };
        self.by_kind.get(&*kind).or_else(by_pattern).copied()
    }
}

/// The limits of the other runners at one heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PeerLimits(Vec<RunnerLimits>);

impl PeerLimits {
    /// `own`, raised to the limits of each runner that serves the lane.
    pub(crate) fn longest(&self, lane: &Lane, own: KindRetention) -> KindRetention {
        let serving = self.0.iter().filter_map(|runner| runner.of(lane));
        serving.fold(own, KindRetention::longest)
    }
}

#[derive(Debug, Default)]
pub(crate) struct PeerRetentionTracker {
    /// Each with the last time at which a runner had them, on the store's clock.
    seen: Mutex<Vec<(RunnerLimits, u64)>>,
    current: Mutex<Option<Arc<PeerLimits>>>,
}

impl PeerRetentionTracker {
    /// `None` until the store has answered a heartbeat.
    pub(crate) fn limits(&self) -> Option<Arc<PeerLimits>> {
        self.current.lock().clone()
    }

    fn record(
        &self,
        own: &SessionId,
        sessions: &[SessionSnapshot],
        reports: &PeerReports,
        now_ms: u64,
    ) {
        let mut seen = self.seen.lock();
        let mut is_any_loading = false;
        for snapshot in sessions.iter().filter(|other| other.session != *own) {
            let (Some(info), Some(report)) = (&snapshot.info, reports.get(&snapshot.session))
            else {
                continue;
            };
            is_any_loading |= info.loading;

            let kinds = info.kinds.iter().cloned().enumerate();
            let limits = RunnerLimits {
                queues: info.queues.clone(),
                by_kind: kinds
                    .map(|(index, kind)| (kind, report.retention.of_kind(index)))
                    .collect(),
            };
            match seen.iter_mut().find(|(known, _)| *known == limits) {
                Some((_, seen_ms)) => *seen_ms = now_ms,
                None => seen.push((limits, now_ms)),
            }
        }

        // A runner that is loading doesn't know all of its kinds yet.
        if !is_any_loading {
            seen.retain(|(_, seen_ms)| now_ms < seen_ms + REMEMBERED_MS);
        }
        let limits = seen.iter().map(|(limits, _)| limits.clone()).collect();
        *self.current.lock() = Some(Arc::new(PeerLimits(limits)));
    }
}

impl HeartbeatListener for PeerRetentionTracker {
    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        let sessions = &heartbeat.reply.sessions;
        self.record(
            heartbeat.session,
            sessions,
            heartbeat.peers,
            heartbeat.now_ms,
        );
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::peer_reports::PeerReport;
    use hourhand_fleet::retention_report::ReportedRetention;
    use hourhand_fleet::samples::{name, session};
    use hourhand_store::Retention;

    use super::*;

    fn keeping(count: u64) -> KindRetention {
        KindRetention {
            finished: Retention {
                count: Some(count),
                ..Retention::FINISHED
            },
            ..KindRetention::default()
        }
    }

    fn reports_of(peer: &SessionSnapshot, counts: &[u64]) -> PeerReports {
        let report = PeerReport {
            retention: ReportedRetention::new(counts.iter().copied().map(keeping)),
            ..PeerReport::default()
        };
        [(peer.session.clone(), report)].into()
    }

    /// The count that is in force for a runner whose own is 10.
    fn count_in_force(tracker: &PeerRetentionTracker, queue: &str, kind: &str) -> Option<u64> {
        let lane = Lane {
            queue: name(queue),
            kind: name(kind),
        };
        let limits = tracker.limits().expect("a heartbeat");
        limits.longest(&lane, keeping(10)).finished.count
    }

    #[test]
    fn only_the_runners_that_serve_a_lane_raise_its_limits() {
        let mut peer = session(&["few", "hook.", "many", "usual"], 0);
        peer.info.as_mut().expect("info").queues = vec![name("shop")];
        let reports = reports_of(&peer, &[5, 70, 500, 10_000]);
        let tracker = PeerRetentionTracker::default();
        assert_eq!(tracker.limits(), None);

        tracker.record(&SessionId("own".into()), &[peer], &reports, 0);
        for (queue, kind, count) in [
            ("shop", "few", 10),
            ("shop", "many", 500),
            ("shop", "many.-", 500),
            ("shop", "usual", 10_000),
            ("shop", "hook.paid", 70),
            ("shop", "other", 10),
            ("mail", "many", 10),
        ] {
            assert_eq!(
                count_in_force(&tracker, queue, kind),
                Some(count),
                "{queue} {kind}"
            );
        }
    }

    #[test]
    fn the_limits_of_a_runner_outlast_its_restart() {
        let own = SessionId("own".into());
        let peer = session(&["pay"], 0);
        let tracker = PeerRetentionTracker::default();
        tracker.record(
            &own,
            std::slice::from_ref(&peer),
            &reports_of(&peer, &[500]),
            0,
        );

        tracker.record(&own, &[], &PeerReports::new(), REMEMBERED_MS - 1);
        assert_eq!(count_in_force(&tracker, "pay", "pay"), Some(500));

        let mut loading = session(&[], 0);
        loading.info.as_mut().expect("info").loading = true;
        let reports = reports_of(&loading, &[]);
        tracker.record(&own, &[loading], &reports, 10 * REMEMBERED_MS);
        assert_eq!(count_in_force(&tracker, "pay", "pay"), Some(500));

        tracker.record(&own, &[], &PeerReports::new(), 10 * REMEMBERED_MS);
        assert_eq!(count_in_force(&tracker, "pay", "pay"), Some(10));
    }
}
