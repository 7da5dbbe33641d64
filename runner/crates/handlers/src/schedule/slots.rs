//! Plans which slots of a schedule get a job, and when a runner must update the schedule next.

use hourhand_core::names::Name;
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::{FleetDowntime, StoredSchedule};

use super::{OverlapPolicy, Schedule, ScheduleRecord, ScheduleTimes, SpentSchedulePeriods};

#[cfg(test)]
mod tests;

/// Jobs are enqueued this many milliseconds ahead of their slots.
pub(super) const ENQUEUE_AHEAD_MS: u64 = 10_000;
/// If slots are closer together than this, in milliseconds, a runner updates the schedule this long before its first slot without a job.
const WAKE_MARGIN_MS: u64 = 5_000;
/// The maximum number of slots to catch up on if live runners did not update a schedule.
const LATE_SLOTS_MAX: usize = 100;

/// The maximum number of waiting slots that a record tracks. With jitter, more jobs may be waiting.
const WAITING_MAX: usize = 1_000;

/// The jobs to enqueue for a schedule now, and its new state. Slots are in milliseconds since 1970.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SchedulePlan {
    /// Slots that get their job.
    pub(super) slots_to_enqueue: Vec<u64>,
    /// Slots whose jobs may be waiting afterwards.
    pub(super) waiting: Vec<u64>,
    /// See [`ScheduleRecord::settled_ms`].
    pub(super) settled_ms: u64,
    /// When to update the schedule next. `None` if it is paused or has no more slots.
    pub(super) wake_ms: Option<u64>,
    /// See [`ScheduleRecord::spent`].
    pub(super) spent: SpentSchedulePeriods,
}

/// A period without runners, and those of its slots that still run.
struct OutageCatchUp {
    outage: FleetDowntime,
    /// Newest first.
    slots: Vec<u64>,
}

/// The period in which no runner updated a schedule that was due for an update at `wake_ms`. It can
/// be longer than `downtime`, the last period without any runner, because the live runners may not
/// have handled schedules.
pub fn unattended_period(
    wake_ms: Option<u64>,
    now_ms: u64,
    downtime: Option<FleetDowntime>,
) -> Option<FleetDowntime> {
    let Some(wake_ms) = wake_ms.filter(|wake| wake + AWAY_MS < now_ms) else {
        return downtime;
    };

    let start_ms = match downtime {
        Some(downtime) if downtime.to_ms >= wake_ms => downtime.from_ms.min(wake_ms),
        _ => wake_ms,
    };

    Some(FleetDowntime {
        // Subtract 1 ms, so that the period includes the slot at its start.
        from_ms: start_ms.saturating_sub(1),
        to_ms: now_ms,
    })
}

/// The slots until a time, newest first.
fn slots_until(schedule: &Schedule, times: &ScheduleTimes, ms: u64) -> impl Iterator<Item = u64> {
    let end_ms = schedule.until_ms.map_or(ms, |until_ms| until_ms.min(ms));
    let last = times.slot_at_or_before(end_ms);
    std::iter::successors(last, |slot| times.slot_at_or_before(slot.checked_sub(1)?))
}

/// The slots that fell due in a period without runners and are caught up on: the last ones, newest first.
fn slots_to_catch_up(
    schedule: &Schedule,
    name: &Name,
    times: &ScheduleTimes,
    downtime: FleetDowntime,
) -> Vec<u64> {
    let candidates = slots_until(schedule, times, downtime.to_ms)
        .take_while(|slot| slot + schedule.jitter_ms > downtime.from_ms);
    let missed = candidates
        .take(WAITING_MAX)
        .filter(|slot| is_during(downtime, schedule.due_ms(name, *slot)));
    missed.take(schedule.missed.catch_up_max()).collect()
}

fn is_during(downtime: FleetDowntime, ms: u64) -> bool {
    downtime.from_ms < ms && ms <= downtime.to_ms
}

impl ScheduleRecord {
    /// Those of `slots` that fell due without a runner and are not caught up on. A slot from before a change of the schedule's
    /// times is never missed.
    pub fn missed_slots(
        &self,
        stored: &StoredSchedule,
        slots: &[u64],
        downtime: FleetDowntime,
    ) -> Vec<u64> {
        // A runner that was gone again before it updated the schedule has not ended the outage.
        let downtime =
            unattended_period(stored.wake_ms, downtime.to_ms, Some(downtime)).unwrap_or(downtime);

        let mut slots = slots.to_vec();
        slots.retain(|slot| is_during(downtime, self.schedule.due_ms(&stored.name, *slot)));
        if slots.is_empty() {
            return Vec::new();
        }
        let Ok(times) = self.schedule.times() else {
            return Vec::new();
        };

        let caught_up = slots_to_catch_up(&self.schedule, &stored.name, &times, downtime);
        let is_current_slot = |slot: u64| times.slot_at_or_before(slot) == Some(slot);
        slots.retain(|slot| is_current_slot(*slot) && !caught_up.contains(slot));
        slots
    }

    /// The waiting slots that will not run: the missed ones, and all contenders but the newest and the oldest, which keeps
    /// the schedule's place in the queue.
    pub fn surplus_slots(
        &self,
        stored: &StoredSchedule,
        now_ms: u64,
        downtime: Option<FleetDowntime>,
    ) -> Vec<u64> {
        let is_unmoved = |slot: &u64| !self.rescheduled.contains(*slot);
        let missed = downtime
            .map(|downtime| self.missed_slots(stored, &self.waiting, downtime))
            .unwrap_or_default();

        let mut contenders = self.contending_slots(&stored.name, now_ms);
        contenders.retain(|slot| is_unmoved(slot) && !missed.contains(slot));
        contenders.pop();

        missed
            .into_iter()
            .filter(is_unmoved)
            .chain(contenders.into_iter().skip(1))
            .collect()
    }
}

pub(super) fn plan_slots(
    record: &ScheduleRecord,
    name: &Name,
    times: &ScheduleTimes,
    now_ms: u64,
    downtime: Option<FleetDowntime>,
) -> SchedulePlan {
    let schedule = &record.schedule;
    let catch_up = downtime.map(|outage| OutageCatchUp {
        outage,
        slots: slots_to_catch_up(schedule, name, times, outage),
    });
    let mut waiting = record.waiting.clone();
    let spent = updated_spent_periods(record, now_ms, catch_up.as_ref());
    if record.paused {
        return SchedulePlan {
            slots_to_enqueue: Vec::new(),
            waiting,
            settled_ms: now_ms,
            wake_ms: None,
            spent,
        };
    }

    let mut slots = overdue_slots(record, name, times, now_ms, catch_up.as_ref());
    slots.retain(|slot| !record.spent.contains(*slot));
    waiting.extend(&slots);

    // Enqueue the slots of the near future, and at least one future slot.
    let mut settled_ms = now_ms.max(record.settled_ms);
    let mut next_slot = record.unspent_slot_after(times, settled_ms);
    let mut has_future_job = waiting
        .iter()
        .any(|slot| record.is_future_unspent_slot(*slot, now_ms));
    while let Some(slot) = next_slot {
        if has_future_job && slot > now_ms + ENQUEUE_AHEAD_MS {
            break;
        }
        slots.push(slot);
        waiting.push(slot);
        settled_ms = slot;
        has_future_job = true;
        next_slot = record.unspent_slot_after(times, slot);
    }

    // Stop tracking jobs that have been due for a while: they have started, or wait for a reason such as a paused queue.
    let contenders = record.contending_slots(name, now_ms);
    let may_contend = |slot: &u64| {
        (schedule.overlap == OverlapPolicy::Skip && slots.contains(slot))
            || contenders.contains(slot)
    };
    waiting
        .retain(|slot| *slot + schedule.jitter_ms + ENQUEUE_AHEAD_MS > now_ms || may_contend(slot));
    waiting.sort_unstable();
    waiting.drain(..waiting.len().saturating_sub(WAITING_MAX));

    let wake_ms = match next_slot {
        _ if !has_future_job => None,
        Some(slot) => Some(settled_ms.min(slot - WAKE_MARGIN_MS)),
        None => Some(settled_ms),
    };

    SchedulePlan {
        slots_to_enqueue: slots,
        waiting,
        settled_ms,
        wake_ms,
        spent,
    }
}

/// The record's spent times, and those since its last update. Missed slots are not spent: the clock may have jumped over
/// them, and be set back.
fn updated_spent_periods(
    record: &ScheduleRecord,
    now_ms: u64,
    catch_up: Option<&OutageCatchUp>,
) -> SpentSchedulePeriods {
    let mut spent = record.spent.clone();
    let mut from_ms = record.looked_ms + 1;

    if let Some(OutageCatchUp { outage, slots }) = catch_up {
        // The slots that the last update enqueued may have run while no runner updated the
        // schedule.
        let ran_until_ms = outage.from_ms.max(record.looked_ms + ENQUEUE_AHEAD_MS);
        spent.add(from_ms, ran_until_ms.min(now_ms));

        let resumed_ms = slots.last().copied().unwrap_or(outage.to_ms + 1);
        from_ms = from_ms.max(resumed_ms);
    }

    spent.add(from_ms, now_ms);
    spent.forget_old(now_ms);
    spent
}

/// The slots until now that have no job yet and still get one, in order.
fn overdue_slots(
    record: &ScheduleRecord,
    name: &Name,
    times: &ScheduleTimes,
    now_ms: u64,
    catch_up: Option<&OutageCatchUp>,
) -> Vec<u64> {
    let schedule = &record.schedule;
    let is_unsettled = |slot: &u64| *slot > record.settled_ms;
    let unsettled_until = |ms| slots_until(schedule, times, ms).take_while(is_unsettled);

    let mut slots: Vec<u64> = match catch_up {
        None => unsettled_until(now_ms).take(LATE_SLOTS_MAX).collect(),
        Some(OutageCatchUp { outage, slots }) => {
            let after_outage =
                unsettled_until(now_ms).take_while(|slot| slot + schedule.jitter_ms > outage.to_ms);
            let before_outage = unsettled_until(outage.from_ms);
            let late = after_outage
                .chain(before_outage)
                .filter(|slot| !is_during(*outage, schedule.due_ms(name, *slot)))
                .take(LATE_SLOTS_MAX);
            let caught_up = slots.iter().copied().filter(is_unsettled);

            late.chain(caught_up).collect()
        }
    };

    slots.sort_unstable();
    slots.dedup();
    slots
}
