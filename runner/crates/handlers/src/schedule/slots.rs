//! Plans which slots of a schedule get a job, and when a runner must update the schedule next.

use hourhand_core::names::Name;
use hourhand_store::Away;
use hourhand_store::records::schedules::AWAY_MS;

use super::{Overlap, Record, Schedule, Spent, Times};

#[cfg(test)]
mod tests;

/// Jobs are enqueued this many milliseconds ahead of their slots.
pub(super) const AHEAD_MS: u64 = 10_000;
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
    /// See [`Record::spent`].
    pub(super) spent: Spent,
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

pub(super) fn plan(record: &Record, name: &Name, times: &Times, now_ms: u64, away: Option<Away>) -> Plan {
    let Record { schedule, settled_ms, .. } = record;
    let kept = away.map(|away| (away, made_up(schedule, times, away)));
    let is_missed = |slot: &u64| {
        let is_in =
            |(away, made_up): &(Away, Vec<u64>)| is_left_out(times, *slot, *away, || made_up.contains(slot));
        // An operator may have moved the job to a time after the runners were back.
        kept.as_ref().is_some_and(is_in) && record.followed.moved_to(*slot).is_none()
    };
    let surplus = record.surplus(name, now_ms);
    let (withdrawn, mut waiting): (Vec<u64>, Vec<u64>) =
        record.waiting.iter().partition(|slot| is_missed(slot) || surplus.contains(slot));
    let spent = spent(record, now_ms, kept.as_ref());
    if record.paused {
        return Plan { withdrawn, slots: Vec::new(), waiting, settled_ms: now_ms, wake_ms: None, spent };
    }
    let mut slots = passed(record, times, now_ms, kept.as_ref());
    slots.retain(|slot| !record.spent.has(*slot));
    waiting.extend(&slots);

    let mut last = now_ms.max(*settled_ms);
    let mut next = record.slot_after(times, last);
    let mut ahead = waiting.iter().any(|slot| record.is_to_come(*slot, now_ms));
    while let Some(slot) = next.filter(|slot| !ahead || *slot <= now_ms + AHEAD_MS) {
        slots.push(slot);
        waiting.push(slot);
        (last, ahead) = (slot, true);
        next = record.slot_after(times, slot);
    }
    // Stop tracking jobs that have been due for a while: they have started, or wait for a reason such as a paused queue.
    let contenders = record.contenders(name, now_ms);
    let may_contend =
        |slot: &u64| schedule.overlap == Overlap::Skip && slots.contains(slot) || contenders.contains(slot);
    waiting.retain(|slot| *slot + schedule.jitter_ms + AHEAD_MS > now_ms || may_contend(slot));
    waiting.sort_unstable();
    waiting.drain(..waiting.len().saturating_sub(WAITING_MAX));
    let wake_ms = ahead.then(|| next.map_or(last, |next| last.min(next - SPARE_MS)));
    Plan { withdrawn, slots, waiting, settled_ms: last, wake_ms, spent }
}

/// The record's spent times, and those since its last update. Missed slots are not spent: the clock may have jumped over
/// them, and be set back.
fn spent(record: &Record, now_ms: u64, kept: Option<&(Away, Vec<u64>)>) -> Spent {
    let mut spent = record.spent.clone();
    let mut from_ms = record.looked_ms + 1;
    if let Some((away, made_up)) = kept {
        // Gaps that lie close together count as one, so slots may have run in it: those that the last update enqueued.
        spent.add(from_ms, away.from_ms.max(record.looked_ms + AHEAD_MS).min(now_ms));
        from_ms = from_ms.max(made_up.last().copied().unwrap_or(away.to_ms + 1));
    }
    spent.add(from_ms, now_ms);
    spent.forget_old(now_ms);
    spent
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
