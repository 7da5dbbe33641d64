//! Writes outcomes to the store: in batches, kept while the store is unavailable, never dropped.
//!
//! The log of an attempt is written just before its outcome, while the lease is still valid, and is retried with it.

use std::sync::Arc;

use hourhand_core::clock::monotonic;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Outcome, Reason, capped};
use hourhand_core::steps::stored;
use hourhand_core::throttled::Throttled;
use hourhand_core::troubles::Trouble;
use hourhand_store::batch::calls;
use hourhand_store::{Settled, Settlement, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::pending_outcomes::{Batch, PendingOutcome, PendingOutcomes};
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_health::RetryDelay;
use crate::liveness::store_link::StoreLink;
use crate::run::executor::Executor;
use crate::shared::active_job::ActiveJob;
use crate::shared::gathering::{self, Gathering};
use crate::shared::next_due::NextDue;
use crate::shared::record_policy::mark_made_ids;
use crate::shared::shutdown::Shutdown;

/// A lane is barred once the store has refused this many of its outcomes.
const REFUSED_MAX: usize = 10;

/// The completer's end of the channel of outcomes.
pub(crate) type OutcomeReceiver = mpsc::UnboundedReceiver<PendingOutcome>;

/// The sending end of the channel of outcomes.
pub(crate) struct Outcomes(Mutex<Option<mpsc::UnboundedSender<PendingOutcome>>>);

impl Outcomes {
    pub(crate) fn new() -> (Self, OutcomeReceiver) {
        let (outcomes, to_write) = mpsc::unbounded_channel();
        (Self(Mutex::new(Some(outcomes))), to_write)
    }

    /// Queues an outcome for the completer. `job` is `Some` if the job ran.
    pub(crate) fn send(&self, mut settlement: Settlement, job: Option<Arc<ActiveJob>>) {
        mark_made_ids(&mut settlement);
        let outcomes = self.0.lock();
        let sent = outcomes
            .as_ref()
            .is_some_and(|it| it.send(PendingOutcome { settlement, job }).is_ok());
        if !sent {
            // The process ends, and the lease is reclaimed like that of a lost runner.
            tracing::warn!(
                "an outcome came after the end of the runner: its job is left to recovery"
            );
        }
    }

    /// No more outcomes will come: the completer ends when all are written.
    pub(crate) fn close(&self) {
        self.0.lock().take();
    }
}

pub(crate) struct Completer {
    link: Arc<StoreLink>,
    next_due: Arc<NextDue>,
    heartbeat: Arc<Heartbeat>,
    executor: Arc<Executor>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
    /// Number of runs whose state changes conflicted with concurrent ones.
    conflicts: u64,
    conflicts_logged: Throttled,
    refusals_logged: Throttled,
}

impl Completer {
    pub(crate) fn new(
        link: Arc<StoreLink>,
        next_due: Arc<NextDue>,
        heartbeat: Arc<Heartbeat>,
        executor: Arc<Executor>,
        shutdown: Arc<Shutdown>,
        monitored: MonitoredLoop,
    ) -> Self {
        let [conflicts_logged, refusals_logged] = [(); 2].map(|()| Throttled::new());
        let conflicts = 0;
        Self {
            link,
            next_due,
            heartbeat,
            executor,
            shutdown,
            monitored,
            conflicts,
            conflicts_logged,
            refusals_logged,
        }
    }

    /// Writes outcomes until the channel is closed and all are written. One batch is written at a time. Outcomes that arrive
    /// meanwhile form the next batch.
    pub(crate) async fn run(mut self, mut outcomes: OutcomeReceiver) {
        let mut pending = PendingOutcomes::default();
        loop {
            let idle = self.monitored.idle();
            let Some(batch) = self.next(&mut pending, &mut outcomes).await else {
                return;
            };
            drop(idle);
            let retried = batch
                .outcomes
                .first()
                .filter(|_| batch.is_retry)
                .map(|first| first.settlement.lane.clone());
            let (settlements, jobs): (Vec<_>, Vec<_>) = batch
                .outcomes
                .into_iter()
                .map(|outcome| (outcome.settlement, outcome.job))
                .unzip();
            let refused = self
                .write(settlements, jobs.into_iter().flatten().collect())
                .await;
            if let Some(lane) = retried.filter(|_| refused.is_empty()) {
                pending.accept(&lane);
                self.next_due.lanes().unbar(&lane.clone().served());
            }
            for settlement in refused {
                let lane = settlement.lane.clone();
                pending.refuse(settlement, monotonic());
                // One refusal may be that job's own fault. Many refused outcomes would fill the runner and block all other jobs.
                if pending.refused_of(&lane) >= REFUSED_MAX
                    && self.next_due.lanes().bar(&lane.clone().served())
                {
                    tracing::error!(
                        queue = %lane.queue, kind = %lane.kind,
                        "the store refuses the outcomes of these jobs: no more of them start until it accepts one"
                    );
                }
            }
            if !pending.has_refused() {
                self.link.health.succeeded("settle_alone");
            }
        }
    }

    /// The next batch; `None` when all is written and nothing will come.
    async fn next(
        &self,
        pending: &mut PendingOutcomes,
        outcomes: &mut OutcomeReceiver,
    ) -> Option<Batch> {
        loop {
            let mut batch = Gathering::default();
            while let ended @ 1.. = self.executor.in_flight.counts().ending
                && batch.goes_on(&self.executor, ended)
            {
                tokio::time::sleep(gathering::STEP).await;
            }
            while let Ok(more) = outcomes.try_recv() {
                pending.push(more);
            }
            if let Some(batch) = pending.next(monotonic()) {
                return Some(batch);
            }
            let counts = self.executor.in_flight.counts();
            let is_last = self.shutdown.is_begun()
                && !self.executor.session.is_claiming()
                && counts.running + counts.prefetched == 0;
            if is_last && outcomes.is_empty() && pending.release_refused() {
                continue;
            }
            match pending.retry_at() {
                None => pending.push(outcomes.recv().await?),
                Some(at) => {
                    let pause = tokio::time::sleep(at.saturating_duration_since(monotonic()));
                    tokio::select! {
                        Some(more) = outcomes.recv() => pending.push(more),
                        () = pause => {}
                    }
                }
            }
        }
    }

    /// Writes the logs and journals of `jobs`, then the outcomes, and retries until the store has answered for each outcome.
    /// Returns the outcomes that the store refused even when sent alone.
    async fn write(
        &mut self,
        mut settlements: Vec<Settlement>,
        mut jobs: Vec<Arc<ActiveJob>>,
    ) -> Vec<Settlement> {
        let mut delay = RetryDelay::default();
        let mut logs_written = false;
        loop {
            if !logs_written {
                logs_written = self.write_logs(&jobs).await;
                self.write_journals(&jobs).await;
            }
            self.monitored.step();
            let restored = self.heartbeat.rollback.times_restored();
            match self.settle(&mut settlements).await {
                Ok(answers) => {
                    self.link.health.succeeded("settle");
                    self.link.ends.signal(jobs.iter().map(|job| &job.job.id));
                    self.log_conflicts(&settlements, &answers);
                    let rejected = rejected(settlements, &answers);
                    if rejected.is_empty() || !self.was_restored_since(restored).await {
                        // Normal after a reclaim: nothing was changed, and the store counts them.
                        self.link.health.rejected(rejected.len() as u64);
                        self.executor
                            .in_flight
                            .settled(rejected.iter().map(|s| s.lease.token));
                        return Vec::new();
                    }
                    // The leases may have been restored: settle again.
                    settlements = rejected;
                    jobs.retain(|job| settlements.iter().any(|s| s.lease.token == job.token()));
                    logs_written = false;
                }
                Err(StoreError::Invalid(message)) if settlements.len() == 1 => {
                    if matches!(
                        settlements[0].outcome,
                        Outcome::Completed { .. } | Outcome::Retry { .. }
                    ) || settlements[0].is_step()
                    {
                        self.fail_without_effects(&mut settlements[0], &message);
                        continue;
                    }
                    // A retry would not help. Drop the job from those in flight: the rescuer then releases its lease.
                    tracing::error!(%message, "the store does not accept an outcome");
                    self.executor.session.lose_claim();
                    self.executor
                        .in_flight
                        .settled(settlements.iter().map(|s| s.lease.token));
                    return Vec::new();
                }
                Err(error @ StoreError::Refused(_)) if settlements.len() == 1 => {
                    // Only an operator can repair this. Other outcomes must not wait for it.
                    self.link.health.failed("settle_alone", &error);
                    return settlements;
                }
                Err(StoreError::Invalid(_) | StoreError::Refused(_)) => {
                    // One of them may be at fault: write each alone.
                    let mut refused = Vec::new();
                    for settlement in settlements {
                        refused.extend(Box::pin(self.write(vec![settlement], Vec::new())).await);
                    }
                    return refused;
                }
                Err(error) => {
                    self.link.health.failed("settle", &error);
                    tokio::time::sleep(delay.after_failure()).await;
                }
            }
        }
    }

    /// Makes one `settle` call while blocking the restoring of jobs. Settled jobs leave the in-flight set before a restore can begin.
    async fn settle(&self, settlements: &mut [Settlement]) -> Result<Vec<Settled>, StoreError> {
        let idle = self.monitored.idle();
        let _none_restored = self.heartbeat.rollback.hold_off().await;
        drop(idle);
        self.executor.in_flight.update_records(settlements);
        let blocked = self.monitored.blocked_on_os();
        let answers = self.link.store.settle(settlements).await;
        drop(blocked);
        let answers = answers?;
        self.link.metrics.settled(settlements, &answers);
        if let Some(now_ms) = self.link.now_ms() {
            let has_failed = |settlement: &Settlement| {
                let job = self.executor.in_flight.get(settlement.lease.token);
                job.is_some_and(|job| job.attempt > 1)
            };
            self.link
                .runs
                .settled(settlements, &answers, now_ms / 60_000, has_failed);
            self.link.slots.settled(settlements, &answers, now_ms);
        }
        self.executor.log_dead_letters(settlements, &answers);
        let done = settlements
            .iter()
            .zip(&answers)
            .filter(|(_, answer)| **answer != Settled::Stale);
        self.executor
            .in_flight
            .settled(done.map(|(settlement, _)| settlement.lease.token));
        Ok(answers)
    }

    /// Writes the final log and progress of each job. False if the write failed. Outcomes don't wait for it, but a retry of the
    /// outcomes retries the logs too.
    async fn write_logs(&self, jobs: &[Arc<ActiveJob>]) -> bool {
        let restored = self.heartbeat.rollback.times_restored();
        match self.write_logs_once(jobs).await {
            // Rejected because of a missing lease, which may have been restored since.
            Ok(true) if self.was_restored_since(restored).await => {
                self.write_logs_once(jobs).await.is_ok()
            }
            written => written.is_ok(),
        }
    }

    /// Writes the journals of runs. A journal that the store refuses is dropped: no job depends on it.
    async fn write_journals(&mut self, jobs: &[Arc<ActiveJob>]) {
        let journals = jobs.iter().filter_map(|job| job.journal());
        for some in calls(journals, |write| write.journal.len()) {
            self.monitored.step();
            let blocked = self.monitored.blocked_on_os();
            let written = self.link.store.write_journals(&some).await;
            drop(blocked);
            Trouble::StoreCalls.set(
                "journals",
                written.as_ref().err().filter(|error| !error.is_passing()),
            );
            match written {
                Ok(_) => self.link.health.succeeded("write_journals"),
                Err(error) if error.is_passing() => {
                    self.link.health.failed("write_journals", &error)
                }
                Err(error) => {
                    self.link.health.succeeded("write_journals");
                    if let Some(left_out) = self.refusals_logged.admit(monotonic()) {
                        tracing::warn!(%error, left_out, "the store refuses the journals of attempts");
                    }
                }
            }
        }
    }

    /// Writes the logs without a retry. True if the store rejected one for a stale lease.
    async fn write_logs_once(&self, jobs: &[Arc<ActiveJob>]) -> Result<bool, StoreError> {
        let logs = jobs
            .iter()
            .filter(|job| job.log_version() > 0)
            .map(|job| job.log_write());
        let mut rejected = false;
        for some in calls(logs, |log| log.text.len()) {
            self.monitored.step();
            let blocked = self.monitored.blocked_on_os();
            let written = self.link.store.write_logs(&some).await;
            drop(blocked);
            let answers =
                written.inspect_err(|error| self.link.health.failed("write_logs", error))?;
            rejected |= answers.contains(&Settled::Stale);
        }
        self.link.health.succeeded("write_logs");
        Ok(rejected)
    }

    /// Whether the jobs in flight were restored after a data loss since `times_restored` returned `restored`. Sends a heartbeat
    /// to find out, and retries it until the store answers.
    async fn was_restored_since(&self, restored: u64) -> bool {
        let mut delay = RetryDelay::default();
        while self.heartbeat.rollback.times_restored() == restored {
            self.monitored.step();
            match self.heartbeat.send(Some(&self.monitored)).await {
                Ok(_) => break,
                Err(error) => {
                    self.link.health.failed("heartbeat", &error);
                    tokio::time::sleep(delay.after_failure()).await;
                }
            }
        }
        self.heartbeat.rollback.times_restored() != restored
    }

    /// Turns the outcome into a dead letter: the store can never accept the jobs and state that the handler wrote.
    fn fail_without_effects(&self, settlement: &mut Settlement, why: &str) {
        let kind = settlement.lane.served_kind();
        tracing::warn!(%kind, record = settlement.lease.record, why, "the store does not accept the jobs and state that a job wrote");
        let message = capped(
            format!("the store does not accept the jobs and state that it wrote: {why}"),
            MESSAGE_BYTES_MAX,
        );
        settlement.retention = self
            .executor
            .policy
            .dead_of(self.next_due.served.handler(&kind).as_deref());
        settlement.outcome = Outcome::Dead {
            reason: Reason::Error,
            message,
        };
        settlement.effects = None;
    }

    /// Logs runs that are repeated because of a conflict: another writer changed state that they had read, or filled the
    /// bucket. Occasional conflicts are normal, so the warning is rate-limited.
    fn log_conflicts(&mut self, settlements: &[Settlement], answers: &[Settled]) {
        let answered = settlements.iter().zip(answers);
        for (settlement, _) in answered.filter(|(_, answer)| **answer == Settled::Conflict) {
            // An event that comes while its run parks is expected.
            let state = settlement
                .commits()
                .and_then(|effects| effects.state.as_ref());
            if state.is_some_and(|state| state.bucket.as_str() == stored::BUCKET) {
                continue;
            }
            self.conflicts += 1;
            let (kind, record, total) = (
                settlement.lane.served_kind(),
                settlement.lease.record,
                self.conflicts,
            );
            match self.conflicts_logged.admit(monotonic()) {
                Some(left_out) => {
                    tracing::warn!(%kind, record, total, left_out, "state changed while a job ran: the job runs again");
                }
                None => {
                    tracing::debug!(%kind, record, total, "state changed while a job ran: the job runs again");
                }
            }
        }
    }
}

/// The settlements whose lease is no longer held.
fn rejected(settlements: Vec<Settlement>, answers: &[Settled]) -> Vec<Settlement> {
    let answered = settlements.into_iter().zip(answers);
    answered
        .filter(|(_, answer)| **answer == Settled::Stale)
        .map(|(settlement, _)| settlement)
        .collect()
}
