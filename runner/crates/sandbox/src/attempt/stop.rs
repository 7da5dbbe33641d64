//! The signal that stops a run before its end.
//!
//! A guest that has called `is-cancelled` gets a second to end by itself. Any other guest is stopped at once. Once
//! `is-cancelled` has returned true, the run ends as cancelled whatever the guest returns, because its result may be
//! incomplete.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::Notify;

/// Why a run is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The job was cancelled: ends as [`RunEnd::Cancelled`](hourhand_core::outcome::RunEnd::Cancelled).
    Cancel,
    /// The runner shuts down and cannot wait: ends as [`RunEnd::Released`](hourhand_core::outcome::RunEnd::Released).
    Release,
    /// The runner has lost the lease, and others may run the job: ends as
    /// [`RunEnd::Released`](hourhand_core::outcome::RunEnd::Released), which the store refuses.
    Lost,
}

/// A stop flag that is set once. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct StopSignal(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: AtomicU8,
    /// What `is-cancelled` has returned to the guest: [`ASKS`], [`KNOWS`], or [`UNSET`].
    guest: AtomicU8,
    changed: Notify,
}

const UNSET: u8 = 0;
const CANCEL: u8 = 1;
const RELEASE: u8 = 2;
const LOST: u8 = 3;

/// The guest has called `is-cancelled`, which returned false.
const ASKS: u8 = 1;
/// `is-cancelled` has returned true to the guest.
const KNOWS: u8 = 2;

impl StopSignal {
    /// A signal that is not set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Stops the run. Only the first reason counts.
    pub fn stop(&self, reason: Stop) {
        let code = match reason {
            Stop::Cancel => CANCEL,
            Stop::Release => RELEASE,
            Stop::Lost => LOST,
        };

        let was_unset = self
            .0
            .state
            .compare_exchange(UNSET, code, Ordering::AcqRel, Ordering::Acquire)
            .is_ok();
        if was_unset {
            self.0.changed.notify_waiters();
        }
    }

    /// Why the run is stopped, if it is.
    pub fn get(&self) -> Option<Stop> {
        match self.0.state.load(Ordering::Acquire) {
            CANCEL => Some(Stop::Cancel),
            RELEASE => Some(Stop::Release),
            LOST => Some(Stop::Lost),
            _ => None,
        }
    }

    /// Answers the guest's call of `is-cancelled`, and records the answer.
    pub(crate) fn is_cancelled_asks_the_guest(&self) -> bool {
        let cancelled = self.get() == Some(Stop::Cancel);
        let view = if cancelled { KNOWS } else { ASKS };
        self.0.guest.fetch_max(view, Ordering::AcqRel);
        cancelled
    }

    /// Whether the run is cancelled and the guest has called `is-cancelled`. Such a guest gets a grace period.
    pub(crate) fn may_end_itself(&self) -> bool {
        self.get() == Some(Stop::Cancel) && self.0.guest.load(Ordering::Acquire) != UNSET
    }

    /// Whether `is-cancelled` has returned true to the guest.
    pub(crate) fn is_known_to_the_guest(&self) -> bool {
        self.0.guest.load(Ordering::Acquire) == KNOWS
    }

    /// Resolves when the run is stopped.
    pub async fn stopped(&self) -> Stop {
        loop {
            let changed = self.0.changed.notified();
            tokio::pin!(changed);
            // Registered before the check, so that a stop in between is not missed.
            changed.as_mut().enable();
            if let Some(reason) = self.get() {
                return reason;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_guest_that_asks_may_end_itself_and_only_when_it_is_cancelled() {
        let polling = StopSignal::new();
        let unaware = StopSignal::new();
        let released = StopSignal::new();
        assert!(!polling.is_cancelled_asks_the_guest() && !released.is_cancelled_asks_the_guest());
        assert!(!polling.may_end_itself());

        polling.stop(Stop::Cancel);
        unaware.stop(Stop::Cancel);
        released.stop(Stop::Release);
        assert!(
            polling.may_end_itself() && !unaware.may_end_itself() && !released.may_end_itself()
        );
        assert!(!polling.is_known_to_the_guest());
        assert!(polling.is_cancelled_asks_the_guest() && polling.is_known_to_the_guest());
        assert!(!released.is_cancelled_asks_the_guest() && !released.is_known_to_the_guest());
    }

    #[tokio::test]
    async fn the_first_reason_counts_and_wakes_every_waiter() {
        let signal = StopSignal::new();
        assert_eq!(signal.get(), None);
        let waiter = tokio::spawn({
            let signal = signal.clone();
            async move { signal.stopped().await }
        });
        tokio::task::yield_now().await;

        signal.stop(Stop::Release);
        signal.stop(Stop::Cancel);
        assert_eq!(waiter.await.unwrap(), Stop::Release);
        assert_eq!(
            signal.stopped().await,
            Stop::Release,
            "also when it was given before"
        );
    }
}
