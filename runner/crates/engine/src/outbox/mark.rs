//! How far the store has the rows of an outbox table.
//!
//! After each batch, the drainer writes a time into the store, and gives the batch's rows that time as `sent_at`. A store that
//! loses its last writes loses the mark with the jobs. So rows with a later `sent_at` than the mark are those to send again,
//! also if no runner saw the loss.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::records::own::{self, OutboxMark};
use hourhand_store::{HandlerState, StoreError};
use serde::{Deserialize, Serialize};

use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_link::StoreLink;

/// How far an offset stays above the measured one, in milliseconds.
const OFFSET_EXCESS_MS_MAX: i64 = 1_000;
/// The time between two reads of the mark while no row comes.
const READ_EVERY: Duration = Duration::from_secs(2);
/// The same in a cluster. The mark doesn't show the loss of another shard, so the rows of at least this time are sent again.
const READ_IN_CLUSTER_EVERY: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// The `sent_at` of the batch, in milliseconds since 1970 on the database's clock.
    sent_ms: u64,
    /// That of the batch before it.
    before_ms: u64,
    /// What was added to a time of the database to get one of the store.
    offset_ms: i64,
    /// When its newest row was inserted. That can be after `sent_ms`, which is the time before the rows were read.
    #[serde(default)]
    newest_ms: u64,
    /// The number of its last row.
    #[serde(default)]
    last_row: i64,
    /// The time by which the store has last lost data, on its clock; 0 for never.
    #[serde(default)]
    lost_ms: u64,
}

/// What a [`Mark`] notes of a batch. See [`Entry`].
pub(super) struct SentBatch {
    /// When its turn began, on the database's clock.
    pub(super) began_ms: u64,
    pub(super) offset_ms: i64,
    pub(super) last_row: i64,
    pub(super) newest_ms: u64,
    pub(super) lost_ms: u64,
}

/// What a runner has seen of losses of data, beside the mark.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Suspicion {
    /// If the table must be compared with the mark: the latest mark that can be trusted.
    pub(super) trusted_ms: Option<u64>,
    /// When the runner last learned of a loss, on the store's clock; 0 for never.
    pub(super) lost_ms: u64,
}

/// The mark of one table. Batches write to two keys in turn. So an entry that was written just after a loss doesn't hide the
/// loss: it doesn't follow the other one.
#[derive(Debug)]
pub(super) struct Mark {
    entry: Entry,
    database: Name,
    /// The key that the next batch writes to: 0 or 1.
    next_key: usize,
}

impl Mark {
    pub(super) async fn read(
        store: &dyn HandlerState,
        database: &Name,
    ) -> Result<Self, StoreError> {
        let found = own::read(store, &[OutboxMark(database, 0), OutboxMark(database, 1)]).await?;
        let entry = |at: usize| serde_json::from_slice(found.get(at)?.as_ref()?).ok();
        Ok(Self::of(
            [0, 1].map(|at| entry(at).unwrap_or_default()),
            database.clone(),
        ))
    }

    fn of(entries: [Entry; 2], database: Name) -> Self {
        let newer = usize::from(entries[1].sent_ms > entries[0].sent_ms);
        let valid = if entries[newer].before_ms == entries[1 - newer].sent_ms {
            newer
        } else {
            1 - newer
        };
        Self {
            entry: entries[valid],
            database,
            next_key: 1 - valid,
        }
    }

    /// The offset between the clocks for a batch whose oldest row is from `oldest_ms`. Measurements jitter. The offset falls by
    /// no more than the time since the last batch, so that a later row never gets an earlier time.
    pub(super) fn offset_ms(&self, measured_ms: i64, oldest_ms: u64) -> i64 {
        let gap_ms = oldest_ms
            .saturating_sub(self.entry.sent_ms.max(self.entry.newest_ms))
            .cast_signed();
        self.entry
            .offset_ms
            .saturating_sub(gap_ms)
            .clamp(measured_ms, measured_ms + OFFSET_EXCESS_MS_MAX)
    }

    /// A time before which this row cannot have been inserted, by the rows of the last batch.
    pub(super) fn earliest_ms(&self, row: i64) -> u64 {
        if row > self.entry.last_row {
            self.entry.newest_ms
        } else {
            0
        }
    }

    /// The time up to which the store has all sent rows.
    pub(super) fn trusted_ms(&self, suspicion: Suspicion) -> u64 {
        self.entry
            .sent_ms
            .min(suspicion.trusted_ms.unwrap_or(u64::MAX))
    }

    /// The time by which the store has last lost data, on its clock; 0 for never.
    pub(super) fn lost_ms(&self, suspicion: Suspicion) -> u64 {
        self.entry.lost_ms.max(suspicion.lost_ms)
    }

    /// Notes that the store has one more batch. Returns its `sent_at`.
    pub(super) async fn advance(
        self,
        store: &dyn HandlerState,
        batch: SentBatch,
    ) -> Result<u64, StoreError> {
        let before_ms = self.entry.sent_ms;
        let entry = Entry {
            sent_ms: batch.began_ms.max(before_ms.saturating_add(1)),
            before_ms,
            offset_ms: batch.offset_ms,
            newest_ms: batch.newest_ms,
            last_row: batch.last_row,
            lost_ms: batch.lost_ms,
        };

        let key = OutboxMark(&self.database, self.next_key);
        own::write(store, key, &serde_json::to_vec(&entry).unwrap_or_default()).await?;
        Ok(entry.sent_ms)
    }
}

/// Notices a loss of data while no row comes, and one that the mark doesn't show: that of another shard, or of a batch whose
/// mark was written just after it.
pub(super) struct LossWatch {
    heartbeat: Arc<Heartbeat>,
    every: Duration,
    read_at: Monotonic,
    /// The last two marks that were read, the older first.
    seen_ms: Option<[u64; 2]>,
    /// The losses that the heartbeat has reported.
    losses: u64,
    pub(super) suspicion: Suspicion,
}

impl LossWatch {
    pub(super) fn new(heartbeat: Arc<Heartbeat>, is_cluster: bool) -> Self {
        let every = if is_cluster {
            READ_IN_CLUSTER_EVERY
        } else {
            READ_EVERY
        };
        Self {
            heartbeat,
            every,
            read_at: monotonic(),
            seen_ms: None,
            losses: 0,
            suspicion: Suspicion {
                trusted_ms: Some(u64::MAX),
                lost_ms: 0,
            },
        }
    }

    pub(super) async fn look(&mut self, link: &StoreLink, database: &Name) {
        let losses = self.heartbeat.rollback.times_restored();
        if std::mem::replace(&mut self.losses, losses) != losses {
            self.doubt(link, self.seen_ms.map_or(u64::MAX, |[older, _]| older));
        }
        if monotonic() < self.read_at {
            return;
        }
        let mark = tokio::time::timeout(READ_EVERY, Mark::read(&*link.store, database)).await;
        self.read_at = monotonic() + self.every;
        let Ok(Ok(Mark {
            entry: Entry { sent_ms, .. },
            ..
        })) = mark
        else {
            return;
        };
        let [older, newer] = self.seen_ms.unwrap_or([sent_ms; 2]);
        if sent_ms < newer {
            self.doubt(link, u64::MAX);
        }
        // During an outage, a loss may not have been reported yet.
        self.seen_ms = Some([
            if link.health.is_failing() {
                older
            } else {
                newer
            },
            sent_ms,
        ]);
    }

    fn doubt(&mut self, link: &StoreLink, after_ms: u64) {
        let trusted_ms = self.suspicion.trusted_ms.unwrap_or(u64::MAX);
        self.suspicion = Suspicion {
            trusted_ms: Some(trusted_ms.min(after_ms)),
            lost_ms: link.now_ms().unwrap_or(0),
        };
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.suspicion.trusted_ms.is_some()
    }

    /// The rows after the trusted time wait again.
    pub(super) fn settled(&mut self) {
        self.suspicion.trusted_ms = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(entries: [(u64, u64); 2]) -> Mark {
        let entries = entries.map(|(sent_ms, before_ms)| Entry {
            sent_ms,
            before_ms,
            offset_ms: 50,
            ..Entry::default()
        });
        Mark::of(entries, Name::new("shop").expect("a name"))
    }

    #[test]
    fn an_entry_that_does_not_follow_the_other_hides_no_loss() {
        for (entries, sent_ms, next_key) in [
            ([(0, 0), (0, 0)], 0, 1),
            ([(0, 0), (10, 0)], 10, 0),
            ([(20, 10), (10, 0)], 20, 1),
            ([(60, 50), (10, 0)], 10, 0),
            ([(0, 0), (50, 40)], 0, 1),
        ] {
            let mark = mark(entries);
            assert_eq!(
                (mark.entry.sent_ms, mark.next_key),
                (sent_ms, next_key),
                "{entries:?}"
            );
        }
    }

    #[test]
    fn the_offset_rises_at_once_and_falls_only_by_the_gap_between_batches() {
        let mark = mark([(0, 0), (1_000, 0)]);
        let offsets = [(70, 900), (3, 900), (3, 1_020), (3, 2_000), (-5_000, 900)];
        assert_eq!(
            offsets.map(|(measured, oldest)| mark.offset_ms(measured, oldest)),
            [70, 50, 30, 3, -4_000]
        );
    }

    #[test]
    fn a_row_gets_no_earlier_time_than_one_that_was_inserted_while_the_last_batch_began() {
        let mut mark = mark([(0, 0), (1_000, 0)]);
        mark.entry.newest_ms = 1_015;
        // That row got the time 1,015 + 50.
        assert_eq!(1_020 + mark.offset_ms(3, 1_020), 1_065);
    }
}
