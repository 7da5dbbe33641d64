//! Finds schedules with `overlap = "skip"` that no longer run, because one of their jobs doesn't end.

use hourhand_core::names::{JobId, Name};
use hourhand_handlers::schedule::{Record, SlotJob, slot_id};
use hourhand_store::{Store, StoreError};

use super::slot_jobs::job_of;
use crate::observe::events::{Event, Sort};

/// This many skipped times in a row are a problem.
const SKIPPED_MIN: usize = 3;
/// One is enough if the job is this old: a nightly schedule shouldn't miss three nights.
const LONG_MS: u64 = 6 * 3_600_000;

/// A schedule that skips its times.
#[derive(Debug, Clone)]
pub struct Skipping {
    pub(crate) schedule: Name,
    pub(crate) kind: Name,
    /// The job that blocks it.
    pub(crate) job: JobId,
    slot_ms: u64,
    pub(crate) skipped: usize,
}

impl Skipping {
    /// Calls the store only if the record shows enough skipped times.
    pub async fn of(
        store: &dyn Store,
        name: &Name,
        record: &Record,
        now_ms: u64,
    ) -> Result<Option<Self>, StoreError> {
        let Some(found) = Self::in_record(name, record, now_ms) else { return Ok(None) };
        // The record doesn't show that an operator has ended the job.
        let job = job_of(store, name, &record.schedule.queue, found.slot_ms).await?;
        Ok(matches!(job, SlotJob::Started).then_some(found))
    }

    fn in_record(name: &Name, record: &Record, now_ms: u64) -> Option<Self> {
        let slot_ms = record.unfinished_ms().filter(|_| !record.paused)?;
        let skipped = record.count_left_out(name, &record.schedule.times().ok()?, now_ms);
        let enough = if slot_ms + LONG_MS <= now_ms { 1 } else { SKIPPED_MIN };
        let (kind, job) = (record.schedule.kind.clone(), slot_id(name, slot_ms)?);
        (skipped >= enough).then(|| Self { schedule: name.clone(), kind, job, slot_ms, skipped })
    }

    /// Of the schedules that these events are about, those that still skip their times.
    pub(crate) async fn still(
        store: &dyn Store,
        events: &[Event],
        now_ms: u64,
    ) -> Result<Vec<Self>, StoreError> {
        let open = crate::observe::events::open(events, Sort::ScheduleSkipped);
        let names: Vec<Name> = open.filter_map(|event| Name::new(&event.name).ok()).collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for stored in store.schedules_named(&names).await? {
            let Ok(record) = Record::read(&stored) else { continue };
            found.extend(Self::of(store, &stored.name, &record, now_ms).await?);
        }
        Ok(found)
    }

    /// Each blocking job counts once.
    pub fn event(&self) -> Event {
        let Self { schedule, job, slot_ms, .. } = self;
        let text = format!("schedule {schedule} skips its times, because job {job} has not ended");
        Event::new(Sort::ScheduleSkipped, schedule.as_str(), text).after(*slot_ms)
    }
}
