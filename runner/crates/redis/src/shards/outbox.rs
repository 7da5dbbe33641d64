//! Relays the outbox of a shard (lua/includes/outbox.lua): reads its first entries, delivers them to their shards, and then
//! removes them. Any number of programs may relay at once, and may crash at any point.
//!
//! The program that writes to an outbox relays it at once. Each heartbeat relays the entries that other programs have left behind.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Job;
use hourhand_core::throttled::Throttled;
use hourhand_core::troubles::Trouble;
use hourhand_store::checks::random_text;
use hourhand_store::work::skipped_children;
use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, Lane, StoreError};
use parking_lot::Mutex;

use super::placing::{Guard, Relayed, TRIES, Wish};
use super::{ClusterStore, HOME, SHARDS_MAX, grouped};
use crate::connection::{OnceCall, Repeat};
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::{lane_in, read_record_with};
use crate::format::reply::{Items, text, unexpected};
use crate::work::settle::ONCE_SECONDS;

/// Limits the log lines about outboxes that can't be relayed.
static SAID: Mutex<Throttled> = Mutex::new(Throttled::new());

/// The state of delivery to one target shard, during one relay of an outbox.
#[derive(Clone, Copy)]
enum Way {
    Open,
    /// Too few replicas have the entries up to this number, so they stay in the outbox. Later entries stay too, and are
    /// delivered without waiting for replicas.
    Unreplicated(u64),
    Closed,
}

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
        let shard = words
            .next()?
            .parse()
            .ok()
            .filter(|shard| *shard < SHARDS_MAX)?;
        let letter = words.next()?.parse::<char>().ok()?.to_ascii_lowercase();
        let record = text[end + 1..].get(words.next()?.parse().ok()?..)?;
        let (job, _) = read_record_with(0, record, |name| name.parse().ok(), |_| Bytes::new())?;
        Some(Self {
            number,
            shard,
            letter,
            job,
            lane: lane_in(record)?,
            text,
        })
    }

    fn has_gate(&self) -> bool {
        self.job.key().is_some() || self.job.batch().is_some()
    }

    /// The input for choosing the entry's shard. An existing job that moves goes to shard 0, and needs no check of its id.
    fn wish(&self, from: usize) -> Wish<'_> {
        let is_new = matches!(self.letter, 'n' | 'c');
        Wish {
            queue: &self.job.queue,
            id: Some(&self.job.id).filter(|_| is_new),
            has_gate: self.has_gate() || !is_new,
            takes_id: self.letter == 'c',
            relayed: Some(Relayed {
                from,
                to: self.shard,
                number: self.number,
            }),
        }
    }
}

impl ClusterStore {
    /// Relays the entries that a shard's outbox has now. If delivery to one shard fails, it still delivers to the others.
    pub(super) async fn relay(&self, shard: usize) -> Result<(), StoreError> {
        let mut left = BTreeSet::from([shard]);
        for _ in 0..TRIES {
            let Some(from) = left.pop_first() else { break };
            let relayed = self.relay_one(from).await;
            self.0.shards[from]
                .is_stuck
                .store(relayed.is_err(), Relaxed);
            left.extend(relayed?);
        }
        if left.is_empty() {
            Ok(())
        } else {
            Err(self.always_refused())
        }
    }

    /// Like `relay`, for a caller whose own work is done: errors are only logged. If the last relay failed, this one runs
    /// in the background.
    pub(super) async fn try_relay(&self, shard: usize) {
        if self.0.shards[shard].is_stuck.load(Relaxed) {
            self.relay_soon(shard)
        } else {
            self.relay_or_log(shard).await
        }
    }

    async fn relay_or_log(&self, shard: usize) {
        if let Err(error) = self.relay(shard).await
            && let Some(left_out) = SAID.lock().admit(monotonic())
        {
            tracing::warn!(shard, %error, left_out, "jobs wait in the outbox of a shard");
            Trouble::StoreCalls.recur("moving jobs between shards", error);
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
            tokio::spawn(async move { store.relay_or_log(shard).await });
        }
    }

    /// Relays one outbox. Returns the target shards that forwarded entries into their own outboxes.
    async fn relay_one(&self, from: usize) -> Result<Vec<usize>, StoreError> {
        let _alone = self.0.shards[from].relaying.lock().await;
        let (newest, mut entries) = self.read_outbox(from, 0, &[]).await?;
        let (mut ways, mut passed_on, mut failed) = ([Way::Open; SHARDS_MAX], Vec::new(), None);
        while entries.first().is_some_and(|first| first.number <= newest) {
            let mut arrived = Vec::new();
            for (to, some) in grouped(entries.iter().map(|entry| (entry.shard, entry))) {
                let after = match ways[to] {
                    Way::Open => None,
                    Way::Unreplicated(number) => Some(number),
                    Way::Closed => continue,
                };
                let (delivered, ()) =
                    tokio::join!(self.deliver(from, to, after, &some), self.note_if_full(to));
                match &delivered {
                    Ok(passes_on) if after.is_none() => {
                        passed_on.extend(*passes_on);
                        arrived.extend(some);
                    }
                    Ok(_) | Err(StoreError::Unreplicated(_)) => {
                        ways[to] = Way::Unreplicated(some[some.len() - 1].number)
                    }
                    Err(_) => ways[to] = Way::Closed,
                }
                failed = failed.or(delivered.err());
            }
            (_, entries) = self
                .read_outbox(from, entries[entries.len() - 1].number, &arrived)
                .await?;
        }
        failed.map_or(Ok(passed_on), Err)
    }

    /// Removes the entries that have `arrived`. Returns the number of the newest entry, and the first entries with a number
    /// above `after`.
    async fn read_outbox(
        &self,
        shard: usize,
        after: u64,
        arrived: &[&Entry],
    ) -> Result<(u64, Vec<Entry>), StoreError> {
        let store = self.shard(shard);
        let [_, keys @ ..] = store.keys.of_shards();
        let mut args = vec![
            BATCH_MAX.to_string(),
            BATCH_PAYLOAD_BYTES_MAX.to_string(),
            after.to_string(),
        ];
        for Entry {
            number,
            letter,
            job,
            ..
        } in arrived
        {
            let moved = if *letter == 'm' {
                format!("{}/{}", job.queue, job.id)
            } else {
                String::new()
            };
            args.extend([number.to_string(), moved]);
        }
        let mut reply = Items::of(
            store
                .connection
                .script(&store.scripts.read_outbox, &keys, &args, Repeat::Once)
                .await?,
        )?;
        let (newest, mut entries) = (reply.text()?.parse().unwrap_or(u64::MAX), Vec::new());
        while !reply.is_empty() {
            let damaged = || unexpected(&format!("an entry of {} is no job", keys[0]));
            entries.push(Entry::read(reply.bytes()?).ok_or_else(damaged)?);
        }
        Ok((newest, entries))
    }

    /// Delivers entries to shard `to`. Only that shard can detect a duplicate delivery, so an entry goes there even if it
    /// now belongs in another shard. `to` then forwards it through its own outbox, and this function returns `to`. `after`
    /// is the number in [`Way::Unreplicated`].
    async fn deliver(
        &self,
        from: usize,
        to: usize,
        after: Option<u64>,
        entries: &[&Entry],
    ) -> Result<Option<usize>, StoreError> {
        let store = self.shard(to);
        if entries.iter().any(|entry| entry.has_gate()) {
            store.need_gates().await?;
        }
        let lanes = Lanes::of(entries.iter().map(|entry| entry.lane.clone()));
        let [_, outbox, _] = store.keys.of_shards();
        let keys = [store.lane_keys(&lanes).await, vec![outbox, String::new()]].concat();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let wishes: Vec<Wish<'_>> = entries.iter().map(|entry| entry.wish(from)).collect();
        for tries in 0..TRIES {
            // A job may be sent to shard 0 because its own shard rejected it, and must not be sent back.
            let (places, version) = self.place(&wishes, tries > 0 || to == HOME).await?;
            let (mut guard, mut passes_on) = (Guard::of(version), false);
            let mut args: Vec<Vec<u8>> = vec![
                ONCE_SECONDS.into(),
                from.to_string().into(),
                after.unwrap_or(0).to_string().into(),
            ];
            push_lanes(&mut args, &lanes);
            for (entry, place) in entries.iter().zip(places) {
                let fate = match place.shard() {
                    Some(shard) if shard == to => {
                        guard.add(entry.wish(from), place);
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
            let call = OnceCall {
                script: &store.scripts.arrive,
                keys: &keys,
                once_at: keys.len() - 1,
                args: &args,
            };
            let mut once = store.keys.once(&random_text(20)?);
            let mut guarded = self.guarded(to, guard);
            guarded.replicas.take_if(|_| after.is_some());
            let answer = guarded.run_enqueue(call, &mut once, false).await;
            if let Some(skipped) = self
                .unless_refused(to, version, answer)
                .await?
                .map(text)
                .transpose()?
            {
                if !skipped.is_empty() {
                    skipped_children::log_arrived(&skipped.lines().collect::<Vec<_>>());
                }
                return Ok(passes_on.then_some(to));
            }
        }
        Err(self.always_refused())
    }
}
