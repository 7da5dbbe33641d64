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

use super::Doctor;
use crate::format::keys::done_name;
use crate::format::lanes::Lanes;
use crate::format::record::read_lease;
use crate::format::reply::{Items, number, text, unexpected};
use crate::format::scan::{SCAN_START, scan_command, step_of};

/// Most tries to read data that keeps changing, and the pause between tries.
pub(super) const TRIES: u32 = 50;
pub(super) const PAUSE: Duration = Duration::from_millis(2);
/// Entries of an index in one command, and commands that are sent together.
const ENTRIES: usize = 1_000;
const TOGETHER: usize = 10;
/// Leases in one step.
const LEASES: usize = 1_000;
/// A remembered id counts as twice its length plus this many bytes, as in lua/includes/ids.lua.
const ID_COST: usize = 200;

/// Fields of a hash with their values.
type Fields = BTreeMap<String, String>;

impl Doctor<'_> {
    pub(super) async fn look_at_counters(&mut self) -> Result<(), StoreError> {
        let mut connection = self.store.connection.apart().await?;

        self.count_leases(&mut connection).await?;
        self.look_at_numbers(&mut connection).await?;
        self.count_finished(&mut connection).await?;
        self.count_memory(&mut connection).await
    }

    /// Checks the lease counters of each queue and of each session.
    async fn count_leases(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        let running = self.key("running");
        let totals = self.key("totals");
        let holders = self.key("holders");

        for _ in 0..TRIES {
            self.call(connection, redis::cmd("WATCH").arg(&running))
                .await?;
            let actual = self.tally_leases(connection, &running).await?;
            let stored_totals = self.read_hash(connection, &totals).await?;
            let stored_holders = self.read_hash(connection, &holders).await?;
            let mismatches = actual.compare(&stored_totals, &stored_holders);

            let mut changes = redis::pipe();
            if self.repair {
                for mismatch in &mismatches {
                    mismatch.mend(&mut changes, &totals, &holders);
                }
            }
            if self.commit(connection, changes).await? {
                for mismatch in mismatches {
                    let repaired = self.repair.then(|| format!("set to {}", mismatch.there));
                    self.add("counter", mismatch.place(), mismatch.message(), repaired)?;
                }
                return Ok(());
            }

            tokio::time::sleep(PAUSE).await;
        }

        uncounted("leases");
        Ok(())
    }

    async fn tally_leases(
        &self,
        connection: &mut MultiplexedConnection,
        running_key: &str,
    ) -> Result<Counted, StoreError> {
        let mut counts = Counted::default();
        let mut cursor = Some(SCAN_START.to_owned());

        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", running_key, &from, LEASES);
            let (next, mut items) = step_of(self.call(connection, &cmd).await?)?;
            while !items.is_empty() {
                let record = items.text()?;
                let lease = items.bytes()?;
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
    ) -> Result<Fields, StoreError> {
        let reply = self
            .call(connection, redis::cmd("HGETALL").arg(key))
            .await?;
        fields(reply)
    }

    /// Checks that counters are numbers, because scripts fail on other values. That is the only
    /// check for totals, which cannot be recounted.
    async fn look_at_numbers(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        for hash in ["totals", "meta", "sizes"] {
            for (field, value) in self.read_hash(connection, &self.key(hash)).await? {
                if is_valid_field(hash, &field, &value) {
                    continue;
                }

                let repaired = self.replace(connection, hash, &field, &value, "0").await?;
                let message = format!("{value:?} is no number");
                self.add("counter", format!("{hash} {field}"), message, repaired)?;
            }
        }
        Ok(())
    }

    /// Checks the byte counters of each queue's finished jobs.
    async fn count_finished(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        let sizes = self.read_hash(connection, &self.key("sizes")).await?;

        for field in self.finished_counter_fields(&sizes) {
            let index = self.store.keys.done_counted_by(&field);
            self.count_index(connection, &index, "sizes", &field, finished_job_bytes)
                .await?;
        }
        Ok(())
    }

    /// The fields of `sizes` that count the bytes of a finished index, or should.
    fn finished_counter_fields(&self, sizes: &Fields) -> BTreeSet<String> {
        let mut counters = BTreeSet::new();

        // A repaired job may have added an index.
        for lane in &Lanes::of(self.lanes.iter().cloned()).with_namesakes().list {
            counters.extend(["c", "x", "d"].map(|state| format!("{}:{state}", done_name(lane))));
        }

        for index in &self.indexes {
            if let Some(name) = self.store.keys.rest(index.key.as_bytes())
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
    async fn count_memory(
        &mut self,
        connection: &mut MultiplexedConnection,
    ) -> Result<(), StoreError> {
        for (index, counter) in [("memory", "id_bytes"), ("made", "made_bytes")] {
            let index = self.key(index);
            self.count_index(connection, &index, "meta", counter, remembered_id_bytes)
                .await?;
        }
        Ok(())
    }

    /// Compares the counter in this `field` of `hash` with the sum of `entry_bytes` over an index.
    async fn count_index(
        &mut self,
        connection: &mut MultiplexedConnection,
        index: &str,
        hash: &str,
        field: &str,
        entry_bytes: fn(&str) -> u64,
    ) -> Result<(), StoreError> {
        let key = self.key(hash);

        for _ in 0..TRIES {
            self.call(connection, redis::cmd("WATCH").arg(index))
                .await?;
            let actual = self.sum_of(connection, index, entry_bytes).await?;
            let reply = self
                .call(connection, redis::cmd("HGET").arg(&key).arg(field))
                .await?;
            let stored = text(reply)?;
            let is_wrong = value_of(&stored) != Some(actual);

            let mut changes = redis::pipe();
            if self.repair && is_wrong {
                changes.cmd("HSET").arg(&key).arg(field).arg(actual);
            }
            if self.commit(connection, changes).await? {
                if is_wrong {
                    let repaired = self.repair.then(|| format!("set to {actual}"));
                    let message = format!("it is {stored:?}: the correct value is {actual}");
                    self.add("counter", format!("{hash} {field}"), message, repaired)?;
                }
                return Ok(());
            }

            tokio::time::sleep(PAUSE).await;
        }

        uncounted(field);
        Ok(())
    }

    async fn sum_of(
        &self,
        connection: &mut MultiplexedConnection,
        index: &str,
        entry_bytes: fn(&str) -> u64,
    ) -> Result<u64, StoreError> {
        let reply = self
            .call(connection, redis::cmd("ZCARD").arg(index))
            .await?;
        let entry_count: usize = number(reply)?;

        let mut sum = 0;
        for from in (0..entry_count).step_by(TOGETHER * ENTRIES) {
            let mut pipe = Pipeline::new();
            for step in 0..TOGETHER {
                let first = from + step * ENTRIES;
                pipe.cmd("ZRANGE")
                    .arg(index)
                    .arg(first)
                    .arg(first + ENTRIES - 1);
            }
            let replies = self
                .store
                .connection
                .in_time(pipe.query_async::<Vec<Value>>(connection))
                .await?;

            for reply in replies {
                let mut members = Items::of(reply)?;
                while !members.is_empty() {
                    sum += entry_bytes(&members.text()?);
                }
            }
        }
        Ok(sum)
    }

    /// In repair mode, quarantines a counter's invalid value and sets the counter to `new_value`.
    /// Returns a description of the repair.
    async fn replace(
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
            .arg(self.key(hash))
            .arg(field)
            .arg(new_value);

        self.store
            .connection
            .in_time(pipe.query_async::<Value>(connection))
            .await?;
        Ok(Some(format!("quarantined; set to {new_value}")))
    }

    /// Applies the changes in a transaction. Returns false if the watched key has changed. True
    /// also means that the reads since WATCH are consistent, for all data that changes only
    /// together with that key. Without changes the transaction stays empty, because a server at its
    /// memory limit rejects every command in a transaction, even a read.
    pub(super) async fn commit(
        &self,
        connection: &mut MultiplexedConnection,
        mut changes: Pipeline,
    ) -> Result<bool, StoreError> {
        let exec_reply = if changes.is_empty() {
            self.call(connection, &redis::cmd("MULTI")).await?;
            self.call(connection, &redis::cmd("EXEC")).await?
        } else {
            self.store
                .connection
                .in_time(changes.atomic().query_async::<Value>(connection))
                .await?
        };
        Ok(exec_reply != Value::Nil)
    }

    pub(super) async fn call(
        &self,
        connection: &mut MultiplexedConnection,
        cmd: &Cmd,
    ) -> Result<Value, StoreError> {
        self.store
            .connection
            .in_time(cmd.query_async(connection))
            .await
    }

    pub(super) fn key(&self, name: &str) -> String {
        self.store.keys.global(name).to_owned()
    }
}

/// The leases found, counted by queue and by session.
#[derive(Default)]
struct Counted {
    by_queue: BTreeMap<String, u64>,
    by_session: BTreeMap<String, u64>,
    /// SCAN may return a lease twice.
    seen: BTreeSet<String>,
}

/// A counter of leases with a wrong value.
struct Difference {
    hash: &'static str,
    field: String,
    counted: String,
    there: u64,
}

impl Counted {
    fn add(&mut self, record: String, lease: &[u8]) {
        let is_new = self.seen.insert(record);

        if is_new && let Some(lease) = read_lease(lease) {
            *self
                .by_queue
                .entry(format!("{}:running", lease.queue))
                .or_default() += 1;
            *self.by_session.entry(lease.session).or_default() += 1;
        }
    }

    /// The stored counters of the hashes `totals` and `holders` that differ from these counts.
    fn compare(&self, totals: &Fields, holders: &Fields) -> Vec<Difference> {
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

                if value_of(stored) != Some(actual) {
                    mismatches.push(Difference {
                        hash,
                        field: field.clone(),
                        counted: stored.to_owned(),
                        there: actual,
                    });
                }
            }
        }
        mismatches
    }
}

impl Difference {
    fn place(&self) -> String {
        format!("{} {}", self.hash, self.field)
    }

    fn message(&self) -> String {
        format!("it is {:?}: there are {} leases", self.counted, self.there)
    }

    fn mend(&self, pipe: &mut Pipeline, totals: &str, holders: &str) {
        match (self.hash, self.there) {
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
        _ => is_number(value),
    }
}

/// The size of a job, which follows the first colon in its entry of a finished index.
fn finished_job_bytes(entry: &str) -> u64 {
    let size = entry.split(':').nth(1);
    size.and_then(|size| size.parse().ok()).unwrap_or(0)
}

fn remembered_id_bytes(entry: &str) -> u64 {
    (2 * entry.len() + ID_COST) as u64
}

/// Parses a counter. One that was never set is 0.
fn value_of(text: &str) -> Option<u64> {
    if text.is_empty() {
        Some(0)
    } else {
        text.parse().ok()
    }
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok()
}

fn fields(reply: Value) -> Result<Fields, StoreError> {
    let mut items = match reply {
        Value::Map(pairs) => {
            return pairs
                .into_iter()
                .map(|(field, value)| Ok((text(field)?, text(value)?)))
                .collect();
        }
        reply => Items::of(reply)?,
    };

    let mut hash = Fields::new();
    while !items.is_empty() {
        let field = items.text()?;
        if hash.insert(field, items.text()?).is_some() {
            return Err(unexpected("a field twice"));
        }
    }
    Ok(hash)
}

pub(super) fn uncounted(what: &str) {
    tracing::warn!(
        what,
        "it changed all the time and was not counted: look again when less is going on"
    );
}
