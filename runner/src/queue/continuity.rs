//! Whether the store has lost data: a restart with a log that was cut off, a fail-over to a replica that was
//! behind, a backup or an empty store in its place. Pure.
//!
//! Three numbers prove it, and no clock. Only a session's own heartbeats and claims count up its *beat*: if
//! any of them is lost, the beat is lower than the store reported before. If the session itself is lost, the
//! store has another name, or its sequence, of which each heartbeat takes a number, is not higher. A loss
//! that shows in none of them is not acted on: the jobs in flight would be made again although they may have
//! ended. That leaves one case: a backup of the same store from before this runner's start, of which others
//! have since taken more numbers than it lacks.

use crate::queue::Pulse;

#[derive(Debug, Default)]
pub(crate) struct RollbackDetector {
    seen: Watermark,
    identity: String,
}

/// The highest numbers that the store had reported when a call was sent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Watermark {
    /// The session's beat; 0 before the first heartbeat.
    pub(crate) beat: u64,
    sequence: u64,
}

/// What a heartbeat shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Continuity {
    /// Nothing that the store reported is lost.
    Intact,
    /// The session is not registered any more: others took it for lost, or its entry was deleted. The store
    /// has lost nothing.
    Forgotten,
    /// The store has lost data; the proof.
    RolledBack(&'static str),
}

impl RollbackDetector {
    /// What a call that is sent now may rely on.
    pub(crate) fn watermark(&self) -> Watermark {
        self.seen
    }

    /// A claim has reported the session's beat.
    pub(crate) fn claimed(&mut self, beat: u64) {
        self.seen.beat = self.seen.beat.max(beat);
    }

    /// The store has this name from now on.
    pub(crate) fn set_identity(&mut self, identity: &str) {
        identity.clone_into(&mut self.identity);
    }

    /// Takes in the answer to a heartbeat that was sent when `before` was known.
    pub(crate) fn check(&mut self, before: Watermark, pulse: &Pulse) -> Continuity {
        let continuity = self.judge(before, pulse);
        if continuity == Continuity::Intact {
            self.claimed(pulse.beat);
            self.seen.sequence = self.seen.sequence.max(pulse.mark);
        } else {
            self.seen = Watermark { beat: pulse.beat, sequence: pulse.mark };
        }
        if self.identity.is_empty() {
            self.set_identity(&pulse.identity);
        }
        continuity
    }

    fn judge(&self, before: Watermark, pulse: &Pulse) -> Continuity {
        if before == Watermark::default() {
            return Continuity::Intact;
        }
        if !self.identity.is_empty() && pulse.identity != self.identity {
            return Continuity::RolledBack("it is another store");
        }
        if pulse.mark <= before.sequence {
            return Continuity::RolledBack("its sequence is lower than it was");
        }
        match pulse.beat_before {
            Some(beat) if beat < before.beat => Continuity::RolledBack("it has lost calls of this runner"),
            Some(_) => Continuity::Intact,
            None => Continuity::Forgotten,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pulse(beat_before: Option<u64>, mark: u64, identity: &str) -> Pulse {
        Pulse {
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

    /// A detector that has seen beat 1,000, and a claim after it, at the number 50 of store `a`.
    fn detector() -> RollbackDetector {
        let mut detector = RollbackDetector::default();
        assert_eq!(
            detector.check(Watermark::default(), &pulse(None, 50, "a")),
            Continuity::Intact,
            "the first one"
        );
        detector.claimed(1_001);
        detector
    }

    #[test]
    fn an_intact_store_shows_no_loss_whatever_others_do() {
        let mut detector = detector();
        for mark in [51, 52, 5_000] {
            let seen = detector.watermark();
            assert_eq!(detector.check(seen, &pulse(Some(seen.beat), mark, "a")), Continuity::Intact);
        }
        // A call of which the reply was lost has counted, and one that was answered in between.
        let seen = detector.watermark();
        detector.claimed(seen.beat + 1);
        assert_eq!(detector.check(seen, &pulse(Some(seen.beat + 3), 5_001, "a")), Continuity::Intact);
    }

    #[test]
    fn a_lost_claim_shows_although_no_heartbeat_is_lost() {
        let mut detector = detector();
        let seen = detector.watermark();
        let continuity = detector.check(seen, &pulse(Some(1_000), 51, "a"));
        assert!(matches!(continuity, Continuity::RolledBack(_)), "{continuity:?}");
        let seen = detector.watermark();
        assert_eq!(detector.check(seen, &pulse(Some(1_001), 52, "a")), Continuity::Intact, "reported once");
    }

    #[test]
    fn an_emptied_store_and_an_older_one_show_although_others_have_beaten_meanwhile() {
        for (mark, identity) in [(700, ""), (700, "b"), (50, "a"), (3, "a")] {
            let mut detector = detector();
            let seen = detector.watermark();
            let continuity = detector.check(seen, &pulse(None, mark, identity));
            assert!(
                matches!(continuity, Continuity::RolledBack(_)),
                "{mark} of {identity:?}: {continuity:?}"
            );
        }
    }

    #[test]
    fn a_session_that_others_ended_is_no_loss() {
        let mut detector = detector();
        let seen = detector.watermark();
        assert_eq!(detector.check(seen, &pulse(None, 51, "a")), Continuity::Forgotten);
        let seen = detector.watermark();
        assert_eq!(seen.beat, 1_000, "it starts again");
        assert_eq!(detector.check(seen, &pulse(Some(1_000), 52, "a")), Continuity::Intact);
    }

    #[test]
    fn a_store_that_gets_its_name_later_is_the_same() {
        let mut detector = RollbackDetector::default();
        detector.check(Watermark::default(), &pulse(None, 1, ""));
        let seen = detector.watermark();
        assert_eq!(detector.check(seen, &pulse(Some(1_000), 2, "a")), Continuity::Intact);
    }
}
