//! The only place that reads time.
//!
//! Durations and deadlines use [`Monotonic`]. How long this process was out of contact uses
//! [`BootTime`], which counts sleep. Wall time is for people (log lines, the guest's deadline,
//! resolving `--at tomorrow`) and is never compared with a due time. Due times belong to the
//! store's clock, which [`StoreClock`] maps onto the monotonic one.

use std::ops::Add;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// An instant on this process's monotonic clock.
pub type Monotonic = Instant;

/// Now, on the monotonic clock. It goes through tokio, so that it follows a test's paused time.
#[allow(
    clippy::disallowed_methods,
    reason = "the one reader of the monotonic clock"
)]
pub fn monotonic() -> Monotonic {
    tokio::time::Instant::now().into_std()
}

/// A timestamp on the boot clock, which keeps running while the machine sleeps. Timers can't wait
/// for one: they use [`Monotonic`], which stops during a suspend. So code that may have been
/// suspended checks this clock before it acts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime {
    us: u64,
}

/// Now, on the clock that counts sleep.
pub fn boot_time() -> BootTime {
    BootTime {
        us: SystemClock.boot_us(),
    }
}

impl BootTime {
    /// Later than every other timestamp.
    pub const NEVER: Self = Self { us: u64::MAX };

    /// The time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.us.saturating_sub(earlier.us))
    }
}

impl Add<Duration> for BootTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self {
            us: self.us.saturating_add(duration.as_micros() as u64),
        }
    }
}

/// Now, on this machine's wall clock, in microseconds since 1970 (UTC). 0 before 1970.
pub fn wall_us() -> u64 {
    wall_ns() / 1_000
}

/// Now, on this machine's wall clock, in nanoseconds since 1970 (UTC). 0 before 1970.
#[allow(
    clippy::disallowed_methods,
    reason = "the one reader of the wall clock"
)]
pub fn wall_ns() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since_epoch| since_epoch.as_nanos() as u64)
}

/// Now, on this machine's wall clock, in milliseconds since 1970 (UTC).
pub fn wall_ms() -> u64 {
    wall_us() / 1_000
}

/// The clocks of a machine, as the embedded store needs them: tests set them by hand.
pub trait HostClock: Send + Sync + 'static {
    /// The wall clock, in microseconds since 1970 (UTC).
    fn wall_us(&self) -> u64;
    /// The time since boot, including sleep, in microseconds. All processes of the machine see the
    /// same value, and it can't be adjusted.
    fn boot_us(&self) -> u64;
    /// Names the boot that [`boot_us`](Self::boot_us) counts from.
    fn boot_id(&self) -> &str;
}

/// The boot id that is used when the system reports none.
pub const BOOT_UNKNOWN: &str = "unknown";

/// This machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl HostClock for SystemClock {
    fn wall_us(&self) -> u64 {
        wall_us()
    }

    fn boot_us(&self) -> u64 {
        let mut time = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        // SAFETY: the pointer is to a timespec of ours, which the call fills.
        if unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) } != 0 {
            return 0;
        }

        time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
    }

    fn boot_id(&self) -> &str {
        static ID: std::sync::OnceLock<String> = std::sync::OnceLock::new();
        ID.get_or_init(|| {
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
                .map_or_else(|_| BOOT_UNKNOWN.to_owned(), |id| id.trim().to_owned())
        })
    }
}

/// The store's clock as seen from here: a reading of it, tied to the monotonic instant at which the
/// reply carrying it arrived.
///
/// The reading was taken before the reply arrived, so this clock never runs ahead of the store's
/// (rule 3: never early); it lags by at most the reply's travel time.
#[derive(Debug, Clone, Copy)]
pub struct StoreClock {
    store_us: u64,
    arrived: Monotonic,
}

impl StoreClock {
    /// `store_us` is a reading of the store's clock, in microseconds since 1970. `arrived` is when
    /// its reply arrived.
    pub fn new(store_us: u64, arrived: Monotonic) -> Self {
        Self { store_us, arrived }
    }

    /// A lower bound of the store's clock at `instant`, in microseconds since 1970.
    pub fn us_at(&self, instant: Monotonic) -> u64 {
        if let Some(after) = instant.checked_duration_since(self.arrived) {
            return self.store_us.saturating_add(after.as_micros() as u64);
        }

        let before = self.arrived.duration_since(instant);
        self.store_us.saturating_sub(before.as_micros() as u64)
    }

    /// The current time on the store's clock, in microseconds since 1970.
    pub fn now_us(&self) -> u64 {
        self.us_at(monotonic())
    }

    /// The first instant at which the store's clock is sure to have reached `due_ms`
    /// (milliseconds since 1970). Far due times are capped at a day from the reading: ask again
    /// then.
    pub fn instant_of(&self, due_ms: u64) -> Monotonic {
        let ahead_us = due_ms.saturating_mul(1_000).saturating_sub(self.store_us);
        self.arrived + Duration::from_micros(ahead_us.min(DAY_US))
    }
}

/// The best estimate of the store's clock that its readings allow.
///
/// Each reading was taken between the request and the reply, so it gives a lower and an upper
/// bound. The estimate follows the highest lower bound: it never runs ahead of the store, and a
/// slow reply does not set it back. If a reading's upper bound is below the estimate, the store's
/// clock was set back, and the estimate restarts from that reading.
#[derive(Debug, Default)]
pub struct StoreClockEstimator {
    estimate: Option<StoreClock>,
}

/// Two clocks may drift apart by the elapsed time divided by this (100 ppm).
const DRIFT_DIVISOR: u64 = 10_000;

impl StoreClockEstimator {
    /// The current estimate. `None` before the first reading.
    pub fn known(&self) -> Option<StoreClock> {
        self.estimate
    }

    /// Records a reading, in microseconds since 1970, and returns the new estimate.
    pub fn observe(&mut self, store_us: u64, sent: Monotonic, arrived: Monotonic) -> StoreClock {
        let mut estimate_us = store_us;

        if let Some(previous) = self.estimate {
            let age_us = arrived
                .saturating_duration_since(previous.arrived)
                .as_micros() as u64;
            let extrapolated_us = previous
                .us_at(arrived)
                .saturating_sub(age_us / DRIFT_DIVISOR);

            let round_trip_us = arrived.saturating_duration_since(sent).as_micros() as u64;
            let possible_us = store_us..=store_us + round_trip_us;
            if possible_us.contains(&extrapolated_us) {
                estimate_us = extrapolated_us;
            }
        }

        let estimate = StoreClock::new(estimate_us, arrived);
        self.estimate = Some(estimate);
        estimate
    }
}

const DAY_US: u64 = 24 * 3_600 * 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_due_time_maps_to_the_instant_at_which_the_store_has_reached_it() {
        let arrived = monotonic();
        let clock = StoreClock::new(5_000_000, arrived);
        assert_eq!(
            clock.instant_of(5_250),
            arrived + Duration::from_millis(250)
        );
        assert_eq!(clock.instant_of(4_000), arrived, "a past due time is now");
        assert_eq!(clock.us_at(arrived + Duration::from_micros(7)), 5_000_007);
        assert_eq!(clock.us_at(arrived), 5_000_000);
    }

    #[test]
    fn the_estimate_ignores_a_slow_reply_and_follows_a_clock_change() {
        let start = monotonic();
        let at = |us: u64| start + Duration::from_micros(us);
        let mut estimator = StoreClockEstimator::default();
        estimator.observe(1_000_100, at(0), at(200));

        // Read at 1,000 by the store, arrived 8 ms later: the map stays where the quick reply put
        // it.
        let estimate = estimator.observe(1_001_000, at(900), at(9_000));
        assert_eq!(estimate.us_at(at(9_000)), 1_008_900);

        let estimate = estimator.observe(1_010_000, at(9_900), at(10_000));
        assert_eq!(
            estimate.us_at(at(10_000)),
            1_010_000,
            "a tighter reading moves it on"
        );

        let estimate = estimator.observe(500_000, at(20_000), at(20_100));
        assert_eq!(estimate.us_at(at(20_100)), 500_000, "set back");
        let estimate = estimator.observe(9_000_000, at(30_000), at(30_100));
        assert_eq!(estimate.us_at(at(30_100)), 9_000_000, "set forward");
    }

    #[test]
    fn a_due_time_a_century_ahead_does_not_overflow() {
        let arrived = monotonic();
        let clock = StoreClock::new(0, arrived);
        assert_eq!(
            clock.instant_of(u64::MAX),
            arrived + Duration::from_secs(86_400)
        );
    }
}
