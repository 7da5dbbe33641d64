//! The runner's shutdown phase, shared by its loops.

use tokio::sync::watch;

/// From the start to the end, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ShutdownPhase {
    Serving,
    /// Nothing more is claimed; jobs in flight go on.
    Stopping,
    /// No more outcomes will come.
    Finished,
}

/// The phase of one runner.
pub(crate) struct ShutdownSignal(watch::Sender<ShutdownPhase>);

impl ShutdownSignal {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(ShutdownPhase::Serving))
    }

    /// Signals that the runner must claim no more jobs.
    pub(crate) fn begin(&self) {
        self.advance_to(ShutdownPhase::Stopping);
    }

    /// Signals that no more outcomes will come.
    pub(crate) fn finish(&self) {
        self.advance_to(ShutdownPhase::Finished);
    }

    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow() >= ShutdownPhase::Stopping
    }

    pub(crate) fn is_finished(&self) -> bool {
        *self.0.borrow() == ShutdownPhase::Finished
    }

    /// Resolves once shutdown has begun.
    pub(crate) async fn begun(&self) {
        let mut phases = self.0.subscribe();
        // Cannot fail: `self` holds the sender.
        let _ = phases
            .wait_for(|phase| *phase >= ShutdownPhase::Stopping)
            .await;
    }

    fn advance_to(&self, phase: ShutdownPhase) {
        self.0.send_if_modified(|current| {
            let is_later = phase > *current;
            *current = phase.max(*current);
            is_later
        });
    }
}
