//! Exports a namespace for a copy to another store, a page at a time.

use async_trait::async_trait;
use hourhand_core::effects::{StateEntry, StateValue};
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::{Owner, finished_state};
use hourhand_store::maintain::copy::{
    CopyNotes, ExportedJob, ExportedState, JobEnd, Origin, RememberedId, marks_of,
};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::{AttemptLog, ExportJobs, Exported, JobRef, Page, StoreError};

use crate::SqliteStore;
use crate::file::tx::Tx;
use crate::operate::view::{load_own, locate};
use crate::tables::gates::move_out;
use crate::tables::rows::{LeaseRow, PastRow};
use crate::work::heartbeat::runner_of;
use crate::work::logs::progress;

/// A page ends at this many jobs, or at about `PAGE_BYTES` bytes.
const PAGE_JOBS: u64 = 250;
const PAGE_BYTES: usize = 4 << 20;
/// Ids of a page.
const PAGE_IDS: u64 = 500;
/// Entries of state in a page. Each may be large.
const PAGE_ENTRIES: u64 = 50;

#[async_trait]
impl ExportJobs for SqliteStore {
    async fn export_source(&self) -> Result<Origin, StoreError> {
        let marks = marks_of(&self.copy_note("", "").await?.unwrap_or_default());
        self.database
            .read(|tx| {
                let name = tx.row(
                    "SELECT identity FROM namespaces WHERE ns = ?1",
                    [tx.ns],
                    |row| row.get(0),
                )?;
                Ok(Origin {
                    name: name.flatten(),
                    last: tx.number("SELECT last FROM sequence", [])?,
                    marks,
                })
            })
            .await
    }

    async fn export_jobs(&self, jobs: &[JobRef]) -> Result<Vec<Option<ExportedJob>>, StoreError> {
        let jobs = jobs.to_vec();
        let read = move |tx: &Tx<'_>| {
            jobs.iter()
                .map(|name| locate(tx, name)?.map_or(Ok(None), |record| job(tx, record)))
                .collect()
        };
        self.database.read(read).await
    }

    async fn export(&self, cursor: Option<String>) -> Result<Page<Exported>, StoreError> {
        let cursor = cursor.unwrap_or_else(|| "queues:".to_owned());
        let invalid = || invalid_cursor(&cursor);
        let (what, at) = cursor.split_once(':').ok_or_else(invalid)?;
        match what {
            "jobs" => {
                let after: u64 = at.parse().map_err(|_| invalid())?;
                self.database.read(move |tx| jobs(tx, after)).await
            }
            "ids" => {
                let (queue, id) = at.split_once(':').unwrap_or(("0", ""));
                let after = (queue.parse::<i64>().map_err(|_| invalid())?, id.to_owned());
                self.database.read(move |tx| ids(tx, after)).await
            }
            "queues" => {
                let items = self
                    .counts()
                    .await?
                    .queues
                    .into_iter()
                    .map(Exported::from)
                    .collect();
                Ok(Page {
                    items,
                    cursor: Some("state::".to_owned()),
                })
            }
            "state" => {
                let (bucket, key) = at.split_once(':').unwrap_or_default();
                let after = (bucket.to_owned(), key.to_owned());
                self.database.read(move |tx| state(tx, after)).await
            }
            _ => Err(invalid()),
        }
    }
}

fn jobs(tx: &Tx<'_>, after: u64) -> Result<Page<Exported>, StoreError> {
    let records = tx.rows(
        "SELECT record FROM jobs WHERE record > ?1 AND lane IN (SELECT lane FROM lanes JOIN queues USING (queue) WHERE ns = ?2) \
         ORDER BY record LIMIT ?3",
        (after, tx.ns, PAGE_JOBS),
        |row| row.get::<_, u64>(0),
    )?;
    let (mut items, mut bytes, mut last) = (Vec::with_capacity(records.len()), 0, None);
    for record in records {
        last = Some(record);
        let Some(job) = job(tx, record)? else {
            continue;
        };
        let item = Exported::Job(Box::new(job));
        bytes += item.bytes();
        items.push(item);
        if bytes > PAGE_BYTES {
            break;
        }
    }
    Ok(Page {
        items,
        cursor: last.map(|record| format!("jobs:{record}")),
    })
}

/// A job; `None` if it is damaged, which the doctor reports.
fn job(tx: &Tx<'_>, record: u64) -> Result<Option<ExportedJob>, StoreError> {
    let Some((job, due_ms, has_id)) = load_own(tx, record)? else {
        return Ok(None);
    };
    let logs = tx.rows(
        "SELECT attempt, text FROM logs WHERE record = ?1 ORDER BY attempt",
        [record],
        |row| Ok(AttemptLog::kept(row.get(0)?, row.get(1)?)),
    )?;
    let mut exported = ExportedJob::untouched(record, job, has_id, due_ms, logs);
    let mut owner = None;
    if let Some(mut past) = PastRow::load(tx, record)? {
        owner = past
            .settled
            .take()
            .map(|(session, token)| Owner { session, token });
        add_past(&mut exported, past);
    }
    let lease = LeaseRow::load(tx, record)?;
    if let Some(lease) = &lease {
        exported.take_back(
            &lease.lost(&runner_of(tx, &lease.session)?),
            tx.id_memory,
            tx.now_us,
        );
        owner = Some(Owner {
            session: lease.session.clone(),
            token: lease.token,
        });
    }
    exported.add_progress(progress(tx, record)?, owner.as_ref());
    move_out(tx, &mut exported)?;
    Ok(Some(exported))
}

fn add_past(job: &mut ExportedJob, past: PastRow) {
    (job.attempt, job.max_attempts, job.crashes) = (past.attempt, past.max_attempts, past.crashes);
    (job.due_ms, job.place) = (past.due_ms, past.place);
    job.result = past.result.unwrap_or_default().into();
    (job.events, job.history) = (past.events, past.history.into());
    job.end = finished_state(&past.state)
        .zip(past.end)
        .map(|(state, end)| JobEnd {
            state,
            at_ms: end.ended_ms,
            expires_ms: end.expire_ms,
            forget_ms: end.forget_ms,
        });
}

fn ids(tx: &Tx<'_>, (queue, id): (i64, String)) -> Result<Page<Exported>, StoreError> {
    let rows = tx.rows(
        "SELECT ids.queue, id, name, state, due_ms, forget_ms, record IS NULL FROM ids JOIN queues USING (queue) \
         WHERE (ids.queue, id) > (?1, ?2) AND queues.ns = ?3 ORDER BY ids.queue, id LIMIT ?4",
        (queue, id, tx.ns, PAGE_IDS),
        |row| {
            let at: (i64, String) = (row.get(0)?, row.get(1)?);
            let (name, state) = (row.get::<_, String>(2)?, row.get::<_, Option<String>>(3)?);
            let times = (row.get::<_, Option<u64>>(4)?, row.get::<_, Option<u64>>(5)?);
            let remembered: bool = row.get(6)?;
            let read = || {
                Some(RememberedId {
                    queue: Name::new(&name).ok()?,
                    id: JobId::new(&at.1).ok()?,
                    state: finished_state(state.as_deref()?)?,
                    due_ms: times.0?,
                    forget_ms: times.1?,
                })
            };
            Ok((read().filter(|_| remembered), at))
        },
    )?;
    let cursor = match rows.last() {
        Some((_, (queue, id))) => format!("ids:{queue}:{id}"),
        None => "jobs:0".to_owned(),
    };
    let items = rows
        .into_iter()
        .filter_map(|(remembered, _)| remembered)
        .map(Exported::Id)
        .collect();
    Ok(Page {
        items,
        cursor: Some(cursor),
    })
}

fn state(tx: &Tx<'_>, (bucket, key): (String, String)) -> Result<Page<Exported>, StoreError> {
    let rows = tx.rows(
        "SELECT bucket, key, value, version FROM state WHERE ns = ?1 AND (bucket, key) > (?2, ?3) ORDER BY bucket, key LIMIT ?4",
        (tx.ns, bucket, key, PAGE_ENTRIES),
        |row| {
            let found = StateValue { value: row.get::<_, Vec<u8>>(2)?.into(), version: row.get(3)? };
            Ok((row.get::<_, String>(0)?, StateEntry { key: row.get(1)?, found }))
        },
    )?;
    let cursor = match rows.last() {
        Some((bucket, entry)) => format!("state:{bucket}:{}", entry.key),
        None => "ids:0:".to_owned(),
    };
    let exported = |(bucket, entry): (String, StateEntry)| {
        Some(Exported::State(ExportedState {
            bucket: Name::new(&bucket).ok()?,
            entry,
        }))
    };
    Ok(Page {
        items: rows.into_iter().filter_map(exported).collect(),
        cursor: Some(cursor),
    })
}
