//! Removes schedules. The record stays while it has state that the schedule needs if it comes back.

use hourhand_store::{ScheduleChange, StoreError, StoredSchedule};

use super::{Schedule, ScheduleOrigin, ScheduleRecord, ScheduledJobSettings, unattended_period};

/// The end of a removed schedule, after which nothing fires.
const REMOVED_UNTIL_MS: Option<u64> = Some(0);
/// How long a record stays for a job whose end is never reported, in milliseconds.
const UNFINISHED_RETENTION_MS: u64 = 30 * 86_400_000;
/// How long a schedule may take from one file to another, in milliseconds.
const MOVE_MS_MAX: u64 = 86_400_000;

impl ScheduleRecord {
    /// Whether the schedule is removed. Users don't see its record.
    pub fn is_removed(&self) -> bool {
        self.schedule.until_ms == REMOVED_UNTIL_MS
    }

    /// Whether the record has a pause, a future slot that must not fire, a job that others must
    /// not overlap, or times to catch up on.
    pub fn has_state_to_keep(&self, now_ms: u64) -> bool {
        let ended_ms = self.last.as_ref().map_or(0, |last| last.ended_ms);
        let is_held = self
            .holder
            .as_ref()
            .is_some_and(|holder| ended_ms < holder.since_ms);
        let may_be_running = (is_held || self.unfinished_slot_ms().is_some())
            && now_ms < self.looked_ms + UNFINISHED_RETENTION_MS;

        self.paused
            || self.spent.latest_ms() > now_ms
            || may_be_running
            || self.recently_dropped_ms(now_ms).is_some()
    }

    fn recently_dropped_ms(&self, now_ms: u64) -> Option<u64> {
        let ScheduleOrigin::Declared(declared) = &self.origin else {
            return None;
        };
        declared
            .dropped_ms
            .filter(|dropped_ms| (*dropped_ms..dropped_ms + MOVE_MS_MAX).contains(&now_ms))
    }

    /// Whether this dropped schedule has moved to another file, where it is `new`.
    ///
    /// A return to the same file may be the rollback of a rename, whose times have fired under the other name.
    fn has_moved_to(&self, new: &Self) -> bool {
        let (ScheduleOrigin::Declared(before), ScheduleOrigin::Declared(after)) =
            (&self.origin, &new.origin)
        else {
            return false;
        };
        let has_same_times =
            self.schedule.cron == new.schedule.cron && self.schedule.tz == new.schedule.tz;

        has_same_times && before.file != after.file
    }

    /// Like [`remove`](Self::remove), for a schedule that the files no longer have. It may only be on its way to another file.
    pub fn drop_from_files(&self, stored: &StoredSchedule, now_ms: u64) -> ScheduleChange {
        let mut dropped = self.clone();
        if let ScheduleOrigin::Declared(declared) = &mut dropped.origin {
            declared.dropped_ms = Some(now_ms);
        }
        dropped.remove(stored, now_ms)
    }

    /// The change that adds this schedule in place of the `removed` one. If it has only moved, `missed` decides about
    /// the times in between.
    ///
    /// # Errors
    /// When this version does not know the expression.
    pub fn return_to_files(
        self,
        removed: &Self,
        stored: &StoredSchedule,
        now_ms: u64,
    ) -> Result<ScheduleChange, StoreError> {
        let mut new = self.inherit_from_removed(Some(removed));
        let mut outage = None;

        if removed.has_moved_to(&new)
            && let Some(dropped_ms) = removed.recently_dropped_ms(now_ms)
        {
            new.settled_ms = dropped_ms;
            new.looked_ms = removed.looked_ms;
            outage = unattended_period(Some(dropped_ms), now_ms, None);
        }
        new.advance(&stored.name, stored.version, now_ms, outage)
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
