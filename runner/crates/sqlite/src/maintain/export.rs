//! Exports a namespace for a copy to another store, a page at a time.

use async_trait::async_trait;
use hourhand_core::effects::{StateEntry, StateValue};
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::{LeaseSessionAndToken, finished_state};
use hourhand_store::maintain::copy::{
    CopyBookkeepingStore, CopySourceInfo, ExportedHandlerStateEntry, ExportedJob,
    ExportedJobIdReservation, JobEnd, marks_of,
};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::repeats::IdHolderSummary;
use hourhand_store::{CountJobs, ExportJobs, ExportedItem, JobRef, Page, StoreError};

use crate::SqliteStore;
use crate::file::tx::Tx;
use crate::operate::ids::find_record;
use crate::operate::view::load_job;
use crate::tables::gates::export_gate_state;
use crate::tables::rows::{JobHistoryRow, LeaseRow};
use crate::work::heartbeat::{registered_sessions, runner_name};
use crate::work::logs::{load_logs, load_progress};

/// A page ends at this many jobs, or at about `PAGE_BYTES` bytes.
const PAGE_JOBS: u64 = 250;
const PAGE_BYTES: usize = 4 << 20;
/// Ids of a page.
const PAGE_IDS: u64 = 500;
/// Entries of state in a page. Each may be large.
const PAGE_ENTRIES: u64 = 50;

#[async_trait]
impl ExportJobs for SqliteStore {
    async fn export_source(&self) -> Result<CopySourceInfo, StoreError> {
        let marks = marks_of(&self.copy_note("", "").await?.unwrap_or_default());
        self.database
            .read(|tx| {
                Ok(CopySourceInfo {
                    name: tx.store_identity()?,
                    last: tx.last_sequence_number()?,
                    marks,
                })
            })
            .await
    }

    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let jobs = jobs.to_vec();
        let read = move |tx: &Tx<'_>| {
            jobs.iter()
                .map(|job_ref| match find_record(tx, job_ref)? {
                    Some(record) => export_job(tx, record),
                    None => Ok(None),
                })
                .collect()
        };
        self.database.read(read).await
    }

    async fn export(&self, cursor: Option<String>) -> Result<Page<ExportedItem>, StoreError> {
        let cursor = cursor.unwrap_or_else(|| "queues:".to_owned());
        let invalid = || invalid_cursor(&cursor);
        let (section, position) = cursor.split_once(':').ok_or_else(invalid)?;

        // The last page of each section returns the cursor of the next section.
        match section {
            "queues" => {
                let queues = self.counts().await?.queues;
                Ok(Page {
                    items: queues.into_iter().map(ExportedItem::from).collect(),
                    cursor: Some("state::".to_owned()),
                })
            }
            "state" => {
                let (bucket, key) = position.split_once(':').unwrap_or_default();
                let bucket = bucket.to_owned();
                let key = key.to_owned();
                self.database
                    .read(move |tx| state_page(tx, &bucket, &key))
                    .await
            }
            "ids" => {
                let (queue, id) = position.split_once(':').unwrap_or(("0", ""));
                let queue: i64 = queue.parse().map_err(|_| invalid())?;
                let id = id.to_owned();
                self.database
                    .read(move |tx| remembered_id_page(tx, queue, &id))
                    .await
            }
            "jobs" => {
                let after: u64 = position.parse().map_err(|_| invalid())?;
                self.database.read(move |tx| job_page(tx, after)).await
            }
            _ => Err(invalid()),
        }
    }
}

fn job_page(tx: &Tx<'_>, after: u64) -> Result<Page<ExportedItem>, StoreError> {
    let records = tx.rows(
        "SELECT record FROM jobs WHERE record > ?1 AND lane IN (SELECT lane FROM lanes JOIN queues USING (queue) WHERE ns = ?2) \
         ORDER BY record LIMIT ?3",
        (after, tx.ns, PAGE_JOBS),
        |row| row.get::<_, u64>(0),
    )?;

    let mut items = Vec::with_capacity(records.len());
    let mut bytes = 0;
    let mut last_record = None;
    for record in records {
        last_record = Some(record);
        let Some(job) = export_job(tx, record)? else {
            continue;
        };

        let item = ExportedItem::Job(Box::new(job));
        bytes += item.bytes();
        items.push(item);
        if bytes > PAGE_BYTES {
            break;
        }
    }

    Ok(Page {
        items,
        cursor: last_record.map(|record| format!("jobs:{record}")),
    })
}

/// Exports a job; `None` if it is damaged, which the doctor reports. A leased job is exported as if
/// its runner was lost.
fn export_job(tx: &Tx<'_>, record: u64) -> Result<Option<ExportedJob>, StoreError> {
    let Some(loaded) = load_job(tx, record)? else {
        return Ok(None);
    };
    let logs = load_logs(tx, record)?;
    let mut exported = ExportedJob::untouched(
        record,
        loaded.job,
        loaded.owns_id,
        loaded.first_due_ms,
        logs,
    );

    let mut owner = None;
    if let Some(mut past) = JobHistoryRow::load(tx, record)? {
        owner = past
            .last_settled_lease
            .take()
            .map(|(session, token)| LeaseSessionAndToken { session, token });
        add_history(&mut exported, past);
    }
    if let Some(lease) = LeaseRow::load(tx, record)? {
        let runner = runner_name(tx, &lease.session)?;
        let sessions = registered_sessions(tx)?;
        let has_receipts = sessions.may_have_receipts(&lease.session, &exported.job.kind);
        let lost = lease.to_lost_lease(&runner, has_receipts);

        exported.take_back(&lost, tx.id_retention, tx.now_us);
        owner = Some(LeaseSessionAndToken {
            session: lease.session,
            token: lease.token,
        });
    }

    exported.add_progress(load_progress(tx, record)?, owner.as_ref());
    export_gate_state(tx, &mut exported)?;
    Ok(Some(exported))
}

fn add_history(job: &mut ExportedJob, past: JobHistoryRow) {
    job.attempt = past.attempt;
    job.max_attempts = past.max_attempts;
    job.crashes = past.crashes;
    job.due_ms = past.due_ms;
    job.place = past.place;
    job.result = past.result.unwrap_or_default().into();
    job.marks = past.marks;
    job.events = past.event_count;
    job.history = past.history.into();

    job.end = finished_state(&past.state)
        .zip(past.end)
        .map(|(state, end)| JobEnd {
            state,
            at_ms: end.ended_ms,
            expires_ms: end.expire_ms,
            forget_ms: end.forget_ms,
        });
}

/// A row of `ids`, with its key for the cursor.
struct ExportedIdRow {
    queue: i64,
    id: String,
    /// `None` if the id belongs to a stored job, or the row is damaged.
    remembered: Option<ExportedJobIdReservation>,
}

impl ExportedIdRow {
    fn from_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        let queue = row.get(0)?;
        let id: String = row.get(1)?;
        let queue_name: String = row.get(2)?;
        let state: Option<String> = row.get(3)?;
        let due_ms: Option<u64> = row.get(4)?;
        let forget_ms: Option<u64> = row.get(5)?;
        let is_remembered: bool = row.get(6)?;
        let summary: Option<String> = row.get(7)?;

        let parse = || {
            Some(ExportedJobIdReservation {
                queue: Name::new(&queue_name).ok()?,
                id: JobId::new(&id).ok()?,
                state: finished_state(state.as_deref()?)?,
                due_ms: due_ms?,
                forget_ms: forget_ms?,
                summary: summary.as_deref().and_then(IdHolderSummary::parse),
            })
        };
        let remembered = if is_remembered { parse() } else { None };
        Ok(Self {
            queue,
            id,
            remembered,
        })
    }
}

fn remembered_id_page(
    tx: &Tx<'_>,
    after_queue: i64,
    after_id: &str,
) -> Result<Page<ExportedItem>, StoreError> {
    let rows = tx.rows(
        "SELECT ids.queue, id, name, state, due_ms, forget_ms, record IS NULL, summary FROM ids JOIN queues USING (queue) \
         WHERE (ids.queue, id) > (?1, ?2) AND queues.ns = ?3 ORDER BY ids.queue, id LIMIT ?4",
        (after_queue, after_id, tx.ns, PAGE_IDS),
        ExportedIdRow::from_row,
    )?;

    let cursor = match rows.last() {
        Some(last) => format!("ids:{}:{}", last.queue, last.id),
        None => "jobs:0".to_owned(),
    };
    let items = rows
        .into_iter()
        .filter_map(|row| row.remembered)
        .map(ExportedItem::Id)
        .collect();
    Ok(Page {
        items,
        cursor: Some(cursor),
    })
}

fn state_page(
    tx: &Tx<'_>,
    after_bucket: &str,
    after_key: &str,
) -> Result<Page<ExportedItem>, StoreError> {
    let rows = tx.rows(
        "SELECT bucket, key, value, version FROM state WHERE ns = ?1 AND (bucket, key) > (?2, ?3) ORDER BY bucket, key LIMIT ?4",
        (tx.ns, after_bucket, after_key, PAGE_ENTRIES),
        |row| {
            let value = row.get::<_, Vec<u8>>(2)?.into();
            let found = StateValue { value, version: row.get(3)? };
            Ok((row.get::<_, String>(0)?, StateEntry { key: row.get(1)?, found }))
        },
    )?;

    let cursor = match rows.last() {
        Some((bucket, entry)) => format!("state:{bucket}:{}", entry.key),
        None => "ids:0:".to_owned(),
    };
    let exported = |(bucket, entry): (String, StateEntry)| {
        Some(ExportedItem::State(ExportedHandlerStateEntry {
            bucket: Name::new(&bucket).ok()?,
            entry,
        }))
    };
    Ok(Page {
        items: rows.into_iter().filter_map(exported).collect(),
        cursor: Some(cursor),
    })
}
