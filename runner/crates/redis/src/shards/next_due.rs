//! Merges the wake-up signals of all shards and caches their next due times, so that a claim skips
//! shards in which nothing is due.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::job::Priority;
use hourhand_store::{ClaimRequest, Lane, LaneNextDue, WakeSignal, WakeSignalSource};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::ClusterStore;

/// Most signals that are buffered for the receiver. On overflow, the shards report that signals
/// were missed.
const BUFFERED_SIGNALS_MAX: usize = 1_024;

/// How long a shard with only low-priority jobs due is passed over. This is limited, because no
/// signal is sent when a scheduled job becomes due.
const LOW_PRIORITY_TTL: Duration = Duration::from_millis(50);

/// A cache of a shard's next due time for each lane. Claims fill it, signals update it, and each
/// heartbeat clears it.
#[derive(Default)]
pub(super) struct NextDueTimeCache {
    lanes: HashMap<Lane, LaneNextDue>,
    /// The highest priority that may be due, and since when that is known.
    highest_priority: Option<(Priority, Monotonic)>,
    /// Whether the last claim took all due jobs.
    pub(super) is_drained: bool,
    pub(super) clock: Option<StoreClock>,
    /// Incremented by each signal and heartbeat, to detect a reply that became stale in transit.
    pub(super) generation: u64,
    /// The number of signal listeners. Without a listener, nothing is cached.
    listeners: usize,
}

impl NextDueTimeCache {
    pub(super) fn get(&self, lane: &Lane) -> Option<LaneNextDue> {
        self.lanes.get(lane).copied()
    }

    /// The highest priority that may be due.
    pub(super) fn highest_due_priority(&self) -> Priority {
        match self.highest_priority {
            None => Priority::High,
            Some((Priority::Low, since)) if monotonic() >= since + LOW_PRIORITY_TTL => {
                Priority::High
            }
            Some((priority, _)) => priority,
        }
    }

    /// Whether a claim may get a job of this lane.
    pub(super) fn may_have_jobs(&self, lane: &Lane, request: &ClaimRequest) -> bool {
        let Some(next_due) = self.get(lane) else {
            return true;
        };
        let Some(clock) = self.clock else {
            return next_due != LaneNextDue::default();
        };

        let horizon_ms = clock.now_us() / 1_000 + request.look_ahead_ms + 1;
        [next_due.due_ms, next_due.suspect_ms]
            .into_iter()
            .flatten()
            .any(|due_ms| due_ms <= horizon_ms)
    }

    /// Caches the due times from a reply, unless a signal or heartbeat has come since the call was
    /// sent.
    pub(super) fn store_unless_stale(
        &mut self,
        generation_at_send: u64,
        due_times: impl Iterator<Item = (Lane, LaneNextDue)>,
        priority: Option<Priority>,
    ) {
        if self.listeners > 0 && self.generation == generation_at_send {
            self.lanes.extend(due_times);
            self.highest_priority = priority.map(|priority| (priority, monotonic()));
        }
    }

    /// Applies the signal for a job that is due earlier than all other jobs of its priority.
    fn apply_due_signal(&mut self, lane: &Lane, due_ms: u64) {
        self.generation += 1;
        self.highest_priority = None;

        if let Some(next_due) = self.lanes.get_mut(lane) {
            *next_due = next_due.merged_with(LaneNextDue::of_any_priority(Some(due_ms)));
        }
    }

    pub(super) fn clear(&mut self) {
        self.generation += 1;
        self.highest_priority = None;
        self.lanes.clear();
    }
}

impl WakeSignalSource for ClusterStore {
    fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
        let (sender, receiver) = mpsc::channel(BUFFERED_SIGNALS_MAX);
        tokio::spawn(self.clone().forward_all_signals(sender));
        receiver
    }

    fn tell_heads(&self, are_wanted: bool) {
        for shard in &self.0.shards {
            shard.store.tell_heads(are_wanted);
        }
    }

    fn tells_heads_of(&self, lane: &Lane) -> bool {
        self.home_shard().tells_heads_of(lane)
    }
}

impl ClusterStore {
    /// Stores the next due time of a lane in one shard. Returns the earliest of all shards, if each
    /// is known and the lane has no suspects.
    fn merge_lane_next_due(
        &self,
        shard: usize,
        lane: &Lane,
        due_ms: Option<u64>,
    ) -> Option<LaneNextDue> {
        let mut cache = self.next_due_cache(shard).lock();
        let cached = cache.lanes.entry(lane.clone()).or_default();
        *cached = LaneNextDue {
            suspect_ms: cached.suspect_ms,
            ..LaneNextDue::of_any_priority(due_ms)
        };
        drop(cache);

        let used_shards = self.cached_map().used_shards();
        let mut earliest = LaneNextDue::default();
        for shard in used_shards {
            let next_due = self.next_due_cache(shard).lock().get(lane)?;
            earliest = earliest.merged_with(next_due);
        }

        earliest.suspect_ms.is_none().then_some(earliest)
    }

    /// Runs a listener for each used shard, also for shards that are added later.
    async fn forward_all_signals(self, sender: mpsc::Sender<WakeSignal>) {
        let mut maps = self.0.map.subscribe();
        let mut shards_with_listener = BTreeSet::new();
        let mut listeners = JoinSet::new();

        while !sender.is_closed() {
            for shard in self.cached_map().used_shards() {
                if shards_with_listener.insert(shard) {
                    listeners.spawn(self.clone().forward_shard_signals(shard, sender.clone()));
                }
            }
            tokio::select! {
                _ = maps.changed() => {}
                () = sender.closed() => {}
            }
        }

        listeners.join_all().await;
    }

    /// Applies a shard's signals to its cache and passes them on, until the receiver is dropped.
    async fn forward_shard_signals(self, shard: usize, sender: mpsc::Sender<WakeSignal>) {
        let mut signals = self.shard(shard).wakes();
        let cache = self.next_due_cache(shard);
        cache.lock().listeners += 1;

        loop {
            let mut signal = tokio::select! {
                Some(signal) = signals.recv() => signal,
                () = sender.closed() => break,
            };

            match &mut signal {
                WakeSignal::Due { lane, due_ms } => cache.lock().apply_due_signal(lane, *due_ms),
                WakeSignal::Missed => cache.lock().clear(),
                WakeSignal::Heads(lanes) => lanes.retain_mut(|(lane, due_ms)| {
                    let Some(earliest) = self.merge_lane_next_due(shard, lane, *due_ms) else {
                        return false;
                    };
                    *due_ms = earliest.due_ms;
                    true
                }),
                WakeSignal::Recall(_) => {}
            }

            // Ignore the error: if the receiver is gone, the `select!` above ends the loop.
            let _ = sender.send(signal).await;
        }

        let mut cache = cache.lock();
        cache.listeners -= 1;
        cache.clear();
    }
}
