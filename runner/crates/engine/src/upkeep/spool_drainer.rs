//! Sends the jobs that wait in the spool of this machine to the store, while that is available.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_client::{Client, DrainError, Spool, SpoolError};
use hourhand_core::clock::monotonic;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::StoreError;
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::sync::watch;

use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::shutdown::ShutdownSignal;

/// Longest interval between checks of the spool directory. It is also checked after each heartbeat reply, which shows that the
/// store is available. Without a spool file, that check is the whole cost.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long one drain lasts before the settings are checked again.
const DRAIN_FOR: Duration = Duration::from_secs(1);

pub(crate) struct SpoolDrainer {
    store_handle: Arc<StoreHandle>,
    heartbeat: Arc<HeartbeatSender>,
    shutdown: Arc<ShutdownSignal>,
    monitored: LoopProgressReporter,
    /// Whether the spool may have jobs that the store can still accept.
    may_have_jobs: Arc<AtomicBool>,
    /// Why the spool cannot be used, as it was logged last.
    logged_spool_error: Option<SpoolError>,
    /// Why the store refuses some of its jobs, as it was logged last.
    logged_refusal: Option<StoreError>,
}

impl SpoolDrainer {
    pub(crate) fn new(
        store_handle: Arc<StoreHandle>,
        heartbeat: Arc<HeartbeatSender>,
        shutdown: Arc<ShutdownSignal>,
        may_have_jobs: Arc<AtomicBool>,
        monitored: LoopProgressReporter,
    ) -> Self {
        Self {
            store_handle,
            heartbeat,
            shutdown,
            monitored,
            may_have_jobs,
            logged_spool_error: None,
            logged_refusal: None,
        }
    }

    /// Drains the configured spool until shutdown is complete.
    pub(crate) async fn run(mut self, mut configured: watch::Receiver<Option<Spool>>) {
        let client = Client::new(Arc::clone(&self.store_handle.store));
        while !self.shutdown.is_finished() {
            self.monitored.step();
            let spool = configured.borrow_and_update().clone().filter(Spool::exists);
            let has_spool = spool.is_some();
            client.set_spool(spool);

            if has_spool && self.drain(&client).await {
                continue;
            }
            if !has_spool {
                self.may_have_jobs.store(false, SeqCst);
                self.logged_spool_error = None;
                RunnerProblemKind::Spool.end_all();
                self.store_handle.health.record_success("drain");
            }

            let changed = async {
                // Without a sender there are no changes.
                if configured.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                () = changed => {}
                () = self.heartbeat.next_reply() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Sends spooled jobs for up to `DRAIN_FOR`. True if more can be sent at once.
    async fn drain(&mut self, client: &Client) -> bool {
        let deadline = monotonic() + DRAIN_FOR;
        let (drained, refused) = match client.drain_with_refusal(Some(deadline), false).await {
            Ok(drained) => drained,
            Err(error) => {
                self.report_failure(error);
                return false;
            }
        };
        self.may_have_jobs.store(drained.left, SeqCst);
        self.store_handle
            .metrics
            .record_rejected_spooled_jobs(drained.set_aside);

        if let Some(error) = &refused
            && self.logged_refusal != refused
        {
            tracing::warn!(
                %error,
                "the store refuses some jobs from the spool for now: they wait there, and the others are sent"
            );
        }
        RunnerProblemKind::Spool.set("sending", refused.as_ref());
        self.logged_spool_error = None;
        self.logged_refusal = refused;
        self.store_handle.health.record_success("drain");

        if drained.sent > 0 {
            tracing::info!(jobs = drained.sent, "enqueued jobs from the spool");
        }
        if let Some(spool) = client.spool()
            && !drained.left
        {
            self.report_quarantined(spool).await;
        }
        drained.left
    }

    fn report_failure(&mut self, error: DrainError) {
        let needs_operator = match &error {
            DrainError::Store(error) => !error.is_passing(),
            DrainError::Spool(_) => true,
            DrainError::Busy => false,
        };
        self.may_have_jobs.store(!needs_operator, SeqCst);

        match error {
            DrainError::Store(error) => self.store_handle.health.record_failure("drain", &error),
            DrainError::Spool(error) if self.logged_spool_error.as_ref() != Some(&error) => {
                tracing::warn!(%error, "cannot drain the spool, retrying");
                RunnerProblemKind::Spool.begin("sending", &error);
                self.logged_spool_error = Some(error);
            }
            DrainError::Busy | DrainError::Spool(_) => {}
        }
    }

    /// Jobs that the store has refused for good stay in the spool until an operator deletes them.
    async fn report_quarantined(&self, spool: Spool) {
        let store = self.store_handle.store.describe();
        let Ok(Ok(rest)) = tokio::task::spawn_blocking(move || spool.rest(&store)).await else {
            return;
        };

        let quarantined = (rest.aside > 0).then_some(rest.aside);
        RunnerProblemKind::Spool.set("jobs that the store has refused", quarantined);
    }
}
