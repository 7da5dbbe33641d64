//! Brings a record up to date with the jobs of its slots, which operators may have cancelled, deleted, moved or run early.

use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{Due, NewJob};
use hourhand_core::names::Name;

use super::Record;
use super::slots::AHEAD_MS;

/// What has become of the job of a slot. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotJob {
    /// It has not started.
    Waits {
        /// When it was enqueued.
        enqueued_ms: u64,
        /// When it is due.
        due_ms: u64,
        /// Its deadline.
        deadline_ms: Option<u64>,
    },
    /// It has started and not ended.
    Started,
    /// It has completed or died.
    Ended,
    /// It was cancelled or deleted, or has ended without a record.
    Gone,
}

/// What [`Record::following`] has found out about waiting jobs. It serves the next change, and is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Followed {
    /// Slots whose jobs have another due time than the schedule gave them, with that time and their deadline.
    moved: Vec<(u64, u64, Option<u64>)>,
}

impl Followed {
    /// The due time to which an operator has moved the job of a slot.
    pub(super) fn moved_to(&self, slot: u64) -> Option<u64> {
        self.moved
            .iter()
            .find(|(moved, ..)| *moved == slot)
            .map(|(_, due_ms, _)| *due_ms)
    }

    /// The slots whose jobs are moved to a time after `now_ms`.
    pub fn postponed(&self, now_ms: u64) -> impl Iterator<Item = u64> {
        self.moved
            .iter()
            .filter(move |(_, due_ms, _)| *due_ms > now_ms)
            .map(|(slot, ..)| *slot)
    }

    /// A new job for a slot, with the due time and the deadline of the moved one.
    pub(super) fn moving(&self, slot: u64, mut job: NewJob) -> Option<NewJob> {
        let (_, due_ms, deadline_ms) = self.moved.iter().find(|(moved, ..)| *moved == slot)?;
        job.meta.retain(|(key, _)| key != META_DEADLINE);
        job.meta
            .extend(deadline_ms.map(|ms| (META_DEADLINE.to_owned(), format!("@{ms}"))));
        Some(NewJob {
            due: Due::At(*due_ms),
            ..job
        })
    }
}

impl Record {
    /// The record, given what has become of the jobs of some slots.
    #[must_use]
    pub fn following(mut self, name: &Name, jobs: &[(u64, SlotJob)], now_ms: u64) -> Self {
        for &(slot, job) in jobs {
            match job {
                SlotJob::Waits {
                    enqueued_ms,
                    due_ms,
                    deadline_ms,
                } => {
                    let own_ms = self.schedule.due_ms(name, slot);
                    // Version 0.3 makes no job due in the past.
                    if due_ms != own_ms && due_ms != own_ms.max(enqueued_ms) {
                        self.followed.moved.push((slot, due_ms, deadline_ms));
                    }
                }
                SlotJob::Started => {}
                SlotJob::Ended | SlotJob::Gone => self.waiting.retain(|waiting| *waiting != slot),
            }
            let is_untouched =
                matches!(job, SlotJob::Waits { .. }) && self.followed.moved_to(slot).is_none();
            if slot > now_ms && !is_untouched {
                self.spent.add(slot, slot);
                if matches!(job, SlotJob::Started | SlotJob::Ended) || self.has_ended(slot) {
                    self.early_ms = self.early_ms.max(Some(slot));
                }
            }
        }
        self
    }

    /// The record in which cancelled times that lie ahead fire again. A time that has run early doesn't.
    #[must_use]
    pub fn restored(mut self, now_ms: u64) -> Self {
        self.spent
            .forget_after(now_ms.max(self.looked_ms).max(self.early_ms.unwrap_or(0)));
        self
    }

    /// Whether the job of a past slot may still wait, because an operator has postponed it.
    pub fn may_have_moved(&self, now_ms: u64) -> bool {
        self.waiting.iter().any(|slot| {
            slot + self.schedule.jitter_ms + AHEAD_MS <= now_ms && !self.has_ended(*slot)
        })
    }

    /// Whether the last run was that of this slot.
    pub fn has_ended(&self, slot: u64) -> bool {
        self.last.as_ref().is_some_and(|last| last.slot_ms == slot)
    }
}
