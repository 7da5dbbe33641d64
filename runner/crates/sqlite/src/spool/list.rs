//! Lists and deletes spooled jobs, for operator commands.

use rusqlite::Transaction;

use super::errors::sql_error;
use super::{IfFileMissing, Spool, SpoolError};

/// A spooled job, as listings show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolEntry {
    /// Its place in the order, as a cursor.
    pub place: u64,
    /// Its store and namespace.
    pub store: String,
    /// Its id.
    pub id: String,
    /// Its queue.
    pub queue: String,
    /// Its kind.
    pub kind: String,
    /// When it was accepted, by this machine's wall clock, in milliseconds since 1970.
    pub accepted_ms: u64,
    /// When it is due, by the same clock.
    pub due_ms: u64,
    /// Bytes of its payload.
    pub payload_bytes: u64,
    /// Why it is quarantined; `None` if it waits.
    pub aside: Option<String>,
}

/// Counts of spooled jobs: for one store, in quarantine, and for other stores.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpoolCounts {
    /// Jobs that wait for this store.
    pub waiting: u64,
    /// Quarantined jobs, of all stores.
    pub aside: u64,
    /// Jobs that wait for other stores, by store.
    pub others: Vec<(String, u64)>,
}

/// The result of a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpoolDeleteOutcome {
    /// This many jobs are deleted.
    Deleted(u64),
    /// No job has this id.
    NotFound,
    /// The job waits for its store, and only quarantined jobs were to be deleted.
    Waiting,
    /// The id is in several queues.
    Ambiguous(Vec<String>),
}

impl Spool {
    /// Jobs in order, after `after`, `limit` at most.
    ///
    /// # Errors
    /// When the file cannot be read.
    #[doc(hidden)]
    pub fn list(&self, after: u64, limit: u64) -> Result<Vec<SpoolEntry>, SpoolError> {
        let found = self.read(|tx| {
            let mut statement = tx
                .prepare(
                    "SELECT place, store, id, queue, kind, wall_ms - age_ms, \
                     coalesce(at_ms, wall_ms - age_ms + delay_ms, 0), length(payload), aside \
                     FROM jobs WHERE place > ?1 ORDER BY place LIMIT ?2",
                )
                .map_err(sql_error(self))?;

            let rows = statement.query_map((after, limit), |row| {
                Ok(SpoolEntry {
                    place: row.get(0)?,
                    store: row.get(1)?,
                    id: row.get(2)?,
                    queue: row.get(3)?,
                    kind: row.get(4)?,
                    accepted_ms: row.get(5)?,
                    due_ms: row.get(6)?,
                    payload_bytes: row.get(7)?,
                    aside: row.get(8)?,
                })
            });
            rows.and_then(Iterator::collect).map_err(sql_error(self))
        });
        found.map(Option::unwrap_or_default)
    }

    /// Counts the spooled jobs for this store, in quarantine, and for other stores.
    ///
    /// # Errors
    /// When the file cannot be read.
    #[doc(hidden)]
    pub fn rest(&self, store: &str) -> Result<SpoolCounts, SpoolError> {
        let counts = self.read(|tx| count_jobs(tx, store).map_err(sql_error(self)))?;
        Ok(counts.unwrap_or_default())
    }

    /// Deletes the quarantined job with this id; with `waiting`, also one that waits.
    ///
    /// # Errors
    /// When the file cannot be changed.
    #[doc(hidden)]
    pub fn delete(
        &self,
        queue: Option<&str>,
        id: &str,
        waiting: bool,
    ) -> Result<SpoolDeleteOutcome, SpoolError> {
        const MATCHES_ID: &str = "id = ?1 AND (?2 IS NULL OR queue = ?2)";

        let outcome = self.write(IfFileMissing::Skip, |tx| {
            let mut statement = tx
                .prepare(&format!(
                    "SELECT DISTINCT queue FROM jobs WHERE {MATCHES_ID} ORDER BY queue"
                ))
                .map_err(sql_error(self))?;
            let queues: Vec<String> = statement
                .query_map((id, queue), |row| row.get(0))
                .and_then(Iterator::collect)
                .map_err(sql_error(self))?;
            match queues.len() {
                0 => return Ok(SpoolDeleteOutcome::NotFound),
                1 => {}
                _ => return Ok(SpoolDeleteOutcome::Ambiguous(queues)),
            }

            let is_deletable = if waiting { "1" } else { "aside IS NOT NULL" };
            let deleted = tx.execute(
                &format!("DELETE FROM jobs WHERE {MATCHES_ID} AND {is_deletable}"),
                (id, queue),
            );
            match deleted.map_err(sql_error(self))? {
                0 => Ok(SpoolDeleteOutcome::Waiting),
                deleted => Ok(SpoolDeleteOutcome::Deleted(deleted as u64)),
            }
        });
        Ok(outcome?.unwrap_or(SpoolDeleteOutcome::NotFound))
    }
}

fn count_jobs(tx: &Transaction<'_>, own_store: &str) -> rusqlite::Result<SpoolCounts> {
    let quarantined = "SELECT count(*) FROM jobs WHERE aside IS NOT NULL";
    let mut counts = SpoolCounts {
        aside: tx.query_row(quarantined, [], |row| row.get(0))?,
        ..SpoolCounts::default()
    };

    let mut statement = tx.prepare(
        "SELECT store, count(*) FROM jobs WHERE aside IS NULL GROUP BY store ORDER BY store",
    )?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let store: String = row.get(0)?;
        let jobs: u64 = row.get(1)?;
        if store == own_store {
            counts.waiting = jobs;
        } else {
            counts.others.push((store, jobs));
        }
    }
    Ok(counts)
}
