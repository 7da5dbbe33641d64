//! Keeps the transactions of an attempt alive while its handler does other work.
//!
//! The server ends a transaction that is idle for `idle_timeout`, which frees the locks of a runner that has died or frozen.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::AbortHandle;

use super::DatabaseAttemptState;

/// Several signs of life fit into one `idle_timeout`, so that one of them may be late.
const SIGNS_PER_IDLE_TIMEOUT: u32 = 4;

/// Runs until it is dropped.
pub(super) struct KeepAliveTask(AbortHandle);

impl KeepAliveTask {
    pub(super) fn start(state: Arc<Mutex<DatabaseAttemptState>>, idle_timeout: Duration) -> Self {
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(idle_timeout / SIGNS_PER_IDLE_TIMEOUT).await;
                keep_transactions_alive(&state).await;
            }
        });
        Self(task.abort_handle())
    }
}

impl Drop for KeepAliveTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn keep_transactions_alive(state: &Mutex<DatabaseAttemptState>) {
    // A running statement holds the lock.
    let Ok(mut state) = state.try_lock() else {
        return;
    };
    for transaction in &mut state.transactions {
        transaction.keep_alive().await;
    }
}
