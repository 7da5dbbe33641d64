//! Relays the outbox of a shard (lua/includes/outbox.lua): reads its first entries, delivers them
//! to their shards, and then removes them. Any number of programs may relay at once, and may crash
//! at any point.
//!
//! The program that writes to an outbox relays it at once. Each heartbeat relays the entries that
//! other programs have left behind.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Job;
use hourhand_core::throttled::LogThrottle;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::work::skipped_children;
use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, Lane, StoreError};
use parking_lot::Mutex;

use super::placing::{
    JobShardRoutingFields, PLACEMENT_TRIES, ShardOutboxEntryRef, ShardWritePreconditions,
};
use super::{ClusterStore, HOME_SHARD, SHARDS_MAX, group_by_shard};
use crate::connection::replicas::SingleOrBulkEnqueue;
use crate::connection::{IdempotentScriptCall, ResendPolicy};
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{lane_of_record, parse_record_with};
use crate::format::reply::{ArrayReplyReader, into_text, unexpected_data};
use crate::work::settle::REPLY_TTL_SECONDS;

/// Limits the log lines about outboxes that can't be relayed.
static RELAY_WARNINGS: Mutex<LogThrottle> = Mutex::new(LogThrottle::new());

/// The state of delivery to one target shard, during one relay of an outbox.
#[derive(Clone, Copy)]
enum ShardRelayTargetStatus {
    Open,
    /// Too few replicas have the entries up to this number, so they stay in the outbox. Later
    /// entries stay too, and are delivered without waiting for replicas.
    Unreplicated(u64),
    Failed,
}

// The letters of an entry (lua/README.md). A job with any other letter moves without its id.
const NEW_JOB: [char; 3] = ['n', 'u', 'j'];
/// A new job that may take its id from a finished job.
const NEW_JOB_TAKING_ID: [char; 3] = ['c', 'r', 's'];
const JOB_MOVING_WITH_ID: char = 'm';

/// A job on its way to another shard.
struct ShardOutboxEntry {
    text: Bytes,
    number: u64,
    target_shard: usize,
    letter: char,
    job: Job,
    lane: Lane,
}

impl ShardOutboxEntry {
    /// Parses `number shard letter length\n`, then `length` bytes for arrive.lua, then the record.
    fn parse(text: Bytes) -> Option<Self> {
        let header_end = text.iter().position(|byte| *byte == b'\n')?;
        let mut words = std::str::from_utf8(&text[..header_end]).ok()?.split(' ');
        let number = words.next()?.parse().ok()?;
        let shard = words.next()?.parse().ok()?;
        if shard >= SHARDS_MAX {
            return None;
        }
        let letter = words.next()?.parse::<char>().ok()?.to_ascii_lowercase();
        let skipped_bytes: usize = words.next()?.parse().ok()?;

        let record = text[header_end + 1..].get(skipped_bytes..)?;
        let (job, _) = parse_record_with(0, record, |name| name.parse().ok(), |_| Bytes::new())?;
        Some(Self {
            number,
            target_shard: shard,
            letter,
            job,
            lane: lane_of_record(record)?,
            text,
        })
    }

    fn has_gate(&self) -> bool {
        self.job.key().is_some() || self.job.batch().is_some()
    }

    /// The input for choosing the entry's shard. An existing job that moves goes to shard 0, and
    /// needs no check of its id.
    fn shard_routing(&self, from: usize) -> JobShardRoutingFields<'_> {
        let takes_id = NEW_JOB_TAKING_ID.contains(&self.letter);
        let is_new = takes_id || NEW_JOB.contains(&self.letter);

        JobShardRoutingFields {
            queue: &self.job.queue,
            id: is_new.then_some(&self.job.id),
            has_gate: self.has_gate() || !is_new,
            is_event: self.job.event().is_some(),
            takes_id,
            relayed: Some(ShardOutboxEntryRef {
                from,
                to: self.target_shard,
                number: self.number,
            }),
        }
    }
}

impl ClusterStore {
    /// Relays the entries that a shard's outbox has now. If delivery to one shard fails, it still
    /// delivers to the others.
    pub(super) async fn relay_outbox(&self, shard: usize) -> Result<(), StoreError> {
        let mut pending = BTreeSet::from([shard]);

        for _ in 0..PLACEMENT_TRIES {
            let Some(from) = pending.pop_first() else {
                break;
            };
            let result = self.relay_one_hop(from).await;
            self.0.shards[from]
                .has_relay_failed
                .store(result.is_err(), Relaxed);
            pending.extend(result?);
        }

        if pending.is_empty() {
            Ok(())
        } else {
            Err(self.out_of_tries_error())
        }
    }

    /// Like [`Self::relay_outbox`], for a caller whose own work is done: errors are only logged. If the
    /// last relay failed, this one runs in the background.
    pub(super) async fn try_relay(&self, shard: usize) {
        if self.0.shards[shard].has_relay_failed.load(Relaxed) {
            self.relay_in_background(shard)
        } else {
            self.relay_or_log(shard).await
        }
    }

    async fn relay_or_log(&self, shard: usize) {
        if let Err(error) = self.relay_outbox(shard).await
            && let Some(left_out) = RELAY_WARNINGS.lock().admit(monotonic())
        {
            tracing::warn!(shard, %error, left_out, "jobs wait in the outbox of a shard");
            RunnerProblemKind::StoreCalls.recur("moving jobs between shards", error);
        }
    }

    /// Relays all outboxes, so that their jobs can be seen.
    pub(super) async fn relay_all_outboxes(&self) -> Result<(), StoreError> {
        for shard in self.sync_map_with_all().await? {
            self.relay_outbox(shard).await?;
        }
        Ok(())
    }

    /// Relays in the background, unless this program is doing so already.
    pub(super) fn relay_in_background(&self, shard: usize) {
        if self.0.shards[shard].relay_lock.try_lock().is_ok() {
            let store = self.clone();
            tokio::spawn(async move { store.relay_or_log(shard).await });
        }
    }

    /// Relays one outbox. Returns the target shards that forwarded entries into their own outboxes.
    async fn relay_one_hop(&self, from: usize) -> Result<Vec<usize>, StoreError> {
        let _relay_guard = self.0.shards[from].relay_lock.lock().await;
        let (newest, mut entries) = self.read_outbox(from, 0, &[]).await?;

        let mut targets = [ShardRelayTargetStatus::Open; SHARDS_MAX];
        let mut forwarding_shards = Vec::new();
        let mut first_error = None;
        while entries.first().is_some_and(|first| first.number <= newest) {
            let mut arrived = Vec::new();
            for (to, group) in
                group_by_shard(entries.iter().map(|entry| (entry.target_shard, entry)))
            {
                let unreplicated_up_to = match targets[to] {
                    ShardRelayTargetStatus::Open => None,
                    ShardRelayTargetStatus::Unreplicated(number) => Some(number),
                    ShardRelayTargetStatus::Failed => continue,
                };

                let (delivered, ()) = tokio::join!(
                    self.deliver(from, to, unreplicated_up_to, &group),
                    self.mark_if_overfull(to)
                );
                match &delivered {
                    Ok(forwarding_shard) if unreplicated_up_to.is_none() => {
                        forwarding_shards.extend(*forwarding_shard);
                        arrived.extend(group);
                    }
                    Ok(_) | Err(StoreError::Unreplicated(_)) => {
                        targets[to] =
                            ShardRelayTargetStatus::Unreplicated(group[group.len() - 1].number)
                    }
                    Err(_) => targets[to] = ShardRelayTargetStatus::Failed,
                }
                first_error = first_error.or(delivered.err());
            }

            let last_read = entries[entries.len() - 1].number;
            (_, entries) = self.read_outbox(from, last_read, &arrived).await?;
        }

        match first_error {
            Some(error) => Err(error),
            None => Ok(forwarding_shards),
        }
    }

    /// Removes the entries that have `arrived`. Returns the number of the newest entry, and the
    /// first entries with a number above `after`.
    async fn read_outbox(
        &self,
        shard: usize,
        after: u64,
        arrived: &[&ShardOutboxEntry],
    ) -> Result<(u64, Vec<ShardOutboxEntry>), StoreError> {
        let store = self.shard(shard);
        let [_, keys @ ..] = store.keys.sharding_keys();

        let mut args = vec![
            BATCH_MAX.to_string(),
            BATCH_PAYLOAD_BYTES_MAX.to_string(),
            after.to_string(),
        ];
        for entry in arrived {
            let moved_id = if entry.letter == JOB_MOVING_WITH_ID {
                format!("{}/{}", entry.job.queue, entry.job.id)
            } else {
                String::new()
            };
            args.extend([entry.number.to_string(), moved_id]);
        }

        let reply = store
            .connection
            .run_script(&store.scripts.read_outbox, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let newest = reply.next_optional_number()?.unwrap_or(u64::MAX);
        let mut entries = Vec::new();
        while !reply.is_empty() {
            let damaged = || unexpected_data(&format!("an entry of {} is no job", keys[0]));
            entries.push(ShardOutboxEntry::parse(reply.next_bytes()?).ok_or_else(damaged)?);
        }
        Ok((newest, entries))
    }

    /// Delivers entries to shard `to`. Only that shard can detect a duplicate delivery, so an entry
    /// goes there even if it now belongs in another shard. `to` then forwards it through its own
    /// outbox, and this function returns `to`. `unreplicated_up_to` is the number in
    /// [`ShardRelayTargetStatus::Unreplicated`].
    async fn deliver(
        &self,
        from: usize,
        to: usize,
        unreplicated_up_to: Option<u64>,
        entries: &[&ShardOutboxEntry],
    ) -> Result<Option<usize>, StoreError> {
        let store = self.shard(to);
        let lanes = NumberedLanes::new(entries.iter().map(|entry| entry.lane.clone())).with_twins();
        let [_, outbox, _] = store.keys.sharding_keys();
        let keys = [store.lane_keys(&lanes), vec![outbox, String::new()]].concat();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let routing: Vec<JobShardRoutingFields<'_>> = entries
            .iter()
            .map(|entry| entry.shard_routing(from))
            .collect();

        for attempt in 0..PLACEMENT_TRIES {
            // A job may be sent to shard 0 because its own shard rejected it, and must not be sent
            // back.
            let asks_own_shard = attempt > 0 || to == HOME_SHARD;
            let (placements, version) = self.choose_shards(&routing, asks_own_shard).await?;

            let mut guard = ShardWritePreconditions::for_map_version(version);
            let mut forwards = false;
            let mut args: Vec<Vec<u8>> = vec![
                REPLY_TTL_SECONDS.into(),
                from.to_string().into(),
                unreplicated_up_to.unwrap_or(0).to_string().into(),
            ];
            push_lanes(&mut args, &lanes);
            for (entry, placement) in entries.iter().zip(placements) {
                let destination = match placement.shard() {
                    Some(shard) if shard == to => {
                        guard.add_local_job(entry.shard_routing(from), placement);
                        String::new()
                    }
                    Some(shard) => {
                        forwards = true;
                        shard.to_string()
                    }
                    // A job in another shard has the id.
                    None => "-".to_owned(),
                };
                args.extend([entry.text.to_vec(), destination.into()]);
            }

            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let call = IdempotentScriptCall {
                script: &store.scripts.arrive,
                keys: &keys,
                reply_key_index: keys.len() - 1,
                args: &args,
            };

            let mut reply_key = store.keys.random_reply_key()?;
            let mut guarded = self.shard_with_guard(to, guard);
            if unreplicated_up_to.is_some() {
                guarded.replicas = None;
            }
            let result = guarded
                .run_enqueue(call, &mut reply_key, SingleOrBulkEnqueue::Bulk)
                .await;
            let Some(reply) = self.handle_guard_rejection(to, version, result).await? else {
                continue;
            };

            let skipped = into_text(reply)?;
            if !skipped.is_empty() {
                skipped_children::log_arrived(&skipped.lines().collect::<Vec<_>>());
            }
            return Ok(forwards.then_some(to));
        }
        Err(self.out_of_tries_error())
    }
}
