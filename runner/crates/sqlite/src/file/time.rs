//! The store's clock: the monotonic time since boot, plus an offset (the anchor) that all programs on the file share (rule 3).
//!
//! A jump of the wall clock has no immediate effect. The store's clock is set to the wall clock only after a boot, or
//! after the two have differed by over a second for a minute. Durations keep their length: see `clock_correction`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use hourhand_core::clock::HostClock;
use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};

/// The largest difference from the wall clock that is ignored, in microseconds.
const TOLERANCE_US: u64 = 1_000_000;
/// How long a larger difference must last before the clock is corrected, in microseconds.
const BELIEVED_AFTER_US: u64 = 60_000_000;
/// Readings of the two clocks at most this far apart count as simultaneous, in microseconds. `READINGS` limits the tries.
const APART_US: u64 = 50;
const READINGS: usize = 8;

/// Reads the store's clock.
pub(crate) struct StoreTime {
    clock: Arc<dyn HostClock>,
    /// Since when the wall clock differs, in microseconds since the boot.
    disagrees_since: Mutex<Option<u64>>,
    /// The offset from the time since boot that the last transaction used.
    offset_us: AtomicI64,
}

/// The store's clock, as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reading {
    /// Now, in microseconds since 1970.
    pub(crate) now_us: u64,
    /// The number of the current anchor, which increases whenever the offset is set; 0 before the first write to the store.
    pub(crate) anchor: i64,
    /// Whether a correction is still shifting the times of an earlier anchor.
    pub(crate) moving: bool,
}

/// The clock's state in the file.
struct Known {
    boot: String,
    offset_us: i64,
    anchor: i64,
    moving: bool,
}

impl StoreTime {
    pub(crate) fn new(clock: Arc<dyn HostClock>) -> Self {
        Self {
            clock,
            disagrees_since: Mutex::new(None),
            offset_us: AtomicI64::new(0),
        }
    }

    /// The current time in microseconds since 1970, using the offset of the last transaction. Callers read it at the
    /// end of a call, after the commit has waited for the disk.
    pub(crate) fn latest_us(&self) -> u64 {
        self.clock
            .boot_us()
            .saturating_add_signed(self.offset_us.load(Relaxed))
    }

    /// Reads the clock within a transaction. One that writes may set a new anchor.
    pub(crate) fn read(&self, connection: &Connection, writing: bool) -> rusqlite::Result<Reading> {
        let (boot_us, wall_us) = self.both();
        let known = known(connection)?;
        let (anchor, moving) = known
            .as_ref()
            .map_or((0, false), |known| (known.anchor, known.moving));
        let anchored = known.filter(|known| known.boot == self.clock.boot_id());
        let anchored_us = anchored.map(|known| boot_us.saturating_add_signed(known.offset_us));
        // An unfinished correction ends before the next one.
        let corrects = |now_us: &u64| {
            writing && anchor > 0 && !moving && self.is_wrong(*now_us, wall_us, boot_us)
        };
        let corrected_us = anchored_us.filter(corrects);
        let now_us = anchored_us
            .filter(|_| corrected_us.is_none())
            .unwrap_or(wall_us);
        let mut reading = Reading {
            now_us,
            anchor,
            moving: moving || corrected_us.is_some(),
        };
        if writing && (anchor == 0 || anchored_us.is_none() || corrected_us.is_some()) {
            connection
                .prepare_cached(
                    "INSERT OR REPLACE INTO clock (one, boot, offset_us) VALUES (1, ?1, ?2)",
                )?
                .execute((self.clock.boot_id(), now_us as i64 - boot_us as i64))?;
            reading.anchor = take_anchor(connection, now_us, corrected_us)?;
        }
        self.offset_us
            .store(now_us as i64 - boot_us as i64, Relaxed);
        Ok(reading)
    }

    /// Reads the boot clock and the wall clock as close together as possible. A pause between them would skew the
    /// anchor for good.
    fn both(&self) -> (u64, u64) {
        let reading = || {
            let (before, wall_us, after) = (
                self.clock.boot_us(),
                self.clock.wall_us(),
                self.clock.boot_us(),
            );
            let apart_us = after.saturating_sub(before);
            (apart_us, before + apart_us / 2, wall_us)
        };
        let mut best = reading();
        for _ in 1..READINGS {
            if best.0 <= APART_US {
                break;
            }
            best = best.min(reading());
        }
        (best.1, best.2)
    }

    /// Whether the wall clock has differed for long enough.
    fn is_wrong(&self, now_us: u64, wall_us: u64, boot_us: u64) -> bool {
        let mut since = self.disagrees_since.lock();
        if now_us.abs_diff(wall_us) <= TOLERANCE_US {
            *since = None;
            return false;
        }
        let began = *since.get_or_insert(boot_us);
        if boot_us.saturating_sub(began) < BELIEVED_AFTER_US {
            return false;
        }
        *since = None;
        true
    }
}

fn known(connection: &Connection) -> rusqlite::Result<Option<Known>> {
    connection
        .prepare_cached(
            "SELECT boot, offset_us, ifnull(anchor, 0), moving IS NOT NULL FROM clock LEFT JOIN anchors USING (one) WHERE one = 1",
        )?
        .query_row([], |row| {
            Ok(Known { boot: row.get(0)?, offset_us: row.get(1)?, anchor: row.get(2)?, moving: row.get(3)? })
        })
        .optional()
}

/// Starts the next anchor and returns its number. For a correction, `corrected_us` is the current time by the old,
/// wrong clock: deadlines are then shifted by the difference.
fn take_anchor(
    connection: &Connection,
    now_us: u64,
    corrected_us: Option<u64>,
) -> rusqlite::Result<i64> {
    let Some(until_us) = corrected_us else {
        let next = "INSERT INTO anchors (one, anchor, since_ms) VALUES (1, 1, ?1) \
                    ON CONFLICT DO UPDATE SET anchor = anchor + 1, since_ms = ?1 RETURNING anchor";
        return connection
            .prepare_cached(next)?
            .query_row([now_us / 1_000], |row| row.get(0));
    };
    // Rounded up to a whole millisecond, so that no job is early.
    let by_ms = -(until_us as i64 - now_us as i64).div_euclid(1_000);
    let next = "UPDATE anchors SET moving = anchor, anchor = anchor + 1, by_ms = ?1, until_ms = ?2, record = 0 RETURNING anchor";
    connection
        .prepare_cached(next)?
        .query_row((by_ms, until_us / 1_000), |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// A fake clock that tests set: wall clock and time since boot, in microseconds.
    #[derive(Default)]
    struct Hands(AtomicU64, AtomicU64);

    impl HostClock for Hands {
        fn wall_us(&self) -> u64 {
            self.0.load(Relaxed)
        }
        fn boot_us(&self) -> u64 {
            self.1.load(Relaxed)
        }
        fn boot_id(&self) -> &str {
            "this boot"
        }
    }

    fn tables() -> Connection {
        let connection = Connection::open_in_memory().expect("a database");
        for step in super::super::open::MIGRATIONS {
            connection.execute_batch(step).expect("tables");
        }
        connection
    }

    #[test]
    fn a_step_of_the_wall_clock_counts_only_after_a_minute() {
        let hands = Arc::new(Hands::default());
        let set = |wall: u64, boot: u64| {
            hands.0.store(wall * 1_000_000, Relaxed);
            hands.1.store(boot * 1_000_000, Relaxed);
        };
        let connection = tables();
        let time = StoreTime::new(hands.clone());
        let now = || time.read(&connection, true).expect("a time").now_us / 1_000_000;
        set(1_000, 10);
        assert_eq!(now(), 1_000);
        set(5_000, 20);
        assert_eq!(now(), 1_010, "stepped forward");
        set(5_050, 70);
        assert_eq!(now(), 1_060, "not for a minute yet");
        set(1_065, 75);
        assert_eq!(now(), 1_065, "and back");
        set(500, 80);
        assert_eq!(now(), 1_070, "stepped back");
        set(559, 139);
        assert_eq!(now(), 1_129);
        set(561, 141);
        assert_eq!(now(), 561, "for over a minute");
        let other = StoreTime::new(hands.clone());
        set(9_000, 150);
        assert_eq!(
            other.read(&connection, false).expect("a time").now_us / 1_000_000,
            570,
            "the anchor is shared"
        );
        connection
            .execute("UPDATE clock SET boot = 'another'", [])
            .expect("written");
        assert_eq!(now(), 9_000, "after a boot the wall clock is all there is");
    }

    /// A machine that pauses for 30 ms after each of the first readings of its wall clock.
    #[derive(Default)]
    struct Busy {
        boot: AtomicU64,
        readings: AtomicU64,
    }

    impl HostClock for Busy {
        fn wall_us(&self) -> u64 {
            let wall = 7_000_000 + self.boot.load(Relaxed);
            if self.readings.fetch_add(1, Relaxed) < 3 {
                self.boot.fetch_add(30_000, Relaxed);
            }
            wall
        }
        fn boot_us(&self) -> u64 {
            self.boot.load(Relaxed)
        }
        fn boot_id(&self) -> &str {
            "this boot"
        }
    }

    #[test]
    fn a_machine_that_is_busy_does_not_move_the_anchor() {
        let connection = tables();
        StoreTime::new(Arc::new(Busy::default()))
            .read(&connection, true)
            .expect("a time");
        let offset: u64 = connection
            .query_row("SELECT offset_us FROM clock", [], |row| row.get(0))
            .expect("an anchor");
        assert_eq!(offset, 7_000_000);
    }
}
