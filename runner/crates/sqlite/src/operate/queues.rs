//! Operator actions on whole queues: pause, resume, purge.

use std::collections::BTreeSet;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{ManageQueues, PurgeProgress, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{SQL_INTEGER_MAX, Tx};
use crate::tables::finish::delete_job;
use crate::tables::lane_heads::first_start_ms;
use crate::tables::rows::{LANE_PARTS, PositionInLane, delete_waiting};

/// Most jobs that one purge deletes.
const PURGE_JOBS_MAX: u64 = 500;

#[async_trait]
impl ManageQueues for SqliteStore {
    async fn pause(&self, queue: &Name) -> Result<(), StoreError> {
        let queue = queue.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let queue_id = tx.find_or_create_queue(&queue)?;
                tx.exec("UPDATE queues SET paused = 1 WHERE queue = ?1", [queue_id])?;
                recall_prefetched(tx, queue_id, SQL_INTEGER_MAX).map(drop)
            })
            .await
    }

    async fn resume(&self, queue: &Name) -> Result<(), StoreError> {
        let queue = queue.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let Some(queue_id) = tx.find_queue(&queue)? else {
                    return Ok(());
                };
                tx.exec("UPDATE queues SET paused = 0 WHERE queue = ?1", [queue_id])?;

                for lane in lanes_of_queue(tx, queue_id)? {
                    for part in LANE_PARTS {
                        if let Some(due_ms) = first_start_ms(tx, lane, part)? {
                            tx.wake_lane(lane, due_ms)?;
                        }
                    }
                }
                Ok(())
            })
            .await
    }

    async fn purge_step(
        &self,
        queue: &Name,
        mark: Option<u64>,
    ) -> Result<PurgeProgress, StoreError> {
        let queue = queue.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let mark = match mark {
                    Some(mark) => mark,
                    None => tx.last_sequence_number()?,
                };
                purge(tx, &queue, mark)
            })
            .await
    }

    async fn purge_mark(&self, _: &Name) -> Result<u64, StoreError> {
        self.database
            .write(NeedsFsync::Yes, |tx| tx.last_sequence_number())
            .await
    }
}

fn lanes_of_queue(tx: &Tx<'_>, queue: i64) -> Result<Vec<i64>, StoreError> {
    tx.rows("SELECT lane FROM lanes WHERE queue = ?1", [queue], |row| {
        row.get(0)
    })
}

/// Recalls the prefetched jobs of a queue with a place up to `mark`. Returns their number.
fn recall_prefetched(tx: &Tx<'_>, queue: i64, mark: u64) -> Result<u64, StoreError> {
    let is_prefetched = "ns = ?1 AND (due_ms > ?2 OR for_key) AND lane IN (SELECT lane FROM lanes WHERE queue = ?3) AND place <= ?4";
    let params = (tx.ns, tx.now_ms, queue, mark);

    let sessions = tx.rows(
        &format!("SELECT DISTINCT session FROM leases WHERE {is_prefetched} AND recall IS NULL"),
        params,
        |row| row.get::<_, String>(0),
    )?;
    tx.exec(
        &format!("UPDATE leases SET recall = 'r' WHERE {is_prefetched} AND recall IS NULL"),
        params,
    )?;
    for session in sessions {
        tx.wake_session(&session)?;
    }

    tx.number(
        &format!("SELECT count(*) FROM leases WHERE {is_prefetched}"),
        params,
    )
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct JobToPurge {
    position: PositionInLane,
    record: i64,
}

/// Where a purge looks for jobs, in this order. A job without a key may still get one from its handler.
/// A lane without keys has the number 0 if the store's first job had a key.
const PURGE_SOURCES: [&str; 3] = [
    "lanes CROSS JOIN waiting USING (lane) WHERE queue = ?1 AND lanes.lane >= 0 AND place <= ?2 LIMIT ?3",
    "lines CROSS JOIN waiting USING (lane, part, due_ms, place, record) \
     WHERE gate >= 'o' || ?1 || '/' AND gate < 'o' || ?1 || '0' AND place <= ?2 \
     ORDER BY gate DESC, later DESC, due_ms DESC, place DESC LIMIT ?3",
    "lanes CROSS JOIN waiting USING (lane) WHERE queue = ?1 AND lanes.lane < 0 AND place <= ?2 LIMIT ?3",
];
/// The last jobs of the batch of a record.
const LAST_JOBS: &str = "lines CROSS JOIN lanes USING (lane) \
     WHERE gate = (SELECT gate FROM members WHERE record = ?3) AND queue = ?1 AND place <= ?2";

/// Deletes waiting jobs of a queue with a place up to `mark`, up to a bound. Their ids are free.
///
/// No step lets a job start that a later step would delete. The line of an ordering key is deleted from its end, and the last
/// jobs of a batch go with its first member.
fn purge(tx: &Tx<'_>, queue: &Name, mark: u64) -> Result<PurgeProgress, StoreError> {
    let Some(queue_id) = tx.find_queue(queue)? else {
        return Ok(PurgeProgress {
            jobs: 0,
            more: false,
            mark,
        });
    };
    let select = |from: &str, limit_or_record: i64| {
        let sql = format!("SELECT lane, part, due_ms, place, record FROM {from}");
        tx.rows(&sql, (queue_id, mark, limit_or_record), |row| {
            Ok(JobToPurge {
                position: PositionInLane::from_row(row)?,
                record: row.get(4)?,
            })
        })
    };

    let mut purged = 0;
    for from in PURGE_SOURCES {
        let limit = PURGE_JOBS_MAX.saturating_sub(purged) as i64;
        let mut entries = BTreeSet::from_iter(select(from, limit)?);
        while let Some(JobToPurge { position, record }) = entries.pop_first() {
            if tx.uses_gates()? {
                entries.extend(select(LAST_JOBS, record)?);
            }

            delete_waiting(tx, position)?;
            let given_id: Option<String> = tx.row(
                "SELECT id FROM jobs WHERE record = ?1 AND given = 1",
                [record],
                |row| row.get(0),
            )?;
            delete_job(tx, record as u64, queue_id, given_id.as_deref(), None)?;
            purged += 1;
        }
    }

    // Prefetched jobs count as scheduled. They return when their runners have released them, and are deleted then.
    let more = purged > 0 || recall_prefetched(tx, queue_id, mark)? > 0;
    Ok(PurgeProgress {
        jobs: purged,
        more,
        mark,
    })
}
