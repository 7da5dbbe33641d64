//! Sends heartbeats, and acts on what they show: reclaims the jobs of lost sessions, releases leases whose claim reply was
//! lost, gives up jobs that other runners took over, and answers operators' recalls.
//!
//! Each step is bounded. After a failure the next step tries again.

use std::collections::HashSet;
use std::sync::Arc;

use hourhand_core::clock::{BootTime, boot_time, monotonic};
use hourhand_fleet::events;
use hourhand_sandbox::AttemptStopReason;
use hourhand_store::{HeartbeatReply, LeaseRecall, ListedLease, RecallAction, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::leases;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::run::executor::JobExecutor;
use crate::settle::dead_letters::ThrottledDeadLetterLogger;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::shutdown::ShutdownSignal;

mod detector;

use detector::{FleetIdleOrBusy, LostSessionDetector};

pub(crate) struct LeaseRecoveryLoop {
    store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    in_flight: Arc<InFlightJobs>,
    heartbeat: Arc<HeartbeatSender>,
    executor: Arc<JobExecutor>,
    dead_letters: Arc<ThrottledDeadLetterLogger>,
    shutdown: Arc<ShutdownSignal>,
    monitored: LoopProgressReporter,
    detector: LostSessionDetector,
    /// Whether the loss of contact, which blocks the calls of jobs, has been logged.
    has_logged_lost_contact: bool,
    /// Tokens of leases in the last scan whose jobs were not in flight.
    leases_without_job: HashSet<u64>,
    /// Tokens of jobs in flight for which the last scan found no lease.
    jobs_without_lease: HashSet<u64>,
}

/// A snapshot of this runner, taken before it lists the store's leases.
struct RunnerStateBeforeLeaseScan {
    /// Tokens of jobs in flight.
    active_tokens: HashSet<u64>,
    /// How often jobs were restored.
    restore_count: u64,
    /// How many claims had brought no reply.
    lost_claims: u64,
}

impl LeaseRecoveryLoop {
    pub(crate) fn new(
        store_handle: Arc<StoreHandle>,
        heartbeat: Arc<HeartbeatSender>,
        executor: Arc<JobExecutor>,
        dead_letters: Arc<ThrottledDeadLetterLogger>,
        shutdown: Arc<ShutdownSignal>,
        monitored: LoopProgressReporter,
    ) -> Self {
        let session = Arc::clone(&executor.session);
        executor
            .sandbox
            .allow_requests_until(session.contact.expires_at());
        let detector = LostSessionDetector::new(session.contact.lease());

        Self {
            store_handle,
            session,
            in_flight: Arc::clone(&executor.in_flight),
            heartbeat,
            executor,
            dead_letters,
            shutdown,
            monitored,
            detector,
            has_logged_lost_contact: false,
            leases_without_job: HashSet::new(),
            jobs_without_lease: HashSet::new(),
        }
    }

    /// Sends heartbeats until shutdown is complete.
    pub(crate) async fn run(mut self) {
        while !self.shutdown.is_finished() {
            self.monitored.step();
            let started = monotonic();
            let activity = match self.heartbeat_and_reconcile().await {
                Ok(activity) => {
                    self.store_handle.health.record_success("heartbeat");
                    activity
                }
                Err(error) => {
                    self.store_handle.health.record_failure("heartbeat", &error);
                    self.detector.restart_watches();
                    // Without a reply, assume that there are leases.
                    FleetIdleOrBusy::HasLeases
                }
            };
            self.store_handle.health.log_pending();
            self.dead_letters.log_pending();

            let next = started + self.detector.plan_next_check(activity);
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                () = self.heartbeat.requested() => {}
            }
        }
    }

    /// Sends one heartbeat and acts on the reply.
    async fn heartbeat_and_reconcile(&mut self) -> Result<FleetIdleOrBusy, StoreError> {
        let contact = &self.session.contact;
        let sent_at = boot_time();
        let was_expired = contact.is_expired();
        self.log_lost_contact(was_expired);

        let before = self.snapshot_runner();
        let reply = self.heartbeat.send(Some(&self.monitored)).await?;
        self.monitored.step();
        if !was_expired && !self.session.contact.is_declared_lost() {
            self.confirm_contact(sent_at);
        }

        self.answer_recalls(&reply.recalls);
        if reply.leased {
            self.scan_leases(&reply).await?;
        } else {
            // There are no leases, so a scan at the time of the heartbeat would have found none.
            self.reconcile_leases(&reply, before, Vec::new()).await?;
        }

        if was_expired || self.session.contact.is_declared_lost() {
            self.session.distrust_claims();
            // Scan again, so that jobs which other runners took over are stopped before calls and
            // claims resume.
            self.scan_leases(&reply).await?;
            self.session.contact.set_declared_lost(false);
            self.confirm_contact(sent_at);
        }

        if reply.leased {
            Ok(FleetIdleOrBusy::HasLeases)
        } else {
            Ok(FleetIdleOrBusy::Idle)
        }
    }

    /// Records that this runner owned every job in flight at `sent_at`, and extends the time in
    /// which jobs may make calls.
    fn confirm_contact(&self, sent_at: BootTime) {
        self.session.contact.confirm_heartbeat(sent_at);
        self.executor
            .sandbox
            .allow_requests_until(self.session.contact.expires_at());
    }

    /// Logs, once per loss of contact, that the lease has expired.
    fn log_lost_contact(&mut self, is_expired: bool) {
        if is_expired && !self.has_logged_lost_contact {
            tracing::warn!(
                "out of touch with the store for a whole lease: requests of jobs are stopped until it is back"
            );
        }
        self.has_logged_lost_contact = is_expired;
    }

    fn snapshot_runner(&self) -> RunnerStateBeforeLeaseScan {
        // Read the counters first, so that a concurrent restore or lost claim counts as later than the snapshot.
        let restore_count = self.heartbeat.loss_recovery.restore_count();
        let lost_claims = self.session.lost_claims();
        RunnerStateBeforeLeaseScan {
            active_tokens: self.in_flight.active_tokens(),
            restore_count,
            lost_claims,
        }
    }

    async fn scan_leases(&mut self, reply: &HeartbeatReply) -> Result<(), StoreError> {
        let before = self.snapshot_runner();
        let leases = leases::list_all(&*self.store_handle.store).await?;
        self.monitored.step();
        self.reconcile_leases(reply, before, leases).await
    }

    /// Acts on the list of leases: gives up jobs that were taken over, releases orphaned leases, and reclaims the jobs of lost sessions.
    async fn reconcile_leases(
        &mut self,
        reply: &HeartbeatReply,
        before: RunnerStateBeforeLeaseScan,
        leases: Vec<ListedLease>,
    ) -> Result<(), StoreError> {
        let lost_claims = before.lost_claims;
        self.give_up_reclaimed_jobs(before, &leases);

        let holders = leases.iter().map(|listed| listed.lease.session.clone());
        let lost_sessions =
            self.detector
                .observe(boot_time(), &self.session.id, &reply.sessions, holders);
        if self.release_orphaned_leases(&leases).await? {
            self.session.mark_claims_audited(lost_claims);
        }

        for session in lost_sessions {
            self.monitored.step();
            // The runner may be back by now: the store compares the beat in the same step.
            let snapshot = reply.sessions.iter().find(|other| other.session == session);
            let beat = Some(snapshot.map_or(0, |snapshot| snapshot.beat));
            let retention = self.executor.retention.for_reclaims(&leases);

            let StoreHandle { store, metrics, .. } = &*self.store_handle;
            let event = leases::reclaim_session(
                &**store, &session, beat, &leases, retention, "lost", metrics,
            )
            .await?;
            if let Some(event) = event {
                // The next heartbeat doesn't wait for this.
                let store = Arc::clone(store);
                tokio::spawn(async move { events::record_or_warn(&*store, event).await });
            }
        }
        Ok(())
    }

    /// Gives up jobs whose lease is gone: other runners reclaimed them while this runner had no
    /// contact. Two scans must agree, and each must have begun with the job already in flight. A
    /// scan that overlaps a restore doesn't count, because the restore got the store's answer for
    /// each job.
    fn give_up_reclaimed_jobs(
        &mut self,
        before: RunnerStateBeforeLeaseScan,
        leases: &[ListedLease],
    ) {
        let mut without_lease = before.active_tokens;
        for ListedLease { lease, .. } in leases {
            if lease.session == self.session.id {
                without_lease.remove(&lease.token);
            }
        }
        if self.heartbeat.loss_recovery.restore_count() != before.restore_count {
            without_lease.clear();
        }

        for token in without_lease.intersection(&self.jobs_without_lease) {
            self.in_flight.give_up(*token);
        }
        self.jobs_without_lease = without_lease;
    }

    /// Releases this session's leases that have no job in flight, because their claim reply was
    /// lost. A claim is never retried, since it would take jobs twice. Two scans must agree,
    /// because a lease may end between the scan and this check. True if two scans in a row found
    /// none.
    async fn release_orphaned_leases(
        &mut self,
        leases: &[ListedLease],
    ) -> Result<bool, StoreError> {
        let is_orphaned = |listed: &&ListedLease| {
            let token = listed.lease.token;
            // In this order: a claim's jobs are in flight before it ends.
            listed.lease.session == self.session.id
                && self.session.has_claim_ended(token)
                && !self.in_flight.contains(token)
        };
        let orphaned: Vec<&ListedLease> = leases.iter().filter(is_orphaned).collect();

        let before = std::mem::take(&mut self.leases_without_job);
        self.leases_without_job
            .extend(orphaned.iter().map(|listed| listed.lease.token));
        let confirmed = orphaned
            .into_iter()
            .filter(|listed| before.contains(&listed.lease.token));

        let store = &*self.store_handle.store;
        let on_progress = || self.monitored.step();
        leases::release_orphaned(store, &self.executor.retention, confirmed, on_progress).await?;
        Ok(before.is_empty() && self.leases_without_job.is_empty())
    }

    /// Cancels or releases the jobs in flight that operators have recalled.
    fn answer_recalls(&self, recalls: &[LeaseRecall]) {
        // A token is unique in its session: it names the job.
        for &LeaseRecall { token, action, .. } in recalls {
            match action {
                RecallAction::Cancel => {
                    if !self.executor.cancel_prefetched(token) {
                        self.in_flight.stop(token, AttemptStopReason::Cancel);
                    }
                }
                RecallAction::Release => self.executor.recall(token),
            }
        }
    }
}
