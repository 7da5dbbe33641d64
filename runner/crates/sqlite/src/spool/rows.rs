//! Converts a job to a row of the spool, and back.

use hourhand_core::clock::HostClock;
use hourhand_core::job::{AGE_MS_MAX, DueTime, NewJob, OnConflict, facts};
use hourhand_core::names::{JobId, Name};
use hourhand_store::BATCH_MAX;
use hourhand_store::batch::StoreCallSize;
use rusqlite::{OptionalExtension, Row, ToSql, Transaction, params_from_iter};

/// The overhead counted for a job in addition to its payload and texts, in bytes.
const ROW_OVERHEAD_BYTES: usize = 256;

/// Identifies a row. Its place alone is not enough: the file may be replaced, and another job may have the place there.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SpoolRowKey {
    place: u64,
    store: String,
    queue: String,
    id: String,
    source: String,
    /// How long the job had been in the spool when it was read, in milliseconds.
    waited_ms: u64,
}

/// The condition for this row alone, with parameters 1 to 5.
pub(super) const MATCHES_ROW_KEY: &str =
    "place = ?1 AND store = ?2 AND queue = ?3 AND id = ?4 AND source = ?5";

impl SpoolRowKey {
    /// Its place in the order.
    pub fn place(&self) -> u64 {
        self.place
    }

    /// The parameters of [`MATCHES_ROW_KEY`].
    pub(super) fn params(&self) -> [&dyn ToSql; 5] {
        [
            &self.place,
            &self.store,
            &self.queue,
            &self.id,
            &self.source,
        ]
    }
}

/// A job that waits for its store.
#[derive(Debug, Clone, PartialEq)]
pub struct WaitingSpoolRow {
    /// Its row.
    pub key: SpoolRowKey,
    /// The job with its id and age, or what is wrong with the row.
    pub job: Result<NewJob, String>,
    /// Whether the store may have it already.
    pub unsure: bool,
    /// The `source` of each later job with the same queue and id that replaces or reschedules, and that the store may
    /// already have. One of those jobs may have replaced this job in the store.
    pub later: Vec<String>,
}

/// The size of a job for the limit, in bytes.
pub(super) fn counted_bytes(job: &NewJob) -> u64 {
    let meta_bytes: usize = job
        .meta
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    let id_bytes = job.id.as_ref().map_or(0, |id| id.as_str().len());
    let text_bytes = id_bytes
        + job.queue.as_str().len()
        + job.kind.as_str().len()
        + job.source.len()
        + job.traceparent.as_deref().map_or(0, str::len);

    (ROW_OVERHEAD_BYTES + job.payload.len() + meta_bytes + text_bytes) as u64
}

pub(super) fn insert(
    tx: &Transaction<'_>,
    store: &str,
    job: &NewJob,
    unsure: bool,
    clock: &dyn HostClock,
) -> rusqlite::Result<()> {
    let (delay_ms, at_ms) = match job.due {
        DueTime::In(ms) => (Some(ms), None),
        DueTime::At(ms) => (None, Some(ms)),
    };
    let meta = (!job.meta.is_empty()).then(|| serde_json::to_string(&job.meta).unwrap_or_default());

    tx.prepare_cached(
        "INSERT INTO jobs (store, queue, kind, id, priority, delay_ms, at_ms, max_attempts, timeout_ms, meta, traceparent, \
         source, on_conflict, boot, boot_us, wall_ms, age_ms, unsure, bytes, payload) \
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18, ?19, ?20)",
    )?
    .execute(rusqlite::params![
        store,
        job.queue.as_str(),
        job.kind.as_str(),
        job.id.as_ref().map(JobId::as_str),
        job.priority.as_str(),
        delay_ms,
        at_ms,
        job.max_attempts,
        job.timeout_ms,
        meta,
        job.traceparent,
        job.source,
        job.on_conflict.as_str(),
        clock.boot_id(),
        clock.boot_us(),
        clock.wall_us() / 1_000,
        job.age_ms,
        unsure,
        counted_bytes(job),
        &job.payload[..],
    ])
    .map(drop)
}

/// The next jobs for these stores after a position: up to `limit`, and no more than fit into one
/// store call. No job has waited longer than the job before it, because the store computes due
/// times from that, and sorts by them.
pub(super) fn next_jobs(
    tx: &Transaction<'_>,
    stores: &[String],
    after: u64,
    limit: usize,
    clock: &dyn HostClock,
) -> rusqlite::Result<Vec<WaitingSpoolRow>> {
    // For one store, an index provides the order. For several, `+` disables that index, and SQLite scans the table in order.
    let store_column = if stores.len() == 1 { "store" } else { "+store" };
    let more_placeholders = ", ?".repeat(stores.len().saturating_sub(1));
    let limit = limit.min(BATCH_MAX);
    let mut statement = tx.prepare(&format!(
        "SELECT * FROM jobs WHERE {store_column} IN (?{more_placeholders}) \
         AND aside IS NULL AND place > {after} ORDER BY place LIMIT {limit}"
    ))?;
    let mut rows = statement.query(params_from_iter(stores))?;

    let now = BootAndWallTime::now(clock);
    let mut batch = Vec::new();
    let mut call_size = StoreCallSize::default();
    let mut waited_ms = u64::MAX;
    while let Some(row) = rows.next()? {
        waited_ms = waited_ms.min(now.ms_since(&BootAndWallTime::from_row(row)?));
        let key = SpoolRowKey {
            place: row.get("place")?,
            store: row.get("store")?,
            queue: row.get("queue")?,
            id: row.get("id")?,
            source: row.get("source")?,
            waited_ms,
        };

        let job = match read_job(row, waited_ms) {
            Ok(job) => Ok(job),
            Err(SpoolRowError::InvalidJob(problem)) => Err(problem),
            Err(SpoolRowError::Sqlite(error)) => return Err(error),
        };
        let payload_bytes = job.as_ref().map_or(0, |job| job.payload.len());
        let fits_into_call = call_size.add(1, payload_bytes);
        if !fits_into_call {
            break;
        }

        let later = match &job {
            Ok(job) if job.on_conflict != OnConflict::Keep => later_sources(tx, &key)?,
            _ => Vec::new(),
        };
        batch.push(WaitingSpoolRow {
            key,
            job,
            unsure: row.get("unsure")?,
            later,
        });
    }
    Ok(batch)
}

/// Finds [`WaitingSpoolRow::later`]. One batch of rows is enough, because one call sends no more.
fn later_sources(tx: &Transaction<'_>, key: &SpoolRowKey) -> rusqlite::Result<Vec<String>> {
    let mut statement = tx.prepare_cached(
        "SELECT source FROM jobs WHERE id = ?1 AND queue = ?2 AND place > ?3 AND unsure AND aside IS NULL \
         AND on_conflict NOT IN ('', 'keep') ORDER BY place LIMIT ?4",
    )?;
    let rows = statement.query_map((&key.id, &key.queue, key.place, BATCH_MAX), |row| {
        row.get(0)
    })?;
    rows.collect()
}

/// Why a row of the spool yields no job.
enum SpoolRowError {
    /// A column can't be read, which fails the whole call.
    Sqlite(rusqlite::Error),
    /// The values are not a valid job, such as after a manual edit. Other rows are not affected.
    InvalidJob(String),
}

impl SpoolRowError {
    fn invalid(problem: impl ToString) -> Self {
        Self::InvalidJob(problem.to_string())
    }
}

impl From<rusqlite::Error> for SpoolRowError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Sqlite(error)
    }
}

/// Reads the job of a row, and adds its time in the spool to its age.
fn read_job(row: &Row<'_>, waited_ms: u64) -> Result<NewJob, SpoolRowError> {
    let delay_ms: Option<u64> = row.get("delay_ms")?;
    let at_ms: Option<u64> = row.get("at_ms")?;
    let kind: String = row.get("kind")?;
    let queue: String = row.get("queue")?;
    let id: String = row.get("id")?;
    let priority: String = row.get("priority")?;
    let on_conflict: String = row.get("on_conflict")?;
    let meta: Option<String> = row.get("meta")?;
    let age_ms = waited_ms.saturating_add(row.get("age_ms")?);

    let mut job = NewJob {
        age_ms: age_ms.min(AGE_MS_MAX),
        payload: row.get::<_, Vec<u8>>("payload")?.into(),
        max_attempts: row.get("max_attempts")?,
        timeout_ms: row.get("timeout_ms")?,
        traceparent: row.get("traceparent")?,
        source: row.get("source")?,
        ..NewJob::new(Name::new(&kind).map_err(SpoolRowError::invalid)?)
    };
    job.id = Some(JobId::new(&id).map_err(SpoolRowError::invalid)?);
    job.queue = Name::new(&queue).map_err(SpoolRowError::invalid)?;
    job.priority = priority.parse().map_err(SpoolRowError::invalid)?;
    job.due = match (delay_ms, at_ms) {
        (Some(ms), None) => DueTime::In(ms),
        (None, Some(ms)) => DueTime::At(ms),
        _ => {
            return Err(SpoolRowError::invalid(
                "expected either a delay or an instant",
            ));
        }
    };
    if !on_conflict.is_empty() {
        job.on_conflict = on_conflict.parse().map_err(SpoolRowError::invalid)?;
    }
    job.meta = match &meta {
        Some(meta) => serde_json::from_str(meta)
            .map_err(|error| SpoolRowError::InvalidJob(format!("meta: {error}")))?,
        None => Vec::new(),
    };

    // Capping the age must not extend a deadline that counts from the enqueue.
    let excess_age_ms = age_ms - job.age_ms;
    shorten_relative_deadline(&mut job, excess_age_ms);

    job.validate().map_err(SpoolRowError::invalid)?;
    Ok(job)
}

fn shorten_relative_deadline(job: &mut NewJob, by_ms: u64) {
    let deadline = job
        .meta
        .iter_mut()
        .find(|(key, _)| key == facts::META_DEADLINE);
    if let Some((_, text)) = deadline
        && let Ok(ms) = text.parse::<u64>()
    {
        *text = ms.saturating_sub(by_ms).to_string();
    }
}

/// Keeps the jobs after `sent` from overtaking it. The store subtracts a job's age from its own clock, so the time that a
/// call takes makes its jobs younger. The next job loses that time too if it would otherwise be the older one.
pub(super) fn prevent_overtaking(
    tx: &Transaction<'_>,
    stores: &[String],
    sent: &SpoolRowKey,
    clock: &dyn HostClock,
) -> rusqlite::Result<()> {
    let now = BootAndWallTime::now(clock);
    let wall_ms = now.wall_ms.saturating_sub(sent.waited_ms);
    let waited_us = sent.waited_ms.saturating_mul(1_000);
    let (boot_id, boot_us) = match now.boot_us.checked_sub(waited_us) {
        Some(boot_us) => (&*now.boot_id, boot_us),
        // A time before this boot is measured with the wall clock.
        None => ("", 0),
    };

    let first = "SELECT place, boot, boot_us, wall_ms FROM jobs WHERE store = ?1 AND aside IS NULL AND place > ?2 \
                 ORDER BY place LIMIT 1";
    for store in stores {
        let next = tx.query_row(first, (store, sent.place), |row| {
            Ok((row.get::<_, u64>(0)?, BootAndWallTime::from_row(row)?))
        });
        let Some((place, spooled_at)) = next.optional()? else {
            continue;
        };

        let would_overtake = now.ms_since(&spooled_at) > sent.waited_ms;
        if would_overtake {
            tx.execute(
                "UPDATE jobs SET boot = ?2, boot_us = ?3, wall_ms = ?4 WHERE place = ?1",
                (place, boot_id, boot_us, wall_ms),
            )?;
        }
    }
    Ok(())
}

/// A moment by both clocks of the machine.
struct BootAndWallTime {
    boot_id: String,
    boot_us: u64,
    wall_ms: u64,
}

impl BootAndWallTime {
    fn now(clock: &dyn HostClock) -> Self {
        Self {
            boot_id: clock.boot_id().to_owned(),
            boot_us: clock.boot_us(),
            wall_ms: clock.wall_us() / 1_000,
        }
    }

    /// When the job of a row came into the spool.
    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            boot_id: row.get("boot")?,
            boot_us: row.get("boot_us")?,
            wall_ms: row.get("wall_ms")?,
        })
    }

    /// Measures with the monotonic boot clock. After a reboot it falls back to the wall clock, which may have been set
    /// back.
    fn ms_since(&self, earlier: &Self) -> u64 {
        if self.boot_id == earlier.boot_id {
            self.boot_us.saturating_sub(earlier.boot_us) / 1_000
        } else {
            self.wall_ms.saturating_sub(earlier.wall_ms)
        }
    }
}
