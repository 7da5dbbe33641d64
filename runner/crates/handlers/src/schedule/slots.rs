//! Plans which slots of a schedule get a job, and when a runner must update the schedule next.

use hourhand_core::names::Name;
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::{Away, StoredSchedule};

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
    let Some(wake_ms) = wake_ms.filter(|wake| wake + AWAY_MS < now_ms) else {
        return away;
    };
    let before = away.filter(|away| away.to_ms >= wake_ms);
    // Subtract 1 ms, so that the period includes the slot at its start.
    let from_ms = before
        .map_or(wake_ms, |away| away.from_ms.min(wake_ms))
        .saturating_sub(1);
    Some(Away {
        from_ms,
        to_ms: now_ms,
    })
}

/// The slots until a time, newest first.
fn slots_until(schedule: &Schedule, times: &Times, ms: u64) -> impl Iterator<Item = u64> {
    let last = times.until(schedule.until_ms.map_or(ms, |until| until.min(ms)));
    std::iter::successors(last, |slot| times.until(slot.checked_sub(1)?))
}

/// The slots that fell due in a period without runners and are caught up on: the last ones, newest first.
fn made_up(schedule: &Schedule, name: &Name, times: &Times, away: Away) -> Vec<u64> {
    let near = slots_until(schedule, times, away.to_ms)
        .take_while(|slot| slot + schedule.jitter_ms > away.from_ms);
    let missed = near
        .take(WAITING_MAX)
        .filter(|slot| passed_in(away, schedule.due_ms(name, *slot)));
    missed.take(schedule.missed.most()).collect()
}

fn passed_in(away: Away, ms: u64) -> bool {
    away.from_ms < ms && ms <= away.to_ms
}

impl Record {
    /// Those of `slots` that fell due without a runner and are not caught up on. A slot from before a change of the schedule's
    /// times is never missed.
    pub fn missed(&self, stored: &StoredSchedule, slots: &[u64], away: Away) -> Vec<u64> {
        // A runner that was gone again before it updated the schedule has not ended the outage.
        let away = unseen(stored.wake_ms, away.to_ms, Some(away)).unwrap_or(away);
        let mut slots = slots.to_vec();
        slots.retain(|slot| passed_in(away, self.schedule.due_ms(&stored.name, *slot)));
        let Some(Ok(times)) = slots.first().map(|_| self.schedule.times()) else {
            return Vec::new();
        };
        let made_up = made_up(&self.schedule, &stored.name, &times, away);
        slots.retain(|slot| times.until(*slot) == Some(*slot) && !made_up.contains(slot));
        slots
    }

    /// The waiting slots that will not run: the missed ones, and all contenders but the newest and the oldest, which keeps
    /// the schedule's place in the queue.
    pub fn surplus(&self, stored: &StoredSchedule, now_ms: u64, away: Option<Away>) -> Vec<u64> {
        let is_unmoved = |slot: &u64| self.followed.moved_to(*slot).is_none();
        let missed = away
            .map(|away| self.missed(stored, &self.waiting, away))
            .unwrap_or_default();
        let mut contenders = self.contenders(&stored.name, now_ms);
        contenders.retain(|slot| is_unmoved(slot) && !missed.contains(slot));
        contenders.pop();
        missed
            .into_iter()
            .filter(is_unmoved)
            .chain(contenders.into_iter().skip(1))
            .collect()
    }
}

pub(super) fn plan(
    record: &Record,
    name: &Name,
    times: &Times,
    now_ms: u64,
    away: Option<Away>,
) -> Plan {
    let Record {
        schedule,
        settled_ms,
        ..
    } = record;
    let kept = away.map(|away| (away, made_up(schedule, name, times, away)));
    let mut waiting = record.waiting.clone();
    let spent = spent(record, now_ms, kept.as_ref());
    if record.paused {
        return Plan {
            slots: Vec::new(),
            waiting,
            settled_ms: now_ms,
            wake_ms: None,
            spent,
        };
    }
    let mut slots = passed(record, name, times, now_ms, kept.as_ref());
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
    let may_contend = |slot: &u64| {
        schedule.overlap == Overlap::Skip && slots.contains(slot) || contenders.contains(slot)
    };
    waiting.retain(|slot| *slot + schedule.jitter_ms + AHEAD_MS > now_ms || may_contend(slot));
    waiting.sort_unstable();
    waiting.drain(..waiting.len().saturating_sub(WAITING_MAX));
    let wake_ms = ahead.then(|| next.map_or(last, |next| last.min(next - SPARE_MS)));
    Plan {
        slots,
        waiting,
        settled_ms: last,
        wake_ms,
        spent,
    }
}

/// The record's spent times, and those since its last update. Missed slots are not spent: the clock may have jumped over
/// them, and be set back.
fn spent(record: &Record, now_ms: u64, kept: Option<&(Away, Vec<u64>)>) -> Spent {
    let mut spent = record.spent.clone();
    let mut from_ms = record.looked_ms + 1;
    if let Some((away, made_up)) = kept {
        // Slots may have run while no runner updated the schedule: those that the last update enqueued.
        spent.add(
            from_ms,
            away.from_ms.max(record.looked_ms + AHEAD_MS).min(now_ms),
        );
        from_ms = from_ms.max(made_up.last().copied().unwrap_or(away.to_ms + 1));
    }
    spent.add(from_ms, now_ms);
    spent.forget_old(now_ms);
    spent
}

/// The slots until now that have no job yet and still get one, in order.
fn passed(
    record: &Record,
    name: &Name,
    times: &Times,
    now_ms: u64,
    kept: Option<&(Away, Vec<u64>)>,
) -> Vec<u64> {
    let Record {
        schedule,
        settled_ms,
        ..
    } = record;
    let until = |ms| slots_until(schedule, times, ms).take_while(|slot| slot > settled_ms);
    let mut slots: Vec<u64> = match kept {
        None => until(now_ms).take(LATE_MAX).collect(),
        Some((away, made_up)) => {
            let after = until(now_ms).take_while(|slot| slot + schedule.jitter_ms > away.to_ms);
            let outside = after
                .chain(until(away.from_ms))
                .filter(|slot| !passed_in(*away, schedule.due_ms(name, *slot)));
            outside
                .take(LATE_MAX)
                .chain(made_up.iter().copied().filter(|slot| slot > settled_ms))
                .collect()
        }
    };
    slots.sort_unstable();
    slots.dedup();
    slots
}
