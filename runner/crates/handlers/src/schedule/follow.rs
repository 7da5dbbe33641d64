//! Brings a record up to date with the jobs of its slots, which operators may have cancelled, deleted, moved or run early.

use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{DueTime, NewJob};
use hourhand_core::names::Name;

use super::ScheduleRecord;
use super::slots::ENQUEUE_AHEAD_MS;

/// The state of a slot's job. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScheduleSlotJobState {
    /// It has not started.
    Waiting {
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

/// The waiting jobs that [`ScheduleRecord::with_job_states`] found rescheduled. They are an input of the next
/// change, and are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RescheduledSlots {
    jobs: Vec<RescheduledSlotJob>,
}

/// A job with another due time than its schedule gave it. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RescheduledSlotJob {
    slot: u64,
    due_ms: u64,
    deadline_ms: Option<u64>,
}

impl RescheduledSlots {
    fn find(&self, slot: u64) -> Option<&RescheduledSlotJob> {
        self.jobs.iter().find(|job| job.slot == slot)
    }

    pub(super) fn contains(&self, slot: u64) -> bool {
        self.find(slot).is_some()
    }

    /// The due time to which an operator has moved the job of a slot.
    pub(super) fn rescheduled_due_ms(&self, slot: u64) -> Option<u64> {
        self.find(slot).map(|job| job.due_ms)
    }

    /// The slots whose jobs are moved to a time after `now_ms`.
    pub fn postponed_slots(&self, now_ms: u64) -> impl Iterator<Item = u64> {
        self.jobs
            .iter()
            .filter(move |job| job.due_ms > now_ms)
            .map(|job| job.slot)
    }

    /// Gives a new job for `slot` the due time and the deadline of the rescheduled one.
    pub(super) fn apply_to_job(&self, slot: u64, mut job: NewJob) -> Option<NewJob> {
        let rescheduled = self.find(slot)?;

        job.due = DueTime::At(rescheduled.due_ms);
        job.meta.retain(|(key, _)| key != META_DEADLINE);
        if let Some(deadline_ms) = rescheduled.deadline_ms {
            job.meta
                .push((META_DEADLINE.to_owned(), format!("@{deadline_ms}")));
        }

        Some(job)
    }
}

impl ScheduleRecord {
    /// Updates the record from the states of some slots' jobs. A future slot whose job was started,
    /// rescheduled or cancelled gets no other job.
    #[must_use]
    pub fn with_job_states(
        mut self,
        name: &Name,
        jobs: &[(u64, ScheduleSlotJobState)],
        now_ms: u64,
    ) -> Self {
        for &(slot, job) in jobs {
            match job {
                ScheduleSlotJobState::Waiting {
                    due_ms,
                    deadline_ms,
                } => {
                    if due_ms != self.schedule.due_ms(name, slot) {
                        self.rescheduled.jobs.push(RescheduledSlotJob {
                            slot,
                            due_ms,
                            deadline_ms,
                        });
                    }
                }
                ScheduleSlotJobState::Started => {}
                ScheduleSlotJobState::Ended | ScheduleSlotJobState::Gone => {
                    self.waiting.retain(|waiting| *waiting != slot)
                }
            }

            let is_untouched = matches!(job, ScheduleSlotJobState::Waiting { .. })
                && !self.rescheduled.contains(slot);
            if slot > now_ms && !is_untouched {
                self.spent.add(slot, slot);
                let ran_early = matches!(
                    job,
                    ScheduleSlotJobState::Started | ScheduleSlotJobState::Ended
                ) || self.is_last_run(slot);
                if ran_early {
                    self.early_ms = self.early_ms.max(Some(slot));
                }
            }
        }

        self
    }

    /// Lets cancelled future slots fire again. A slot that has run early doesn't fire again.
    #[must_use]
    pub fn with_cancelled_slots_restored(mut self, now_ms: u64) -> Self {
        let spent_until_ms = now_ms.max(self.looked_ms).max(self.early_ms.unwrap_or(0));
        self.spent.forget_after(spent_until_ms);
        self
    }

    /// Whether the job of a past slot may still wait, because an operator has postponed it.
    pub fn may_have_postponed_job(&self, now_ms: u64) -> bool {
        self.waiting.iter().any(|slot| {
            slot + self.schedule.jitter_ms + ENQUEUE_AHEAD_MS <= now_ms && !self.is_last_run(*slot)
        })
    }

    /// Whether the last run was that of this slot.
    pub fn is_last_run(&self, slot: u64) -> bool {
        self.last.as_ref().is_some_and(|last| last.slot_ms == slot)
    }
}
