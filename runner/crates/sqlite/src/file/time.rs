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
const CORRECT_AFTER_US: u64 = 60_000_000;
/// Readings of the two clocks at most this far apart count as simultaneous, in microseconds.
const SAMPLE_SPREAD_US_MAX: u64 = 50;
/// How often the clocks are read at most to get simultaneous readings.
const SAMPLES_MAX: usize = 8;

/// Whether a caller may change the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessMode {
    Read,
    Write,
}

/// A reading of the boot clock. Unlike the store's and the wall clock, it doesn't count from 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MicrosSinceBoot(u64);

impl MicrosSinceBoot {
    /// This moment on the store's clock, given the anchor's offset.
    fn to_store_us(self, offset_us: i64) -> u64 {
        self.0.saturating_add_signed(offset_us)
    }

    /// The offset with which the store's clock shows `store_us` at this moment.
    fn offset_to(self, store_us: u64) -> i64 {
        store_us as i64 - self.0 as i64
    }

    fn us_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Both clocks of the machine at nearly the same moment. The most exact sample sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HostClockSample {
    /// How long taking the sample took.
    spread_us: u64,
    since_boot: MicrosSinceBoot,
    wall_us: u64,
}

impl HostClockSample {
    fn take(clock: &dyn HostClock) -> Self {
        let before_us = clock.boot_us();
        let wall_us = clock.wall_us();
        let after_us = clock.boot_us();

        let spread_us = after_us.saturating_sub(before_us);
        Self {
            spread_us,
            since_boot: MicrosSinceBoot(before_us + spread_us / 2),
            wall_us,
        }
    }
}

/// Reads the store's clock.
pub(crate) struct AnchoredClock {
    clock: Arc<dyn HostClock>,
    /// Since when the wall clock differs.
    disagrees_since: Mutex<Option<MicrosSinceBoot>>,
    /// The offset from the time since boot that the last transaction used.
    offset_us: AtomicI64,
}

/// The store's clock, as it was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoreClockReading {
    /// Now, in microseconds since 1970.
    pub(crate) now_us: u64,
    /// The number of the current anchor, which increases whenever the offset is set; 0 before the first write to the store.
    pub(crate) anchor: i64,
    /// Whether a correction is still shifting the times of an earlier anchor.
    pub(crate) is_correcting: bool,
}

/// The clock's state in the file.
struct StoredClockAnchor {
    boot_id: String,
    offset_us: i64,
    anchor: i64,
    is_correcting: bool,
}

impl AnchoredClock {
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
        MicrosSinceBoot(self.clock.boot_us()).to_store_us(self.offset_us.load(Relaxed))
    }

    /// Reads the clock within a transaction. With write access, this may set a new anchor.
    pub(crate) fn read(
        &self,
        connection: &Connection,
        access: AccessMode,
    ) -> rusqlite::Result<StoreClockReading> {
        let sample = self.sample_host_clocks();
        let stored = load_anchor(connection)?;
        let mut anchor = stored.as_ref().map_or(0, |stored| stored.anchor);
        let was_correcting = stored.as_ref().is_some_and(|stored| stored.is_correcting);

        // An offset from an earlier boot is meaningless.
        let anchored_us = stored
            .filter(|stored| stored.boot_id == self.clock.boot_id())
            .map(|stored| sample.since_boot.to_store_us(stored.offset_us));

        // An unfinished correction ends before the next one.
        let may_write = access == AccessMode::Write;
        let may_correct = may_write && anchor > 0 && !was_correcting;
        let mut wrong_now_us = None;
        let now_us = match anchored_us {
            Some(anchored_us) if may_correct && self.needs_correction(anchored_us, sample) => {
                wrong_now_us = Some(anchored_us);
                sample.wall_us
            }
            Some(anchored_us) => anchored_us,
            None => sample.wall_us,
        };
        let offset_us = sample.since_boot.offset_to(now_us);

        let needs_new_anchor = anchor == 0 || anchored_us.is_none() || wrong_now_us.is_some();
        if may_write && needs_new_anchor {
            let sql = "INSERT OR REPLACE INTO clock (one, boot_id, offset_us) VALUES (1, ?1, ?2)";
            connection
                .prepare_cached(sql)?
                .execute((self.clock.boot_id(), offset_us))?;
            anchor = match wrong_now_us {
                Some(wrong_now_us) => start_correction(connection, now_us, wrong_now_us)?,
                None => start_anchor(connection, now_us)?,
            };
        }

        self.offset_us.store(offset_us, Relaxed);
        Ok(StoreClockReading {
            now_us,
            anchor,
            is_correcting: was_correcting || wrong_now_us.is_some(),
        })
    }

    /// Reads the boot clock and the wall clock as close together as possible. A pause between them would skew the
    /// anchor for good.
    fn sample_host_clocks(&self) -> HostClockSample {
        let mut best = HostClockSample::take(&*self.clock);
        for _ in 1..SAMPLES_MAX {
            if best.spread_us <= SAMPLE_SPREAD_US_MAX {
                break;
            }
            best = best.min(HostClockSample::take(&*self.clock));
        }
        best
    }

    /// Whether the store's clock has differed from the wall clock for long enough.
    fn needs_correction(&self, store_now_us: u64, sample: HostClockSample) -> bool {
        let mut since = self.disagrees_since.lock();
        if store_now_us.abs_diff(sample.wall_us) <= TOLERANCE_US {
            *since = None;
            return false;
        }

        let began_at = *since.get_or_insert(sample.since_boot);
        let disagreed_for_us = sample.since_boot.us_since(began_at);
        if disagreed_for_us < CORRECT_AFTER_US {
            return false;
        }

        *since = None;
        true
    }
}

fn load_anchor(connection: &Connection) -> rusqlite::Result<Option<StoredClockAnchor>> {
    let sql = "SELECT boot_id, offset_us, ifnull(anchor, 0), moving IS NOT NULL FROM clock LEFT JOIN anchors USING (one) WHERE one = 1";
    connection
        .prepare_cached(sql)?
        .query_row([], |row| {
            Ok(StoredClockAnchor {
                boot_id: row.get(0)?,
                offset_us: row.get(1)?,
                anchor: row.get(2)?,
                is_correcting: row.get(3)?,
            })
        })
        .optional()
}

/// Starts the next anchor without shifting deadlines, and returns its number.
fn start_anchor(connection: &Connection, now_us: u64) -> rusqlite::Result<i64> {
    let sql = "INSERT INTO anchors (one, anchor, since_ms) VALUES (1, 1, ?1) \
               ON CONFLICT DO UPDATE SET anchor = anchor + 1, since_ms = ?1 RETURNING anchor";
    connection
        .prepare_cached(sql)?
        .query_row([now_us / 1_000], |row| row.get(0))
}

/// Starts the next anchor, and returns its number. `wrong_now_us` is the current time by the old
/// anchor: deadlines are then shifted by the difference.
fn start_correction(
    connection: &Connection,
    now_us: u64,
    wrong_now_us: u64,
) -> rusqlite::Result<i64> {
    // Rounded up to a whole millisecond, so that no job is early.
    let by_ms = -(wrong_now_us as i64 - now_us as i64).div_euclid(1_000);
    let sql = "UPDATE anchors SET moving = anchor, anchor = anchor + 1, by_ms = ?1, until_ms = ?2, record = 0 RETURNING anchor";
    connection
        .prepare_cached(sql)?
        .query_row((by_ms, wrong_now_us / 1_000), |row| row.get(0))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// A fake clock that tests set: wall clock and time since boot, in microseconds.
    #[derive(Default)]
    struct FakeClock {
        wall_us: AtomicU64,
        boot_us: AtomicU64,
    }

    impl HostClock for FakeClock {
        fn wall_us(&self) -> u64 {
            self.wall_us.load(Relaxed)
        }
        fn boot_us(&self) -> u64 {
            self.boot_us.load(Relaxed)
        }
        fn boot_id(&self) -> &str {
            "this boot"
        }
    }

    fn migrated_database() -> Connection {
        let connection = Connection::open_in_memory().expect("a database");
        crate::migrations::apply(&connection, 0).expect("tables");
        connection
    }

    #[test]
    fn wall_clock_jump_is_adopted_only_after_a_minute() {
        let clock = Arc::new(FakeClock::default());
        let set = |wall: u64, boot: u64| {
            clock.wall_us.store(wall * 1_000_000, Relaxed);
            clock.boot_us.store(boot * 1_000_000, Relaxed);
        };
        let connection = migrated_database();
        let time = AnchoredClock::new(clock.clone());
        let now = || {
            let reading = time.read(&connection, AccessMode::Write).expect("a time");
            reading.now_us / 1_000_000
        };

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

        let other = AnchoredClock::new(clock.clone());
        set(9_000, 150);
        let reading = other.read(&connection, AccessMode::Read).expect("a time");
        assert_eq!(reading.now_us / 1_000_000, 570, "the anchor is shared");

        connection
            .execute("UPDATE clock SET boot_id = 'another'", [])
            .expect("written");
        assert_eq!(now(), 9_000, "after a boot the wall clock is all there is");
    }

    /// A machine that pauses for 30 ms after each of the first readings of its wall clock.
    #[derive(Default)]
    struct StallingClock {
        boot: AtomicU64,
        readings: AtomicU64,
    }

    impl HostClock for StallingClock {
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
    fn stall_between_clock_readings_does_not_skew_the_anchor() {
        let connection = migrated_database();
        AnchoredClock::new(Arc::new(StallingClock::default()))
            .read(&connection, AccessMode::Write)
            .expect("a time");
        let offset: u64 = connection
            .query_row("SELECT offset_us FROM clock", [], |row| row.get(0))
            .expect("an anchor");
        assert_eq!(offset, 7_000_000);
    }
}
