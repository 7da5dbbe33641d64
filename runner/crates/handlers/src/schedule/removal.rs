//! Removes schedules. The record stays while it has state that the schedule needs if it comes back.

use hourhand_store::{ScheduleChange, StoredSchedule};

use super::{Schedule, ScheduleOrigin, ScheduleRecord, ScheduledJobSettings};

/// The end of a removed schedule, after which nothing fires.
const REMOVED_UNTIL_MS: Option<u64> = Some(0);
/// How long a record stays for a job whose end is never reported, in milliseconds.
const UNFINISHED_RETENTION_MS: u64 = 30 * 86_400_000;

impl ScheduleRecord {
    /// Whether the schedule is removed. Users don't see its record.
    pub fn is_removed(&self) -> bool {
        self.schedule.until_ms == REMOVED_UNTIL_MS
    }

    /// Whether the record has a pause, a future slot that must not fire, or a job that others must
    /// not overlap.
    pub fn has_state_to_keep(&self, now_ms: u64) -> bool {
        let ended_ms = self.last.as_ref().map_or(0, |last| last.ended_ms);
        let is_held = self
            .holder
            .as_ref()
            .is_some_and(|holder| ended_ms < holder.since_ms);
        let may_be_running = (is_held || self.unfinished_slot_ms().is_some())
            && now_ms < self.looked_ms + UNFINISHED_RETENTION_MS;

        self.paused || self.spent.latest_ms() > now_ms || may_be_running
    }

    /// The change that removes the schedule and its upcoming jobs. Due and rescheduled jobs stay.
    pub fn remove(&self, stored: &StoredSchedule, now_ms: u64) -> ScheduleChange {
        let (upcoming, waiting): (Vec<u64>, Vec<u64>) = self
            .waiting
            .iter()
            .partition(|slot| self.has_upcoming_job(&stored.name, **slot, now_ms));

        let schedule = Schedule {
            until_ms: REMOVED_UNTIL_MS,
            payload: String::new(),
            job: ScheduledJobSettings::default(),
            ..self.schedule.clone()
        };
        let mut removed = Self {
            schedule,
            waiting,
            ..self.clone()
        };
        if let ScheduleOrigin::Declared(declared) = &mut removed.origin {
            declared.upheld.clear();
        }

        let mut change = removed.write_change(&stored.name, stored.version, None);
        if !self.has_state_to_keep(now_ms) {
            change.becomes = None;
        }
        change.withdrawn = self.slot_job_ids(&stored.name, &upcoming);

        change
    }

    /// A new record with the state of the `removed` one of the same owner. Only a file's schedule comes back paused.
    #[must_use]
    pub fn inherit_from_removed(self, removed: Option<&Self>) -> Self {
        let Some(old) = removed.filter(|old| old.schedule.scope == self.schedule.scope) else {
            return self;
        };

        Self {
            paused: old.paused && matches!(self.origin, ScheduleOrigin::Declared(_)),
            schedule: self.schedule,
            origin: self.origin,
            settled_ms: self.settled_ms,
            looked_ms: self.looked_ms,
            ..old.clone()
        }
    }
}
