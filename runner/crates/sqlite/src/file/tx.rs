//! The transaction handle of a call: the store's time, and SQL helpers that return `StoreError`.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::Path;

use hourhand_core::job::DueTime;
use hourhand_core::names::Name;
use hourhand_store::checks::random_text;
use hourhand_store::{IdRetention, Lane, Lease, StoreError};
use rusqlite::{Connection, OptionalExtension, Params, Row};

use super::errors::store_error;
use super::time::{AccessMode, StoreClockReading};
use crate::{SqlFaultInjection, SqliteOptions};

/// The length of the random identity of a store and namespace.
pub(crate) const IDENTITY_LENGTH: usize = 20;
/// The largest integer that SQLite stores. Queries use it for "no upper bound".
pub(crate) const SQL_INTEGER_MAX: u64 = i64::MAX as u64;

/// Whether the lane with this row id is for jobs with keys: see schema_8.sql.
pub(crate) fn is_keyed_lane(row_id: i64) -> bool {
    row_id < 0
}

/// The row after which the next page starts; `None` if this page is not full, and so is the last.
pub(crate) fn last_of_full_page<T>(rows: &[T], page_size: u64) -> Option<&T> {
    let is_full = rows.len() as u64 == page_size;
    if is_full { rows.last() } else { None }
}

/// Cached ids of rows that are never deleted. A connection keeps them until a transaction fails.
#[derive(Debug, Default)]
pub(crate) struct RowIdCache {
    namespaces: HashMap<Name, i64>,
    lanes: HashMap<(i64, Lane), LaneAndQueueIds>,
}

/// The row ids of a lane and its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LaneAndQueueIds {
    pub(crate) lane: i64,
    pub(crate) queue: i64,
}

/// The transaction that a call runs in, with the call's namespace and time.
pub(crate) struct Tx<'a> {
    connection: &'a Connection,
    path: &'a Path,
    wal_path: &'a Path,
    sql_edits: &'a [SqlFaultInjection],
    cache: &'a RefCell<RowIdCache>,
    /// How long the ids of jobs that this process ends stay reserved, and the size limit of all remembered ids.
    pub(crate) id_retention: IdRetention,
    /// The namespace's row id; 0, which matches no row, before the first write.
    pub(crate) ns: i64,
    pub(crate) now_us: u64,
    pub(crate) now_ms: u64,
    /// The clock's current anchor. It is stored with delays, so that a clock correction can shift them.
    pub(crate) anchor: i64,
    /// Whether a clock correction is still shifting times. Those not yet shifted may seem to have passed.
    pub(crate) is_correcting_clock: bool,
    signalled: Cell<bool>,
    /// Whether any job has a key or a batch; cached on first use.
    uses_gates: Cell<Option<bool>>,
    /// The change in each lane's number of waiting jobs since the call began.
    waiting_deltas: RefCell<HashMap<i64, i64>>,
}

impl<'a> Tx<'a> {
    /// Creates the handle of a transaction. [`Self::select_namespace`] selects the namespace afterwards.
    pub(crate) fn new(
        connection: &'a Connection,
        path: &'a Path,
        wal_path: &'a Path,
        options: &'a SqliteOptions,
        cache: &'a RefCell<RowIdCache>,
        clock: StoreClockReading,
    ) -> Self {
        Self {
            connection,
            path,
            wal_path,
            sql_edits: &options.sql_edits,
            cache,
            id_retention: options.id_memory,
            ns: 0,
            now_us: clock.now_us,
            now_ms: clock.now_us / 1_000,
            anchor: clock.anchor,
            is_correcting_clock: clock.is_correcting,
            signalled: Cell::new(false),
            uses_gates: Cell::default(),
            waiting_deltas: RefCell::default(),
        }
    }

    /// Sets the time of the next call, in microseconds since 1970.
    pub(crate) fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
        self.now_ms = now_us / 1_000;
    }

    /// The anchor to store with a due time: 0 for an absolute time that has not passed, otherwise the clock's anchor.
    pub(crate) fn anchor_of(&self, due: DueTime) -> i64 {
        match due {
            DueTime::At(ms) if ms >= self.now_ms => 0,
            DueTime::At(_) | DueTime::In(_) => self.anchor,
        }
    }

    /// Selects the namespace. With write access, creates it if there is none.
    pub(crate) fn select_namespace(
        &mut self,
        namespace: &Name,
        access: AccessMode,
    ) -> Result<(), StoreError> {
        if let Some(ns) = self.cache.borrow().namespaces.get(namespace) {
            self.ns = *ns;
            return Ok(());
        }

        let find = "SELECT ns FROM namespaces WHERE name = ?1";
        let mut found = self.row(find, [namespace.as_str()], |row| row.get(0))?;
        if found.is_none() && access == AccessMode::Write {
            let identity = random_text(IDENTITY_LENGTH)?;
            self.exec(
                "INSERT INTO namespaces (name, identity) VALUES (?1, ?2)",
                (namespace.as_str(), identity),
            )?;
            found = self.row(find, [namespace.as_str()], |row| row.get(0))?;
        }

        self.ns = found.unwrap_or(0);
        if self.ns > 0 {
            self.cache
                .borrow_mut()
                .namespaces
                .insert(namespace.clone(), self.ns);
        }
        Ok(())
    }

    pub(crate) fn connection(&self) -> &Connection {
        self.connection
    }

    pub(crate) fn path(&self) -> &Path {
        self.path
    }

    /// The file's write-ahead log.
    pub(crate) fn wal_path(&self) -> &Path {
        self.wal_path
    }

    pub(crate) fn convert_error(&self, error: &rusqlite::Error) -> StoreError {
        store_error(error, self.path)
    }

    /// Runs a statement. Returns the number of changed rows.
    pub(crate) fn exec(&self, sql: &str, params: impl Params) -> Result<usize, StoreError> {
        self.prepare(sql)
            .and_then(|mut statement| statement.execute(params))
            .map_err(|error| self.convert_error(&error))
    }

    /// The first row, if there is one.
    pub(crate) fn row<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        self.prepare(sql)
            .and_then(|mut statement| statement.query_row(params, read).optional())
            .map_err(|error| self.convert_error(&error))
    }

    /// Whether the query returns a row.
    pub(crate) fn exists(&self, sql: &str, params: impl Params) -> Result<bool, StoreError> {
        Ok(self.row(sql, params, |_| Ok(()))?.is_some())
    }

    /// The random identity of the store and namespace, if it has been generated.
    pub(crate) fn store_identity(&self) -> Result<Option<String>, StoreError> {
        let sql = "SELECT identity FROM namespaces WHERE ns = ?1";
        Ok(self.row(sql, [self.ns], |row| row.get(0))?.flatten())
    }

    /// Whether a runner still has this lease.
    pub(crate) fn has_lease(&self, lease: &Lease) -> Result<bool, StoreError> {
        self.exists(
            "SELECT 1 FROM leases WHERE record = ?1 AND ns = ?2 AND session = ?3 AND token = ?4",
            (lease.record, self.ns, &*lease.session.0, lease.token),
        )
    }

    /// All rows.
    pub(crate) fn rows<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, StoreError> {
        self.prepare(sql)
            .and_then(|mut statement| statement.query_map(params, read)?.collect())
            .map_err(|error| self.convert_error(&error))
    }

    /// A single number; 0 when there is no row.
    pub(crate) fn number(&self, sql: &str, params: impl Params) -> Result<u64, StoreError> {
        let number = self.row(sql, params, |row| row.get::<_, Option<u64>>(0))?;
        Ok(number.flatten().unwrap_or(0))
    }

    /// Prepares a cached statement, with the first matching fault of a mutation test applied.
    fn prepare(&self, sql: &str) -> rusqlite::Result<rusqlite::CachedStatement<'a>> {
        let edit = self.sql_edits.iter().find(|edit| sql.contains(&edit.find));
        match edit {
            None => self.connection.prepare_cached(sql),
            Some(edit) => {
                self.connection
                    .prepare_cached(&sql.replacen(&edit.find, &edit.replace, 1))
            }
        }
    }

    /// The lane's row, if there is one.
    pub(crate) fn find_lane(&self, lane: &Lane) -> Result<Option<LaneAndQueueIds>, StoreError> {
        let key = (self.ns, lane.clone());
        if let Some(row) = self.cache.borrow().lanes.get(&key) {
            return Ok(Some(*row));
        }

        let found = self.row(
            "SELECT lane, queue FROM queues JOIN lanes USING (queue) WHERE ns = ?1 AND name = ?2 AND kind = ?3",
            (self.ns, lane.queue.as_str(), lane.kind.as_str()),
            |row| Ok(LaneAndQueueIds { lane: row.get(0)?, queue: row.get(1)? }),
        )?;
        if let Some(row) = found {
            self.cache.borrow_mut().lanes.insert(key, row);
        }
        Ok(found)
    }

    /// The row ids of those lanes that exist, each followed by its lane for keys unless `lanes` names that. Each
    /// comes with its index in `lanes`.
    pub(crate) fn find_lanes_including_keyed<'l>(
        &self,
        lanes: impl Iterator<Item = &'l Lane> + Clone,
    ) -> Result<Vec<(usize, LaneAndQueueIds)>, StoreError> {
        let uses_gates = self.uses_gates()?;
        let listed_keyed_lanes: Vec<&Lane> =
            lanes.clone().filter(|lane| lane.is_for_keys()).collect();

        let mut found = Vec::new();
        for (index, lane) in lanes.enumerate() {
            if let Some(row_ids) = self.find_lane(lane)? {
                found.push((index, row_ids));
            }
            if !uses_gates || lane.is_for_keys() {
                continue;
            }

            let keyed_lane = lane.for_keys();
            if !listed_keyed_lanes.contains(&&keyed_lane)
                && let Some(row_ids) = self.find_lane(&keyed_lane)?
            {
                found.push((index, row_ids));
            }
        }
        Ok(found)
    }

    /// The lane's row. Creates it, and its queue's, if there is none.
    pub(crate) fn find_or_create_lane(&self, lane: &Lane) -> Result<LaneAndQueueIds, StoreError> {
        if let Some(found) = self.find_lane(lane)? {
            return Ok(found);
        }

        let queue = self.find_or_create_queue(&lane.queue)?;
        // Numbers below 0 are for jobs with keys: see schema_8.sql.
        let row_id_sql = if lane.is_for_keys() {
            "(SELECT min(ifnull(min(lane), 0), 0) - 1 FROM lanes)"
        } else {
            "NULL"
        };
        self.exec(
            &format!("INSERT INTO lanes (lane, queue, kind) VALUES ({row_id_sql}, ?1, ?2)"),
            (queue, lane.kind.as_str()),
        )?;

        self.find_lane(lane)?
            .ok_or_else(|| StoreError::refused("a lane that was made is not there".to_owned()))
    }

    /// The row of a queue. Creates it if there is none.
    pub(crate) fn find_or_create_queue(&self, queue: &Name) -> Result<i64, StoreError> {
        self.exec(
            "INSERT OR IGNORE INTO queues (ns, name) VALUES (?1, ?2)",
            (self.ns, queue.as_str()),
        )?;
        self.find_queue(queue)?
            .ok_or_else(|| StoreError::refused("a queue that was made is not there".to_owned()))
    }

    /// The row of a queue, if it exists.
    pub(crate) fn find_queue(&self, queue: &Name) -> Result<Option<i64>, StoreError> {
        self.row(
            "SELECT queue FROM queues WHERE ns = ?1 AND name = ?2",
            (self.ns, queue.as_str()),
            |row| row.get(0),
        )
    }

    /// The last number that the sequence has issued.
    pub(crate) fn last_sequence_number(&self) -> Result<u64, StoreError> {
        self.number("SELECT last FROM sequence", [])
    }

    /// Issues the next number of the sequence, for a record id, a place or a version.
    pub(crate) fn next_sequence_number(&self) -> Result<u64, StoreError> {
        self.number(
            "UPDATE sequence SET last = last + 1 WHERE one = 1 RETURNING last",
            [],
        )
    }

    /// Adds `delta` to a lane's count of waiting jobs.
    pub(crate) fn adjust_waiting_count(&self, lane: i64, delta: i64) {
        if is_keyed_lane(lane) {
            self.mark_gates_changed();
        }
        *self.waiting_deltas.borrow_mut().entry(lane).or_default() += delta;
    }

    /// Takes this call's changes to the counts of waiting jobs. The writer applies them before the commit, or drops
    /// them if the call failed.
    pub(crate) fn take_waiting_deltas(&self) -> HashMap<i64, i64> {
        self.waiting_deltas.take()
    }

    /// Records that this call changes a gate. The triggers in schema_8.sql then write signals for the jobs that may start.
    pub(crate) fn mark_gates_changed(&self) {
        self.uses_gates.set(Some(true));
        self.signalled.set(true);
    }

    /// Stamps the batches that this call has changed. Triggers can't read the store's clock.
    pub(crate) fn end_call(&self) -> Result<(), StoreError> {
        let has_changed_gates = self.signalled.get() && self.uses_gates.get() == Some(true);
        if has_changed_gates {
            self.stamp_changed_batches()?;
        }
        Ok(())
    }

    /// Writes the current time into the batches that triggers have changed.
    pub(crate) fn stamp_changed_batches(&self) -> Result<(), StoreError> {
        self.exec(
            "UPDATE batches SET changed_ms = ?1 WHERE changed_ms = 0",
            [self.now_ms],
        )
        .map(drop)
    }

    /// Whether any job has a key or a batch.
    pub(crate) fn uses_gates(&self) -> Result<bool, StoreError> {
        if let Some(cached) = self.uses_gates.get() {
            return Ok(cached);
        }

        let sql = "SELECT 1 FROM lanes WHERE lane < 0 UNION ALL SELECT 1 FROM members WHERE record > 0 LIMIT 1";
        let found = self.number(sql, [])? > 0;
        self.uses_gates.set(Some(found));
        Ok(found)
    }

    /// Takes a job that has ended out of its batch.
    pub(crate) fn end_batch_member(&self, record: u64, state: &str) -> Result<(), StoreError> {
        if !self.uses_gates()? {
            return Ok(());
        }

        if self.exists("SELECT 1 FROM members WHERE record = ?1", [record])? {
            self.mark_gates_changed();
            self.exec("INSERT INTO ended_members VALUES (?1, ?2)", (record, state))?;
        }
        Ok(())
    }

    /// Deletes the records from `first` to `last`.
    pub(crate) fn delete_job_records(&self, first: u64, last: u64) -> Result<(), StoreError> {
        self.exec(
            "DELETE FROM jobs WHERE record BETWEEN ?1 AND ?2",
            (first, last),
        )?;
        if !self.uses_gates()? {
            return Ok(());
        }

        for record in first..=last {
            let has_key_or_batch = "SELECT 1 FROM keyed WHERE record = ?1 UNION ALL SELECT 1 FROM members WHERE record = ?1";
            if self.exists(has_key_or_batch, [record])? {
                self.mark_gates_changed();
                self.exec("INSERT INTO gone_jobs VALUES (?1)", [record])?;
            }
        }
        Ok(())
    }

    /// Signals that a lane has become claimable earlier.
    pub(crate) fn wake_lane(&self, lane: i64, due_ms: u64) -> Result<(), StoreError> {
        self.signalled.set(true);
        self.exec(
            "INSERT INTO wakes (ns, lane, due_ms) VALUES (?1, ?2, ?3)",
            (self.ns, lane, due_ms),
        )
        .map(drop)
    }

    /// Signals that a recall waits for a session.
    pub(crate) fn wake_session(&self, session: &str) -> Result<(), StoreError> {
        self.signalled.set(true);
        self.exec(
            "INSERT INTO wakes (ns, session) VALUES (?1, ?2)",
            (self.ns, session),
        )
        .map(drop)
    }

    /// Whether this call has sent a signal.
    pub(crate) fn has_signalled(&self) -> bool {
        self.signalled.get()
    }
}
