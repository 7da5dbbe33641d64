//! Decides which job owns an id.
//!
//! Rule 13: a job owns its id while it waits or runs, and for some time after its end, whether or not its record is
//! kept. Expiry is checked when a new job wants the id, so it does not depend on timely pruning.

use async_trait::async_trait;
use hourhand_core::job::{State, id_until};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::{generated_record, lasting_name, named_record};
use hourhand_store::history::finished_state;
use hourhand_store::{IdMemory, JobIds, JobRef, KeptId, StoreError};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::{LaneNumbers, Tx};
use crate::tables::finish::{count_remembered, forget};
use crate::tables::holders::Holder;

#[async_trait]
impl JobIds for SqliteStore {
    async fn kept_ids(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<KeptId>, StoreError> {
        let (queue, id) = (queue.cloned(), id.clone());
        self.database
            .read(move |tx| {
                let mut kept = Vec::new();
                for queue in super::view::queues(tx, queue.as_ref())? {
                    let Some(number) = tx.find_queue(&queue)? else {
                        continue;
                    };
                    let owner = owner(tx, number, &id)?.filter(|owner| !owner.has_left(tx));
                    kept.extend(owner.and_then(|owner| owner.kept(tx, queue)));
                }
                Ok(kept)
            })
            .await
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        let ids = ids.to_vec();
        self.database
            .write(Durable::Yes, move |tx| {
                let mut freed = Vec::with_capacity(ids.len());
                for JobRef { queue, id } in &ids {
                    let queue = tx.find_queue(queue)?;
                    let lead = queue.map(|queue| lead(tx, queue, id)).transpose()?.flatten();
                    let remembered =
                        matches!(lead, Some(Lead::Remembered { until_ms, .. }) if until_ms > tx.now_ms);
                    if let Some(queue) = queue {
                        forget(tx, queue, id.as_str())?;
                    }
                    freed.push(remembered);
                }
                Ok(freed)
            })
            .await
    }
}

/// How long to remember the id of a job that ends without a runner: by the job's `id_until`, or else `usual`.
pub(crate) fn memory_of(tx: &Tx<'_>, record: u64, usual: IdMemory) -> Result<IdMemory, StoreError> {
    let said =
        "SELECT meta, enqueued_ms FROM jobs WHERE record = ?1 AND meta LIKE '%hourhand.id_until%'";
    let known = tx.row(said, [record], |row| {
        Ok((row.get::<_, String>(0)?, row.get::<_, u64>(1)?))
    })?;
    let Some((meta, enqueued_ms)) = known else {
        return Ok(usual);
    };
    let meta: Vec<(String, String)> = serde_json::from_str(&meta).unwrap_or_default();
    let age_ms = id_until(&meta).map(|until| until.stays_ms(enqueued_ms, tx.now_ms));
    Ok(IdMemory {
        age_ms: age_ms.unwrap_or(usual.age_ms),
        ..usual
    })
}

/// What an id resolves to.
pub(crate) enum Lead {
    /// A record. `lasting` is true if the id is the job's lasting name, `<id>~<record>`.
    Record { record: u64, lasting: bool },
    /// A finished job whose record is gone.
    Remembered {
        state: State,
        due_ms: u64,
        until_ms: u64,
    },
}

/// Resolves an id in a queue.
pub(crate) fn lead(tx: &Tx<'_>, queue: i64, id: &JobId) -> Result<Option<Lead>, StoreError> {
    let found = tx.row(
        "SELECT record, state, due_ms, forget_ms FROM ids WHERE queue = ?1 AND id = ?2",
        (queue, id.as_str()),
        |row| {
            let state = row.get::<_, Option<String>>(1)?;
            Ok((
                row.get::<_, Option<u64>>(0)?,
                state,
                row.get(2)?,
                row.get(3)?,
            ))
        },
    )?;
    if let Some((record, state, due_ms, until_ms)) = found {
        let state = state.as_deref().and_then(finished_state);
        return Ok(match (record, state, due_ms, until_ms) {
            (Some(record), ..) => Some(Lead::Record {
                record,
                lasting: false,
            }),
            (None, Some(state), Some(due_ms), Some(until_ms)) => Some(Lead::Remembered {
                state,
                due_ms,
                until_ms,
            }),
            _ => None,
        });
    }
    // Generated ids and lasting names have no entry in `ids`. They contain the record's number.
    let Some(record) = named_record(id) else {
        return Ok(None);
    };
    let job = tx.row(
        "SELECT id, given FROM jobs JOIN lanes USING (lane) WHERE record = ?1 AND queue = ?2",
        (record, queue),
        |row| Ok((row.get::<_, String>(0)?, row.get::<_, bool>(1)?)),
    )?;
    let Some((own, given)) = job else {
        return Ok(None);
    };
    let lasting = JobId::new(&own).is_ok_and(|own| lasting_name(&own, record) == *id);
    Ok((lasting || !given && own == id.as_str()).then_some(Lead::Record { record, lasting }))
}

/// The job that has an id, or had it last.
pub(crate) enum Owner {
    /// A job with a record.
    Job { job: Box<Holder>, lasting: bool },
    /// A finished job whose record is gone.
    Remembered {
        state: State,
        due_ms: u64,
        until_ms: u64,
    },
}

/// The job that has an id, or had it last.
pub(crate) fn owner(tx: &Tx<'_>, queue: i64, id: &JobId) -> Result<Option<Owner>, StoreError> {
    Ok(match lead(tx, queue, id)? {
        None => None,
        Some(Lead::Record { record, lasting }) => Holder::load(tx, record)?.map(|job| Owner::Job {
            job: Box::new(job),
            lasting,
        }),
        Some(Lead::Remembered {
            state,
            due_ms,
            until_ms,
        }) => Some(Owner::Remembered {
            state,
            due_ms,
            until_ms,
        }),
    })
}

impl Owner {
    /// Until when a finished job reserves the id. `None` for an unfinished job, and for a lasting name.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        match self {
            Self::Job { lasting: true, .. } => None,
            Self::Job { job, .. } => Some(job.row.past.as_ref()?.end.as_ref()?.forget_ms),
            Self::Remembered { until_ms, .. } => Some(*until_ms),
        }
    }

    /// Whether the id is free now.
    pub(crate) fn has_left(&self, tx: &Tx<'_>) -> bool {
        matches!(self, Self::Job { job, lasting: false } if job.frees_id(tx))
            || self
                .until_ms()
                .is_some_and(|until_ms| until_ms <= tx.now_ms)
    }

    fn kept(self, tx: &Tx<'_>, queue: Name) -> Option<KeptId> {
        let until_ms = self.until_ms()?;
        Some(match self {
            Self::Job { job, .. } => KeptId {
                queue,
                state: job.row.state(tx),
                due_ms: job.row.due_ms(),
                until_ms,
                has_record: true,
            },
            Self::Remembered { state, due_ms, .. } => KeptId {
                queue,
                state,
                due_ms,
                until_ms,
                has_record: false,
            },
        })
    }
}

/// Maps a chosen id to a record. Returns whether the id looks like a generated one.
pub(crate) fn bind_id(
    tx: &Tx<'_>,
    lane: LaneNumbers,
    id: &JobId,
    record: u64,
) -> Result<bool, StoreError> {
    let forgotten = tx.exec(
        "DELETE FROM ids WHERE queue = ?1 AND id = ?2 AND record IS NULL",
        (lane.queue, id.as_str()),
    )?;
    count_remembered(tx, -(forgotten as i64), id.as_str())?;
    tx.exec(
        "INSERT OR REPLACE INTO ids (queue, id, record, ns) VALUES (?1, ?2, ?3, ?4)",
        (lane.queue, id.as_str(), record, tx.ns),
    )?;
    note_lookalike(tx, id)
}

/// Notes that a chosen id looks like a generated one. Returns whether it does.
pub(crate) fn note_lookalike(tx: &Tx<'_>, id: &JobId) -> Result<bool, StoreError> {
    let lookalike = generated_record(id).is_some();
    if lookalike {
        tx.exec(
            "UPDATE namespaces SET lookalikes = 1 WHERE ns = ?1",
            [tx.ns],
        )?;
    }
    Ok(lookalike)
}
