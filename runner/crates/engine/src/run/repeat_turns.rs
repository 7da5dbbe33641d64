//! Lets the jobs of a kind that keep losing conflicts run one at a time, in the order of their arrival.
//!
//! If they all raced again, each round would have one winner, and the last would lose as often as there are jobs.

use std::collections::HashMap;
use std::sync::Arc;

use hourhand_core::names::Name;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

#[derive(Default)]
pub(crate) struct RepeatTurns(Mutex<HashMap<Name, Arc<tokio::sync::Mutex<()>>>>);

impl RepeatTurns {
    /// Waits for the kind's turn, which lasts until the guard is dropped.
    pub(super) async fn take(&self, kind: &Name) -> OwnedMutexGuard<()> {
        let line = Arc::clone(self.0.lock().entry(kind.clone()).or_default());
        line.lock_owned().await
    }

    pub(super) fn has_waiting_job(&self, kind: &Name) -> bool {
        // The map has one reference, and so has the job whose turn it is.
        let lines = self.0.lock();
        lines
            .get(kind)
            .is_some_and(|line| Arc::strong_count(line) > 2)
    }
}
