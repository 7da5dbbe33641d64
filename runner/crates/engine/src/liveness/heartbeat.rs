//! Sends heartbeats, which show that this session is alive, and passes their replies on to the runner's parts. An idle runner
//! sends one every second.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_config::RunSettings;
use hourhand_core::clock::monotonic;
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::peer_reports::{self, with_runnable_kinds};
use hourhand_fleet::report::Report;
use hourhand_fleet::reporter::Reporter;
use hourhand_store::records::own::{self, OutboxTerms};
use hourhand_store::work::heartbeats_of_0_3::OlderPeers;
use hourhand_store::{Away, Pulse, RunnerInfo, SessionId, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;
use serde_json::value::RawValue;
use tokio::sync::{Notify, watch};

use super::data_loss::LossRecorder;
use super::rollback::RollbackGuard;
use super::session::Session;
use super::store_link::StoreLink;
use crate::claim::fleet_share::FleetShare;
use crate::shared::in_flight::InFlight;
use crate::shared::next_due::NextDue;
use crate::shared::shutdown::Shutdown;

/// The data about schedules in the last heartbeat reply. Times are on the store's clock, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SchedulesSeen {
    pub(crate) now_ms: u64,
    /// When the next schedule needs an update.
    pub(crate) wake_ms: Option<u64>,
    /// The last period in which no runner was alive.
    pub(crate) away: Option<Away>,
}

pub(crate) struct Heartbeat {
    /// The fixed part of the runner's report about itself.
    pub(crate) about: RunnerInfo,
    link: Arc<StoreLink>,
    session: Arc<Session>,
    in_flight: Arc<InFlight>,
    pub(crate) next_due: Arc<NextDue>,
    shutdown: Arc<Shutdown>,
    reporter: Arc<Reporter>,
    pub(crate) share: Arc<FleetShare>,
    pub(crate) rollback: RollbackGuard,
    pub(crate) losses: Arc<LossRecorder>,
    older_peers: OlderPeers,
    /// The store's identity. A store that has lost its identity gets a new one.
    store_name: watch::Sender<String>,
    /// Allows one heartbeat at a time, because a reply is compared with the state from before its call.
    sending: tokio::sync::Mutex<()>,
    schedules: watch::Sender<SchedulesSeen>,
    /// The version of the canaries.
    canaries: watch::Sender<u64>,
    wanted: Notify,
    answered: Notify,
    /// On the store's clock, in milliseconds since 1970; 0 until the store has answered.
    started_ms: AtomicU64,
}

impl Heartbeat {
    pub(crate) fn new(
        settings: &RunSettings,
        (link, store_name): (Arc<StoreLink>, String),
        session: Arc<Session>,
        in_flight: Arc<InFlight>,
        next_due: Arc<NextDue>,
        shutdown: Arc<Shutdown>,
        reporter: Arc<Reporter>,
    ) -> Self {
        let about = RunnerInfo {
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
            share: Some(settings.share).filter(|share| *share < 100),
            loading: true,
        };
        Self {
            about,
            link,
            session,
            in_flight,
            next_due,
            shutdown,
            reporter,
            share: Arc::new(FleetShare::new(settings.share)),
            rollback: RollbackGuard::default(),
            losses: Arc::default(),
            older_peers: OlderPeers::default(),
            store_name: watch::Sender::new(store_name),
            sending: tokio::sync::Mutex::default(),
            schedules: watch::Sender::default(),
            canaries: watch::Sender::default(),
            wanted: Notify::new(),
            answered: Notify::new(),
            started_ms: AtomicU64::new(0),
        }
    }

    /// Sends a heartbeat. If the reply shows that the store has lost data, restores the jobs in flight before returning.
    ///
    /// `monitored` is the calling loop.
    ///
    /// # Errors
    /// The store's error, from the heartbeat or from restoring a job. The next heartbeat retries the restore.
    pub(crate) async fn send(
        &self,
        monitored: Option<&MonitoredLoop>,
    ) -> Result<Pulse, StoreError> {
        // The previous heartbeat may be restoring jobs, which takes many calls.
        let idle = monitored.map(MonitoredLoop::idle);
        let _one = self.sending.lock().await;
        drop(idle);
        let (store, holds) = (&*self.link.store, &self.link.holds);
        holds.load(store).await?;
        let before = self.rollback.watermark();
        let lanes = self.next_due.lanes().watch_next();
        let asked = monotonic();
        let (mut info, report) = self.info();
        self.older_peers.adapt(&mut info, &report);
        let said = (&info, Some(&*report));
        let reply = store
            .exchange_reports(&self.session.id, said, before.beat, &lanes)
            .await;
        let (mut pulse, reports) = reply.inspect_err(|_| holds.interrupt())?;
        self.link
            .metrics
            .heartbeat(monotonic().duration_since(asked));
        self.link.read_clock(pulse.now_us, asked);
        self.reporter
            .choose(&self.session.id, &pulse.sessions, pulse.now_us / 1_000);
        let peers = peer_reports::parse(&reports);
        let fleet = with_runnable_kinds(&pulse.sessions, &peers);
        self.share
            .look_around((&self.session.id, &info), &fleet, pulse.now_us / 1_000);
        self.next_due
            .served
            .steps
            .beat(&self.session.id, &pulse, &reports, &self.next_due);
        self.answered.notify_waiters();
        let now_ms = pulse.now_us / 1_000;
        self.older_peers.note(
            pulse.sessions.iter().filter(|seen| is_live(seen, now_ms)),
            &reports,
        );
        let about = (&self.session.id, &info);
        self.next_due
            .lanes()
            .turns
            .learn(self.link.store.clone(), about, &fleet, now_ms);
        // A period that ends in the future is from before the store's clock was set back.
        let away = pulse.away.filter(|away| away.to_ms <= now_ms);
        self.schedules.send_replace(SchedulesSeen {
            now_ms,
            wake_ms: pulse.schedules_ms,
            away,
        });
        self.canaries
            .send_if_modified(|known| std::mem::replace(known, pulse.canaries) != pulse.canaries);
        let _ = self
            .started_ms
            .compare_exchange(0, pulse.now_us / 1_000, SeqCst, SeqCst);
        let forgotten = || {
            self.session.distrust_claims();
            self.session
                .contact
                .set_doubtful(!self.in_flight.is_empty());
        };
        let was_restoring = self.rollback.is_pending();
        if let Some(why) = self.losses.loss_before_start(&pulse) {
            self.rollback.note_loss(why);
        }
        if let Some(why) = self.rollback.check(before, &pulse, forgotten) {
            holds.interrupt();
            if !was_restoring {
                self.losses.record(self.link.store.clone(), why);
            }
            let identity = self
                .rollback
                .restore(store, &self.in_flight, why, monitored)
                .await?;
            // An emptied store had no identity at the heartbeat.
            pulse.identity.clone_from(&identity);
            self.store_name.send_if_modified(|known| {
                let is_new = *known != identity;
                *known = identity;
                is_new
            });
            // The store may have lost lanes, and gained new ones.
            self.next_due.look_at_all();
        }
        self.losses.advance(&pulse);
        for database in holds.beat(&pulse, &peers) {
            // The setting may have been removed. A drainer writes the record again.
            drop(own::delete(store, OutboxTerms(&database)).await);
        }
        // This wakes the claimer, also for the jobs that were held.
        self.next_due.watched(&lanes, &pulse);
        Ok(pulse)
    }

    /// Saves a checkpoint that covers all that the store has now, if this runner keeps one.
    pub(crate) async fn save_checkpoint(&self) {
        if self.losses.has_file() && self.send(None).await.is_ok() {
            self.losses.save().await;
        }
    }

    /// Requests a heartbeat now: an operator has recalled a job, or there is something new to report.
    pub(crate) fn request(&self) {
        self.wanted.notify_one();
    }

    /// Resolves when a heartbeat is requested.
    pub(crate) async fn requested(&self) {
        tokio::select! {
            () = self.wanted.notified() => {}
            () = self.next_due.served.release_changed() => {}
            () = self.next_due.served.obstacles.new_limit.notified() => {}
        }
    }

    /// Subscribes to the data about schedules, which each reply updates.
    pub(crate) fn schedules(&self) -> watch::Receiver<SchedulesSeen> {
        self.schedules.subscribe()
    }

    /// Subscribes to the version of the canary record.
    pub(crate) fn canaries(&self) -> watch::Receiver<u64> {
        self.canaries.subscribe()
    }

    /// The last period without any runner, from a reply at or after `ms`. Sends a heartbeat if the last reply is older.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub(crate) async fn away_after(&self, ms: u64) -> Result<Option<Away>, StoreError> {
        let seen = *self.schedules.borrow();
        if seen.now_ms >= ms {
            return Ok(seen.away);
        }
        self.send(None).await?;
        Ok(self.schedules.borrow().away)
    }

    /// The id of this runner's session.
    pub(crate) fn session(&self) -> &SessionId {
        &self.session.id
    }

    /// Subscribes to the store's identity.
    pub(crate) fn store_names(&self) -> watch::Receiver<String> {
        self.store_name.subscribe()
    }

    /// Waits for the next heartbeat reply.
    pub(crate) async fn answered(&self) {
        self.answered.notified().await;
    }

    fn info(&self) -> (RunnerInfo, Box<RawValue>) {
        let (counts, served) = (self.in_flight.counts(), &self.next_due.served);
        // Read before `said`: once `loading` is false, `kinds` must be complete.
        let loading = !served.registry.is_settled();
        served.obstacles.count(
            |kind| self.in_flight.busy(kind),
            |kind| Some(served.handler(kind)?.fleet.limits.kind),
        );
        let said = served.said();
        let now_ms = self.link.now_ms().unwrap_or(0);
        let report = Report {
            obstacles: served.obstacles.at(monotonic()),
            databases: served.database_waits(),
            origins: served
                .origins
                .waits(&served.registry.snapshot(), monotonic()),
            outboxes: self.link.metrics.outboxes.reports(),
            holds: self.link.holds.report(),
            troubles: hourhand_core::troubles::current(),
            work: Some(
                self.link
                    .runs
                    .work(now_ms / 60_000, self.in_flight.slots_by_kind(now_ms)),
            ),
            ..said.report.clone()
        };
        let (kinds, report) = report.write();
        let info = RunnerInfo {
            started_ms: self.started_ms.load(SeqCst),
            running: counts.running as u32,
            held: counts.prefetched as u32,
            loading,
            kinds,
            stopping: self.shutdown.is_begun(),
            broken: said.broken.clone(),
            candidates: served.candidates(),
            reports: self.reporter.reports(),
            ..self.about.clone()
        };
        (info, report)
    }
}
