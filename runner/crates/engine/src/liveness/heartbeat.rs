//! Sends heartbeats, which show that this session is alive, and passes their replies on to the
//! runner's parts. An idle runner sends one every second.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_config::RunnerSettings;
use hourhand_core::clock::monotonic;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::peer_reports::{self, with_runnable_kinds};
use hourhand_fleet::report::RunnerReport;
use hourhand_fleet::reporter::RunnerRoleElection;
use hourhand_store::records::own::{self, OutboxWaitSettingsKey};
use hourhand_store::work::continuity::StoreWatermark;
use hourhand_store::work::heartbeats_of_0_3::LegacyHeartbeatAdapter;
use hourhand_store::{FleetDowntime, HeartbeatReply, RunnerInfo, SessionId, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;
use serde_json::value::RawValue;
use tokio::sync::{Notify, watch};

use super::loss_recorder::DataLossRecorder;
use super::loss_recovery::DataLossRecovery;
use super::session::RunnerSession;
use super::store_handle::StoreHandle;
use crate::claim::fleet_share::FleetShareLimiter;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::retention_policy::RetentionPolicy;
use crate::shared::shutdown::ShutdownSignal;

/// The data about schedules in the last heartbeat reply. Times are on the store's clock, in
/// milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScheduleTimesFromHeartbeat {
    pub(crate) now_ms: u64,
    /// When the next schedule needs an update.
    pub(crate) wake_ms: Option<u64>,
    /// The last period in which no runner was alive.
    pub(crate) downtime: Option<FleetDowntime>,
}

pub(crate) struct HeartbeatSender {
    /// The fixed part of the runner's report about itself.
    pub(crate) static_info: RunnerInfo,
    store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    in_flight: Arc<InFlightJobs>,
    pub(crate) lane_watcher: Arc<DueLaneWatcher>,
    shutdown: Arc<ShutdownSignal>,
    election: Arc<RunnerRoleElection>,
    pub(crate) share: Arc<FleetShareLimiter>,
    pub(crate) loss_recovery: DataLossRecovery,
    pub(crate) loss_recorder: Arc<DataLossRecorder>,
    older_peers: LegacyHeartbeatAdapter,
    /// The store's identity. A store that has lost its identity gets a new one.
    store_identity: watch::Sender<String>,
    /// Allows one heartbeat at a time, because a reply is compared with the state from before its call.
    sending: tokio::sync::Mutex<()>,
    schedules: watch::Sender<ScheduleTimesFromHeartbeat>,
    canaries_version: watch::Sender<u64>,
    requests: Notify,
    answered: Notify,
    /// On the store's clock, in milliseconds since 1970; 0 until the store has answered.
    started_ms: AtomicU64,
}

/// The runner's parts that heartbeats report on, or pass their replies to.
pub(crate) struct HeartbeatDependencies {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) session: Arc<RunnerSession>,
    pub(crate) in_flight: Arc<InFlightJobs>,
    pub(crate) lane_watcher: Arc<DueLaneWatcher>,
    pub(crate) shutdown: Arc<ShutdownSignal>,
    pub(crate) election: Arc<RunnerRoleElection>,
}

impl HeartbeatSender {
    pub(crate) fn new(
        settings: &RunnerSettings,
        store_identity: String,
        parts: HeartbeatDependencies,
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
            queues: settings.queues.iter().flatten().cloned().collect(),
            broken: Vec::new(),
            candidates: Vec::new(),
            reports: None,
            share: (settings.share < 100).then_some(settings.share),
            loading: true,
        };

        Self {
            static_info,
            store_handle: parts.store_handle,
            session: parts.session,
            in_flight: parts.in_flight,
            lane_watcher: parts.lane_watcher,
            shutdown: parts.shutdown,
            election: parts.election,
            share: Arc::new(FleetShareLimiter::new(settings.share)),
            loss_recovery: DataLossRecovery::new(RetentionPolicy::new(settings)),
            loss_recorder: Arc::default(),
            older_peers: LegacyHeartbeatAdapter::default(),
            store_identity: watch::Sender::new(store_identity),
            sending: tokio::sync::Mutex::default(),
            schedules: watch::Sender::default(),
            canaries_version: watch::Sender::default(),
            requests: Notify::new(),
            answered: Notify::new(),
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

        let store = &*self.store_handle.store;
        let outbox_gate = &self.store_handle.outbox_gate;
        let session = &self.session.id;
        outbox_gate.load_tables_once(store).await?;

        let watermark = self.loss_recovery.watermark();
        let lanes = self.lane_watcher.lanes().next_lanes_for_heartbeat();
        let sent_at = monotonic();
        let (mut info, report) = self.build_report();
        self.older_peers.adapt(&mut info, &report);

        let exchanged = store
            .exchange_reports(session, (&info, Some(&*report)), watermark.beat, &lanes)
            .await;
        let (mut reply, reports) = exchanged.inspect_err(|_| outbox_gate.on_store_failure())?;

        let round_trip = monotonic().duration_since(sent_at);
        self.store_handle.metrics.record_heartbeat(round_trip);
        self.store_handle.sync_clock(reply.now_us, sent_at);
        let store_now_ms = reply.now_us / 1_000;

        // Update each part's view of the other runners.
        self.election.elect(session, &reply.sessions, store_now_ms);
        let peers = peer_reports::parse(&reports);
        let fleet = with_runnable_kinds(&reply.sessions, &peers);
        self.share
            .update_shared_kinds(session, &info, &fleet, store_now_ms);
        let step_support = &self.lane_watcher.served.step_support;
        step_support.on_heartbeat_reply(session, &reply, &reports, &self.lane_watcher);
        self.answered.notify_waiters();

        let live_sessions = reply
            .sessions
            .iter()
            .filter(|peer| is_live(peer, store_now_ms));
        self.older_peers.note(live_sessions, &reports);
        let signals = self.store_handle.store.clone();
        self.lane_watcher.lanes().stagger.update_fleet(
            signals,
            session,
            &info,
            &fleet,
            store_now_ms,
        );

        self.notify_subscribers(&reply, store_now_ms);
        // Only the first reply sets the start time.
        let _ = self
            .started_ms
            .compare_exchange(0, store_now_ms, SeqCst, SeqCst);

        self.restore_if_data_lost(watermark, &mut reply, monitored)
            .await?;
        self.loss_recorder.advance_checkpoint(&reply);

        for database in outbox_gate.on_heartbeat_reply(&reply, &peers) {
            // The setting may have been removed. A drainer writes the record again.
            drop(own::delete(store, OutboxWaitSettingsKey(&database)).await);
        }

        // This wakes the claimer, also for the jobs that were held.
        self.lane_watcher.on_heartbeat_reply(&lanes, &reply);
        Ok(reply)
    }

    /// Passes a reply on to the loops for schedules and canaries.
    fn notify_subscribers(&self, reply: &HeartbeatReply, store_now_ms: u64) {
        // A period that ends in the future is from before the store's clock was set back.
        let downtime = reply.away.filter(|away| away.to_ms <= store_now_ms);
        self.schedules.send_replace(ScheduleTimesFromHeartbeat {
            now_ms: store_now_ms,
            wake_ms: reply.schedules_ms,
            downtime,
        });

        send_if_changed(&self.canaries_version, reply.canaries);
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

        self.store_handle.outbox_gate.on_store_failure();
        if !was_restoring {
            self.loss_recorder
                .record_loss(self.store_handle.store.clone(), evidence);
        }
        let identity = self
            .loss_recovery
            .restore(
                &*self.store_handle.store,
                &self.in_flight,
                evidence,
                monitored,
            )
            .await?;

        // An emptied store had no identity at the heartbeat.
        reply.identity.clone_from(&identity);
        send_if_changed(&self.store_identity, identity);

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
            () = self.lane_watcher.served.release_changed() => {}
            () = self.lane_watcher.served.obstacles.new_limit.notified() => {}
        }
    }

    /// Subscribes to the data about schedules, which each reply updates.
    pub(crate) fn subscribe_schedules(&self) -> watch::Receiver<ScheduleTimesFromHeartbeat> {
        self.schedules.subscribe()
    }

    /// Subscribes to the version of the canary record.
    pub(crate) fn subscribe_canaries(&self) -> watch::Receiver<u64> {
        self.canaries_version.subscribe()
    }

    /// The last period without any runner, from a reply at or after `store_ms`. Sends a heartbeat
    /// if the last reply is older.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub(crate) async fn last_downtime_as_of(
        &self,
        store_ms: u64,
    ) -> Result<Option<FleetDowntime>, StoreError> {
        let last_reply = *self.schedules.borrow();
        if last_reply.now_ms >= store_ms {
            return Ok(last_reply.downtime);
        }

        self.send(None).await?;
        Ok(self.schedules.borrow().downtime)
    }

    /// The id of this runner's session.
    pub(crate) fn session_id(&self) -> &SessionId {
        &self.session.id
    }

    /// Subscribes to the store's identity.
    pub(crate) fn subscribe_store_identity(&self) -> watch::Receiver<String> {
        self.store_identity.subscribe()
    }

    /// Waits for the next heartbeat reply.
    pub(crate) async fn next_reply(&self) {
        self.answered.notified().await;
    }

    /// What the next heartbeat sends: the runner's state, and its detailed report as JSON.
    fn build_report(&self) -> (RunnerInfo, Box<RawValue>) {
        let counts = self.in_flight.counts();
        let served = &self.lane_watcher.served;
        // Read before the handlers' report: once `loading` is false, `kinds` must be complete.
        let loading = !served.registry.is_startup_complete();

        served.obstacles.update_running_and_limits(
            |kind| self.in_flight.active_count(kind),
            |kind| Some(served.handler(kind)?.fleet.limits.kind),
        );

        let handlers = served.handler_report();
        let now_ms = self.store_handle.now_ms().unwrap_or(0);
        let report = RunnerReport {
            obstacles: served.obstacles.report(monotonic()),
            databases: served.database_waits(),
            origins: served
                .origins
                .waits(&served.registry.snapshot(), monotonic()),
            outboxes: self.store_handle.metrics.outboxes.reports(),
            holds: self.store_handle.outbox_gate.report(),
            troubles: hourhand_core::troubles::current(),
            work: Some(
                self.store_handle
                    .run_counts
                    .recent_work(now_ms / 60_000, self.in_flight.slots_by_kind(now_ms)),
            ),
            ..handlers.report.clone()
        };
        let (kinds, report) = report.into_heartbeat();

        let info = RunnerInfo {
            started_ms: self.started_ms.load(SeqCst),
            running: counts.running as u32,
            held: counts.prefetched as u32,
            loading,
            kinds,
            stopping: self.shutdown.has_begun(),
            broken: handlers.broken.clone(),
            candidates: served.candidates(),
            reports: self.election.has_webhook(),
            ..self.static_info.clone()
        };
        (info, report)
    }
}

/// Sets the value, and wakes the subscribers only if it has changed.
fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let has_changed = *current != value;
        *current = value;
        has_changed
    });
}
