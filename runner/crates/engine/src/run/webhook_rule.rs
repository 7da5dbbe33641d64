//! Decides whether a webhook's request uses an attempt. No IO.
//!
//! A request is free only if the function can't have started. A failure that can mean either is free too, but makes the
//! job a suspect: its next request follows a probe, and counts if that probe was good.

use std::time::Duration;

use hourhand_core::job::hidden::MAY_HAVE_RUN_NOTE;
use hourhand_core::outcome::HistoryEvent;
use hourhand_sandbox::Delivery;

/// The start of the note of a suspect that has not started.
pub(super) const AWAITS_PROBE_NOTE: &str = "waits for a probe: ";
/// A job snoozes for this time after its first free failure, and then for twice as long each time.
const SNOOZE_FIRST: Duration = Duration::from_secs(1);
const SNOOZE_MAX: Duration = Duration::from_secs(60);
/// From this many lone refusals on, a job steps aside each time their number has doubled.
const REFUSALS_MIN: u32 = 8;

/// What the end of a request means for its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The run counts as it has ended.
    Counts,
    /// The job has not started, and keeps its place.
    KeepsPlace,
    /// The job uses no attempt, and lets other jobs pass. The note of its snooze begins with this text.
    Snoozes(&'static str),
}

/// The facts that the verdict depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ended {
    pub(super) delivery: Delivery,
    pub(super) requires_outcome: bool,
    pub(super) follows_good_probe: bool,
    /// How often in a row the receiver was busy although it had no request of this runner.
    pub(super) lone_refusals: u32,
}

impl Ended {
    pub(super) fn verdict(self) -> Verdict {
        // A receiver that refuses only one job must not stop the others. But each snooze hides a start delay.
        let may_block_others =
            self.lone_refusals >= REFUSALS_MIN && self.lone_refusals.is_power_of_two();

        match self.delivery {
            Delivery::Answered | Delivery::Strained | Delivery::TimedOut => Verdict::Counts,
            Delivery::Busy if may_block_others => Verdict::Snoozes(""),
            Delivery::Busy | Delivery::Unsent => Verdict::KeepsPlace,
            Delivery::Unavailable => Verdict::Snoozes(""),
            _ if self.follows_good_probe || !self.requires_outcome => Verdict::Counts,
            Delivery::Unmarked(300..=499 | 503) => Verdict::Snoozes(AWAITS_PROBE_NOTE),
            Delivery::Unmarked(_) | Delivery::Dropped => Verdict::Snoozes(MAY_HAVE_RUN_NOTE),
        }
    }
}

/// A job's free failures, as its history has them. An operator's retry and the function's own snooze clear them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FreeFailures {
    count: u32,
    pub(super) is_suspect: bool,
}

impl FreeFailures {
    pub(super) fn of(history: &[HistoryEvent]) -> Self {
        let mut failures = Self::default();
        for event in history {
            match (event.event.as_str(), &event.message) {
                ("requeued", _) | ("snoozed", None) => failures = Self::default(),
                ("snoozed", Some(note)) => {
                    failures.count += 1;
                    failures.is_suspect |=
                        note.starts_with(MAY_HAVE_RUN_NOTE) || note.starts_with(AWAITS_PROBE_NOTE);
                }
                _ => {}
            }
        }
        failures
    }

    pub(super) fn next_snooze(self) -> Duration {
        let factor = 2_u32.saturating_pow(self.count);
        SNOOZE_FIRST.saturating_mul(factor).min(SNOOZE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use Delivery::{Answered, Busy, Dropped, Strained, TimedOut, Unavailable, Unmarked, Unsent};
    use Verdict::{Counts, KeepsPlace, Snoozes};

    use super::*;

    fn ended(delivery: Delivery) -> Ended {
        Ended {
            delivery,
            requires_outcome: true,
            follows_good_probe: false,
            lone_refusals: 0,
        }
    }

    #[test]
    fn only_a_failure_that_can_mean_either_depends_on_the_probe() {
        for (delivery, at_first, after_good_probe) in [
            (Answered, Counts, Counts),
            (Strained, Counts, Counts),
            (TimedOut, Counts, Counts),
            (Unsent, KeepsPlace, KeepsPlace),
            (Busy, KeepsPlace, KeepsPlace),
            (Unavailable, Snoozes(""), Snoozes("")),
            (Unmarked(404), Snoozes(AWAITS_PROBE_NOTE), Counts),
            (Unmarked(503), Snoozes(AWAITS_PROBE_NOTE), Counts),
            (Unmarked(200), Snoozes(MAY_HAVE_RUN_NOTE), Counts),
            (Unmarked(502), Snoozes(MAY_HAVE_RUN_NOTE), Counts),
            (Dropped, Snoozes(MAY_HAVE_RUN_NOTE), Counts),
        ] {
            let probed = Ended {
                follows_good_probe: true,
                ..ended(delivery)
            };
            assert_eq!(ended(delivery).verdict(), at_first, "{delivery:?}");
            assert_eq!(probed.verdict(), after_good_probe, "{delivery:?}");
        }
    }

    #[test]
    fn a_dropped_connection_counts_without_require_outcome() {
        let dropped = Ended {
            requires_outcome: false,
            ..ended(Dropped)
        };
        assert_eq!(dropped.verdict(), Counts);
    }

    #[test]
    fn a_job_that_is_refused_alone_steps_aside_ever_more_rarely() {
        let steps_aside = |lone_refusals: &u32| {
            let refused = Ended {
                lone_refusals: *lone_refusals,
                ..ended(Busy)
            };
            refused.verdict() != KeepsPlace
        };
        assert_eq!(
            Vec::from_iter((0..100).filter(steps_aside)),
            [8, 16, 32, 64]
        );
    }

    #[test]
    fn a_job_stays_a_suspect_until_it_is_requeued_or_snoozes_itself() {
        let event = |(word, message): &(&str, Option<&str>)| HistoryEvent {
            at_us: 0,
            event: (*word).to_owned(),
            attempt: 1,
            runner: None,
            handler: None,
            reason: None,
            message: message.map(str::to_owned),
        };
        let dropped = ("snoozed", Some("may have run: POST"));
        let page = ("snoozed", Some("waits for a probe: POST"));
        let unavailable = ("snoozed", Some("POST: may have run: "));

        for (events, is_suspect, snooze_s) in [
            (vec![], false, 1),
            (vec![unavailable], false, 2),
            (vec![page, unavailable], true, 4),
            (vec![dropped, ("retry", Some("POST"))], true, 2),
            (vec![dropped; 40], true, 60),
            (vec![dropped, ("snoozed", None)], false, 1),
            (vec![dropped, ("requeued", Some("by ada"))], false, 1),
        ] {
            let failures = FreeFailures::of(&Vec::from_iter(events.iter().map(event)));
            assert_eq!(failures.is_suspect, is_suspect, "{events:?}");
            assert_eq!(failures.next_snooze().as_secs(), snooze_s, "{events:?}");
        }
    }
}
