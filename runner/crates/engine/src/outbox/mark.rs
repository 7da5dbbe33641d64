//! The watermark ("mark") up to which the store has the rows of an outbox table.
//!
//! After each batch, the drainer writes a time into the store, and gives the batch's rows that time as `sent_at`. A store that
//! loses its last writes loses the mark with the jobs. So rows with a later `sent_at` than the mark are those to send again,
//! also if no runner saw the loss.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::records::own::{self, OutboxMarkerKey};
use hourhand_store::{HandlerStateStore, StoreError};
use serde::{Deserialize, Serialize};

use super::clocks::{DatabaseTimestamp, DatabaseToStoreClockOffset, StoreTimestamp};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;

/// The time between two reads of the mark while no row comes.
const READ_INTERVAL: Duration = Duration::from_secs(2);
/// The same in a cluster. The mark doesn't show the loss of another shard, so the rows of at least this time are sent again.
const CLUSTER_READ_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct SentOutboxBatchRecord {
    /// The `sent_at` of the batch.
    #[serde(rename = "sent_ms")]
    sent_at: DatabaseTimestamp,
    #[serde(rename = "before_ms")]
    previous_sent_at: DatabaseTimestamp,
    /// The offset with which the times of the batch's rows were converted.
    #[serde(rename = "offset_ms")]
    offset: DatabaseToStoreClockOffset,
    /// This can be after `sent_at`, which is taken before the rows are read.
    #[serde(default, rename = "newest_ms")]
    newest_insert: DatabaseTimestamp,
    /// The number of the batch's last row.
    #[serde(default)]
    last_row: i64,
    /// The time by which the store has last lost data; 0 for never.
    #[serde(default, rename = "lost_ms")]
    lost_at: StoreTimestamp,
}

/// The values that the mark records for a batch. See [`SentOutboxBatchRecord`].
pub(super) struct SentOutboxBatchTimes {
    /// When its turn began.
    pub(super) began_at: DatabaseTimestamp,
    pub(super) offset: DatabaseToStoreClockOffset,
    pub(super) last_row: i64,
    pub(super) newest_insert: DatabaseTimestamp,
    pub(super) lost_at: StoreTimestamp,
}

/// A runner's own evidence of a loss of data, which the mark may not show.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SuspectedDataLoss {
    /// If the table must be compared with the mark: the latest mark that is surely intact.
    pub(super) intact_until: Option<DatabaseTimestamp>,
    /// When the runner last detected a loss; 0 for never.
    pub(super) lost_at: StoreTimestamp,
}

/// The mark of one table. Batches write to two keys alternately. So an entry that was written just
/// after a loss doesn't hide the loss: its predecessor is not the other entry.
#[derive(Debug)]
pub(super) struct LastSentOutboxBatchMarker {
    entry: SentOutboxBatchRecord,
    database: Name,
    /// The key that the next batch writes to: 0 or 1.
    next_key: usize,
}

impl LastSentOutboxBatchMarker {
    pub(super) async fn read(
        store: &dyn HandlerStateStore,
        database: &Name,
    ) -> Result<Self, StoreError> {
        let found = own::read(
            store,
            &[OutboxMarkerKey(database, 0), OutboxMarkerKey(database, 1)],
        )
        .await?;
        let parse = |index: usize| serde_json::from_slice(found.get(index)?.as_ref()?).ok();
        let entries = [0, 1].map(|index| parse(index).unwrap_or_default());

        Ok(Self::from_entries(entries, database.clone()))
    }

    /// Uses the newer entry, unless batches are missing between the two.
    fn from_entries(entries: [SentOutboxBatchRecord; 2], database: Name) -> Self {
        let newer = usize::from(entries[1].sent_at > entries[0].sent_at);
        let older = 1 - newer;
        let are_consecutive = entries[newer].previous_sent_at == entries[older].sent_at;
        let valid = if are_consecutive { newer } else { older };

        Self {
            entry: entries[valid],
            database,
            next_key: 1 - valid,
        }
    }

    /// The clock offset for the next batch. Measurements jitter. The offset falls by no more than
    /// the time since the last batch, so that a later row never gets an earlier time.
    pub(super) fn smoothed_offset(
        &self,
        measured: DatabaseToStoreClockOffset,
        oldest_insert: DatabaseTimestamp,
    ) -> DatabaseToStoreClockOffset {
        let last_batch_end = self.entry.sent_at.max(self.entry.newest_insert);
        let gap = oldest_insert.saturating_duration_since(last_batch_end);

        self.entry.offset.move_towards(measured, gap)
    }

    /// A lower bound of when row `seq` was inserted, derived from the last batch.
    pub(super) fn earliest_insert(&self, seq: i64) -> DatabaseTimestamp {
        if seq > self.entry.last_row {
            self.entry.newest_insert
        } else {
            DatabaseTimestamp::MIN
        }
    }

    /// The `sent_at` of the store's last batch. 0 if the store has never got one.
    pub(super) fn last_sent_at(&self) -> DatabaseTimestamp {
        self.entry.sent_at
    }

    /// The time up to which the store has all sent rows.
    pub(super) fn intact_until(&self, suspicion: SuspectedDataLoss) -> DatabaseTimestamp {
        match suspicion.intact_until {
            Some(limit) => self.entry.sent_at.min(limit),
            None => self.entry.sent_at,
        }
    }

    /// The time by which the store has last lost data; 0 for never.
    pub(super) fn last_loss(&self, suspicion: SuspectedDataLoss) -> StoreTimestamp {
        self.entry.lost_at.max(suspicion.lost_at)
    }

    /// Records that the store has one more batch. Returns the batch's `sent_at`.
    pub(super) async fn advance(
        &self,
        store: &dyn HandlerStateStore,
        batch: SentOutboxBatchTimes,
    ) -> Result<DatabaseTimestamp, StoreError> {
        let previous_sent_at = self.entry.sent_at;
        let entry = SentOutboxBatchRecord {
            sent_at: batch.began_at.max(previous_sent_at.next_millisecond()),
            previous_sent_at,
            offset: batch.offset,
            newest_insert: batch.newest_insert,
            last_row: batch.last_row,
            lost_at: batch.lost_at,
        };

        let key = OutboxMarkerKey(&self.database, self.next_key);
        own::write(store, key, &serde_json::to_vec(&entry).unwrap_or_default()).await?;
        Ok(entry.sent_at)
    }
}

/// Notices a loss of data while no row comes, and one that the mark doesn't show: that of another shard, or of a batch whose
/// mark was written just after it.
pub(super) struct OutboxDataLossDetector {
    heartbeat: Arc<HeartbeatSender>,
    read_interval: Duration,
    next_read: Monotonic,
    /// The last two marks that were read, the older first.
    recent_marks: Option<[DatabaseTimestamp; 2]>,
    /// Whether the store has answered the last read of the mark.
    has_read_mark: bool,
    /// The losses that the heartbeat has reported.
    reported_losses: u64,
    pub(super) suspicion: SuspectedDataLoss,
}

impl OutboxDataLossDetector {
    pub(super) fn new(heartbeat: Arc<HeartbeatSender>, is_cluster: bool) -> Self {
        let read_interval = if is_cluster {
            CLUSTER_READ_INTERVAL
        } else {
            READ_INTERVAL
        };

        Self {
            heartbeat,
            read_interval,
            next_read: monotonic(),
            recent_marks: None,
            has_read_mark: false,
            reported_losses: 0,
            suspicion: SuspectedDataLoss {
                intact_until: Some(DatabaseTimestamp::MAX),
                lost_at: StoreTimestamp::MIN,
            },
        }
    }

    /// Suspects a loss if a heartbeat has reported one, or if the store's mark has moved backwards.
    pub(super) async fn check_for_loss(&mut self, store_handle: &StoreHandle, database: &Name) {
        let losses = self.heartbeat.loss_recovery.restore_count();
        if self.reported_losses != losses {
            self.reported_losses = losses;
            let intact_until = match self.recent_marks {
                Some([older, _]) => older,
                None => DatabaseTimestamp::MAX,
            };
            self.suspect_loss(store_handle, intact_until);
        }

        if monotonic() < self.next_read {
            return;
        }
        let mark = tokio::time::timeout(
            READ_INTERVAL,
            LastSentOutboxBatchMarker::read(&*store_handle.store, database),
        )
        .await;
        self.next_read = monotonic() + self.read_interval;
        let Ok(Ok(mark)) = mark else {
            self.has_read_mark = false;
            return;
        };

        // The store is back. It may lack batches that came after the last read.
        if !self.has_read_mark {
            self.suspect_missing_rows();
        }
        self.has_read_mark = true;

        let current = mark.entry.sent_at;
        let [older, newer] = self.recent_marks.unwrap_or([current; 2]);
        if current < newer {
            self.suspect_loss(store_handle, DatabaseTimestamp::MAX);
        }

        // During an outage, a loss may not have been reported yet.
        let kept = if store_handle.health.is_failing() {
            older
        } else {
            newer
        };
        self.recent_marks = Some([kept, current]);
    }

    /// Makes the next turn compare the table with the mark.
    pub(super) fn suspect_missing_rows(&mut self) {
        let intact_until = &mut self.suspicion.intact_until;
        intact_until.get_or_insert(DatabaseTimestamp::MAX);
    }

    fn suspect_loss(&mut self, store_handle: &StoreHandle, intact_until: DatabaseTimestamp) {
        let previous = self
            .suspicion
            .intact_until
            .unwrap_or(DatabaseTimestamp::MAX);
        self.suspicion = SuspectedDataLoss {
            intact_until: Some(previous.min(intact_until)),
            lost_at: StoreTimestamp::current(store_handle),
        };
    }

    pub(super) fn suspects_loss(&self) -> bool {
        self.suspicion.intact_until.is_some()
    }

    /// Whether the store is known to have all sent rows. One that can't be asked may return without them.
    pub(super) fn rules_out_loss(&self, store_handle: &StoreHandle) -> bool {
        self.has_read_mark && !store_handle.health.is_failing() && !self.suspects_loss()
    }

    /// Call it once the rows that may be lost are waiting again.
    pub(super) fn clear_suspicion(&mut self) {
        self.suspicion.intact_until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(entries: [(u64, u64); 2]) -> LastSentOutboxBatchMarker {
        let entries = entries.map(|(sent_ms, before_ms)| SentOutboxBatchRecord {
            sent_at: DatabaseTimestamp::from_ms(sent_ms),
            previous_sent_at: DatabaseTimestamp::from_ms(before_ms),
            offset: DatabaseToStoreClockOffset(50),
            ..SentOutboxBatchRecord::default()
        });
        LastSentOutboxBatchMarker::from_entries(entries, Name::new("shop").expect("a name"))
    }

    fn offset_ms(mark: &LastSentOutboxBatchMarker, measured_ms: i64, oldest_ms: u64) -> i64 {
        let oldest_insert = DatabaseTimestamp::from_ms(oldest_ms);
        let DatabaseToStoreClockOffset(ms) =
            mark.smoothed_offset(DatabaseToStoreClockOffset(measured_ms), oldest_insert);
        ms
    }

    #[test]
    fn an_entry_keeps_its_stored_format() {
        let json =
            r#"{"sent_ms":2,"before_ms":1,"offset_ms":-3,"newest_ms":4,"last_row":5,"lost_ms":6}"#;
        let entry: SentOutboxBatchRecord = serde_json::from_str(json).expect("an entry");
        assert_eq!(serde_json::to_string(&entry).expect("JSON"), json);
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
                (mark.entry.sent_at.as_ms(), mark.next_key),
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
            offsets.map(|(measured, oldest)| offset_ms(&mark, measured, oldest)),
            [70, 50, 30, 3, -4_000]
        );
    }

    #[test]
    fn a_row_gets_no_earlier_time_than_one_that_was_inserted_while_the_last_batch_began() {
        let mut mark = mark([(0, 0), (1_000, 0)]);
        mark.entry.newest_insert = DatabaseTimestamp::from_ms(1_015);
        // That row got the time 1,015 + 50.
        assert_eq!(1_020 + offset_ms(&mark, 3, 1_020), 1_065);
    }
}
