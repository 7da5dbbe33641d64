//! The runner's shutdown phase, shared by its loops.

use tokio::sync::watch;

/// From the start to the end, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// Nothing more is claimed; jobs in flight go on.
    Stopping,
    /// No more outcomes will come.
    Over,
}

/// The phase of one runner.
pub(crate) struct Shutdown(watch::Sender<Phase>);

impl Shutdown {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(Phase::Serving))
    }

    /// Signals that the runner must claim no more jobs.
    pub(crate) fn begin(&self) {
        self.reach(Phase::Stopping);
    }

    /// Signals that no more outcomes will come.
    pub(crate) fn finish(&self) {
        self.reach(Phase::Over);
    }

    pub(crate) fn is_begun(&self) -> bool {
        *self.0.borrow() >= Phase::Stopping
    }

    pub(crate) fn is_over(&self) -> bool {
        *self.0.borrow() == Phase::Over
    }

    /// Resolves once shutdown has begun.
    pub(crate) async fn begun(&self) {
        let mut phases = self.0.subscribe();
        // Cannot fail: `self` holds the sender.
        let _ = phases.wait_for(|phase| *phase >= Phase::Stopping).await;
    }

    fn reach(&self, phase: Phase) {
        self.0.send_if_modified(|current| {
            let is_later = phase > *current;
            *current = phase.max(*current);
            is_later
        });
    }
}
