//! The state of `overlap = "skip"` in a schedule's record.
//!
//! Only the job that holds the schedule runs. A slot that was due before [`ScheduleRecord::ran_until_ms`] is left out.

use hourhand_core::names::{JobId, Name};
use serde::{Deserialize, Serialize};

use super::{CLOCK_TOLERANCE_MS, OverlapPolicy, ScheduleRecord, ScheduleTimes, slot_id};

/// The job that took a schedule last. It holds the schedule until it ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlapLockHolder {
    /// The job's queue. The schedule may have changed its queue since.
    pub queue: Name,
    /// Its id.
    pub id: JobId,
    /// When it took the schedule, in milliseconds since 1970.
    pub since_ms: u64,
}

impl ScheduleRecord {
    /// Where [`count_skipped_slots`](Self::count_skipped_slots) stops.
    pub const SKIPPED_COUNT_MAX: usize = 100;

    /// The job that took the schedule last. With overlaps, it is that of the last slot.
    pub fn last_holder(&self, name: &Name, now_ms: u64) -> Option<OverlapLockHolder> {
        if self.schedule.overlap == OverlapPolicy::Skip {
            return self.holder.clone();
        }

        let since_ms = self.schedule.times().ok()?.slot_at_or_before(now_ms)?;
        Some(OverlapLockHolder {
            queue: self.schedule.queue.clone(),
            id: slot_id(name, since_ms)?,
            since_ms,
        })
    }

    /// The slot that has started last, if the schedule leaves out overlaps and no end of its job is recorded.
    pub fn unfinished_slot_ms(&self) -> Option<u64> {
        let slot = self.started_ms?;
        let is_unfinished = self.last.as_ref().is_none_or(|last| last.slot_ms < slot);

        (self.schedule.overlap == OverlapPolicy::Skip && is_unfinished).then_some(slot)
    }

    /// How many slots were skipped as overlaps since the last job started.
    pub fn count_skipped_slots(&self, name: &Name, times: &ScheduleTimes, now_ms: u64) -> usize {
        let holder = match self.schedule.overlap {
            OverlapPolicy::Skip => self.last_holder(name, now_ms),
            OverlapPolicy::Allow => None,
        };
        let contenders = self.contending_slots(name, now_ms);

        let (from_ms, to_ms) = match (holder, contenders.as_slice()) {
            (Some(holder), _) if self.unfinished_slot_ms().is_some() => (holder.since_ms, now_ms),
            (_, [oldest, .., newest]) => (
                oldest.saturating_sub(1),
                self.schedule.due_ms(name, *newest),
            ),
            (Some(holder), _) => (holder.since_ms, self.skips_until_ms(now_ms)),
            (None, _) => return 0,
        };

        self.count_due_slots(name, times, from_ms, to_ms)
    }

    /// How many slots after `from_ms` were due before `to_ms`.
    pub fn count_due_slots(
        &self,
        name: &Name,
        times: &ScheduleTimes,
        from_ms: u64,
        to_ms: u64,
    ) -> usize {
        let slots = std::iter::successors(Some(from_ms), |ms| self.schedule.slot_after(times, *ms));
        let is_due =
            |slot: &u64| *slot <= self.settled_ms && self.schedule.due_ms(name, *slot) < to_ms;

        slots
            .skip(1)
            .take(Self::SKIPPED_COUNT_MAX)
            .take_while(is_due)
            .count()
    }

    /// Slots that were due before this time are left out. A time in the future is from before the store's clock was set back.
    pub fn skips_until_ms(&self, now_ms: u64) -> u64 {
        self.ran_until_ms
            .filter(|ms| *ms <= now_ms + CLOCK_TOLERANCE_MS)
            .unwrap_or(0)
    }

    /// The due slots that may still start, in order. Empty if the schedule allows overlaps.
    pub fn contending_slots(&self, name: &Name, now_ms: u64) -> Vec<u64> {
        if self.schedule.overlap != OverlapPolicy::Skip {
            return Vec::new();
        }

        let due_window = self.skips_until_ms(now_ms)..=now_ms;
        let contends = |slot: &u64| {
            self.started_ms != Some(*slot)
                && due_window.contains(&self.schedule.due_ms(name, *slot))
        };

        self.waiting.iter().copied().filter(contends).collect()
    }
}
