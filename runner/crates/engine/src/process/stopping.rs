//! Shuts a runner down gracefully: stops claiming, lets jobs finish during the grace period, releases the rest, and ends the session.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hourhand_core::clock::monotonic;
use hourhand_sandbox::AttemptStopReason;
use hourhand_store::StoreError;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;

use crate::RunnerExit;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::run::executor::JobExecutor;
use crate::settle::dead_letters::ThrottledDeadLetterLogger;
use crate::shared::attempt_counts::roll_up_attempt_counts;
use crate::shared::shutdown::ShutdownSignal;
use crate::upkeep::leases;
use crate::upkeep::session_lock::SessionFileLock;

/// How often the runner checks whether jobs are still in flight.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Extra time after the grace period for stopped guests to end and for their outcomes to be written.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the last report of counts may take, and the last checkpoint.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a runner that stops folds the counts, at most.
const LAST_FOLDS_MAX: usize = 3;
/// How long a second signal leaves for releasing jobs.
const FORCED_STOP_TIMEOUT: Duration = Duration::from_millis(500);
/// Signals this soon after the begin of a stop are the same request: `timeout` signals its child, and then the whole group.
const DUPLICATE_SIGNAL_WINDOW: Duration = Duration::from_secs(1);

pub(crate) struct GracefulShutdown {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) heartbeat: Arc<HeartbeatSender>,
    pub(crate) session_lock: Arc<SessionFileLock>,
    pub(crate) executor: Arc<JobExecutor>,
    pub(crate) dead_letters: Arc<ThrottledDeadLetterLogger>,
    pub(crate) shutdown: Arc<ShutdownSignal>,
    /// How long running jobs may go on.
    pub(crate) grace: Duration,
}

impl GracefulShutdown {
    /// Ends the runner once `outcome_writer` has written every outcome, or the time is up. A second
    /// signal cuts the wait short.
    pub(crate) async fn stop(
        self,
        outcome_writer: JoinHandle<()>,
        signals: &mut StopSignalListener,
    ) -> RunnerExit {
        let exit = self.drain_and_end_session(outcome_writer, signals).await;
        self.dead_letters.log_last();

        match exit {
            RunnerExit::Clean => self.session_lock.remove(),
            RunnerExit::Unsettled => self.session_lock.leave_for_recovery(),
        }
        exit
    }

    async fn drain_and_end_session(
        &self,
        outcome_writer: JoinHandle<()>,
        signals: &mut StopSignalListener,
    ) -> RunnerExit {
        self.shutdown.begin();
        self.executor.release_prefetched(|_| true);
        let running = self.executor.in_flight.counts().running;
        tracing::info!(
            running,
            grace_ms = self.grace.as_millis() as u64,
            "the runner stops"
        );

        let timeout = tokio::select! {
            () = self.finish_jobs(&outcome_writer) => SETTLE_TIMEOUT,
            () = signals.wait_for_second() => {
                tracing::warn!("second stop signal: ending now");
                self.release_running();
                let _ = tokio::time::timeout(FORCED_STOP_TIMEOUT, self.wait_until_drained()).await;
                FORCED_STOP_TIMEOUT
            }
        };

        let is_drained = self.is_drained();
        self.shutdown.finish();
        self.executor.close();
        if !is_drained {
            let left = self.executor.in_flight.counts();
            tracing::warn!(
                running = left.running,
                unsettled = left.unsettled,
                "jobs are left to recovery"
            );
            return RunnerExit::Unsettled;
        }

        if !outcome_writer.is_finished() {
            let _ = tokio::time::timeout(timeout, outcome_writer).await;
        }
        self.end_session(timeout).await
    }

    /// Waits for the running jobs, and releases those that outlast the grace.
    async fn finish_jobs(&self, outcome_writer: &JoinHandle<()>) {
        let began = monotonic();
        let mut has_released = false;

        loop {
            self.executor.release_prefetched(|_| true);
            if self.is_drained() || outcome_writer.is_finished() {
                return;
            }

            let waited = monotonic().duration_since(began);
            if waited >= self.grace && !has_released {
                has_released = true;
                self.release_running();
            }
            if waited >= self.grace + SETTLE_TIMEOUT {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks every guest to end now. The attempt counts only if it has sent a request.
    fn release_running(&self) {
        self.executor.in_flight.stop_all(AttemptStopReason::Release);
    }

    /// Whether no job is in flight and no claim is in progress.
    fn is_drained(&self) -> bool {
        !self.executor.session.is_claiming() && self.executor.in_flight.is_empty()
    }

    async fn wait_until_drained(&self) {
        while !self.is_drained() {
            self.executor.release_prefetched(|_| true);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Releases the leases of lost claims, reports the last counts, and ends the session.
    async fn end_session(&self, timeout: Duration) -> RunnerExit {
        let session = &self.executor.session;
        if session.has_unaudited_claims() {
            let released = tokio::time::timeout(timeout, self.release_leases()).await;
            if !matches!(released, Ok(Ok(()))) {
                tracing::warn!(
                    "cannot find out whether the store holds leases of this runner: their jobs are left to recovery"
                );
                return RunnerExit::Unsettled;
            }
        }

        if !self.store_handle.health.is_failing() {
            let report = self
                .store_handle
                .run_counts
                .report(&*self.store_handle.store, &session.id);
            let _ = tokio::time::timeout(LAST_REPORT_TIMEOUT, report).await;
            let _ =
                tokio::time::timeout(LAST_REPORT_TIMEOUT, self.heartbeat.save_checkpoint()).await;
        }

        let ended =
            tokio::time::timeout(timeout, self.store_handle.store.end_session(&session.id)).await;
        let error = match ended {
            Ok(Ok(())) => {
                let _ = tokio::time::timeout(timeout, self.fold_last_runs()).await;
                return RunnerExit::Clean;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_owned(),
        };
        tracing::warn!(
            error,
            "cannot end the session: it stays listed until its lease is over"
        );
        RunnerExit::Clean
    }

    /// Folds the per-minute run counts now, because they may expire before the next runner starts.
    /// A write may replace the newer one of a runner that stops at the same time, so another fold
    /// checks it.
    async fn fold_last_runs(&self) {
        for _ in 0..LAST_FOLDS_MAX {
            if !roll_up_attempt_counts(&self.store_handle).await {
                return;
            }
        }
    }

    /// Releases every lease of this session, which has no jobs in flight any more.
    async fn release_leases(&self) -> Result<(), StoreError> {
        let leases = leases::list_all(&*self.store_handle.store).await?;
        let own = leases
            .iter()
            .filter(|listed| listed.lease.session == self.executor.session.id);
        leases::release_orphaned(
            &*self.store_handle.store,
            &self.executor.retention,
            own,
            || {},
        )
        .await
    }
}

/// SIGTERM and SIGINT.
pub(crate) struct StopSignalListener {
    terminate: Signal,
    interrupt: Signal,
    received: bool,
}

impl StopSignalListener {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen to signals");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            received: false,
        })
    }

    /// Resolves at the first stop signal, or at once if one has already arrived.
    pub(crate) async fn wait_for_first(&mut self) {
        if !self.received {
            self.wait_for_next().await;
            self.received = true;
        }
    }

    /// Resolves at a signal that comes too late to be a duplicate of the first one.
    async fn wait_for_second(&mut self) {
        let ignore_duplicates = async {
            loop {
                self.wait_for_next().await;
            }
        };
        let _: Result<(), _> =
            tokio::time::timeout(DUPLICATE_SIGNAL_WINDOW, ignore_duplicates).await;
        self.wait_for_next().await;
    }

    async fn wait_for_next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
