//! Sends heartbeats, and acts on what they show: reclaims the jobs of lost sessions, releases leases whose claim reply was
//! lost, gives up jobs that other runners took over, and answers operators' recalls.
//!
//! Each step is bounded. After a failure the next step tries again.

use std::collections::HashSet;
use std::sync::Arc;

use hourhand_core::clock::{BootTime, boot_time, monotonic};
use hourhand_fleet::events;
use hourhand_sandbox::Stop;
use hourhand_store::{LeaseSeen, Pulse, Recall, RecallAction, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;

use super::leases;
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::session::Session;
use crate::liveness::store_link::StoreLink;
use crate::run::executor::Executor;
use crate::shared::in_flight::InFlight;
use crate::shared::shutdown::Shutdown;

mod detector;

use detector::{FleetActivity, LostSessionDetector};

pub(crate) struct Rescuer {
    link: Arc<StoreLink>,
    session: Arc<Session>,
    in_flight: Arc<InFlight>,
    heartbeat: Arc<Heartbeat>,
    executor: Arc<Executor>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
    detector: LostSessionDetector,
    /// Whether the loss of contact, which blocks the calls of jobs, has been logged.
    logged_lost: bool,
    /// Tokens of leases in the last scan whose jobs were not in flight.
    unknown: HashSet<u64>,
    /// Tokens of jobs in flight for which the last scan found no lease.
    gone: HashSet<u64>,
}

/// A snapshot of this runner, taken before it lists the store's leases.
struct Before {
    /// Tokens of jobs in flight.
    working: HashSet<u64>,
    /// How often jobs were restored.
    restored: u64,
    /// How many claims had brought no reply.
    lost_claims: u64,
}

impl Rescuer {
    pub(crate) fn new(
        link: Arc<StoreLink>,
        heartbeat: Arc<Heartbeat>,
        executor: Arc<Executor>,
        shutdown: Arc<Shutdown>,
        monitored: MonitoredLoop,
    ) -> Self {
        let session = Arc::clone(&executor.session);
        executor.sandbox.allow_calls_until(session.contact.until());
        let detector = LostSessionDetector::new(session.contact.lease());

        Self {
            link,
            session,
            in_flight: Arc::clone(&executor.in_flight),
            heartbeat,
            executor,
            shutdown,
            monitored,
            detector,
            logged_lost: false,
            unknown: HashSet::new(),
            gone: HashSet::new(),
        }
    }

    /// Sends heartbeats until shutdown is complete.
    pub(crate) async fn run(mut self) {
        while !self.shutdown.is_over() {
            self.monitored.step();
            let started = monotonic();
            let activity = match self.beat().await {
                Ok(activity) => {
                    self.link.health.succeeded("heartbeat");
                    activity
                }
                Err(error) => {
                    self.link.health.failed("heartbeat", &error);
                    self.detector.missed();
                    // Without a reply, assume that there are leases.
                    FleetActivity::HasLeases
                }
            };
            self.link.health.log_pending();
            self.executor.dead_letters.log_pending();

            let next = started + self.detector.next_look(activity);
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = self.heartbeat.requested() => {}
            }
        }
    }

    /// Sends one heartbeat and acts on the reply.
    async fn beat(&mut self) -> Result<FleetActivity, StoreError> {
        let contact = &self.session.contact;
        let sent_at = boot_time();
        let was_expired = contact.is_expired();
        self.log_lost(was_expired);

        let before = self.before();
        let pulse = self.heartbeat.send(Some(&self.monitored)).await?;
        self.monitored.step();
        if !was_expired && !self.session.contact.is_doubtful() {
            self.confirm_contact(sent_at);
        }

        self.answer_recalls(&pulse.recalls);
        if pulse.leased {
            self.walk(&pulse).await?;
        } else {
            // There are no leases, so a scan at the time of the heartbeat would have found none.
            self.look_at_leases(&pulse, before, Vec::new()).await?;
        }

        if was_expired || self.session.contact.is_doubtful() {
            self.session.distrust_claims();
            // Scan again, so that jobs which other runners took over are stopped before calls and
            // claims resume.
            self.walk(&pulse).await?;
            self.session.contact.set_doubtful(false);
            self.confirm_contact(sent_at);
        }

        if pulse.leased {
            Ok(FleetActivity::HasLeases)
        } else {
            Ok(FleetActivity::Idle)
        }
    }

    /// Records that this runner owned every job in flight at `sent_at`, and extends the time in
    /// which jobs may make calls.
    fn confirm_contact(&self, sent_at: BootTime) {
        self.session.contact.confirmed(sent_at);
        self.executor
            .sandbox
            .allow_calls_until(self.session.contact.until());
    }

    /// Logs, once per loss of contact, that the lease has expired.
    fn log_lost(&mut self, is_expired: bool) {
        if is_expired && !self.logged_lost {
            tracing::warn!(
                "out of touch with the store for a whole lease: requests of jobs are stopped until it is back"
            );
        }
        self.logged_lost = is_expired;
    }

    fn before(&self) -> Before {
        // Read the counters first, so that a concurrent restore or lost claim counts as later than the snapshot.
        let restored = self.heartbeat.rollback.times_restored();
        let lost_claims = self.session.lost_claims();
        Before {
            working: self.in_flight.working(),
            restored,
            lost_claims,
        }
    }

    async fn walk(&mut self, pulse: &Pulse) -> Result<(), StoreError> {
        let before = self.before();
        let leases = leases::all(&*self.link.store).await?;
        self.monitored.step();
        self.look_at_leases(pulse, before, leases).await
    }

    /// Acts on the list of leases: gives up jobs that were taken over, releases orphaned leases, and reclaims the jobs of lost sessions.
    async fn look_at_leases(
        &mut self,
        pulse: &Pulse,
        before: Before,
        leases: Vec<LeaseSeen>,
    ) -> Result<(), StoreError> {
        let lost_claims = before.lost_claims;
        self.give_up_taken(before, &leases);

        let holders = leases.iter().map(|listed| listed.lease.session.clone());
        let lost_sessions =
            self.detector
                .observe(boot_time(), &self.session.id, &pulse.sessions, holders);
        if self.release_unknown(&leases).await? {
            self.session.audit_claims(lost_claims);
        }

        for session in lost_sessions {
            self.monitored.step();
            // The runner may be back by now: the store compares the beat in the same step.
            let snapshot = pulse.sessions.iter().find(|other| other.session == session);
            let beat = Some(snapshot.map_or(0, |snapshot| snapshot.beat));
            let retention = self.executor.policy.dead;

            let StoreLink { store, metrics, .. } = &*self.link;
            let event = leases::reclaim(
                &**store, &session, beat, &leases, retention, "lost", metrics,
            )
            .await?;
            if let Some(event) = event {
                // The next heartbeat doesn't wait for this.
                let store = Arc::clone(store);
                tokio::spawn(async move { events::note(&*store, event).await });
            }
        }
        Ok(())
    }

    /// Gives up jobs whose lease is gone: other runners reclaimed them while this runner had no
    /// contact. Two scans must agree, and each must have begun with the job already in flight. A
    /// scan that overlaps a restore doesn't count, because the restore got the store's answer for
    /// each job.
    fn give_up_taken(&mut self, before: Before, leases: &[LeaseSeen]) {
        let mut without_lease = before.working;
        for LeaseSeen { lease, .. } in leases {
            if lease.session == self.session.id {
                without_lease.remove(&lease.token);
            }
        }
        if self.heartbeat.rollback.times_restored() != before.restored {
            without_lease.clear();
        }

        for token in without_lease.intersection(&self.gone) {
            self.in_flight.give_up(*token);
        }
        self.gone = without_lease;
    }

    /// Releases this session's leases that have no job in flight, because their claim reply was
    /// lost. A claim is never retried, since it would take jobs twice. Two scans must agree,
    /// because a lease may end between the scan and this check. True if two scans in a row found
    /// none.
    async fn release_unknown(&mut self, leases: &[LeaseSeen]) -> Result<bool, StoreError> {
        let is_orphaned = |listed: &&LeaseSeen| {
            let token = listed.lease.token;
            // In this order: a claim's jobs are in flight before it ends.
            listed.lease.session == self.session.id
                && self.session.has_claimed(token)
                && !self.in_flight.has(token)
        };
        let orphaned: Vec<&LeaseSeen> = leases.iter().filter(is_orphaned).collect();

        let before = std::mem::take(&mut self.unknown);
        self.unknown
            .extend(orphaned.iter().map(|listed| listed.lease.token));
        let confirmed = orphaned
            .into_iter()
            .filter(|listed| before.contains(&listed.lease.token));

        let store = &*self.link.store;
        let on_progress = || self.monitored.step();
        leases::release(store, &self.executor.policy, confirmed, on_progress).await?;
        Ok(before.is_empty() && self.unknown.is_empty())
    }

    /// Cancels or releases the jobs in flight that operators have recalled.
    fn answer_recalls(&self, recalls: &[Recall]) {
        // A token is unique in its session: it names the job.
        for &Recall { token, action, .. } in recalls {
            match action {
                RecallAction::Cancel => {
                    if !self.executor.cancel_prefetched(token) {
                        self.in_flight.stop(token, Stop::Cancel);
                    }
                }
                RecallAction::Release => self.executor.recall(token),
            }
        }
    }
}
