//! The migration from layouts 1 and 2: the Rust side of lua/maintain/migrate.lua.
//!
//! It rewrites leases, pasts, free ids, the jobs in a shard's outbox, and some records of the runner. Records of plain jobs and the due indexes stay as they are.

mod past;
mod records;

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::StoreError;
use redis::Value;

use self::past::convert_past;
use crate::connection::ResendPolicy;
use crate::format::keys::lane_of_size_counter;
use crate::format::reply::ArrayReplyReader;
use crate::format::scan::{SCAN_START, parse_scan_reply, scan_command};
use crate::{RedisOptions, RedisStore, RedisUrl, SHARDS_MAX, is_cluster, load_scripts};

/// The lease of a runner that has not named its own.
const DEFAULT_LEASE_MS: &str = "60000";
/// Pasts in one step. Each may have a large result.
const PASTS_PER_STEP: usize = 100;
const SIZES_PER_STEP: usize = 1_000;

/// The migration of one namespace.
pub struct RedisMigration {
    /// Shard 0 comes first.
    shards: Vec<RedisStore>,
}

/// The answer of [`RedisMigration::begin`].
#[derive(Debug, PartialEq, Eq)]
pub enum MigrationStart {
    /// The store has today's layout, or is empty.
    NotNeeded,
    /// Nothing has changed, because these runners may still be at work.
    Blocked(Vec<RecentRunner>),
    /// Older programs refuse the store now. About this many entries are to be read.
    Begun(u64),
}

/// A runner that was seen within its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentRunner {
    /// The runner's name.
    pub name: String,
    /// It counts up while the runner is alive.
    pub beat: u64,
    /// The rest of its lease.
    pub lease_left: Duration,
}

impl RedisMigration {
    /// Connects at its first use.
    ///
    /// # Errors
    /// When the URL is invalid.
    pub fn new(
        url: &RedisUrl,
        namespace: &Name,
        options: RedisOptions,
    ) -> Result<Self, StoreError> {
        let options = RedisOptions {
            accepts_older_layout: true,
            skips_new_store_check: true,
            ..options
        };
        let scripts = std::sync::Arc::new(load_scripts(&options)?);

        // A shard that is no longer in use still has a sequence.
        let numbers = if is_cluster(&url.text) {
            Vec::from_iter((0..SHARDS_MAX).map(Some))
        } else {
            vec![None]
        };
        let open = |shard| RedisStore::open(url, namespace, &options, scripts.clone(), shard);
        let shards = numbers.into_iter().map(open).collect::<Result<_, _>>()?;
        Ok(Self { shards })
    }

    /// Makes the first step, or finds that it is made.
    ///
    /// # Errors
    /// When the store fails, or has a newer layout.
    pub async fn begin(&self) -> Result<MigrationStart, StoreError> {
        let mut entries = None;

        for (number, shard) in self.shards.iter().enumerate() {
            // Only shard 0 has the runners' leases.
            let default_lease = if number == 0 { DEFAULT_LEASE_MS } else { "" };
            let Some(mut reply) = shard.migration_step(&["begin", default_lease]).await? else {
                continue;
            };

            let runners = read_runners(reply.next_list()?)?;
            if !runners.is_empty() {
                return Ok(MigrationStart::Blocked(runners));
            }
            *entries.get_or_insert(0) += reply.next_number::<u64>()?;
        }
        Ok(entries.map_or(MigrationStart::NotNeeded, MigrationStart::Begun))
    }

    /// Makes all steps after [`begin`](Self::begin). `advance` gets the number of entries of each.
    ///
    /// # Errors
    /// When the store fails. The migration can then begin again.
    pub async fn finish(&self, advance: impl Fn(u64)) -> Result<(), StoreError> {
        // Shard 0 comes last, so that no runner starts before all are done.
        for shard in self.shards.iter().rev() {
            // Leases first: until then, a frozen runner could still write a past.
            if !shard.migrate_pages("leases", "", &advance).await? {
                continue;
            }
            shard.migrate_pages("ids", "", &advance).await?;
            shard.migrate_pages("batches", "", &advance).await?;
            shard.migrate_finished_indexes().await?;
            shard.migrate_pasts(&advance).await?;
            // The conversion of a record reads the marks in its past.
            shard.migrate_pages("records", "", &advance).await?;
            shard.migrate_outbox().await?;
            shard.migrate_schedules().await?;
            shard.migrate_canaries().await?;
            shard.migrate_inboxes().await?;
            shard.run_migration_script(&[b"alerts".to_vec()]).await?;
            shard.run_migration_script(&[b"finish".to_vec()]).await?;
        }
        Ok(())
    }
}

fn read_runners(mut list: ArrayReplyReader) -> Result<Vec<RecentRunner>, StoreError> {
    let mut runners = Vec::new();
    while !list.is_empty() {
        let mut runner = list.next_list()?;
        runners.push(RecentRunner {
            name: runner.next_text()?,
            beat: runner.next_number()?,
            lease_left: Duration::from_millis(runner.next_number()?),
        });
    }
    Ok(runners)
}

impl RedisStore {
    async fn run_migration_script(&self, args: &[Vec<u8>]) -> Result<Value, StoreError> {
        let [_map, outbox, _reserved] = self.keys.sharding_keys();
        let [schedules, _due] = self.keys.schedules();
        let mut keys = self.keys.globals().to_vec();
        keys.extend([outbox, schedules]);

        self.connection
            .run_script(&self.scripts.migrate, &keys, args, ResendPolicy::Once)
            .await
    }

    /// `None` if this shard needs no migration.
    async fn migration_step(&self, args: &[&str]) -> Result<Option<ArrayReplyReader>, StoreError> {
        let args = Vec::from_iter(args.iter().map(|arg| arg.as_bytes().to_vec()));
        match self.run_migration_script(&args).await? {
            Value::Nil => Ok(None),
            reply => ArrayReplyReader::new(reply).map(Some),
        }
    }

    /// Runs a step that converts a page of a key, up to the last page. False if this shard needs no migration.
    async fn migrate_pages(
        &self,
        step: &str,
        index: &str,
        advance: &impl Fn(u64),
    ) -> Result<bool, StoreError> {
        let mut cursor = SCAN_START.to_owned();
        while let Some(mut reply) = self.migration_step(&[step, &cursor, index]).await? {
            cursor = reply.next_text()?;
            advance(reply.next_number()?);
            if cursor == SCAN_START {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn migrate_finished_indexes(&self) -> Result<(), StoreError> {
        let mut next_cursor = Some(SCAN_START.to_owned());

        while let Some(cursor) = next_cursor {
            let scan = scan_command("HSCAN", self.keys.global("sizes"), &cursor, SIZES_PER_STEP);
            let reply = self
                .connection
                .run_command(&scan, ResendPolicy::Once)
                .await?;
            let mut counters;
            (next_cursor, counters) = parse_scan_reply(reply)?;

            while !counters.is_empty() {
                let index = counters.next_text()?;
                let _bytes = counters.next_value()?;
                if lane_of_size_counter(&index).is_some() {
                    self.migrate_pages("finished", &index, &drop).await?;
                }
            }
        }
        Ok(())
    }

    async fn migrate_pasts(&self, advance: &impl Fn(u64)) -> Result<(), StoreError> {
        let mut next_cursor = Some(SCAN_START.to_owned());

        while let Some(cursor) = next_cursor {
            let scan = scan_command("HSCAN", self.keys.global("past"), &cursor, PASTS_PER_STEP);
            let reply = self
                .connection
                .run_command(&scan, ResendPolicy::Once)
                .await?;
            let mut entries;
            (next_cursor, entries) = parse_scan_reply(reply)?;
            let count = entries.len() as u64 / 2;

            let mut args = vec![b"put_pasts".to_vec()];
            while !entries.is_empty() {
                push_converted(&mut args, &entries.next_text()?, &entries.next_bytes()?);
            }
            self.run_migration_script(&args).await?;
            advance(count);
        }
        Ok(())
    }

    async fn migrate_outbox(&self) -> Result<(), StoreError> {
        let mut number = "0".to_owned();

        while let Some(mut entries) = self.migration_step(&["read_outbox", &number]).await?
            && !entries.is_empty()
        {
            let mut args = vec![b"put_outbox".to_vec()];
            while !entries.is_empty() {
                let mut entry = entries.next_list()?;
                number = entry.next_text()?;
                push_converted(&mut args, &number, &entry.next_bytes()?);
            }
            self.run_migration_script(&args).await?;
        }
        Ok(())
    }
}

/// Adds the four arguments for a past, unless it is converted already or damaged.
fn push_converted(args: &mut Vec<Vec<u8>>, name: &str, past: &[u8]) {
    let Some((converted, completion)) = convert_past(past) else {
        return;
    };

    let completed_us = completion
        .map(|it| it.at_us.to_string())
        .unwrap_or_default();
    let may_be_outdated = completion.is_some_and(|it| it.may_be_outdated);
    let may_be_outdated = if may_be_outdated { "1" } else { "" };
    args.extend([
        name.into(),
        converted,
        completed_us.into(),
        may_be_outdated.into(),
    ]);
}
