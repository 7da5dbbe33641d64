//! Runs the jobs that may have crashed a receiver one at a time, so that the next crash costs an
//! attempt only for the job that causes it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// How long a job keeps other suspected jobs from being sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WebhookCrashIsolationPeriod {
    /// One restart can fail many jobs at once, so this only lets a quick job end.
    Short,
    /// For a job that has already lost an attempt in this way.
    Long,
}

const SHORT: Duration = Duration::from_millis(250);
const LONG: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub(crate) struct WebhookCrashIsolationLocks {
    short: Arc<Mutex<()>>,
    long: Arc<Mutex<()>>,
}

/// Holds a lock until its period is over, or until this guard is dropped.
pub(crate) type WebhookCrashIsolationGuard = JoinSet<()>;

impl WebhookCrashIsolationLocks {
    /// `None` if another job has the long lock: a claimed job that waited for it would hold up
    /// healthy jobs.
    pub(crate) async fn acquire(
        self,
        period: WebhookCrashIsolationPeriod,
    ) -> Option<WebhookCrashIsolationGuard> {
        let (guard, duration) = match period {
            WebhookCrashIsolationPeriod::Short => (self.short.lock_owned().await, SHORT),
            WebhookCrashIsolationPeriod::Long => (self.long.try_lock_owned().ok()?, LONG),
        };

        let mut unlock_task = JoinSet::new();
        unlock_task.spawn(async move {
            tokio::time::sleep(duration).await;
            drop(guard);
        });
        Some(unlock_task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_short_lock_expires_and_the_long_lock_is_not_waited_for() {
        let locks = WebhookCrashIsolationLocks::default();
        let _long = locks
            .clone()
            .acquire(WebhookCrashIsolationPeriod::Long)
            .await
            .unwrap();
        let _short = locks
            .clone()
            .acquire(WebhookCrashIsolationPeriod::Short)
            .await
            .unwrap();

        assert!(
            locks
                .clone()
                .acquire(WebhookCrashIsolationPeriod::Short)
                .await
                .is_some()
        );
        assert!(
            locks
                .acquire(WebhookCrashIsolationPeriod::Long)
                .await
                .is_none()
        );
    }
}
