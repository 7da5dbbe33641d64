//! Decides whether a webhook's request uses an attempt. No IO.
//!
//! A request is *free* (uses no attempt) only if the function can't have started. An ambiguous
//! failure is free too, but leaves a note in the job's history. The job's next request then follows
//! a probe, and counts if that probe was good.

use std::time::Duration;

use hourhand_core::job::notes::MAY_HAVE_RUN_NOTE;
use hourhand_core::outcome::HistoryEvent;
use hourhand_sandbox::Delivery;

use crate::shared::origins::Turn;

/// The note of a job that snoozes because another job holds [`Turn::Long`].
pub(super) const NO_TURN_NOTE: &str = "waits for another job that may have crashed the receiver";
/// A job snoozes for this time after its first free failure, and then for twice as long each time.
const SNOOZE_FIRST: Duration = Duration::from_secs(1);
const SNOOZE_MAX: Duration = Duration::from_secs(60);
/// `stats` names a job after this number of failures that used no attempt.
const FAILURES_REPORTED: u32 = 5;

/// What the end of a request means for its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The run counts as it has ended.
    Counts,
    /// The job has not started, and keeps its position in the queue.
    KeepsPlace,
    /// The job has not started, and lets other jobs pass.
    StepsAside,
    /// The job may have started, and uses no attempt.
    MayHaveRun,
    /// The job may have started again, and uses an attempt.
    MayHaveRunAgain,
}

pub(super) fn verdict(delivery: Delivery, is_repeat_after_good_probe: bool) -> Verdict {
    match delivery {
        Delivery::Answered | Delivery::Strained | Delivery::TimedOut | Delivery::Dropped => {
            Verdict::Counts
        }
        Delivery::Busy | Delivery::Unsent => Verdict::KeepsPlace,
        Delivery::TurnedAway => Verdict::StepsAside,
        Delivery::Unknown if is_repeat_after_good_probe => Verdict::MayHaveRunAgain,
        Delivery::Unknown => Verdict::MayHaveRun,
    }
}

/// A job's failures since the receiver's last answer for it, or since an operator's retry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EarlierFailures {
    /// The failures that used no attempt.
    free: u32,
    /// `Some` if the job may have run.
    pub(super) turn: Option<Turn>,
    /// The rejected requests since the last request that may have started the function.
    pub(super) turned_away: u32,
}

impl EarlierFailures {
    pub(super) fn of(history: &[HistoryEvent]) -> Self {
        let mut failures = Self::default();
        for event in history {
            let note = event.message.as_deref();
            let may_have_run = note.is_some_and(|note| note.starts_with(MAY_HAVE_RUN_NOTE));
            if may_have_run {
                failures.turned_away = 0;
            }

            match event.event.as_str() {
                "retry" if may_have_run => failures.turn = Some(Turn::Long),
                "snoozed" if may_have_run => {
                    failures.free += 1;
                    failures.turn.get_or_insert(Turn::Short);
                }
                "snoozed" if note.is_some() => {
                    failures.free += 1;
                    failures.turned_away += u32::from(note != Some(NO_TURN_NOTE));
                }
                "retry" | "snoozed" | "requeued" => failures = Self::default(),
                _ => {}
            }
        }
        failures
    }

    pub(super) fn are_many(self) -> bool {
        self.free >= FAILURES_REPORTED
    }

    pub(super) fn next_snooze(self) -> Duration {
        let factor = 2_u32.saturating_pow(self.free);
        SNOOZE_FIRST.saturating_mul(factor).min(SNOOZE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use Verdict::{Counts, KeepsPlace, MayHaveRun, MayHaveRunAgain, StepsAside};

    use super::*;

    #[test]
    fn only_a_failure_that_can_mean_either_depends_on_the_probe() {
        for (delivery, at_first, confirmed) in [
            (Delivery::Answered, Counts, Counts),
            (Delivery::Strained, Counts, Counts),
            (Delivery::TimedOut, Counts, Counts),
            (Delivery::Dropped, Counts, Counts),
            (Delivery::Unsent, KeepsPlace, KeepsPlace),
            (Delivery::Busy, KeepsPlace, KeepsPlace),
            (Delivery::TurnedAway, StepsAside, StepsAside),
            (Delivery::Unknown, MayHaveRun, MayHaveRunAgain),
        ] {
            assert_eq!(verdict(delivery, false), at_first, "{delivery:?}");
            assert_eq!(verdict(delivery, true), confirmed, "{delivery:?}");
        }
    }

    #[test]
    fn a_job_needs_a_probe_until_it_gets_an_answer_or_is_requeued() {
        let event = |(word, message): &(&str, Option<&str>)| HistoryEvent {
            at_us: 0,
            event: (*word).to_owned(),
            attempt: 1,
            runner: None,
            handler: None,
            reason: None,
            message: message.map(str::to_owned),
        };
        let free = ("snoozed", Some("may have run: POST"));
        let counted = ("retry", Some("may have run: POST"));
        let turned_away = ("snoozed", Some("POST: may have run: "));

        for (events, turn, snooze_s) in [
            (vec![], None, 1),
            (vec![turned_away], None, 2),
            (vec![free, turned_away], Some(Turn::Short), 4),
            (vec![turned_away, free], Some(Turn::Short), 4),
            (
                vec![counted, ("snoozed", Some(NO_TURN_NOTE))],
                Some(Turn::Long),
                2,
            ),
            (vec![free; 40], Some(Turn::Short), 60),
            (vec![free, counted, free], Some(Turn::Long), 4),
            (vec![free, ("retry", Some("POST"))], None, 1),
            (vec![free, ("snoozed", None)], None, 1),
            (vec![free, ("requeued", Some("by ada"))], None, 1),
        ] {
            let failures = EarlierFailures::of(&Vec::from_iter(events.iter().map(event)));
            assert_eq!(failures.turn, turn, "{events:?}");
            assert_eq!(
                failures.turned_away > 0,
                events.last() == Some(&turned_away)
            );
            assert_eq!(failures.next_snooze().as_secs(), snooze_s, "{events:?}");
        }
    }
}
