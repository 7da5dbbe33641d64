//! Finds schedules with `overlap = "skip"` that no longer run, because one of their jobs doesn't end.

use hourhand_core::names::{JobId, Name};
use hourhand_handlers::schedule::{OverlapLockHolder, OverlapPolicy, ScheduleRecord};
use hourhand_store::{Store, StoreError};

use super::slot_jobs::find_holder;
use crate::events::{FleetEventRecord, FleetEventType};

/// This many skipped times in a row are a problem.
const SKIPPED_MIN: usize = 3;
/// One is enough if the job is this old: a nightly schedule shouldn't miss three nights.
const LONG_BLOCKED_MS: u64 = 6 * 3_600_000;

/// A schedule that skips its times.
#[derive(Debug, Clone)]
pub struct ScheduleBlockedByOverlap {
    pub schedule: Name,
    pub kind: Name,
    /// The job that blocks it.
    pub job: JobId,
    pub since_ms: u64,
    pub skipped: usize,
}

impl ScheduleBlockedByOverlap {
    /// `Some` if a job blocks the schedule. Calls the store only if the record shows enough skipped
    /// times.
    pub async fn detect(
        store: &dyn Store,
        name: &Name,
        record: &ScheduleRecord,
        now_ms: u64,
    ) -> Result<Option<Self>, StoreError> {
        let Some(found) = Self::detect_in_record(name, record, now_ms) else {
            return Ok(None);
        };

        let holder = find_holder(store, name, record, now_ms).await?;
        Ok(holder.is_some().then_some(found))
    }

    fn detect_in_record(name: &Name, record: &ScheduleRecord, now_ms: u64) -> Option<Self> {
        if record.schedule.overlap != OverlapPolicy::Skip || record.paused {
            return None;
        }

        let OverlapLockHolder {
            id: job, since_ms, ..
        } = record.last_holder(name, now_ms)?;
        let times = record.schedule.times().ok()?;
        let skipped = record.count_due_slots(name, &times, since_ms, now_ms);

        let is_long_blocked = since_ms + LONG_BLOCKED_MS <= now_ms;
        let threshold = if is_long_blocked { 1 } else { SKIPPED_MIN };
        (skipped >= threshold).then(|| Self {
            schedule: name.clone(),
            kind: record.schedule.kind.clone(),
            job,
            since_ms,
            skipped,
        })
    }

    /// Of the schedules that these events are about, those that still skip their times.
    pub async fn still_blocked(
        store: &dyn Store,
        events: &[FleetEventRecord],
        now_ms: u64,
    ) -> Result<Vec<Self>, StoreError> {
        let open = crate::events::latest_unacknowledged(events, FleetEventType::ScheduleSkipped);
        let names: Vec<Name> = open
            .filter_map(|event| Name::new(&event.name).ok())
            .collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }

        let mut found = Vec::new();
        for stored in store.schedules_named(&names).await? {
            let Ok(record) = ScheduleRecord::from_stored(&stored) else {
                continue;
            };
            found.extend(Self::detect(store, &stored.name, &record, now_ms).await?);
        }
        Ok(found)
    }

    /// The event to record. Each blocking job counts once.
    pub fn to_event(&self) -> FleetEventRecord {
        let Self {
            schedule,
            job,
            since_ms,
            ..
        } = self;
        let text = format!("schedule {schedule} skips its times, because job {job} has not ended");
        FleetEventRecord::new(FleetEventType::ScheduleSkipped, schedule.as_str(), text)
            .happened_after(*since_ms)
    }
}
