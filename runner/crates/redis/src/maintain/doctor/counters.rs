//! Checks each stored counter against the data that it counts.
//!
//! Large data is read in steps, and may change meanwhile. So the doctor uses optimistic locking:
//! WATCH the data, read it and its counter, then run a transaction. If the data changed, Redis
//! aborts the transaction and the count starts again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_store::StoreError;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Pipeline, Value};

use super::DoctorRun;
use crate::format::keys::finished_index_name;
use crate::format::record::parse_lease;
use crate::format::reply::{ArrayReplyReader, into_number, into_text, unexpected_data};
use crate::format::scan::{SCAN_START, parse_scan_reply, scan_command};

/// Most tries to read data that keeps changing, and the pause between tries.
pub(super) const WATCH_TRIES: u32 = 50;
pub(super) const WATCH_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Entries of an index in one command, and commands that are sent together.
const ENTRIES_PER_COMMAND: usize = 1_000;
const COMMANDS_PER_PIPELINE: usize = 10;
/// Leases in one step.
const LEASES_PER_STEP: usize = 1_000;
/// A remembered id counts as twice its length plus this many bytes, as in lua/includes/ids.lua.
const ID_OVERHEAD_BYTES: usize = 200;

/// Fields of a hash with their values.
type HashFields = BTreeMap<String, String>;

impl DoctorRun<'_> {
    pub(super) async fn check_counters(&mut self) -> Result<(), StoreError> {
        let mut connection = self.store.connection.open_dedicated().await?;

        self.check_lease_counters(&mut connection).await?;
        self.check_counters_are_numbers(&mut connection).await?;
        self.check_finished_bytes(&mut connection).await?;
        self.check_remembered_id_bytes(&mut connection).await
    }

    /// Checks the lease counters of each queue and of each session.
    async fn check_lease_counters(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        let running = self.global_key("running");
        let totals = self.global_key("totals");
        let holders = self.global_key("holders");

        for _ in 0..WATCH_TRIES {
            self.run_on(connection, redis::cmd("WATCH").arg(&running))
                .await?;
            let actual = self.tally_leases(connection, &running).await?;
            let stored_totals = self.read_hash(connection, &totals).await?;
            let stored_holders = self.read_hash(connection, &holders).await?;
            let mismatches = actual.mismatches(&stored_totals, &stored_holders);

            let mut changes = redis::pipe();
            if self.repair {
                for mismatch in &mismatches {
                    mismatch.add_repair_command(&mut changes, &totals, &holders);
                }
            }
            if self.commit_if_unchanged(connection, changes).await? {
                for mismatch in mismatches {
                    let repaired = self.repair.then(|| format!("set to {}", mismatch.actual));
                    self.report("counter", mismatch.place(), mismatch.message(), repaired)?;
                }
                return Ok(());
            }

            tokio::time::sleep(WATCH_RETRY_DELAY).await;
        }

        warn_not_counted("leases");
        Ok(())
    }

    async fn tally_leases(
        &self,
        connection: &mut MultiplexedConnection,
        running_key: &str,
    ) -> Result<LeaseCounts, StoreError> {
        let mut counts = LeaseCounts::default();
        let mut cursor = Some(SCAN_START.to_owned());

        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", running_key, &from, LEASES_PER_STEP);
            let (next, mut items) = parse_scan_reply(self.run_on(connection, &cmd).await?)?;
            while !items.is_empty() {
                let record = items.next_text()?;
                let lease = items.next_bytes()?;
                counts.add(record, &lease);
            }
            cursor = next;
        }
        Ok(counts)
    }

    async fn read_hash(
        &self,
        connection: &mut MultiplexedConnection,
        key: &str,
    ) -> Result<HashFields, StoreError> {
        let reply = self
            .run_on(connection, redis::cmd("HGETALL").arg(key))
            .await?;
        parse_hash_fields(reply)
    }

    /// Checks that counters are numbers, because scripts fail on other values. That is the only
    /// check for totals, which cannot be recounted.
    async fn check_counters_are_numbers(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        for hash in ["totals", "meta", "sizes"] {
            for (field, value) in self.read_hash(connection, &self.global_key(hash)).await? {
                if is_valid_field(hash, &field, &value) {
                    continue;
                }

                let repaired = self
                    .reset_invalid_counter(connection, hash, &field, &value, "0")
                    .await?;
                let message = format!("{value:?} is no number");
                self.report("counter", format!("{hash} {field}"), message, repaired)?;
            }
        }
        Ok(())
    }

    /// Checks the byte counters of each queue's finished jobs.
    async fn check_finished_bytes(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        let sizes = self
            .read_hash(connection, &self.global_key("sizes"))
            .await?;

        for field in self.finished_counter_fields(&sizes) {
            let index = self.store.keys.finished_index_counted_by(&field);
            self.check_byte_counter(connection, &index, "sizes", &field, finished_job_bytes)
                .await?;
        }
        Ok(())
    }

    /// The fields of `sizes` that count the bytes of a finished index, or should.
    fn finished_counter_fields(&self, sizes: &HashFields) -> BTreeSet<String> {
        let mut counters = BTreeSet::new();

        // A repaired job may have added an index.
        for lane in &self.lanes {
            counters.extend(
                ["c", "x", "d"].map(|state| format!("{}:{state}", finished_index_name(lane))),
            );
        }

        for index in &self.indexes {
            if let Some(name) = self.store.keys.strip_shard_prefix(index.key.as_bytes())
                && let Some(field) = String::from_utf8_lossy(name).strip_prefix("done:")
            {
                counters.insert(field.to_owned());
            }
        }

        for field in sizes.keys() {
            if [":c", ":x", ":d"].iter().any(|end| field.ends_with(end)) {
                counters.insert(field.clone());
            }
        }
        counters
    }

    /// Checks the byte counters of remembered ids.
    async fn check_remembered_id_bytes(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        for (index, counter) in [("memory", "id_bytes"), ("made", "made_bytes")] {
            let index = self.global_key(index);
            self.check_byte_counter(connection, &index, "meta", counter, remembered_id_bytes)
                .await?;
        }
        Ok(())
    }

    /// Compares the counter in this `field` of `hash` with the sum of `entry_bytes` over an index.
    async fn check_byte_counter(
        &mut self,
        connection: &mut MultiplexedConnection,
        index: &str,
        hash: &str,
        field: &str,
        entry_bytes: fn(&str) -> u64,
    ) -> Result<(), StoreError> {
        let key = self.global_key(hash);

        for _ in 0..WATCH_TRIES {
            self.run_on(connection, redis::cmd("WATCH").arg(index))
                .await?;
            let actual = self.sum_index_bytes(connection, index, entry_bytes).await?;
            let reply = self
                .run_on(connection, redis::cmd("HGET").arg(&key).arg(field))
                .await?;
            let stored = into_text(reply)?;
            let is_wrong = parse_counter(&stored) != Some(actual);

            let mut changes = redis::pipe();
            if self.repair && is_wrong {
                changes.cmd("HSET").arg(&key).arg(field).arg(actual);
            }
            if self.commit_if_unchanged(connection, changes).await? {
                if is_wrong {
                    let repaired = self.repair.then(|| format!("set to {actual}"));
                    let message = format!("it is {stored:?}: the correct value is {actual}");
                    self.report("counter", format!("{hash} {field}"), message, repaired)?;
                }
                return Ok(());
            }

            tokio::time::sleep(WATCH_RETRY_DELAY).await;
        }

        warn_not_counted(field);
        Ok(())
    }

    async fn sum_index_bytes(
        &self,
        connection: &mut MultiplexedConnection,
        index: &str,
        entry_bytes: fn(&str) -> u64,
    ) -> Result<u64, StoreError> {
        let reply = self
            .run_on(connection, redis::cmd("ZCARD").arg(index))
            .await?;
        let entry_count: usize = into_number(reply)?;

        let mut sum = 0;
        for from in (0..entry_count).step_by(COMMANDS_PER_PIPELINE * ENTRIES_PER_COMMAND) {
            let mut pipe = Pipeline::new();
            for step in 0..COMMANDS_PER_PIPELINE {
                let first = from + step * ENTRIES_PER_COMMAND;
                pipe.cmd("ZRANGE")
                    .arg(index)
                    .arg(first)
                    .arg(first + ENTRIES_PER_COMMAND - 1);
            }
            let replies = self
                .store
                .connection
                .with_call_timeout(pipe.query_async::<Vec<Value>>(connection))
                .await?;

            for reply in replies {
                let mut members = ArrayReplyReader::new(reply)?;
                while !members.is_empty() {
                    sum += entry_bytes(&members.next_text()?);
                }
            }
        }
        Ok(sum)
    }

    /// In repair mode, quarantines a counter's invalid value and sets the counter to `new_value`.
    /// Returns a description of the repair.
    async fn reset_invalid_counter(
        &self,
        connection: &mut MultiplexedConnection,
        hash: &str,
        field: &str,
        value: &str,
        new_value: &str,
    ) -> Result<Option<String>, StoreError> {
        if !self.repair {
            return Ok(None);
        }

        let mut pipe = redis::pipe();
        pipe.atomic();
        pipe.cmd("HSET")
            .arg(self.store.keys.quarantine())
            .arg(format!("{hash} {field}"))
            .arg(value);
        pipe.cmd("HSET")
            .arg(self.global_key(hash))
            .arg(field)
            .arg(new_value);

        self.store
            .connection
            .with_call_timeout(pipe.query_async::<Value>(connection))
            .await?;
        Ok(Some(format!("quarantined; set to {new_value}")))
    }

    /// Applies the changes in a transaction. Returns false if the watched key has changed. True
    /// also means that the reads since WATCH are consistent, for all data that changes only
    /// together with that key. Without changes the transaction stays empty, because a server at its
    /// memory limit rejects every command in a transaction, even a read.
    pub(super) async fn commit_if_unchanged(
        &self,
        connection: &mut MultiplexedConnection,
        mut changes: Pipeline,
    ) -> Result<bool, StoreError> {
        let exec_reply = if changes.is_empty() {
            self.run_on(connection, &redis::cmd("MULTI")).await?;
            self.run_on(connection, &redis::cmd("EXEC")).await?
        } else {
            self.store
                .connection
                .with_call_timeout(changes.atomic().query_async::<Value>(connection))
                .await?
        };
        Ok(exec_reply != Value::Nil)
    }

    pub(super) async fn run_on(
        &self,
        connection: &mut MultiplexedConnection,
        cmd: &Cmd,
    ) -> Result<Value, StoreError> {
        self.store
            .connection
            .with_call_timeout(cmd.query_async(connection))
            .await
    }

    pub(super) fn global_key(&self, name: &str) -> String {
        self.store.keys.global(name).to_owned()
    }
}

/// The leases found, counted by queue and by session.
#[derive(Default)]
struct LeaseCounts {
    by_queue: BTreeMap<String, u64>,
    by_session: BTreeMap<String, u64>,
    /// SCAN may return a lease twice.
    seen: BTreeSet<String>,
}

/// A counter of leases with a wrong value.
struct LeaseCounterMismatch {
    hash: &'static str,
    field: String,
    stored: String,
    actual: u64,
}

impl LeaseCounts {
    fn add(&mut self, record: String, lease: &[u8]) {
        let is_new = self.seen.insert(record);

        if is_new && let Some(lease) = parse_lease(lease) {
            *self
                .by_queue
                .entry(format!("{}:running", lease.queue))
                .or_default() += 1;
            *self.by_session.entry(lease.session).or_default() += 1;
        }
    }

    /// The stored counters of the hashes `totals` and `holders` that differ from these counts.
    fn mismatches(&self, totals: &HashFields, holders: &HashFields) -> Vec<LeaseCounterMismatch> {
        let running_fields = totals.keys().filter(|field| field.ends_with(":running"));
        let queues: BTreeSet<_> = running_fields.chain(self.by_queue.keys()).collect();
        let sessions: BTreeSet<_> = holders.keys().chain(self.by_session.keys()).collect();

        let mut mismatches = Vec::new();
        for (hash, field_names, stored_counts, actual_counts) in [
            ("totals", queues, totals, &self.by_queue),
            ("holders", sessions, holders, &self.by_session),
        ] {
            for field in field_names {
                let stored = stored_counts.get(field).map_or("", String::as_str);
                let actual = actual_counts.get(field).copied().unwrap_or(0);

                if parse_counter(stored) != Some(actual) {
                    mismatches.push(LeaseCounterMismatch {
                        hash,
                        field: field.clone(),
                        stored: stored.to_owned(),
                        actual,
                    });
                }
            }
        }
        mismatches
    }
}

impl LeaseCounterMismatch {
    fn place(&self) -> String {
        format!("{} {}", self.hash, self.field)
    }

    fn message(&self) -> String {
        format!("it is {:?}: there are {} leases", self.stored, self.actual)
    }

    fn add_repair_command(&self, pipe: &mut Pipeline, totals: &str, holders: &str) {
        match (self.hash, self.actual) {
            ("holders", 0) => pipe.cmd("HDEL").arg(holders).arg(&self.field),
            ("holders", actual) => pipe.cmd("HSET").arg(holders).arg(&self.field).arg(actual),
            (_, actual) => pipe.cmd("HSET").arg(totals).arg(&self.field).arg(actual),
        };
    }
}

/// Whether a field of the hash `totals`, `meta` or `sizes` has a value that scripts accept.
fn is_valid_field(hash: &str, field: &str, value: &str) -> bool {
    match (hash, field.rsplit_once(':')) {
        ("meta", _) => {
            let is_counter = ["stale", "id_bytes", "made_bytes"].contains(&field);
            !is_counter || is_number(value)
        }
        ("sizes", Some((_, "age"))) => value == "m" || value == "-1" || is_number(value),
        // With any other value, a prune reads the index again.
        ("sizes", Some((_, "dated"))) => true,
        _ => is_number(value),
    }
}

/// The size of a job, which follows the first colon in its entry of a finished index.
fn finished_job_bytes(entry: &str) -> u64 {
    let size = entry.split(':').nth(1);
    size.and_then(|size| size.parse().ok()).unwrap_or(0)
}

fn remembered_id_bytes(entry: &str) -> u64 {
    (2 * entry.len() + ID_OVERHEAD_BYTES) as u64
}

/// Parses a counter. One that was never set is 0.
fn parse_counter(text: &str) -> Option<u64> {
    if text.is_empty() {
        Some(0)
    } else {
        text.parse().ok()
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

fn parse_hash_fields(reply: Value) -> Result<HashFields, StoreError> {
    let mut items = match reply {
        Value::Map(pairs) => {
            return pairs
                .into_iter()
                .map(|(field, value)| Ok((into_text(field)?, into_text(value)?)))
                .collect();
        }
        reply => ArrayReplyReader::new(reply)?,
    };

    let mut hash = HashFields::new();
    while !items.is_empty() {
        let field = items.next_text()?;
        if hash.insert(field, items.next_text()?).is_some() {
            return Err(unexpected_data("a field twice"));
        }
    }
    Ok(hash)
}

pub(super) fn warn_not_counted(what: &str) {
    tracing::warn!(
        what,
        "it changed all the time and was not counted: look again when less is going on"
    );
}
