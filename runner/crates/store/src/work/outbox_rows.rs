//! The rows of outbox tables in a store. The step that applies a row also records its result, so a
//! row is decided once.
//!
//! The results are entries of a reserved bucket, in the shard of the row's job. A store that loses
//! a row's effect loses its result too.

use std::collections::{BTreeSet, HashMap};

use async_trait::async_trait;
use hourhand_core::effects::STATE_ENTRIES_MAX;
use hourhand_core::job::{DueTime, JobState, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};

use crate::operate::change::message_of;
use crate::records::own::{self, InternalRecordKey, InternalStateBucket, OutboxResultsKey};
use crate::{FindJobs, HandlerStateStore, JobRef, Retention, StoreError};

/// How many consecutive rows share one state entry (a *page*) for their results.
const PAGE_ROWS: i64 = 64;

/// Applies the rows of outbox tables.
#[async_trait]
pub trait ApplyOutboxRows: FindJobs + HandlerStateStore {
    /// Applies rows in their order, and answers for each. No job starts between two rows of a call.
    ///
    /// Safe to repeat: a row with a recorded result returns that result, and changes nothing. But a
    /// cancel or a reschedule applies again after a row of the same call has changed its job. An
    /// error may leave the first rows applied.
    async fn apply_rows(&self, batch: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError>;

    /// The recorded results of these rows, and of the other rows on their pages.
    async fn row_results(
        &self,
        database: &Name,
        rows: &[OutboxRowId],
    ) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError>;

    /// Deletes the results of rows that are before `first_kept` both in number and in time.
    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: OutboxRowId,
    ) -> Result<(), StoreError>;
}

/// [`ApplyOutboxRows::row_results`] for one shard, or a store without shards.
pub async fn read_result_pages(
    store: &dyn HandlerStateStore,
    database: &Name,
    rows: &[OutboxRowId],
) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError> {
    let numbers: BTreeSet<i64> = rows.iter().map(|row| page_number(*row)).collect();
    let keys: Vec<String> = numbers
        .into_iter()
        .map(|number| OutboxResultsKey(database, number).text())
        .collect();

    let mut results = HashMap::new();
    for keys in keys.chunks(STATE_ENTRIES_MAX) {
        let found = store
            .read_state(&InternalStateBucket::OutboxResults.name(), keys)
            .await?;
        for page in found.values.iter().flatten() {
            results.extend(parse_result_page(&page.value));
        }
    }
    Ok(results)
}

/// [`ApplyOutboxRows::forget_row_results`] for one shard, or a store without shards.
pub async fn delete_result_pages(
    store: &dyn HandlerStateStore,
    database: &Name,
    first_kept: OutboxRowId,
) -> Result<(), StoreError> {
    let bucket = InternalStateBucket::OutboxResults.name();
    let mut cursor = None;
    loop {
        let entries = store.state_page(&bucket, cursor).await?;
        for entry in entries.items {
            let is_of_table = own::database_in_results_key(&entry.key) == Some(database.as_str());
            let is_old = parse_result_page(&entry.found.value)
                .keys()
                .all(|row| row.seq < first_kept.seq && row.created_ms < first_kept.created_ms);
            if is_of_table && is_old {
                store.delete_state(&bucket, &entry.key).await?;
            }
        }

        cursor = entries.cursor;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

/// Rows of one table that are applied together.
#[derive(Debug, Clone)]
pub struct OutboxRowBatch {
    /// The name of the table's database.
    pub database: Name,
    /// How long a cancelled job is kept.
    pub retention: Retention,
    /// The rows, in order.
    pub rows: Vec<OutboxRowToApply>,
}

/// What one row asks for.
#[derive(Debug, Clone)]
pub struct OutboxRowToApply {
    /// The row.
    pub row: OutboxRowId,
    /// The operation on the row's job.
    pub action: OutboxRowAction,
    /// The leases on that job that make the reply [`OutboxRowReply::Busy`].
    pub waits_for: OutboxRowLeaseWait,
}

/// What a row does.
#[derive(Debug, Clone)]
pub enum OutboxRowAction {
    /// Enqueues a job, which has an id.
    Enqueue(Box<NewJob>, IdCollisionRule),
    /// Cancels a job.
    Cancel(OutboxTargetJob),
    /// Gives a job a due time.
    Reschedule {
        /// The job.
        target: OutboxTargetJob,
        /// The time.
        due: DueTime,
        /// Whether a job keeps an earlier due time.
        only_sooner: bool,
    },
}

/// What the store does with a new job whose id another job has or had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdCollisionRule {
    /// The same as in any enqueue.
    Usual,
    /// It never takes the id, also if that is free.
    Merge,
    /// It also takes the id from any job that has a record, and starts after that job.
    Take,
    /// Like `Take`, but it waits for no job.
    TakeUnordered,
}

/// The job that a cancel or a reschedule means.
#[derive(Debug, Clone)]
pub struct OutboxTargetJob {
    /// Its queue and id.
    pub job: JobRef,
    /// A job of another kind is not found.
    pub kinds: Vec<Name>,
    /// Whether the row is superseded, unless an earlier row of the call has made or changed the
    /// job.
    pub only_after_change: bool,
}

/// The leases for which a row waits, if it would replace or reschedule a leased job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutboxRowLeaseWait {
    /// The row never waits.
    Nothing,
    /// The row waits while the job is prefetched.
    Prefetch,
    /// The row waits while the job is prefetched or running.
    AnyLease,
}

/// The answer to one row. Only a result is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutboxRowReply {
    /// What the row has done, now or earlier.
    Result(OutboxRowResult),
    /// The existing job doesn't allow the action. The fields are that job's state and due time.
    Conflict(JobState, u64),
    /// The job would be due after its deadline, which is at this time.
    PastDeadline(u64),
    /// A runner has the job of this row, or of an earlier row with its queue and id. A prefetched
    /// job is recalled. The last job of a batch also waits for each earlier row.
    Busy,
}

impl OutboxRowBatch {
    /// Whether any row enqueues a job. A full store rejects such a call.
    pub fn has_enqueues(&self) -> bool {
        self.jobs().next().is_some()
    }

    /// Its new jobs.
    pub fn jobs(&self) -> impl Iterator<Item = &NewJob> {
        self.rows
            .iter()
            .filter_map(|command| match &command.action {
                OutboxRowAction::Enqueue(job, _) => Some(&**job),
                _ => None,
            })
    }

    /// The key of the entry with a row's result.
    pub fn page_key(&self, row: OutboxRowId) -> String {
        OutboxResultsKey(&self.database, page_number(row)).text()
    }

    /// The message of the event that a cancel or a reschedule adds to its job.
    ///
    /// # Errors
    /// As [`message_of`].
    pub fn history_message(&self, command: &OutboxRowToApply) -> Result<String, StoreError> {
        let source = outbox_source(&self.database);
        match command.action {
            OutboxRowAction::Reschedule { .. } => {
                message_of(&format!("{source} row {}", command.row.seq))
            }
            _ => message_of(&source),
        }
    }

    /// Checks its new jobs.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] for an invalid job, and for one without an id.
    pub fn check(&self) -> Result<(), StoreError> {
        for job in self.jobs() {
            job.validate().map_err(StoreError::Invalid)?;
            if job.id.is_none() {
                return Err(StoreError::Invalid(
                    "id: expected one for the job of a row".to_owned(),
                ));
            }
        }
        Ok(())
    }
}

impl OutboxRowAction {
    /// The queue and the id of its job.
    pub fn queue_and_id(&self) -> (&Name, Option<&JobId>) {
        match self {
            Self::Enqueue(job, _) => (&job.queue, job.id.as_ref()),
            Self::Cancel(target) | Self::Reschedule { target, .. } => {
                (&target.job.queue, Some(&target.job.id))
            }
        }
    }
}

/// The name of an outbox table in a job's source and history.
pub fn outbox_source(database: &Name) -> String {
    format!("outbox:{database}")
}

fn page_number(row: OutboxRowId) -> i64 {
    row.seq.div_euclid(PAGE_ROWS)
}

/// The line that records a result. lua/includes/row_results.lua has the same format.
pub fn format_result_line(row: OutboxRowId, result: OutboxRowResult) -> String {
    format!("{row} {}\n", result.as_str())
}

/// The results in an entry. Of two lines for a row, the later one counts.
pub fn parse_result_page(page: &[u8]) -> HashMap<OutboxRowId, OutboxRowResult> {
    let read_line = |line: &str| {
        let (row, word) = line.split_once(' ')?;
        Some((OutboxRowId::parse(row)?, OutboxRowResult::parse(word)?))
    };
    String::from_utf8_lossy(page)
        .lines()
        .filter_map(read_line)
        .collect()
}
