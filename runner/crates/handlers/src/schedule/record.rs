//! The stored record of a schedule, and the changes that update it.

use hourhand_core::job::NewJob;
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    FleetDowntime, Lane, ScheduleChange, ScheduleContent, StoreError, StoredSchedule,
};
use hourhand_util::problems::truncate_middle;
use hourhand_util::units;
use serde::{Deserialize, Serialize};

use super::slots::{plan_slots, unattended_period};
use super::spent::REMEMBERED_MS;
use super::{
    JITTER_MS_MAX, OverlapLockHolder, OverlapPolicy, RescheduledSlots, Schedule, ScheduleTimes,
    SpentSchedulePeriods, slot_id,
};

/// A clock that is set back by less than this changes nothing, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;
/// The start of a record with settings of jobs.
const JOB_SETTINGS_WRAPPER: &str = r#"{"with_job_settings":"#;

/// A schedule's definition and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    /// The definition.
    #[serde(flatten)]
    pub schedule: Schedule,
    /// Where it comes from.
    pub origin: ScheduleOrigin,
    /// Whether it is paused.
    #[serde(default)]
    pub paused: bool,
    /// Every slot up to this time has its job, or is skipped for good. In milliseconds since 1970.
    pub settled_ms: u64,
    /// The last slot that has its job, with the zone's offset in seconds by the data of the runner that planned it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<(u64, i32)>,
    /// When a runner last planned its slots, in milliseconds since 1970.
    #[serde(default)]
    pub looked_ms: u64,
    /// The slots whose jobs may not have started yet, in order.
    #[serde(default)]
    pub waiting: Vec<u64>,
    /// The last slot that has started, if the schedule leaves out slots that overlap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The end of the last attempt, or the due time of a slot to which an older one gave way. In milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ran_until_ms: Option<u64>,
    /// The job that took the schedule last. Read it with [`last_holder`](Self::last_holder).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<OverlapLockHolder>,
    /// The slots that never get a job again.
    #[serde(default, skip_serializing_if = "SpentSchedulePeriods::is_empty")]
    pub spent: SpentSchedulePeriods,
    /// The latest slot whose job has run ahead of its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub early_ms: Option<u64>,
    /// The slots whose jobs are rescheduled, as [`with_job_states`](Self::with_job_states) found them.
    #[serde(skip)]
    pub rescheduled: RescheduledSlots,
    /// The last slot whose job has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastScheduledRun>,
}

/// Where a schedule comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScheduleOrigin {
    /// A user added it.
    Added {
        /// Who: `cli:ada@web-1`.
        by: String,
    },
    /// Runners have it in their directory of handlers.
    Declared(ScheduleFileDeclaration),
}

/// A schedule that runners have in their directory of handlers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleFileDeclaration {
    /// The file: `schedules.toml` or `report.wasm`.
    pub file: String,
    /// The kinds of that file, if it is a module. They tell its next version from another application's module of that name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<Name>,
    /// The runner whose file is in effect.
    pub runner: String,
    /// The runner sessions whose files declare the schedule.
    pub upheld: Vec<ScheduleDeclaringRunner>,
    /// When a runner first noticed that none of these sessions is alive, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_ms: Option<u64>,
    /// When a runner removed the schedule because the files no longer had it, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_ms: Option<u64>,
}

/// A runner whose file names a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleDeclaringRunner {
    /// Its session.
    pub session: String,
    /// Its name.
    pub runner: String,
    /// Its machine and directory of handlers.
    pub home: String,
    /// When its file was changed, in milliseconds since 1970.
    pub file_ms: u64,
    /// When it started, by its own clock. This breaks ties, because files in container images often have the same time.
    pub started_ms: u64,
}

/// The precedence of a runner's declaration of a schedule. The fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct ScheduleDeclarationRank<'a> {
    file_ms: u64,
    started_ms: u64,
    session: &'a str,
}

impl ScheduleDeclaringRunner {
    /// If the runners' files differ, the one with the higher rank wins.
    pub fn rank(&self) -> ScheduleDeclarationRank<'_> {
        ScheduleDeclarationRank {
            file_ms: self.file_ms,
            started_ms: self.started_ms,
            session: &self.session,
        }
    }
}

/// How the last slot's job has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastScheduledRun {
    /// The slot, in milliseconds since 1970.
    pub slot_ms: u64,
    /// When it ended, in milliseconds since 1970.
    pub ended_ms: u64,
    /// `completed`, `dead` or `cancelled`.
    pub state: String,
}

impl ScheduleRecord {
    /// A new schedule. Its first slot is after `now_ms`.
    pub fn new(schedule: Schedule, origin: ScheduleOrigin, now_ms: u64) -> Self {
        Self {
            schedule,
            origin,
            paused: false,
            settled_ms: now_ms,
            planned: None,
            looked_ms: now_ms,
            waiting: Vec::new(),
            started_ms: None,
            ran_until_ms: None,
            holder: None,
            spent: SpentSchedulePeriods::default(),
            early_ms: None,
            rescheduled: RescheduledSlots::default(),
            last: None,
        }
    }

    /// Parses a stored record.
    ///
    /// # Errors
    /// When it is damaged, or a newer version of Hourhand has written it.
    pub fn from_stored(stored: &StoredSchedule) -> Result<Self, StoreError> {
        let unwrapped = stored
            .record
            .strip_prefix(JOB_SETTINGS_WRAPPER)
            .and_then(|rest| rest.strip_suffix('}'));
        let text = unwrapped.unwrap_or(&stored.record);

        let record = serde_json::from_str(text).map_err(|error| truncate_middle(error.to_string()));
        record.and_then(Self::check_ranges).map_err(|error| {
            StoreError::refused(format!(
                "schedule {} cannot be read by this version: {error}",
                stored.name
            ))
        })
    }

    /// Refuses numbers that no version writes: sums with them would overflow.
    fn check_ranges(self) -> Result<Self, String> {
        let latest = self
            .settled_ms
            .max(self.looked_ms)
            .max(self.spent.latest_ms());
        let latest = self.waiting.iter().copied().fold(latest, u64::max);

        if self.schedule.jitter_ms > JITTER_MS_MAX || units::checked_rfc3339(latest).is_none() {
            return Err(
                "expected a jitter of at most 24h and times before the year 10000".to_owned(),
            );
        }
        Ok(self)
    }

    /// The next slot, or the earlier time of a rescheduled job; `None` while it is paused, and after its end.
    pub fn next_run_ms(&self, times: &ScheduleTimes, now_ms: u64) -> Option<u64> {
        if self.paused {
            return None;
        }

        let waiting = self
            .waiting
            .iter()
            .copied()
            .find(|slot| self.is_future_unspent_slot(*slot, now_ms));
        let next_slot = waiting.or_else(|| self.unspent_slot_after(times, now_ms));
        self.postponed_runs_ms(now_ms).chain(next_slot).min()
    }

    /// The times after `now_ms` to which an operator has moved jobs.
    pub fn postponed_runs_ms(&self, now_ms: u64) -> impl Iterator<Item = u64> {
        let slots = self.rescheduled.postponed_slots(now_ms);
        slots.filter_map(|slot| self.rescheduled.rescheduled_due_ms(slot))
    }

    /// Whether it has a next slot.
    pub fn fires_after(&self, now_ms: u64) -> bool {
        self.schedule
            .times()
            .is_ok_and(|times| self.next_run_ms(&times, now_ms).is_some())
    }

    pub(super) fn unspent_slot_after(&self, times: &ScheduleTimes, ms: u64) -> Option<u64> {
        self.spent
            .first_unspent_slot(ms, |ms| self.schedule.slot_after(times, ms))
    }

    /// Whether a slot lies ahead, and its job has not been taken early.
    pub(super) fn is_future_unspent_slot(&self, slot: u64, now_ms: u64) -> bool {
        slot > now_ms && !self.spent.contains(slot)
    }

    /// Whether the job of a slot is neither due nor rescheduled. A change of the schedule deletes no other job.
    pub(super) fn has_upcoming_job(&self, name: &Name, slot: u64, now_ms: u64) -> bool {
        self.schedule.due_ms(name, slot) > now_ms && !self.rescheduled.contains(slot)
    }

    /// The change that writes this record, and leaves its jobs and its stored `wake_ms` alone.
    pub fn record_only_change(&self, stored: &StoredSchedule) -> ScheduleChange {
        self.write_change(&stored.name, stored.version, stored.wake_ms)
    }

    /// The change that enqueues the jobs of the next slots, and decides about those that have passed.
    /// `downtime` is the last period without any runner.
    ///
    /// # Errors
    /// When this version does not know the expression.
    pub fn advance(
        mut self,
        name: &Name,
        version: u64,
        now_ms: u64,
        downtime: Option<FleetDowntime>,
    ) -> Result<ScheduleChange, StoreError> {
        let times = self
            .schedule
            .times()
            .map_err(|error| StoreError::refused(format!("schedule {name}: {error}")))?;
        self.spend_slot_shifted_by_zone_data(&times);
        let plan = plan_slots(&self, name, &times, now_ms, downtime);

        if plan.settled_ms > self.settled_ms.max(now_ms) {
            self.planned = times
                .fixed_offset_s(plan.settled_ms)
                .map(|offset_s| (plan.settled_ms, offset_s));
        }
        self.settled_ms = plan.settled_ms;
        self.looked_ms = now_ms;
        self.spent = plan.spent;

        self.waiting = plan.waiting;
        self.waiting
            .extend(self.rescheduled.postponed_slots(now_ms));
        self.waiting.sort_unstable();
        self.waiting.dedup();

        let mut change = self.write_change(name, version, plan.wake_ms);
        for slot in plan.slots_to_enqueue {
            if !self.rescheduled.contains(slot) {
                change
                    .jobs
                    .extend(self.schedule.job_for_slot(name, &times, slot));
            }
        }

        Ok(change)
    }

    /// With other time zone data, the local time that was planned last may fall later. Marks the
    /// difference as spent, so that this time gets no second job.
    fn spend_slot_shifted_by_zone_data(&mut self, times: &ScheduleTimes) {
        let Some((slot, planned_offset_s)) =
            self.planned.filter(|(slot, _)| *slot == self.settled_ms)
        else {
            return;
        };

        let shift_s = match times.fixed_offset_s(slot) {
            Some(offset_s) => planned_offset_s.saturating_sub(offset_s),
            None => 0,
        };
        let shift_ms = u64::try_from(shift_s).unwrap_or(0) * 1_000;

        self.spent.add(slot + 1, slot + shift_ms.min(REMEMBERED_MS));
    }

    /// The change that replaces, pauses or resumes the schedule. It withdraws jobs that are due later,
    /// and enqueues those of the new slots. Slots that pass during a pause are skipped. `downtime` is
    /// the last period without any runner, if known.
    ///
    /// Make `new` from the result of [`with_job_states`](Self::with_job_states), so that cancelled and
    /// rescheduled jobs stay so.
    ///
    /// # Errors
    /// When this version does not know the expression.
    pub fn change_to(
        &self,
        mut new: Self,
        stored: &StoredSchedule,
        now_ms: u64,
        downtime: Option<FleetDowntime>,
    ) -> Result<ScheduleChange, StoreError> {
        let clock_was_corrected = self.looked_ms > now_ms + REMEMBERED_MS;
        if clock_was_corrected {
            new.spent = SpentSchedulePeriods::default();
        }

        let name = &stored.name;
        let is_withdrawn = |slot: &&u64| {
            self.has_upcoming_job(name, **slot, now_ms)
                && (new.paused || new.is_future_unspent_slot(**slot, now_ms))
        };
        let (mut withdrawn, mut kept): (Vec<u64>, Vec<u64>) =
            self.waiting.iter().partition(is_withdrawn);
        if new.lane() != self.lane() {
            kept.clear();
        }

        // Rescheduled jobs get the new definition. A pause enqueues nothing, so that a full store
        // accepts it.
        let mut replacements = Vec::new();
        if new.paused == self.paused {
            for slot in self.rescheduled.postponed_slots(now_ms) {
                replacements.extend(self.replacement_job(&new.schedule, name, slot));
                withdrawn.push(slot);
            }
        }

        // Past slots without a job can still get one, unless the slots change.
        let has_same_slots = new.schedule.cron == self.schedule.cron
            && new.schedule.tz == self.schedule.tz
            && new.paused == self.paused;
        let settled_ms = if has_same_slots {
            self.settled_ms.min(now_ms)
        } else {
            now_ms
        };

        // A slot that falls due before the store takes the change has its job, and must not get another one.
        let due_ms = |slot: &u64| new.rescheduled.rescheduled_due_ms(*slot).unwrap_or(*slot);
        let before_ms = withdrawn
            .iter()
            .map(due_ms)
            .filter(|due_ms| *due_ms > now_ms)
            .min();

        let holder = match new.schedule.overlap {
            OverlapPolicy::Skip => self.last_holder(name, now_ms),
            OverlapPolicy::Allow => None,
        };
        let new = Self {
            waiting: kept,
            holder,
            settled_ms,
            ..new
        };
        let downtime = if new.paused {
            None
        } else {
            unattended_period(stored.wake_ms, now_ms, downtime)
        };

        let mut change = new.advance(name, stored.version, now_ms, downtime)?;
        change.withdrawn.extend(self.slot_job_ids(name, &withdrawn));
        change.jobs.extend(replacements);
        Ok(ScheduleChange {
            before_ms,
            ..change
        })
    }

    /// The job that replaces the rescheduled job of `slot` when the definition becomes `schedule`.
    fn replacement_job(&self, schedule: &Schedule, name: &Name, slot: u64) -> Option<NewJob> {
        let times = schedule.times().ok()?;
        let job = schedule.job_for_slot(name, &times, slot)?;
        self.rescheduled.apply_to_job(slot, job)
    }

    /// The change that deletes this schedule, and adds `new` under its name. `new` inherits no
    /// state.
    ///
    /// # Errors
    /// When this version does not know the expression.
    pub fn yield_to(
        &self,
        new: Self,
        stored: &StoredSchedule,
        now_ms: u64,
    ) -> Result<ScheduleChange, StoreError> {
        let mut change = new.advance(&stored.name, stored.version, now_ms, None)?;

        // Rescheduled jobs are withdrawn too, because `new` may need their ids.
        let future_slots =
            Vec::from_iter(self.waiting.iter().copied().filter(|slot| *slot > now_ms));
        change
            .withdrawn
            .extend(self.slot_job_ids(&stored.name, &future_slots));
        Ok(change)
    }

    /// The warning for an operator whose schedule has taken the name of this one.
    pub fn name_taken_warning(&self) -> String {
        let Lane { queue, kind } = self.lane();
        format!(
            "a schedule of a bound token had this name, and is removed (kind {kind}, queue {queue})"
        )
    }

    /// Whether the record's last update is in the future, which means that the store's clock was wrong.
    pub fn is_ahead_of_clock(&self, now_ms: u64) -> bool {
        self.looked_ms > now_ms + CLOCK_TOLERANCE_MS
    }

    /// The change that writes this record during a copy between stores. Slots that have had a job
    /// according to the `other` store's record get no second one. Unless paused, the schedule is
    /// due for an update at once.
    pub fn into_copy_change(
        mut self,
        other: Option<&Self>,
        name: &Name,
        version: u64,
    ) -> ScheduleChange {
        let passed_ms = other.map_or(0, |other| other.settled_ms.min(other.looked_ms));
        self.settled_ms = self.settled_ms.max(passed_ms);

        let wake_ms = (!self.paused).then_some(self.looked_ms);
        self.write_change(name, version, wake_ms)
    }

    /// The lane of the schedule's jobs.
    pub fn lane(&self) -> Lane {
        Lane {
            queue: self.schedule.queue.clone(),
            kind: self.schedule.kind.clone(),
        }
    }

    /// The change that stores this record, without any jobs.
    pub(super) fn write_change(
        &self,
        name: &Name,
        version: u64,
        wake_ms: Option<u64>,
    ) -> ScheduleChange {
        // Cannot fail: strings, numbers and names all serialize to JSON.
        let record = serde_json::to_string(self).unwrap_or_default();
        let record = if self.schedule.job.is_default() {
            record
        } else {
            [JOB_SETTINGS_WRAPPER, &record, "}"].concat()
        };

        ScheduleChange::new(
            name.clone(),
            version,
            Some(ScheduleContent { wake_ms, record }),
        )
    }

    pub(super) fn slot_job_ids(&self, name: &Name, slots: &[u64]) -> Vec<(Lane, JobId)> {
        slots
            .iter()
            .filter_map(|slot| Some((self.lane(), slot_id(name, *slot)?)))
            .collect()
    }
}
