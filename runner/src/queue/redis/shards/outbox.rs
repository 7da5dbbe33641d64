//! Relays the outbox of a shard (lua/includes/outbox.lua): reads its first entries, lets them arrive in their shards, and
//! then removes them. Any number of programs may do so at once, and may die at any point.
//!
//! Who writes to an outbox relays it at once. Each heartbeat finds what others have left.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;

use super::placing::{Guard, TRIES, Wish};
use super::{ClusterStore, SHARDS_MAX, each, grouped};
use crate::clock::monotonic;
use crate::job::Job;
use crate::queue::checks::random_text;
use crate::queue::redis::connection::{OnceCall, Repeat};
use crate::queue::redis::lanes::{Lanes, push_lanes};
use crate::queue::redis::record::{lane_in, read_record_with};
use crate::queue::redis::reply::{Items, text, unexpected};
use crate::queue::redis::settle::ONCE_SECONDS;
use crate::queue::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, Lane, StoreError, skipped_children};
use crate::throttled::Throttled;

/// Limits the log lines about outboxes that can't be relayed.
static SAID: Mutex<Throttled> = Mutex::new(Throttled::new());

struct Entry {
    text: Bytes,
    number: u64,
    shard: usize,
    letter: char,
    job: Job,
    lane: Lane,
}

impl Entry {
    fn read(text: Bytes) -> Option<Self> {
        let end = text.iter().position(|byte| *byte == b'\n')?;
        let mut words = std::str::from_utf8(&text[..end]).ok()?.split(' ');
        let number = words.next()?.parse().ok()?;
        let shard = words.next()?.parse().ok().filter(|shard| *shard < SHARDS_MAX)?;
        let letter = words.next()?.parse::<char>().ok()?.to_ascii_lowercase();
        let record = text[end + 1..].get(words.next()?.parse().ok()?..)?;
        let (job, _) = read_record_with(0, record, |name| name.parse().ok(), |_| Bytes::new())?;
        Some(Self { number, shard, letter, job, lane: lane_in(record)?, text })
    }

    fn has_gate(&self) -> bool {
        self.job.key().is_some() || self.job.batch().is_some()
    }

    /// A job that moves goes to shard 0, and has its id already.
    fn wish(&self) -> Wish<'_> {
        let is_new = matches!(self.letter, 'n' | 'c');
        Wish {
            queue: &self.job.queue,
            id: Some(&self.job.id).filter(|_| is_new),
            has_gate: self.has_gate() || !is_new,
            takes_id: self.letter == 'c',
        }
    }
}

impl ClusterStore {
    /// Relays the entries that a shard's outbox has now.
    pub(super) async fn relay(&self, shard: usize) -> Result<(), StoreError> {
        let mut left = BTreeSet::from([shard]);
        for _ in 0..TRIES {
            let Some(from) = left.pop_first() else { break };
            left.extend(self.relay_one(from).await?);
        }
        Ok(())
    }

    /// The same for a caller whose own work is done: the entries stay for the next one.
    pub(super) async fn try_relay(&self, shard: usize) {
        if let Err(error) = self.relay(shard).await
            && let Some(left_out) = SAID.lock().admit(monotonic())
        {
            tracing::warn!(shard, %error, left_out, "jobs wait in the outbox of a shard");
        }
    }

    /// Relays all outboxes, so that their jobs can be seen.
    pub(super) async fn relay_all(&self) -> Result<(), StoreError> {
        for shard in self.spread_map().await? {
            self.relay(shard).await?;
        }
        Ok(())
    }

    /// Relays in the background, unless this program is doing so already.
    pub(super) fn relay_soon(&self, shard: usize) {
        if self.0.shards[shard].relaying.try_lock().is_ok() {
            let store = self.clone();
            tokio::spawn(async move { store.try_relay(shard).await });
        }
    }

    /// Returns the shards that have passed entries on, into their own outboxes.
    async fn relay_one(&self, from: usize) -> Result<Vec<usize>, StoreError> {
        let _alone = self.0.shards[from].relaying.lock().await;
        let (newest, mut entries) = self.read_outbox(from, &[]).await?;
        let mut passed_on = Vec::new();
        while entries.first().is_some_and(|first| first.number <= newest) {
            let groups = grouped(entries.iter().map(|entry| (entry.shard, entry)));
            let shards: Vec<usize> = groups.keys().copied().collect();
            let passed = each(shards, |to| self.deliver(from, to, &groups[&to])).await?;
            passed_on.extend(passed.into_iter().flatten());
            (_, entries) = self.read_outbox(from, &entries).await?;
        }
        Ok(passed_on)
    }

    /// Removes entries that have `arrived`. Returns the number of the newest entry, and the first ones.
    async fn read_outbox(&self, shard: usize, arrived: &[Entry]) -> Result<(u64, Vec<Entry>), StoreError> {
        let store = self.shard(shard);
        let [_, keys @ ..] = store.keys.of_shards();
        let last = arrived.last().map_or(0, |entry| entry.number);
        let mut args = vec![BATCH_MAX.to_string(), BATCH_PAYLOAD_BYTES_MAX.to_string(), last.to_string()];
        let moved = arrived.iter().filter(|entry| entry.letter == 'm');
        args.extend(moved.map(|entry| format!("{}/{}", entry.job.queue, entry.job.id)));
        let mut reply = Items::of(
            store.connection.script(&store.scripts.read_outbox, &keys, &args, Repeat::Once).await?,
        )?;
        let (newest, mut entries) = (reply.text()?.parse().unwrap_or(u64::MAX), Vec::new());
        while !reply.is_empty() {
            let damaged = || unexpected(&format!("entry {} of {} is no job", entries.len(), keys[0]));
            entries.push(Entry::read(reply.bytes()?).ok_or_else(damaged)?);
        }
        Ok((newest, entries))
    }

    /// Lets entries arrive. Only the shard that an entry names knows whether it has arrived before, so that one passes it on
    /// if it belongs in another by now. Then this returns the shard.
    async fn deliver(&self, from: usize, to: usize, entries: &[&Entry]) -> Result<Option<usize>, StoreError> {
        let store = self.shard(to);
        if entries.iter().any(|entry| entry.has_gate()) {
            store.need_gates().await?;
        }
        let lanes = Lanes::of(entries.iter().map(|entry| entry.lane.clone()));
        let [_, outbox, _] = store.keys.of_shards();
        let keys = [store.lane_keys(&lanes).await, vec![outbox, String::new()]].concat();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let wishes: Vec<Wish<'_>> = entries.iter().map(|entry| entry.wish()).collect();
        for tries in 0..TRIES {
            let (places, version) = self.place(&wishes, tries > 0).await?;
            let (mut guard, mut passes_on) = (Guard::of(version), false);
            let mut args: Vec<Vec<u8>> = vec![ONCE_SECONDS.into(), from.to_string().into()];
            push_lanes(&mut args, &lanes);
            for (entry, place) in entries.iter().zip(places) {
                let fate = match place.shard() {
                    Some(shard) if shard == to => {
                        guard.add(entry.wish(), place);
                        String::new()
                    }
                    Some(shard) => {
                        passes_on = true;
                        shard.to_string()
                    }
                    None => "-".to_owned(),
                };
                args.extend([entry.text.to_vec(), fate.into()]);
            }
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let call =
                OnceCall { script: &store.scripts.arrive, keys: &keys, once_at: keys.len() - 1, args: &args };
            let mut once = store.keys.once(&random_text(20)?);
            let answer = self.guarded(to, guard).run_enqueue(call, &mut once, false).await;
            if let Some(skipped) = self.unless_refused(to, answer).await?.map(text).transpose()? {
                if !skipped.is_empty() {
                    skipped_children::log_arrived(&skipped.lines().collect::<Vec<_>>());
                }
                return Ok(passes_on.then_some(to));
            }
        }
        Err(self.always_refused())
    }

    /// Moves the first waiting jobs of these lanes to shard 0. Returns whether there may be more.
    pub(super) async fn move_home(&self, shard: usize, lanes: Vec<Lane>) -> Result<bool, StoreError> {
        let (store, lanes) = (self.shard(shard), Lanes::of(lanes));
        let [_, outbox, reserved] = store.keys.of_shards();
        let keys = [store.lane_keys(&lanes).await, vec![outbox, reserved]].concat();
        let mut args = [BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX].map(|n| n.to_string().into_bytes()).to_vec();
        push_lanes(&mut args, &lanes);
        let mut reply =
            Items::of(store.connection.script(&store.scripts.depart, &keys, &args, Repeat::Once).await?)?;
        if reply.number::<u64>()? > 0 {
            self.try_relay(shard).await;
        }
        Ok(reply.number::<u8>()? > 0)
    }
}
