//! The stored form of schedules. A store keeps each schedule's record, and changes it atomically
//! with the jobs of its slots (firing times). The module `schedule` interprets the record and
//! decides when it fires.

use hourhand_core::job::NewJob;
use hourhand_core::names::{JobId, Name};

use crate::{Lane, StoreError};

/// Most schedules of a namespace.
pub const SCHEDULES_MAX: usize = 20_000;
/// Longest record of a schedule, in bytes.
pub const SCHEDULE_BYTES_MAX: usize = 128 << 10;
/// If no runner sends a heartbeat for longer than this, the slots in that gap count as missed. In
/// milliseconds.
pub const AWAY_MS: u64 = 5_000;
/// A schedule as a store keeps it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredSchedule {
    /// Its name.
    pub name: Name,
    /// A number from the store's sequence; each change assigns a new one. Never 0.
    pub version: u64,
    /// When a runner must process the schedule next, in milliseconds since 1970; `None` for never.
    pub wake_ms: Option<u64>,
    /// The rest of its data, as JSON of at most [`SCHEDULE_BYTES_MAX`].
    pub record: String,
}

/// A change of one schedule and of its waiting jobs, in one step.
#[derive(Debug, Clone, PartialEq)]
pub struct ScheduleChange {
    /// The schedule.
    pub name: Name,
    /// The version that the change was made from; 0 if there was no such schedule.
    pub version: u64,
    /// The deadline for the change, in milliseconds since 1970. From then on the result is
    /// [`ScheduleChangeOutcome::Stale`].
    pub before_ms: Option<u64>,
    /// The new content; `None` deletes the schedule.
    pub becomes: Option<ScheduleContent>,
    /// Jobs that are deleted if they have not started yet, also from the lane for keys. All others
    /// stay as they are.
    pub withdrawn: Vec<(Lane, JobId)>,
    /// Jobs to enqueue. All have ids. A job is skipped if an unfinished job has its id, but takes
    /// over the id of a finished job.
    pub jobs: Vec<NewJob>,
}

impl ScheduleChange {
    /// A change of this version that leaves the jobs alone.
    pub fn new(name: Name, version: u64, becomes: Option<ScheduleContent>) -> Self {
        Self {
            name,
            version,
            before_ms: None,
            becomes,
            withdrawn: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// The size of its payloads and record, in bytes.
    pub fn bytes(&self) -> usize {
        let payload_bytes: usize = self.jobs.iter().map(|job| job.payload.len()).sum();
        payload_bytes + self.record_bytes()
    }

    fn record_bytes(&self) -> usize {
        self.becomes
            .as_ref()
            .map_or(0, |content| content.record.len())
    }
}

/// The stored content of a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleContent {
    /// See [`StoredSchedule::wake_ms`].
    pub wake_ms: Option<u64>,
    /// See [`StoredSchedule::record`].
    pub record: String,
}

/// The answer to a [`ScheduleChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScheduleChangeOutcome {
    /// The whole change is written.
    Done,
    /// The schedule has another version, or it is too late: nothing is written.
    Stale,
    /// A runner has prefetched a job that is to be deleted, and is asked to release it: nothing
    /// else is written. Try again in a moment.
    Held,
}

/// The latest gap without any runner, in milliseconds since 1970. `from_ms` is 0 for the time
/// before the first runner ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FleetDowntime {
    /// The last heartbeat before it.
    pub from_ms: u64,
    /// The first heartbeat after it.
    pub to_ms: u64,
}

/// The latest gap without a runner, updated for a heartbeat at `now_ms`. `last_heartbeat_ms` is the
/// time of the previous heartbeat of any runner.
pub fn away_after(
    stored_gap: Option<FleetDowntime>,
    last_heartbeat_ms: Option<u64>,
    now_ms: u64,
) -> Option<FleetDowntime> {
    let from_ms = match last_heartbeat_ms {
        None if stored_gap.is_none() => 0,
        Some(last_ms) if now_ms.saturating_sub(last_ms) > AWAY_MS => last_ms,
        _ => return stored_gap,
    };

    Some(FleetDowntime {
        from_ms,
        to_ms: now_ms,
    })
}

/// Validates all changes before a store applies any.
pub fn check_changes(changes: &[ScheduleChange]) -> Result<(), StoreError> {
    for change in changes {
        let bytes = change.record_bytes();
        if bytes > SCHEDULE_BYTES_MAX {
            return Err(StoreError::Invalid(format!(
                "record of {bytes} bytes for schedule {}: expected at most {SCHEDULE_BYTES_MAX}",
                change.name
            )));
        }

        if let Some(error) = change.jobs.iter().find_map(|job| job.validate().err()) {
            return Err(StoreError::Invalid(format!(
                "a job of schedule {}: {error}",
                change.name
            )));
        }
        if change.jobs.iter().any(|job| job.id.is_none()) {
            return Err(StoreError::Invalid(format!(
                "a job of schedule {}: expected an id",
                change.name
            )));
        }
    }
    Ok(())
}

/// The error for exceeding [`SCHEDULES_MAX`].
pub fn too_many_schedules() -> StoreError {
    StoreError::Invalid(format!(
        "there are {SCHEDULES_MAX} schedules, which is the most: remove those that are not in use"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runners_were_away_after_five_seconds_without_a_heartbeat() {
        let away = |from_ms, to_ms| Some(FleetDowntime { from_ms, to_ms });
        assert_eq!(
            away_after(None, None, 9_000),
            away(0, 9_000),
            "the first runner of all"
        );
        assert_eq!(away_after(None, Some(1_000), 6_000), None);
        assert_eq!(away_after(None, Some(1_000), 6_001), away(1_000, 6_001));
        assert_eq!(away_after(away(1, 2), Some(100_000), 101_000), away(1, 2));
        assert_eq!(
            away_after(away(1_000, 20_000), Some(21_000), 90_000),
            away(21_000, 90_000)
        );
    }
}
