//! Stores schedules, and changes each one atomically with its jobs.

use async_trait::async_trait;
use hourhand_core::job::Mark;
use hourhand_core::names::{JobId, Name};
use hourhand_store::records::schedules::{SCHEDULES_MAX, check_changes, too_many_schedules};
use hourhand_store::{
    BATCH_MAX, Lane, Page, RecallAction, ScheduleChange, ScheduleChangeOutcome, ScheduleStore,
    StoreError, StoredSchedule,
};
use rusqlite::Row;

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::{Tx, last_of_full_page};
use crate::operate::ids::{ResolvedJobId, resolve_id};
use crate::tables::finish::delete_job;
use crate::tables::rows::JobRow;
use crate::work::enqueue::enqueue_scheduled_jobs;

/// Schedules of a page.
const PAGE_SCHEDULES: u64 = 1_000;
const COLUMNS: &str = "name, version, wake_ms, record";

#[async_trait]
impl ScheduleStore for SqliteStore {
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError> {
        let after = cursor.unwrap_or_default();
        self.database
            .read(move |tx| schedule_page(tx, &after))
            .await
    }

    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError> {
        let names = names.to_vec();
        self.database
            .read(move |tx| {
                let sql = format!("SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND name = ?2");
                let mut found = Vec::with_capacity(names.len());
                for name in &names {
                    let schedule = tx.row(&sql, (tx.ns, name.as_str()), read_schedule)?;
                    found.extend(schedule.flatten());
                }
                Ok(found)
            })
            .await
    }

    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        self.database.read(due_schedules).await
    }

    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
        check_changes(changes)?;
        let changes = changes.to_vec();
        self.database
            .write(NeedsFsync::Yes, move |tx| apply_changes(tx, &changes))
            .await
    }
}

fn schedule_page(tx: &Tx<'_>, after: &str) -> Result<Page<StoredSchedule>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND name > ?2 ORDER BY name LIMIT ?3"
    );
    let rows = tx.rows(&sql, (tx.ns, after, PAGE_SCHEDULES), |row| {
        Ok((row.get::<_, String>(0)?, read_schedule(row)?))
    })?;

    let cursor = last_of_full_page(&rows, PAGE_SCHEDULES).map(|(name, _)| name.clone());
    let items = rows
        .into_iter()
        .filter_map(|(_, schedule)| schedule)
        .collect();
    Ok(Page { items, cursor })
}

fn due_schedules(tx: &Tx<'_>) -> Result<Vec<StoredSchedule>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND wake_ms <= ?2 ORDER BY wake_ms LIMIT ?3"
    );
    let due = tx.rows(&sql, (tx.ns, tx.now_ms, BATCH_MAX as u64), read_schedule)?;
    Ok(due.into_iter().flatten().collect())
}

/// Applies all changes, or none if the namespace would have too many schedules.
fn apply_changes(
    tx: &Tx<'_>,
    changes: &[ScheduleChange],
) -> Result<Vec<ScheduleChangeOutcome>, StoreError> {
    // A full store still accepts changes that enqueue no jobs.
    if changes.iter().any(|change| !change.jobs.is_empty()) {
        let bytes: usize = changes.iter().map(ScheduleChange::bytes).sum();
        check_free_space(tx, bytes as u64)?;
    }

    let mut replies = Vec::with_capacity(changes.len());
    for change in changes {
        replies.push(apply_change(tx, change)?);
    }

    let adds_schedule = changes
        .iter()
        .any(|change| change.version == 0 && change.becomes.is_some());
    if adds_schedule {
        let schedules = tx.number("SELECT count(*) FROM schedules WHERE ns = ?1", [tx.ns])?;
        if schedules > SCHEDULES_MAX as u64 {
            return Err(too_many_schedules());
        }
    }
    Ok(replies)
}

/// Reads a row. `None` if its name is invalid after a manual edit: no command could refer to that schedule.
fn read_schedule(row: &Row<'_>) -> rusqlite::Result<Option<StoredSchedule>> {
    let name = Name::new(&row.get::<_, String>(0)?).ok();
    let version = row.get(1)?;
    let wake_ms = row.get(2)?;
    let record = row.get(3)?;

    Ok(name.map(|name| StoredSchedule {
        name,
        version,
        wake_ms,
        record,
    }))
}

/// Withdraws and enqueues a schedule's jobs, and writes or deletes the schedule. If a job to
/// withdraw is prefetched, this only recalls it.
fn apply_change(tx: &Tx<'_>, change: &ScheduleChange) -> Result<ScheduleChangeOutcome, StoreError> {
    let name = change.name.as_str();
    let version = tx.number(
        "SELECT version FROM schedules WHERE ns = ?1 AND name = ?2",
        (tx.ns, name),
    )?;
    let is_too_late = change.before_ms.is_some_and(|ms| tx.now_ms >= ms);
    if version != change.version || is_too_late {
        return Ok(ScheduleChangeOutcome::Stale);
    }

    let mut withdrawn = Vec::new();
    for (lane, id) in &change.withdrawn {
        withdrawn.extend(find_unstarted_job(tx, lane, id)?);
    }

    let mut has_prefetched_job = false;
    for lease in withdrawn.iter().filter_map(|job| job.lease.as_ref()) {
        lease.request_recall(tx, RecallAction::Release)?;
        tx.wake_session(&lease.session)?;
        has_prefetched_job = true;
    }
    if has_prefetched_job {
        return Ok(ScheduleChangeOutcome::Held);
    }

    for job in withdrawn {
        job.waiting_row().delete(tx)?;
        delete_job(tx, job.record, job.queue, Some(&job.id), None)?;
    }
    enqueue_scheduled_jobs(tx, &change.jobs)?;

    match &change.becomes {
        None => tx.exec("DELETE FROM schedules WHERE ns = ?1 AND name = ?2", (tx.ns, name))?,
        Some(text) => tx.exec(
            "INSERT OR REPLACE INTO schedules (ns, name, version, wake_ms, record) VALUES (?1, ?2, ?3, ?4, ?5)",
            (tx.ns, name, tx.next_sequence_number()?, text.wake_ms, &text.record),
        )?,
    };
    Ok(ScheduleChangeOutcome::Done)
}

/// The job with this id in this lane or its lane for keys, if it has not started. It may be prefetched.
fn find_unstarted_job(tx: &Tx<'_>, lane: &Lane, id: &JobId) -> Result<Option<JobRow>, StoreError> {
    let Some(queue) = tx.find_queue(&lane.queue)? else {
        return Ok(None);
    };
    let Some(ResolvedJobId::Record {
        record,
        by_lasting_name: false,
    }) = resolve_id(tx, queue, id)?
    else {
        return Ok(None);
    };
    let Some(job) = JobRow::load(tx, record)? else {
        return Ok(None);
    };

    let awaits_start = match &job.lease {
        Some(lease) => lease.is_prefetched(tx),
        None => job.is_waiting(),
    };
    if !awaits_start || job.has_mark(Mark::Started) {
        return Ok(None);
    }

    let is_in = |lane: &Lane| -> Result<bool, StoreError> {
        Ok(tx.find_lane(lane)?.is_some_and(|ids| ids.lane == job.lane))
    };
    let is_in_lane = is_in(lane)? || is_in(&lane.for_keys())?;
    Ok(is_in_lane.then_some(job))
}
