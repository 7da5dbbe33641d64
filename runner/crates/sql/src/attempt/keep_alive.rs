//! Keeps the transactions of an attempt alive while its handler does other work.
//!
//! The server ends a transaction that is idle for `idle_timeout`, which frees the locks of a runner that has died or frozen.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::Mutex;
use tokio::task::AbortHandle;

use super::DatabaseAttemptState;
use crate::transaction::AttemptTransaction;

/// Several signs of life fit into one `idle_timeout`, so that one of them may be late.
const SIGNS_PER_IDLE_TIMEOUT: u32 = 4;

/// Sends the signs of life between statements, until it is dropped.
pub(super) struct KeepAliveTask(AbortHandle);

impl KeepAliveTask {
    pub(super) fn start(state: Arc<Mutex<DatabaseAttemptState>>, idle_timeout: Duration) -> Self {
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(idle_timeout / SIGNS_PER_IDLE_TIMEOUT).await;

                // A running statement holds the lock.
                if let Ok(mut state) = state.try_lock() {
                    keep_all_alive(&mut state.transactions).await;
                }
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

/// Awaits a statement on another database, and sends the signs of life that fall due before its end.
pub(super) async fn while_keeping_alive<T>(
    transactions: &mut [AttemptTransaction],
    statement: impl Future<Output = T>,
) -> T {
    let mut statement = pin!(statement);

    while let Some(due) = transactions.iter().filter_map(next_sign_due).min() {
        let left = due.saturating_duration_since(monotonic());
        if !left.is_zero()
            && let Ok(answer) = tokio::time::timeout(left, &mut statement).await
        {
            return answer;
        }
        keep_all_alive(transactions).await;
    }
    statement.await
}

fn next_sign_due(transaction: &AttemptTransaction) -> Option<Monotonic> {
    let interval = transaction.database.settings().idle_timeout / SIGNS_PER_IDLE_TIMEOUT;
    Some(transaction.silent_since()? + interval)
}

async fn keep_all_alive(transactions: &mut [AttemptTransaction]) {
    for transaction in transactions {
        transaction.keep_alive().await;
    }
}
