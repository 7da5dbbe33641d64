//! Timestamps of the two clocks that a drainer compares: the database's and the store's.
//!
//! Only a [`DatabaseToStoreClockOffset`] converts between them. The plan and the holds see only the store's clock,
//! so they use plain milliseconds, as jobs do.

use std::ops::Add;
use std::time::Duration;

use hourhand_sql::outbox::{LockedOutboxTable, OutboxRow};
use serde::{Deserialize, Serialize};

use crate::liveness::store_handle::StoreHandle;

/// Added to a measured offset, because the readings of both clocks are truncated to milliseconds.
const ROUNDING_MARGIN_MS: i64 = 2;
/// How far a smoothed offset may exceed the measured one.
const OFFSET_EXCESS_MS_MAX: i64 = 1_000;

/// Milliseconds since 1970 on the clock of the application's database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct DatabaseTimestamp(u64);

impl DatabaseTimestamp {
    pub(super) const MIN: Self = Self(0);
    pub(super) const MAX: Self = Self(u64::MAX);

    #[cfg(test)]
    pub(super) fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    pub(super) fn row_inserted(row: &OutboxRow) -> Self {
        Self(row.inserted_ms())
    }

    pub(super) fn row_read(row: &OutboxRow) -> Self {
        Self(row.read_ms)
    }

    pub(super) fn turn_began(locked_table: &LockedOutboxTable) -> Self {
        Self(locked_table.began_ms)
    }

    pub(super) fn as_ms(self) -> u64 {
        self.0
    }

    pub(super) fn next_millisecond(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(super) fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_millis() as u64))
    }

    pub(super) fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub(super) fn to_store_time(self, offset: DatabaseToStoreClockOffset) -> StoreTimestamp {
        StoreTimestamp(self.0.saturating_add_signed(offset.0))
    }
}

impl Add<Duration> for DatabaseTimestamp {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration.as_millis() as u64)
    }
}

/// Milliseconds since 1970 on the store's clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct StoreTimestamp(u64);

impl StoreTimestamp {
    pub(super) const MIN: Self = Self(0);

    pub(super) fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// [`Self::MIN`] until the first heartbeat has read the store's clock.
    pub(super) fn current(store_handle: &StoreHandle) -> Self {
        store_handle.now_ms().map_or(Self::MIN, Self::from_ms)
    }

    pub(super) fn as_ms(self) -> u64 {
        self.0
    }

    pub(super) fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_millis() as u64))
    }
}

/// The milliseconds by which the store's clock is ahead of the database's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct DatabaseToStoreClockOffset(pub(super) i64);

impl DatabaseToStoreClockOffset {
    /// An upper bound of the offset, if both clocks have just shown these times.
    pub(super) fn measure(store: StoreTimestamp, database: DatabaseTimestamp) -> Self {
        Self(store.0.cast_signed() - database.0.cast_signed() + ROUNDING_MARGIN_MS)
    }

    /// Rises to `measured` at once. Falls by at most `max_fall`, unless it would stay more than
    /// [`OFFSET_EXCESS_MS_MAX`] above `measured`.
    pub(super) fn move_towards(self, measured: Self, max_fall: Duration) -> Self {
        let max_fall_ms = (max_fall.as_millis() as u64).cast_signed();
        let lowest_ms = self.0.saturating_sub(max_fall_ms);

        Self(lowest_ms.clamp(measured.0, measured.0 + OFFSET_EXCESS_MS_MAX))
    }
}
