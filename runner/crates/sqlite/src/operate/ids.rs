//! Decides which job owns an id.
//!
//! Rule 13: a job owns its id while it waits or runs, and for some time after its end, whether or not its record is
//! kept. Expiry is checked when a new job wants the id, so it does not depend on timely pruning.

use async_trait::async_trait;
use hourhand_core::job::{IdReservation, JobState, Mark, id_until};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::{generated_record, lasting_name, named_record};
use hourhand_store::history::finished_state;
use hourhand_store::work::repeats::{IdHolder, IdHolderSummary};
use hourhand_store::{IdRetention, JobIdReservationStore, JobRef, ReservedJobId, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{LaneAndQueueIds, Tx};
use crate::tables::finish::forget_id;
use crate::tables::holders::{JobWithoutPayload, summarize_holder};
use crate::tables::rows::LeaseRow;

#[async_trait]
impl JobIdReservationStore for SqliteStore {
    async fn kept_ids(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<ReservedJobId>, StoreError> {
        let queue = queue.cloned();
        let id = id.clone();

        self.database
            .read(move |tx| {
                let mut reserved = Vec::new();
                for queue in super::view::selected_queues(tx, queue.as_ref())? {
                    if let Some(queue_id) = tx.find_queue(&queue)?
                        && let Some(owner) = find_id_owner(tx, queue_id, &id)?
                        && !owner.has_freed_id(tx)
                    {
                        reserved.extend(owner.into_reserved_id(tx, queue));
                    }
                }
                Ok(reserved)
            })
            .await
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        let ids = ids.to_vec();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                ids.iter().map(|job| free_remembered_id(tx, job)).collect()
            })
            .await
    }
}

/// Forgets the id of a removed job. Returns whether the id was still reserved.
fn free_remembered_id(tx: &Tx<'_>, job: &JobRef) -> Result<bool, StoreError> {
    let Some(queue) = tx.find_queue(&job.queue)? else {
        return Ok(false);
    };

    let was_reserved = match resolve_id(tx, queue, &job.id)? {
        Some(ResolvedJobId::Remembered { until_ms, .. }) => until_ms > tx.now_ms,
        _ => false,
    };
    forget_id(tx, queue, job.id.as_str())?;
    Ok(was_reserved)
}

/// How long to remember the id of a job that ends without a runner: by the job's `id_until`, or
/// else `fallback`.
pub(crate) fn id_retention_for(
    tx: &Tx<'_>,
    record: u64,
    fallback: IdRetention,
) -> Result<IdRetention, StoreError> {
    let sql =
        "SELECT meta, enqueued_ms FROM jobs WHERE record = ?1 AND meta LIKE '%hourhand.id_until%'";
    let stored = tx.row(sql, [record], |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, u64>(1)?))
    })?;
    let Some((meta, enqueued_ms)) = stored else {
        return Ok(fallback);
    };

    let meta: Vec<(String, String)> = serde_json::from_str(&meta).unwrap_or_default();
    let age_ms = id_until(&meta).map(|until| until.stays_ms(enqueued_ms, tx.now_ms));
    Ok(IdRetention {
        age_ms: age_ms.unwrap_or(fallback.age_ms),
        ..fallback
    })
}

/// What an id resolves to.
pub(crate) enum ResolvedJobId {
    /// A stored job. The flag is true if the id is the job's lasting name, `<id>~<record>`.
    Record { record: u64, by_lasting_name: bool },
    /// A finished job whose record is gone.
    Remembered {
        state: JobState,
        due_ms: u64,
        until_ms: u64,
        summary: Option<IdHolderSummary>,
    },
}

/// Resolves an id in a queue.
pub(crate) fn resolve_id(
    tx: &Tx<'_>,
    queue: i64,
    id: &JobId,
) -> Result<Option<ResolvedJobId>, StoreError> {
    let sql =
        "SELECT record, state, due_ms, forget_ms, summary FROM ids WHERE queue = ?1 AND id = ?2";
    match tx.row(sql, (queue, id.as_str()), read_id_row)? {
        Some(resolved) => Ok(resolved),
        None => resolve_by_record_number(tx, queue, id),
    }
}

/// The record of a job.
pub(crate) fn find_record(tx: &Tx<'_>, job: &JobRef) -> Result<Option<u64>, StoreError> {
    let Some(queue) = tx.find_queue(&job.queue)? else {
        return Ok(None);
    };
    Ok(match resolve_id(tx, queue, &job.id)? {
        Some(ResolvedJobId::Record { record, .. }) => Some(record),
        _ => None,
    })
}

/// Reads a row of `ids`; `None` if it is damaged.
fn read_id_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Option<ResolvedJobId>> {
    let letter: Option<String> = row.get(1)?;
    let state = letter.as_deref().and_then(finished_state);
    let record = row.get(0)?;
    let due_ms = row.get(2)?;
    let until_ms = row.get(3)?;
    let summary: Option<String> = row.get(4)?;

    Ok(match (record, state, due_ms, until_ms) {
        (Some(record), ..) => Some(ResolvedJobId::Record {
            record,
            by_lasting_name: false,
        }),
        (None, Some(state), Some(due_ms), Some(until_ms)) => Some(ResolvedJobId::Remembered {
            state,
            due_ms,
            until_ms,
            summary: summary.as_deref().and_then(IdHolderSummary::parse),
        }),
        _ => None,
    })
}

/// Resolves a generated id or a lasting name. They have no row in `ids`, but contain the record's
/// number.
fn resolve_by_record_number(
    tx: &Tx<'_>,
    queue: i64,
    id: &JobId,
) -> Result<Option<ResolvedJobId>, StoreError> {
    let Some(record) = named_record(id) else {
        return Ok(None);
    };
    let job = tx.row(
        "SELECT id, given FROM jobs JOIN lanes USING (lane) WHERE record = ?1 AND queue = ?2",
        (record, queue),
        |row| Ok((row.get::<_, String>(0)?, row.get::<_, bool>(1)?)),
    )?;
    let Some((stored_id, is_given)) = job else {
        return Ok(None);
    };

    let is_lasting_name =
        JobId::new(&stored_id).is_ok_and(|stored_id| lasting_name(&stored_id, record) == *id);
    let is_generated_id = !is_given && stored_id == id.as_str();
    if !is_lasting_name && !is_generated_id {
        return Ok(None);
    }
    Ok(Some(ResolvedJobId::Record {
        record,
        by_lasting_name: is_lasting_name,
    }))
}

/// The job that has an id, or had it last.
pub(crate) enum JobIdOwner {
    /// A job with a record.
    Job {
        job: Box<JobWithoutPayload>,
        by_lasting_name: bool,
    },
    /// A finished job whose record is gone.
    Remembered {
        state: JobState,
        due_ms: u64,
        until_ms: u64,
        summary: Option<IdHolderSummary>,
    },
}

/// The job that has an id, or had it last.
pub(crate) fn find_id_owner(
    tx: &Tx<'_>,
    queue: i64,
    id: &JobId,
) -> Result<Option<JobIdOwner>, StoreError> {
    Ok(match resolve_id(tx, queue, id)? {
        None => None,
        Some(ResolvedJobId::Record {
            record,
            by_lasting_name,
        }) => JobWithoutPayload::load(tx, record)?.map(|job| JobIdOwner::Job {
            job: Box::new(job),
            by_lasting_name,
        }),
        Some(ResolvedJobId::Remembered {
            state,
            due_ms,
            until_ms,
            summary,
        }) => Some(JobIdOwner::Remembered {
            state,
            due_ms,
            until_ms,
            summary,
        }),
    })
}

impl JobIdOwner {
    /// Until when a finished job reserves the id. `None` for an unfinished job, and for a lasting name.
    pub(crate) fn reserved_until_ms(&self) -> Option<u64> {
        match self {
            Self::Job {
                by_lasting_name: true,
                ..
            } => None,
            Self::Job { job, .. } => Some(job.row.end()?.forget_ms),
            Self::Remembered { until_ms, .. } => Some(*until_ms),
        }
    }

    /// Whether a prefetched job has the id until it starts.
    pub(crate) fn is_about_to_free_id(&self, tx: &Tx<'_>) -> bool {
        let Self::Job {
            job,
            by_lasting_name: false,
        } = self
        else {
            return false;
        };

        let is_prefetched = job
            .row
            .lease
            .as_ref()
            .is_some_and(|lease| lease.is_prefetched(tx));
        is_prefetched && id_until(&job.job.meta) == Some(IdReservation::Started)
    }

    /// Whether the id is free now.
    pub(crate) fn has_freed_id(&self, tx: &Tx<'_>) -> bool {
        if let Self::Job {
            job,
            by_lasting_name: false,
        } = self
            && job.has_freed_id_early(tx)
        {
            return true;
        }
        self.reserved_until_ms()
            .is_some_and(|until_ms| until_ms <= tx.now_ms)
    }

    pub(crate) fn state(&self, tx: &Tx<'_>) -> JobState {
        match self {
            Self::Job { job, .. } => job.row.state(tx),
            Self::Remembered { state, .. } => *state,
        }
    }

    /// The owner as the rule for repeats needs it.
    pub(crate) fn to_holder(&self, tx: &Tx<'_>) -> Result<IdHolder, StoreError> {
        let state = self.state(tx);
        let (is_being_cancelled, summary) = match self {
            Self::Job { job, .. } => {
                let is_recalled = job
                    .row
                    .lease
                    .as_ref()
                    .is_some_and(LeaseRow::is_cancel_requested);
                let is_being_cancelled = is_recalled || job.row.has_mark(Mark::Cancelling);
                (
                    is_being_cancelled,
                    summarize_holder(tx, job.row.record, state, None)?,
                )
            }
            Self::Remembered { summary, .. } => (false, summary.clone()),
        };

        Ok(IdHolder {
            state,
            is_being_cancelled,
            summary,
        })
    }

    /// See [`Mark::CancelledDirectlyAt`]; 0 if that is unknown.
    pub(crate) fn cancelled_directly_ms(&self) -> u64 {
        match self {
            Self::Job { job, .. } => job
                .row
                .past
                .as_ref()
                .map_or(0, |past| past.marks.get(Mark::CancelledDirectlyAt) / 1_000),
            Self::Remembered { .. } => 0,
        }
    }

    pub(crate) fn due_ms(&self) -> u64 {
        match self {
            Self::Job { job, .. } => job.row.due_ms(),
            Self::Remembered { due_ms, .. } => *due_ms,
        }
    }

    /// Describes the reservation of the id; `None` unless a finished job reserves it.
    fn into_reserved_id(self, tx: &Tx<'_>, queue: Name) -> Option<ReservedJobId> {
        let until_ms = self.reserved_until_ms()?;
        Some(ReservedJobId {
            queue,
            state: self.state(tx),
            due_ms: self.due_ms(),
            until_ms,
            has_record: matches!(self, Self::Job { .. }),
        })
    }
}

/// Maps a chosen id to a record. Returns whether the id looks like a generated one.
pub(crate) fn bind_id(
    tx: &Tx<'_>,
    lane: LaneAndQueueIds,
    id: &JobId,
    record: u64,
) -> Result<bool, StoreError> {
    forget_id(tx, lane.queue, id.as_str())?;
    tx.exec(
        "INSERT OR REPLACE INTO ids (queue, id, record, ns) VALUES (?1, ?2, ?3, ?4)",
        (lane.queue, id.as_str(), record, tx.ns),
    )?;
    flag_lookalike_id(tx, id)
}

/// Flags the namespace if a chosen id looks like a generated one, so that generated ids are checked
/// for collisions. Returns whether the id looks so.
pub(crate) fn flag_lookalike_id(tx: &Tx<'_>, id: &JobId) -> Result<bool, StoreError> {
    let looks_generated = generated_record(id).is_some();
    if looks_generated {
        tx.exec(
            "UPDATE namespaces SET lookalikes = 1 WHERE ns = ?1",
            [tx.ns],
        )?;
    }
    Ok(looks_generated)
}
