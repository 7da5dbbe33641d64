//! What a guest is doing. Checkpoints and host functions record it, and `time_slices.rs` reads it when the guest is suspended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::attempt_clock::AttemptClock;
use parking_lot::Mutex;

use super::time_spent::WaitCause;

pub(crate) struct GuestActivity {
    pub(crate) clock: AttemptClock,
    is_preempted: AtomicBool,
    statement_began_at: Mutex<Option<Monotonic>>,
    has_transaction: AtomicBool,
    open_requests: AtomicU32,
    has_sent: AtomicBool,
}

impl GuestActivity {
    pub(crate) fn until(deadline: Monotonic) -> Arc<Self> {
        Arc::new(Self {
            clock: AttemptClock::until(deadline),
            is_preempted: AtomicBool::new(false),
            statement_began_at: Mutex::new(None),
            has_transaction: AtomicBool::new(false),
            open_requests: AtomicU32::new(0),
            has_sent: AtomicBool::new(false),
        })
    }

    /// Suspends the guest until its next turn at a core.
    pub(super) async fn preempt(&self) {
        self.is_preempted.store(true, Relaxed);

        // No waker is needed, because the guest is polled when it has its turn.
        let mut is_suspended = false;
        std::future::poll_fn(|_| {
            if is_suspended {
                return Poll::Ready(());
            }
            is_suspended = true;
            Poll::Pending
        })
        .await;
    }

    /// Whether the guest was preempted since the last call.
    pub(super) fn take_preemption(&self) -> bool {
        self.is_preempted.swap(false, Relaxed)
    }

    pub(crate) fn begin_statement(&self, is_in_transaction: bool) {
        *self.statement_began_at.lock() = Some(monotonic());
        self.has_transaction.fetch_or(is_in_transaction, Relaxed);
    }

    pub(crate) fn end_statement(&self) {
        *self.statement_began_at.lock() = None;
    }

    /// `None` unless a statement runs.
    pub(crate) fn time_in_statement(&self) -> Option<Duration> {
        let began_at = (*self.statement_began_at.lock())?;
        Some(monotonic().duration_since(began_at))
    }

    pub(crate) fn begin_request(&self) {
        self.open_requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn end_request(&self) {
        self.open_requests.fetch_sub(1, Relaxed);
    }

    /// Records that a request other than GET or HEAD is written to a connection.
    pub(crate) fn mark_sent(&self) {
        self.has_sent.store(true, Relaxed);
    }

    pub(crate) fn has_sent(&self) -> bool {
        self.has_sent.load(Relaxed)
    }

    pub(crate) fn has_transaction(&self) -> bool {
        self.has_transaction.load(Relaxed)
    }

    /// What a suspended guest waits for, unless it was preempted.
    pub(super) fn wait_cause(&self) -> WaitCause {
        if self.statement_began_at.lock().is_some() {
            WaitCause::Database
        } else if self.open_requests.load(Relaxed) > 0 {
            WaitCause::Server
        } else {
            WaitCause::Other
        }
    }
}
