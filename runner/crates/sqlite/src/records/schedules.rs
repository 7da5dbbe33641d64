//! Stores schedules, and changes each one atomically with its jobs.

use async_trait::async_trait;
use hourhand_core::names::{JobId, Name};
use hourhand_store::records::schedules::{SCHEDULES_MAX, check_changes, too_many_schedules};
use hourhand_store::{
    BATCH_MAX, Lane, Page, ScheduleChange, ScheduleChanged, Schedules, SessionId, StoreError,
    StoredSchedule,
};
use rusqlite::Row;

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::operate::change::ask;
use crate::operate::ids::{Lead, lead};
use crate::tables::finish::drop_record;
use crate::tables::rows::JobRow;
use crate::work::enqueue::enqueue_slots;

/// Schedules of a page.
const PAGE: usize = 1_000;
const COLUMNS: &str = "name, version, wake_ms, record";

#[async_trait]
impl Schedules for SqliteStore {
    async fn schedules(&self, cursor: Option<String>) -> Result<Page<StoredSchedule>, StoreError> {
        let after = cursor.unwrap_or_default();
        self.database
            .read(move |tx| {
                let rows = tx.rows(
                    &format!(
                        "SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND name > ?2 ORDER BY name LIMIT ?3"
                    ),
                    (tx.ns, &after, PAGE as u64),
                    |row| Ok((row.get::<_, String>(0)?, read(row)?)),
                )?;
                let cursor = rows.last().filter(|_| rows.len() == PAGE).map(|(name, _)| name.clone());
                Ok(Page { items: rows.into_iter().filter_map(|(_, schedule)| schedule).collect(), cursor })
            })
            .await
    }

    async fn schedules_named(&self, names: &[Name]) -> Result<Vec<StoredSchedule>, StoreError> {
        let names = names.to_vec();
        self.database
            .read(move |tx| {
                let mut found = Vec::with_capacity(names.len());
                for name in &names {
                    found.extend(
                        tx.row(
                            &format!("SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND name = ?2"),
                            (tx.ns, name.as_str()),
                            read,
                        )?
                        .flatten(),
                    );
                }
                Ok(found)
            })
            .await
    }

    async fn schedules_due(&self) -> Result<Vec<StoredSchedule>, StoreError> {
        self.database
            .read(|tx| {
                let due = tx.rows(
                    &format!(
                        "SELECT {COLUMNS} FROM schedules WHERE ns = ?1 AND wake_ms <= ?2 ORDER BY wake_ms LIMIT ?3"
                    ),
                    (tx.ns, tx.now_ms, BATCH_MAX as u64),
                    read,
                )?;
                Ok(due.into_iter().flatten().collect())
            })
            .await
    }

    async fn change_schedules(
        &self,
        changes: &[ScheduleChange],
    ) -> Result<Vec<ScheduleChanged>, StoreError> {
        check_changes(changes)?;
        let changes = changes.to_vec();
        self.database
            .write(Durable::Yes, move |tx| {
                let bytes: usize = changes.iter().map(ScheduleChange::bytes).sum();
                // A full store still accepts changes that enqueue no jobs.
                if changes.iter().any(|change| !change.jobs.is_empty()) {
                    check_room(tx, bytes as u64)?;
                }
                let answers: Result<Vec<_>, _> =
                    changes.iter().map(|change| make(tx, change)).collect();
                let answers = answers?;
                let grown = changes
                    .iter()
                    .any(|change| change.version == 0 && change.becomes.is_some());
                if grown
                    && tx.number("SELECT count(*) FROM schedules WHERE ns = ?1", [tx.ns])?
                        > SCHEDULES_MAX as u64
                {
                    return Err(too_many_schedules());
                }
                Ok(answers)
            })
            .await
    }
}

/// Reads a row. `None` if its name is invalid after a manual edit: no command could refer to that schedule.
fn read(row: &Row<'_>) -> rusqlite::Result<Option<StoredSchedule>> {
    let name = Name::new(&row.get::<_, String>(0)?).ok();
    let (version, wake_ms, record) = (row.get(1)?, row.get(2)?, row.get(3)?);
    Ok(name.map(|name| StoredSchedule {
        name,
        version,
        wake_ms,
        record,
    }))
}

fn make(tx: &Tx<'_>, change: &ScheduleChange) -> Result<ScheduleChanged, StoreError> {
    let name = change.name.as_str();
    let version = tx.number(
        "SELECT version FROM schedules WHERE ns = ?1 AND name = ?2",
        (tx.ns, name),
    )?;
    if version != change.version
        || change
            .before_ms
            .is_some_and(|before_ms| tx.now_ms >= before_ms)
    {
        return Ok(ScheduleChanged::Stale);
    }
    let mut withdrawn = Vec::new();
    for (lane, id) in &change.withdrawn {
        withdrawn.extend(not_started(tx, lane, id)?);
    }
    let mut held = false;
    for lease in withdrawn.iter().filter_map(|job| job.lease.as_ref()) {
        ask(tx, lease, "r")?;
        tx.wake_session(&SessionId(lease.session.as_str().into()))?;
        held = true;
    }
    if held {
        return Ok(ScheduleChanged::Held);
    }
    for job in withdrawn {
        job.waiting().delete(tx)?;
        drop_record(tx, job.record, job.queue, Some(&job.id), None)?;
    }
    enqueue_slots(tx, &change.jobs)?;
    match &change.becomes {
        None => tx.exec("DELETE FROM schedules WHERE ns = ?1 AND name = ?2", (tx.ns, name))?,
        Some(text) => tx.exec(
            "INSERT OR REPLACE INTO schedules (ns, name, version, wake_ms, record) VALUES (?1, ?2, ?3, ?4, ?5)",
            (tx.ns, name, tx.next_number()?, text.wake_ms, &text.record),
        )?,
    };
    Ok(ScheduleChanged::Done)
}

/// The job with this id in this lane or its lane for keys, if it has not started. It may be prefetched.
fn not_started(tx: &Tx<'_>, lane: &Lane, id: &JobId) -> Result<Option<JobRow>, StoreError> {
    let Some(queue) = tx.find_queue(&lane.queue)? else {
        return Ok(None);
    };
    let Some(Lead::Record {
        record,
        lasting: false,
    }) = lead(tx, queue, id)?
    else {
        return Ok(None);
    };
    let Some(job) = JobRow::load(tx, record)? else {
        return Ok(None);
    };
    let is_in = |lane: &Lane| {
        Ok::<_, StoreError>(tx.find_lane(lane)?.is_some_and(|of| of.lane == job.lane))
    };
    let waits = job
        .lease
        .as_ref()
        .map_or_else(|| job.is_waiting(), |lease| lease.is_held(tx));
    let has_run = job.past.as_ref().is_some_and(|past| past.started);
    Ok((waits && !has_run && (is_in(lane)? || is_in(&lane.for_keys())?)).then_some(job))
}
