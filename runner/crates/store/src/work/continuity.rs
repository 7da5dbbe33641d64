//! Detects that the store has lost data: by a restart with a truncated log, a failover to a lagging
//! replica, or replacement with a backup or an empty store. No IO.
//!
//! Detection uses three values, and no clock. Only a session's own heartbeats and claims increment
//! its *beat*: if one of them is lost, the beat is lower than the store reported before. If the
//! session itself is lost, the store's identity differs, or its sequence (which each heartbeat
//! increments) has not advanced. Without such proof the runner does nothing, because it would
//! recreate in-flight jobs that may have ended. One case stays undetected: a backup of the same
//! store from before this runner's start, whose sequence other clients have since advanced past the
//! last value seen.

use crate::HeartbeatReply;

/// Compares heartbeat replies with earlier ones, to detect that the store has lost data.
#[derive(Debug, Default)]
pub struct StoreDataLossDetector {
    watermark: StoreWatermark,
    identity: String,
}

/// The highest numbers that the store had reported when a call was sent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct StoreWatermark {
    /// The session's beat; 0 before the first heartbeat.
    pub beat: u64,
    sequence: u64,
}

/// Whether a heartbeat's reply shows a loss of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataLossVerdict {
    /// Nothing that the store reported is lost.
    Intact,
    /// The session is no longer registered: other runners declared it lost, or its entry was
    /// deleted. The store has lost no data.
    Forgotten,
    /// The store has lost data. The text names the evidence.
    RolledBack(&'static str),
}

impl StoreDataLossDetector {
    /// The values reported so far, to compare with the reply to a call that is sent now.
    pub fn watermark(&self) -> StoreWatermark {
        self.watermark
    }

    /// Records the beat that a claim has returned.
    pub fn claimed(&mut self, beat: u64) {
        self.watermark.beat = self.watermark.beat.max(beat);
    }

    /// Sets the identity that the store is expected to have from now on.
    pub fn set_identity(&mut self, identity: &str) {
        identity.clone_into(&mut self.identity);
    }

    /// Checks the reply to a heartbeat. `before` is the watermark from when the heartbeat was sent.
    pub fn check(&mut self, before: StoreWatermark, reply: &HeartbeatReply) -> DataLossVerdict {
        let verdict = self.classify(before, reply);
        if verdict == DataLossVerdict::Intact {
            self.claimed(reply.beat);
            self.watermark.sequence = self.watermark.sequence.max(reply.mark);
        } else {
            self.watermark = StoreWatermark {
                beat: reply.beat,
                sequence: reply.mark,
            };
        }

        if self.identity.is_empty() {
            self.set_identity(&reply.identity);
        }
        verdict
    }

    fn classify(&self, before: StoreWatermark, reply: &HeartbeatReply) -> DataLossVerdict {
        let is_first_heartbeat = before == StoreWatermark::default();
        if is_first_heartbeat {
            return DataLossVerdict::Intact;
        }

        if !self.identity.is_empty() && reply.identity != self.identity {
            return DataLossVerdict::RolledBack("it is another store");
        }
        if reply.mark <= before.sequence {
            return DataLossVerdict::RolledBack("its sequence is lower than it was");
        }

        match reply.beat_before {
            Some(beat) if beat < before.beat => {
                DataLossVerdict::RolledBack("it has lost calls of this runner")
            }
            Some(_) => DataLossVerdict::Intact,
            None => DataLossVerdict::Forgotten,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heartbeat_reply(beat_before: Option<u64>, mark: u64, identity: &str) -> HeartbeatReply {
        HeartbeatReply {
            reports: Default::default(),
            now_us: 0,
            beat: beat_before.map_or(1_000, |beat| beat + 1),
            beat_before,
            mark,
            identity: identity.to_owned(),
            sessions: Vec::new(),
            recalls: Vec::new(),
            next_due_ms: None,
            leased: false,
            lanes: 0,
            schedules_ms: None,
            away: None,
            canaries: 0,
        }
    }

    /// A detector that has seen store `a` at sequence 50, with beat 1,000 and one later claim.
    fn detector() -> StoreDataLossDetector {
        let mut detector = StoreDataLossDetector::default();
        assert_eq!(
            detector.check(StoreWatermark::default(), &heartbeat_reply(None, 50, "a")),
            DataLossVerdict::Intact,
            "the first one"
        );
        detector.claimed(1_001);
        detector
    }

    #[test]
    fn an_intact_store_shows_no_loss_whatever_others_do() {
        let mut detector = detector();
        for mark in [51, 52, 5_000] {
            let watermark = detector.watermark();
            assert_eq!(
                detector.check(watermark, &heartbeat_reply(Some(watermark.beat), mark, "a")),
                DataLossVerdict::Intact
            );
        }

        // Two other calls incremented the beat: one whose reply was lost, and one that was answered
        // in between.
        let watermark = detector.watermark();
        detector.claimed(watermark.beat + 1);
        assert_eq!(
            detector.check(
                watermark,
                &heartbeat_reply(Some(watermark.beat + 3), 5_001, "a")
            ),
            DataLossVerdict::Intact
        );
    }

    #[test]
    fn a_lost_claim_shows_although_no_heartbeat_is_lost() {
        let mut detector = detector();
        let watermark = detector.watermark();
        let verdict = detector.check(watermark, &heartbeat_reply(Some(1_000), 51, "a"));
        assert!(
            matches!(verdict, DataLossVerdict::RolledBack(_)),
            "{verdict:?}"
        );

        let watermark = detector.watermark();
        assert_eq!(
            detector.check(watermark, &heartbeat_reply(Some(1_001), 52, "a")),
            DataLossVerdict::Intact,
            "reported once"
        );
    }

    #[test]
    fn an_emptied_or_older_store_is_detected_despite_other_heartbeats() {
        for (mark, identity) in [(700, ""), (700, "b"), (50, "a"), (3, "a")] {
            let mut detector = detector();
            let watermark = detector.watermark();
            let verdict = detector.check(watermark, &heartbeat_reply(None, mark, identity));
            assert!(
                matches!(verdict, DataLossVerdict::RolledBack(_)),
                "{mark} of {identity:?}: {verdict:?}"
            );
        }
    }

    #[test]
    fn a_session_that_others_ended_is_no_loss() {
        let mut detector = detector();
        let watermark = detector.watermark();
        assert_eq!(
            detector.check(watermark, &heartbeat_reply(None, 51, "a")),
            DataLossVerdict::Forgotten
        );

        let watermark = detector.watermark();
        assert_eq!(watermark.beat, 1_000, "it starts again");
        assert_eq!(
            detector.check(watermark, &heartbeat_reply(Some(1_000), 52, "a")),
            DataLossVerdict::Intact
        );
    }

    #[test]
    fn a_store_that_gets_its_name_later_is_the_same() {
        let mut detector = StoreDataLossDetector::default();
        detector.check(StoreWatermark::default(), &heartbeat_reply(None, 1, ""));
        let watermark = detector.watermark();
        assert_eq!(
            detector.check(watermark, &heartbeat_reply(Some(1_000), 2, "a")),
            DataLossVerdict::Intact
        );
    }
}
