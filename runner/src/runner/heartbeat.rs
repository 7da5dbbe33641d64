//! The heartbeat: shows that this session is alive, and brings back what a runner must know. An idle runner
//! sends one every second.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::sync::{Notify, watch};

use super::fleet_share::FleetShare;
use super::rollback::RollbackGuard;
use super::{InFlight, NextDue, Session, Shutdown, StoreLink};
use crate::clock::monotonic;
use crate::config::RunSettings;
use crate::loop_monitor::MonitoredLoop;
use crate::queue::{Away, Pulse, RunnerInfo, SessionId, StoreError};
use crate::status::Reporter;

/// What the last answer said of schedules, by the store's clock in milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SchedulesSeen {
    pub(super) now_ms: u64,
    /// When one wants to be looked after.
    pub(super) wake_ms: Option<u64>,
    /// The last time without any runner.
    pub(super) away: Option<Away>,
}

pub(super) struct Heartbeat {
    /// How the runner presents itself, but for what changes.
    pub(super) about: RunnerInfo,
    link: Arc<StoreLink>,
    session: Arc<Session>,
    in_flight: Arc<InFlight>,
    next_due: Arc<NextDue>,
    shutdown: Arc<Shutdown>,
    reporter: Arc<Reporter>,
    pub(super) share: Arc<FleetShare>,
    pub(super) rollback: RollbackGuard,
    /// The store's name: it gets another one when it has lost its own.
    store_name: watch::Sender<String>,
    /// One at a time: an answer is judged by what was known before the call.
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
    pub(super) fn new(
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
            store_name: watch::Sender::new(store_name),
            sending: tokio::sync::Mutex::default(),
            schedules: watch::Sender::default(),
            canaries: watch::Sender::default(),
            wanted: Notify::new(),
            answered: Notify::new(),
            started_ms: AtomicU64::new(0),
        }
    }

    /// Sends one. When it shows that the store has lost data, the jobs in flight have been restored before
    /// this returns.
    ///
    /// `monitored` is the loop that sends it.
    ///
    /// # Errors
    /// What the store says, of the heartbeat or of a job that is to be restored: the next heartbeat goes on
    /// with it.
    pub(super) async fn send(&self, monitored: Option<&MonitoredLoop>) -> Result<Pulse, StoreError> {
        // The heartbeat before may be restoring jobs, in many calls.
        let idle = monitored.map(MonitoredLoop::idle);
        let _one = self.sending.lock().await;
        drop(idle);
        let before = self.rollback.watermark();
        let lanes = self.next_due.lanes().watch_next();
        let asked = monotonic();
        let info = self.info();
        let pulse = self.link.store.heartbeat(&self.session.id, &info, before.beat, &lanes).await?;
        self.link.metrics.heartbeat(monotonic().duration_since(asked));
        self.link.read_clock(pulse.now_us, asked);
        self.next_due.watched(&lanes, &pulse);
        self.reporter.choose(&self.session.id, &pulse.sessions, pulse.now_us / 1_000);
        self.share.look_around((&self.session.id, &info), &pulse.sessions, pulse.now_us / 1_000);
        self.answered.notify_waiters();
        let now_ms = pulse.now_us / 1_000;
        let about = (&self.session.id, &info);
        self.next_due.lanes().turns.learn(self.link.store.clone(), about, &pulse.sessions, now_ms);
        self.schedules.send_replace(SchedulesSeen { now_ms, wake_ms: pulse.schedules_ms, away: pulse.away });
        self.canaries.send_if_modified(|known| std::mem::replace(known, pulse.canaries) != pulse.canaries);
        let _ = self.started_ms.compare_exchange(0, pulse.now_us / 1_000, SeqCst, SeqCst);
        let forgotten = || self.session.contact.set_doubtful(!self.in_flight.is_empty());
        if let Some(why) = self.rollback.check(before, &pulse, forgotten) {
            let identity = self.rollback.restore(&*self.link.store, &self.in_flight, why, monitored).await?;
            self.store_name.send_if_modified(|known| {
                let is_new = *known != identity;
                *known = identity;
                is_new
            });
            // The store has forgotten queues, and others may have come.
            self.next_due.look_at_all();
        }
        Ok(pulse)
    }

    /// Asks for one now: an operator recalls a job, or there is news to report.
    pub(super) fn request(&self) {
        self.wanted.notify_one();
    }

    /// Resolves when one is asked for.
    pub(super) async fn requested(&self) {
        self.wanted.notified().await;
    }

    /// What is known of schedules, and reports of each answer.
    pub(super) fn schedules(&self) -> watch::Receiver<SchedulesSeen> {
        self.schedules.subscribe()
    }

    /// The version of the canaries, and reports of changes.
    pub(super) fn canaries(&self) -> watch::Receiver<u64> {
        self.canaries.subscribe()
    }

    /// The last time without any runner, as it is known after this time.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub(super) async fn away_after(&self, ms: u64) -> Result<Option<Away>, StoreError> {
        let seen = *self.schedules.borrow();
        if seen.now_ms >= ms {
            return Ok(seen.away);
        }
        Ok(self.send(None).await?.away)
    }

    /// Whose it is.
    pub(super) fn session(&self) -> &SessionId {
        &self.session.id
    }

    /// The store's name, and those that it gets later.
    pub(super) fn store_names(&self) -> watch::Receiver<String> {
        self.store_name.subscribe()
    }

    /// Waits for the next answer.
    pub(super) async fn answered(&self) {
        self.answered.notified().await;
    }

    fn info(&self) -> RunnerInfo {
        let counts = self.in_flight.counts();
        RunnerInfo {
            started_ms: self.started_ms.load(SeqCst),
            running: counts.running as u32,
            held: counts.prefetched as u32,
            // Before the kinds: once it is false, they are all there.
            loading: !self.next_due.served.registry.is_settled(),
            kinds: self.next_due.served.kinds(),
            stopping: self.shutdown.is_begun(),
            broken: self.next_due.served.broken(),
            candidates: self.next_due.served.candidates(),
            reports: self.reporter.reports(),
            ..self.about.clone()
        }
    }
}
