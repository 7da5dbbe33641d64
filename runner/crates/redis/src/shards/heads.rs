//! Merges the wake-up signals of all shards and caches their next due times, so that a claim skips
//! shards in which nothing is due.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::job::Priority;
use hourhand_store::{ClaimRequest, Lane, LaneHead, Wake, WakeSignals};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::ClusterStore;

/// Most signals that are buffered for the receiver. On overflow, the shards report that signals
/// were missed.
const WAITING_MAX: usize = 1_024;

/// How long a shard with only low-priority jobs due is passed over. This is limited, because no
/// signal is sent when a scheduled job becomes due.
const LOW_FOR: Duration = Duration::from_millis(50);

/// A cache of a shard's next due time for each lane. Claims fill it, signals update it, and each
/// heartbeat clears it.
#[derive(Default)]
pub(super) struct Heads {
    lanes: HashMap<Lane, LaneHead>,
    /// The highest priority that may be due, and since when that is known.
    priority: Option<(Priority, Monotonic)>,
    /// Whether the last claim took all due jobs.
    pub(super) is_drained: bool,
    pub(super) clock: Option<StoreClock>,
    /// Incremented by each signal and heartbeat, to detect a reply that became stale in transit.
    pub(super) changes: u64,
    /// The number of signal listeners. Without a listener, nothing is cached.
    listeners: usize,
}

impl Heads {
    pub(super) fn of(&self, lane: &Lane) -> Option<LaneHead> {
        self.lanes.get(lane).copied()
    }

    /// The highest priority that may be due.
    pub(super) fn highest(&self) -> Priority {
        match self.priority {
            None => Priority::High,
            Some((Priority::Low, since)) if monotonic() >= since + LOW_FOR => Priority::High,
            Some((priority, _)) => priority,
        }
    }

    /// Whether a claim may get a job of this lane.
    pub(super) fn may_have(&self, lane: &Lane, request: &ClaimRequest) -> bool {
        let Some(head) = self.of(lane) else {
            return true;
        };
        let Some(clock) = self.clock else {
            return head != LaneHead::default();
        };

        let horizon_ms = clock.now_us() / 1_000 + request.look_ahead_ms + 1;
        [head.due_ms, head.suspect_ms]
            .into_iter()
            .flatten()
            .any(|due_ms| due_ms <= horizon_ms)
    }

    /// Caches the heads from a reply, unless a signal or heartbeat has come since the call was
    /// sent.
    pub(super) fn keep(
        &mut self,
        generation_at_send: u64,
        heads: impl Iterator<Item = (Lane, LaneHead)>,
        priority: Option<Priority>,
    ) {
        if self.listeners > 0 && self.changes == generation_at_send {
            self.lanes.extend(heads);
            self.priority = priority.map(|priority| (priority, monotonic()));
        }
    }

    /// Applies the signal for a job that is due earlier than all other jobs of its priority.
    fn signalled(&mut self, lane: &Lane, due_ms: u64) {
        self.changes += 1;
        self.priority = None;

        if let Some(head) = self.lanes.get_mut(lane) {
            *head = head.or_earlier(LaneHead {
                due_ms: Some(due_ms),
                suspect_ms: None,
            });
        }
    }

    pub(super) fn forget(&mut self) {
        self.changes += 1;
        self.priority = None;
        self.lanes.clear();
    }
}

impl WakeSignals for ClusterStore {
    fn wakes(&self) -> mpsc::Receiver<Wake> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        tokio::spawn(self.clone().listen_to_all(sender));
        receiver
    }

    fn tell_heads(&self, are_wanted: bool) {
        for shard in &self.0.shards {
            shard.store.tell_heads(are_wanted);
        }
    }

    fn tells_heads_of(&self, lane: &Lane) -> bool {
        self.home().tells_heads_of(lane)
    }
}

impl ClusterStore {
    /// Stores the next due time of a lane in one shard. Returns the earliest of all shards, if each
    /// is known and the lane has no suspects.
    fn merge(&self, shard: usize, lane: &Lane, due_ms: Option<u64>) -> Option<LaneHead> {
        self.head_cache(shard)
            .lock()
            .lanes
            .entry(lane.clone())
            .or_default()
            .due_ms = due_ms;

        let used_shards = self.map().used();
        let mut earliest = LaneHead::default();
        for shard in used_shards {
            let head = self.head_cache(shard).lock().of(lane)?;
            earliest = earliest.or_earlier(head);
        }

        earliest.suspect_ms.is_none().then_some(earliest)
    }

    /// Runs a listener for each used shard, also for shards that are added later.
    async fn listen_to_all(self, sender: mpsc::Sender<Wake>) {
        let mut maps = self.0.map.subscribe();
        let mut shards_with_listener = BTreeSet::new();
        let mut listeners = JoinSet::new();

        while !sender.is_closed() {
            for shard in self.map().used() {
                if shards_with_listener.insert(shard) {
                    listeners.spawn(self.clone().listen_to(shard, sender.clone()));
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
    async fn listen_to(self, shard: usize, sender: mpsc::Sender<Wake>) {
        let mut wakes = self.shard(shard).wakes();
        let cache = self.head_cache(shard);
        cache.lock().listeners += 1;

        loop {
            let mut wake = tokio::select! {
                Some(wake) = wakes.recv() => wake,
                () = sender.closed() => break,
            };

            match &mut wake {
                Wake::Due { lane, due_ms } => cache.lock().signalled(lane, *due_ms),
                Wake::Missed => cache.lock().forget(),
                Wake::Heads(lanes) => lanes.retain_mut(|(lane, due_ms)| {
                    let Some(earliest) = self.merge(shard, lane, *due_ms) else {
                        return false;
                    };
                    *due_ms = earliest.due_ms;
                    true
                }),
                Wake::Recall(_) => {}
            }

            // Ignore the error: if the receiver is gone, the `select!` above ends the loop.
            let _ = sender.send(wake).await;
        }

        let mut cache = cache.lock();
        cache.listeners -= 1;
        cache.forget();
    }
}
