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

    /// Nothing more is to be claimed.
    pub(crate) fn begin(&self) {
        self.reach(Phase::Stopping);
    }

    /// No more outcomes will come.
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
        // Cannot fail: `self` holds the sender.
        let _ = self
            .0
            .subscribe()
            .wait_for(|phase| *phase >= Phase::Stopping)
            .await;
    }

    fn reach(&self, phase: Phase) {
        self.0.send_if_modified(|now| {
            let is_later = phase > *now;
            *now = phase.max(*now);
            is_later
        });
    }
}
