//! The signal that stops an attempt before its end.
//!
//! A guest that has called `is-cancelled` gets a second to end by itself. Any other guest is stopped at once. Once
//! `is-cancelled` has returned true, the attempt ends as cancelled whatever the guest returns, because its result may be
//! incomplete.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use tokio::sync::Notify;

/// Why an attempt is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptStopReason {
    /// The job was cancelled: ends as [`SandboxOutcome::Cancelled`](hourhand_core::outcome::SandboxOutcome::Cancelled).
    Cancel,
    /// The runner shuts down and cannot wait: ends as [`SandboxOutcome::Released`](hourhand_core::outcome::SandboxOutcome::Released).
    Release,
    /// The runner has lost the lease, and others may run the job: ends as
    /// [`SandboxOutcome::Released`](hourhand_core::outcome::SandboxOutcome::Released), which the store refuses.
    LeaseLost,
}

/// A stop flag that is set once. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct StopSignal(Arc<StopSignalState>);

#[derive(Debug, Default)]
struct StopSignalState {
    reason: AtomicU8,
    /// What `is-cancelled` has returned to the guest: [`GUEST_HAS_POLLED`], [`GUEST_SAW_CANCEL`], or [`UNSET`].
    guest_view: AtomicU8,
    changed: Notify,
}

const UNSET: u8 = 0;
const CANCEL: u8 = 1;
const RELEASE: u8 = 2;
const LEASE_LOST: u8 = 3;

/// The guest has called `is-cancelled`, which returned false.
const GUEST_HAS_POLLED: u8 = 1;
/// `is-cancelled` has returned true to the guest.
const GUEST_SAW_CANCEL: u8 = 2;

impl StopSignal {
    /// A signal that is not set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Stops the attempt. Only the first reason counts.
    pub fn stop(&self, reason: AttemptStopReason) {
        let code = match reason {
            AttemptStopReason::Cancel => CANCEL,
            AttemptStopReason::Release => RELEASE,
            AttemptStopReason::LeaseLost => LEASE_LOST,
        };

        let was_unset = self
            .0
            .reason
            .compare_exchange(UNSET, code, Ordering::AcqRel, Ordering::Acquire)
            .is_ok();
        if was_unset {
            self.0.changed.notify_waiters();
        }
    }

    /// Why the attempt is stopped, if it is.
    pub fn reason(&self) -> Option<AttemptStopReason> {
        match self.0.reason.load(Ordering::Acquire) {
            CANCEL => Some(AttemptStopReason::Cancel),
            RELEASE => Some(AttemptStopReason::Release),
            LEASE_LOST => Some(AttemptStopReason::LeaseLost),
            _ => None,
        }
    }

    /// Answers the guest's call of `is-cancelled`, and records the answer.
    pub(crate) fn answer_is_cancelled(&self) -> bool {
        let cancelled = self.reason() == Some(AttemptStopReason::Cancel);
        let view = if cancelled {
            GUEST_SAW_CANCEL
        } else {
            GUEST_HAS_POLLED
        };
        self.0.guest_view.fetch_max(view, Ordering::AcqRel);
        cancelled
    }

    /// Whether the attempt is cancelled and the guest has called `is-cancelled`. Such a guest gets a grace period.
    pub(crate) fn has_cancel_grace(&self) -> bool {
        self.reason() == Some(AttemptStopReason::Cancel)
            && self.0.guest_view.load(Ordering::Acquire) != UNSET
    }

    /// Whether `is-cancelled` has returned true to the guest.
    pub(crate) fn has_guest_seen_cancel(&self) -> bool {
        self.0.guest_view.load(Ordering::Acquire) == GUEST_SAW_CANCEL
    }

    /// Resolves when the attempt is stopped.
    pub async fn stopped(&self) -> AttemptStopReason {
        loop {
            let changed = self.0.changed.notified();
            tokio::pin!(changed);
            // Registered before the check, so that a stop in between is not missed.
            changed.as_mut().enable();
            if let Some(reason) = self.reason() {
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
    fn only_a_cancelled_guest_that_has_polled_gets_a_grace_period() {
        let polling = StopSignal::new();
        let unaware = StopSignal::new();
        let released = StopSignal::new();
        assert!(!polling.answer_is_cancelled() && !released.answer_is_cancelled());
        assert!(!polling.has_cancel_grace());

        polling.stop(AttemptStopReason::Cancel);
        unaware.stop(AttemptStopReason::Cancel);
        released.stop(AttemptStopReason::Release);
        assert!(
            polling.has_cancel_grace()
                && !unaware.has_cancel_grace()
                && !released.has_cancel_grace()
        );
        assert!(!polling.has_guest_seen_cancel());
        assert!(polling.answer_is_cancelled() && polling.has_guest_seen_cancel());
        assert!(!released.answer_is_cancelled() && !released.has_guest_seen_cancel());
    }

    #[tokio::test]
    async fn the_first_reason_counts_and_wakes_every_waiter() {
        let signal = StopSignal::new();
        assert_eq!(signal.reason(), None);
        let waiter = tokio::spawn({
            let signal = signal.clone();
            async move { signal.stopped().await }
        });
        tokio::task::yield_now().await;

        signal.stop(AttemptStopReason::Release);
        signal.stop(AttemptStopReason::Cancel);
        assert_eq!(waiter.await.unwrap(), AttemptStopReason::Release);
        assert_eq!(
            signal.stopped().await,
            AttemptStopReason::Release,
            "also when it was given before"
        );
    }
}
