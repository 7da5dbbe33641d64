//! Plans which slots of a schedule get a job, and when a runner must update the schedule next.

use hourhand_store::Away;
use hourhand_store::records::schedules::AWAY_MS;

use super::{Record, Schedule, Times};

#[cfg(test)]
mod tests;

/// Jobs are enqueued this many milliseconds ahead of their slots.
const AHEAD_MS: u64 = 10_000;
/// If slots are closer together than this, in milliseconds, a runner updates the schedule this long before its first slot without a job.
const SPARE_MS: u64 = 5_000;
/// Most slots to catch up on if a schedule was not updated although runners were alive.
const LATE_MAX: usize = 100;

/// Most waiting slots that a record tracks. With jitter, more jobs than this may be waiting.
const WAITING_MAX: usize = 1_000;

/// What is to be done for a schedule now. Slots are in milliseconds since 1970.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// Slots whose jobs are withdrawn, unless they have started.
    pub(super) withdrawn: Vec<u64>,
    /// Slots that get their job.
    pub(super) slots: Vec<u64>,
    /// Slots whose jobs may be waiting afterwards.
    pub(super) waiting: Vec<u64>,
    /// See [`Record::settled_ms`].
    pub(super) settled_ms: u64,
    /// When to update the schedule next. `None` if it is paused or has no more slots.
    pub(super) wake_ms: Option<u64>,
}

/// The period in which no runner updated a schedule that was due for an update at `wake_ms`. It can be longer than `away`, the
/// last period without any runner, because the live runners may not have handled schedules.
pub fn unseen(wake_ms: Option<u64>, now_ms: u64, away: Option<Away>) -> Option<Away> {
    let Some(wake_ms) = wake_ms.filter(|wake| wake + AWAY_MS < now_ms) else { return away };
    let before = away.filter(|away| away.to_ms >= wake_ms);
    // Subtract 1 ms, so that the period includes the slot at its start.
    let from_ms = before.map_or(wake_ms, |away| away.from_ms.min(wake_ms)).saturating_sub(1);
    Some(Away { from_ms, to_ms: now_ms })
}

/// The slots of a period without runners that are caught up on: the last ones, newest first.
fn made_up(schedule: &Schedule, times: &Times, away: Away) -> Vec<u64> {
    let mut slots = Vec::new();
    let mut at = schedule.until_ms.map_or(away.to_ms, |until| until.min(away.to_ms));
    while slots.len() < schedule.missed.most() {
        let Some(slot) = times.until(at).filter(|slot| *slot > away.from_ms) else { break };
        slots.push(slot);
        at = slot - 1;
    }
    slots
}

fn passed_in(away: Away, slot: u64) -> bool {
    away.from_ms < slot && slot <= away.to_ms
}

/// Whether a slot's job is skipped, because no runner was alive at its time and the slot is not caught up on.
pub fn is_missed(schedule: &Schedule, times: &Times, slot: u64, away: Away) -> bool {
    is_left_out(times, slot, away, || made_up(schedule, times, away).contains(&slot))
}

/// Whether a slot was missed and is not caught up on. A slot from before a change of the schedule's times is never skipped.
fn is_left_out(times: &Times, slot: u64, away: Away, is_made_up: impl Fn() -> bool) -> bool {
    passed_in(away, slot) && times.until(slot) == Some(slot) && !is_made_up()
}

pub(super) fn plan(record: &Record, times: &Times, now_ms: u64, away: Option<Away>) -> Plan {
    let Record { schedule, settled_ms, .. } = record;
    let kept = away.map(|away| (away, made_up(schedule, times, away)));
    let left_out = |slot: &u64| {
        kept.as_ref()
            .is_some_and(|(away, made_up)| is_left_out(times, *slot, *away, || made_up.contains(slot)))
    };
    let (withdrawn, mut waiting): (Vec<u64>, Vec<u64>) =
        record.waiting.iter().partition(|slot| left_out(slot));
    if record.paused {
        return Plan { withdrawn, slots: Vec::new(), waiting, settled_ms: now_ms, wake_ms: None };
    }
    let mut slots = passed(record, times, now_ms, kept.as_ref());
    waiting.extend(&slots);

    let mut last = now_ms.max(*settled_ms);
    let mut next = schedule.slot_after(times, last);
    let mut ahead = waiting.iter().any(|slot| *slot > now_ms);
    while let Some(slot) = next.filter(|slot| !ahead || *slot <= now_ms + AHEAD_MS) {
        slots.push(slot);
        waiting.push(slot);
        (last, ahead) = (slot, true);
        next = schedule.slot_after(times, slot);
    }
    // Stop tracking jobs that have been due for a while: they have started, or wait for a reason such as a paused queue.
    waiting.retain(|slot| *slot + schedule.jitter_ms + AHEAD_MS > now_ms);
    waiting.drain(..waiting.len().saturating_sub(WAITING_MAX));
    let wake_ms = ahead.then(|| next.map_or(last, |next| last.min(next - SPARE_MS)));
    Plan { withdrawn, slots, waiting, settled_ms: last, wake_ms }
}

/// The slots until now that have no job yet and still get one, in order.
fn passed(record: &Record, times: &Times, now_ms: u64, kept: Option<&(Away, Vec<u64>)>) -> Vec<u64> {
    let mut slots = Vec::new();
    let mut at = record.schedule.until_ms.map_or(now_ms, |until| until.min(now_ms));
    while let Some(slot) = times.until(at).filter(|slot| *slot > record.settled_ms && slots.len() < LATE_MAX)
    {
        match kept.filter(|(away, _)| passed_in(*away, slot)) {
            Some((away, made_up)) => {
                slots.extend(made_up.iter().filter(|slot| **slot > record.settled_ms));
                at = away.from_ms;
            }
            None => {
                slots.push(slot);
                at = slot - 1;
            }
        }
    }
    slots.reverse();
    slots
}
