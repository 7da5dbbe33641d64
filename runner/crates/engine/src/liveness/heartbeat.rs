//! Sends heartbeats, which show that this session is alive, and passes their replies on to the
//! listeners. An idle runner sends one every second.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_config::RunnerSettings;
use hourhand_core::clock::monotonic;
use hourhand_fleet::peer_reports::{self, with_runnable_kinds};
use hourhand_fleet::report::RunnerReport;
use hourhand_store::work::continuity::StoreWatermark;
use hourhand_store::{ClaimedJob, HeartbeatReply, RunnerInfo, SessionId, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;
use serde_json::value::RawValue;
use tokio::sync::{Notify, watch};

use super::heartbeat_listener::{AnsweredHeartbeat, HeartbeatListener, OutgoingHeartbeat};
use super::loss_recorder::DataLossRecorder;
use super::loss_recovery::{DataLossRecovery, JobRestoreMode};
use super::session::RunnerSession;
use super::store_handle::StoreHandle;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::send_if_changed;
use crate::shared::shutdown::ShutdownSignal;

#[cfg(test)]
mod tests;

pub(crate) struct HeartbeatSender {
    /// The fixed part of the runner's report about itself.
    static_info: RunnerInfo,
    store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    in_flight: Arc<InFlightJobs>,
    lane_watcher: Arc<DueLaneWatcher>,
    shutdown: Arc<ShutdownSignal>,
    listeners: Vec<Arc<dyn HeartbeatListener>>,
    pub(crate) loss_recovery: DataLossRecovery,
    pub(crate) loss_recorder: Arc<DataLossRecorder>,
    /// Allows one heartbeat at a time, because a reply is compared with the state from before its call.
    sending: tokio::sync::Mutex<()>,
    requests: Notify,
    replies: watch::Sender<()>,
    /// On the store's clock, in milliseconds since 1970; 0 until the store has answered.
    started_ms: AtomicU64,
}

impl HeartbeatSender {
    pub(crate) fn new(
        settings: &RunnerSettings,
        runner: &SharedRunnerState,
        listeners: Vec<Arc<dyn HeartbeatListener>>,
    ) -> Self {
        let static_info = RunnerInfo {
            name: settings.name.clone(),
            host: settings.host.clone(),
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_ms: 0,
            concurrency: settings.concurrency,
            running: 0,
            held: 0,
            kinds: Vec::new(),
            stopping: false,
            restartable_tokens: Vec::new(),
            queues: settings.queues.iter().flatten().cloned().collect(),
            broken: Vec::new(),
            reports: None,
            share: (settings.share < 100).then_some(settings.share),
            loading: true,
        };

        Self {
            static_info,
            store_handle: runner.store_handle.clone(),
            session: runner.session.clone(),
            in_flight: runner.in_flight.clone(),
            lane_watcher: runner.lane_watcher.clone(),
            shutdown: runner.shutdown.clone(),
            listeners,
            loss_recovery: DataLossRecovery::new(runner.served.retention.clone()),
            loss_recorder: Arc::default(),
            sending: tokio::sync::Mutex::default(),
            requests: Notify::new(),
            replies: watch::Sender::default(),
            started_ms: AtomicU64::new(0),
        }
    }

    /// Sends a heartbeat. If the reply shows that the store has lost data, restores the jobs in
    /// flight before returning.
    ///
    /// `monitored` is the calling loop.
    ///
    /// # Errors
    /// The store's error, from the heartbeat or from restoring a job. The next heartbeat retries the restore.
    pub(crate) async fn send(
        &self,
        monitored: Option<&LoopProgressReporter>,
    ) -> Result<HeartbeatReply, StoreError> {
        // The previous heartbeat may be restoring jobs, which takes many calls.
        let idle = monitored.map(LoopProgressReporter::idle);
        let _send_guard = self.sending.lock().await;
        drop(idle);

        for listener in &self.listeners {
            listener.before_send(&self.store_handle).await?;
        }

        let watermark = self.loss_recovery.watermark();
        let lanes = self.lane_watcher.lanes().next_lanes_for_heartbeat();
        let sent_at = monotonic();
        let (info, report) = self.build_report();

        let store = &self.store_handle.store;
        let session = &self.session.id;
        let exchanged = store
            .heartbeat(session, &info, Some(&*report), watermark.beat, &lanes)
            .await;
        let mut reply = exchanged.inspect_err(|_| self.publish_store_failure())?;

        let round_trip = monotonic().duration_since(sent_at);
        self.store_handle.metrics.record_heartbeat(round_trip);
        self.store_handle.sync_clock(reply.now_us, sent_at);

        let peers = peer_reports::parse(&reply.reports);
        self.publish_reply(&AnsweredHeartbeat {
            session,
            info: &info,
            reply: &reply,
            peers: &peers,
            fleet: &with_runnable_kinds(&reply.sessions, &peers),
            now_ms: reply.now_us / 1_000,
            lane_watcher: &self.lane_watcher,
        });

        self.restore_if_data_lost(watermark, &mut reply, monitored)
            .await?;
        self.loss_recorder.advance_checkpoint(&reply);
        for listener in &self.listeners {
            listener
                .on_store_confirmed(&self.store_handle, &reply, &peers)
                .await;
        }

        // This wakes the claimer. It comes last, because a listener may have unblocked a kind.
        self.lane_watcher.on_heartbeat_reply(&lanes, &reply);
        Ok(reply)
    }

    /// Updates each part's view of the other runners.
    fn publish_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        let AnsweredHeartbeat {
            session,
            info,
            fleet,
            now_ms,
            ..
        } = *heartbeat;

        // Only the first reply sets the start time.
        let _ = self.started_ms.compare_exchange(0, now_ms, SeqCst, SeqCst);

        let signals = self.store_handle.store.clone();
        self.lane_watcher
            .lanes()
            .stagger
            .update_fleet(signals, session, info, fleet, now_ms);

        for listener in &self.listeners {
            listener.on_reply(heartbeat);
        }
        self.replies.send_replace(());
    }

    fn publish_store_failure(&self) {
        for listener in &self.listeners {
            listener.on_store_failure();
        }
    }

    fn restore_mode(&self, job: &ClaimedJob) -> JobRestoreMode {
        let mut listeners = self.listeners.iter();
        let special_mode = listeners.find_map(|listener| listener.restore_mode(job));
        special_mode.unwrap_or(JobRestoreMode::Continue)
    }

    /// Compares a reply with the `watermark` from before its heartbeat. If the store has lost data,
    /// records the loss and restores the jobs in flight.
    async fn restore_if_data_lost(
        &self,
        watermark: StoreWatermark,
        reply: &mut HeartbeatReply,
        monitored: Option<&LoopProgressReporter>,
    ) -> Result<(), StoreError> {
        let was_restoring = self.loss_recovery.is_restore_pending();
        if let Some(evidence) = self.loss_recorder.loss_before_start(reply) {
            self.loss_recovery.record_earlier_loss(evidence);
        }

        let on_declared_lost = || {
            self.session.distrust_claims();
            let has_jobs = !self.in_flight.is_empty();
            self.session.contact.set_declared_lost(has_jobs);
        };
        let Some(evidence) = self
            .loss_recovery
            .detect_loss(watermark, reply, on_declared_lost)
        else {
            return Ok(());
        };

        self.publish_store_failure();
        if !was_restoring {
            self.loss_recorder
                .record_loss(self.store_handle.store.clone(), evidence);
        }
        let identity = self
            .loss_recovery
            .restore(
                &*self.store_handle.store,
                &self.in_flight,
                &|job| self.restore_mode(job),
                evidence,
                monitored,
            )
            .await?;

        // An emptied store had no identity at the heartbeat.
        reply.identity.clone_from(&identity);
        send_if_changed(&self.store_handle.identity, identity);

        // The store may have lost lanes, and gained new ones.
        self.lane_watcher.recheck_all_lanes();
        Ok(())
    }

    /// Saves a checkpoint that covers all that the store has now, if this runner keeps one.
    pub(crate) async fn save_checkpoint(&self) {
        if self.loss_recorder.has_file() && self.send(None).await.is_ok() {
            self.loss_recorder.save().await;
        }
    }

    /// Requests a heartbeat now: an operator has recalled a job, or there is something new to report.
    pub(crate) fn request(&self) {
        self.requests.notify_one();
    }

    /// Resolves when a heartbeat is requested.
    pub(crate) async fn requested(&self) {
        tokio::select! {
            () = self.requests.notified() => {}
            () = self.lane_watcher.served.report_changed() => {}
        }
    }

    /// The id of this runner's session.
    pub(crate) fn session_id(&self) -> &SessionId {
        &self.session.id
    }

    /// Subscribes to a signal at each reply.
    pub(crate) fn subscribe_replies(&self) -> watch::Receiver<()> {
        self.replies.subscribe()
    }

    /// Waits for the next heartbeat reply.
    pub(crate) async fn next_reply(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.subscribe_replies().changed().await;
    }

    /// What the next heartbeat sends: the runner's state, and its detailed report as JSON.
    fn build_report(&self) -> (RunnerInfo, Box<RawValue>) {
        let counts = self.in_flight.counts();
        let served = &self.lane_watcher.served;
        // Read before the handlers' report: once `loading` is false, `kinds` must be complete.
        let loading = !served.registry.is_startup_complete();
        let handlers = served.handler_report();

        let now_ms = self.store_handle.now_ms().unwrap_or(0);
        let slots = self.in_flight.slots_by_kind(now_ms);
        let work = self
            .store_handle
            .run_counts
            .recent_work(now_ms / 60_000, slots);

        let is_stopping = self.shutdown.has_begun();
        let mut restartable_tokens = Vec::new();
        if is_stopping {
            let running = self.in_flight.running_jobs();
            let restartable = running.iter().filter(|job| job.sent.is_safe_to_restart());
            restartable_tokens.extend(restartable.map(|job| job.token()));
        }

        let mut heartbeat = OutgoingHeartbeat {
            info: RunnerInfo {
                started_ms: self.started_ms.load(SeqCst),
                running: counts.running as u32,
                held: counts.prefetched as u32,
                loading,
                stopping: is_stopping,
                restartable_tokens,
                broken: handlers.broken.clone(),
                ..self.static_info.clone()
            },
            report: RunnerReport {
                databases: served.database_waits(),
                troubles: hourhand_core::troubles::current(),
                work,
                ..handlers.report.clone()
            },
            store_handle: &self.store_handle,
            served,
            in_flight: &self.in_flight,
        };
        for listener in &self.listeners {
            listener.add_to_report(&mut heartbeat);
        }

        let (kinds, report) = heartbeat.report.into_heartbeat();
        let info = RunnerInfo {
            kinds,
            ..heartbeat.info
        };
        (info, report)
    }
}
