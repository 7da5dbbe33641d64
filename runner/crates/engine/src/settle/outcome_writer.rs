//! Writes outcomes to the store: in batches, kept while the store is unavailable, never dropped.
//!
//! The log of an attempt is written just before its outcome, while the lease is still valid, and is
//! retried with it.

use std::sync::Arc;

use hourhand_core::clock::monotonic;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, Outcome, capped};
use hourhand_core::throttled::LogThrottle;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::batch::calls;
use hourhand_store::{SettleReply, Settlement, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::pending_outcomes::{
    OutcomeBatch, PendingOutcome, PendingOutcomeQueue, settlement_bytes,
};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::liveness::store_health::RetryDelay;
use crate::run::executor::JobExecutor;
use crate::run::sent_requests::charge_attempt_if_sent;
use crate::shared::active_job::ActiveJob;
use crate::shared::batch_linger::{self, BatchLinger};
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::retention_policy::mark_generated_ids;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::shutdown::ShutdownSignal;

#[cfg(test)]
mod tests;

/// A lane is blocked once the store has refused this many of its outcomes.
const REFUSED_MAX: usize = 10;

/// The outcome writer's end of the channel of outcomes.
pub(crate) type OutcomeReceiver = mpsc::UnboundedReceiver<PendingOutcome>;

/// The sending end of the channel of outcomes.
pub(crate) struct OutcomeSender(Mutex<Option<mpsc::UnboundedSender<PendingOutcome>>>);

impl OutcomeSender {
    pub(crate) fn new() -> (Self, OutcomeReceiver) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(Mutex::new(Some(sender))), receiver)
    }

    /// Queues an outcome for the outcome writer. `job` is `Some` if the job ran.
    pub(crate) fn send(&self, mut settlement: Settlement, job: Option<Arc<ActiveJob>>) {
        mark_generated_ids(&mut settlement);

        let sender = self.0.lock();
        let is_sent = match &*sender {
            Some(sender) => sender.send(PendingOutcome { settlement, job }).is_ok(),
            None => false,
        };
        if !is_sent {
            // The process ends, and the lease is reclaimed like that of a lost runner.
            tracing::warn!(
                "an outcome came after the end of the runner: its job is left to recovery"
            );
        }
    }

    /// No more outcomes will come: the outcome writer ends when all are written.
    pub(crate) fn close(&self) {
        self.0.lock().take();
    }
}

/// The store's reply to the logs of a batch.
enum LogWriteResult {
    AllWritten,
    /// The store has rejected at least one log, because it lacks the lease.
    StaleLease,
}

pub(crate) struct OutcomeWriter {
    store_handle: Arc<StoreHandle>,
    lane_watcher: Arc<DueLaneWatcher>,
    heartbeat: Arc<HeartbeatSender>,
    executor: Arc<JobExecutor>,
    shutdown: Arc<ShutdownSignal>,
    monitored: LoopProgressReporter,
    refusal_log_throttle: LogThrottle,
}

impl OutcomeWriter {
    pub(crate) fn new(
        runner: &SharedRunnerState,
        heartbeat: Arc<HeartbeatSender>,
        executor: Arc<JobExecutor>,
        monitored: LoopProgressReporter,
    ) -> Self {
        Self {
            store_handle: runner.store_handle.clone(),
            lane_watcher: runner.lane_watcher.clone(),
            shutdown: runner.shutdown.clone(),
            heartbeat,
            executor,
            monitored,
            refusal_log_throttle: LogThrottle::new(),
        }
    }

    /// Writes outcomes until the channel is closed and all are written. One batch is written at a
    /// time. Outcomes that arrive meanwhile form the next batch.
    pub(crate) async fn run(mut self, mut outcomes: OutcomeReceiver) {
        let mut pending = PendingOutcomeQueue::default();
        loop {
            let idle = self.monitored.idle();
            let Some(batch) = self.next_batch(&mut pending, &mut outcomes).await else {
                return;
            };
            drop(idle);

            let retried_lane = match batch.outcomes.first() {
                Some(first) if batch.is_retry => Some(first.settlement.lane.clone()),
                _ => None,
            };
            let (settlements, jobs): (Vec<_>, Vec<_>) = batch
                .outcomes
                .into_iter()
                .map(|outcome| (outcome.settlement, outcome.job))
                .unzip();
            let jobs = jobs.into_iter().flatten().collect();
            let refused = self.write_batch(settlements, jobs).await;

            if let Some(lane) = retried_lane
                && refused.is_empty()
            {
                pending.requeue_refused(&lane);
                self.lane_watcher.lanes().unblock(&lane.clone().served());
            }
            for settlement in refused {
                self.queue_refused(&mut pending, settlement);
            }
            if !pending.has_refused() {
                self.store_handle.health.record_success("settle_alone");
            }
        }
    }

    /// Queues a refused outcome for a retry, and blocks its lane if that has many.
    fn queue_refused(&self, pending: &mut PendingOutcomeQueue, settlement: Settlement) {
        // The job may have kept its slot for a repeat, which now gets one even if none is free.
        self.executor
            .in_flight
            .free_slot(settlement.lease.token, settlement_bytes(&settlement));

        let lane = settlement.lane.clone();
        pending.push_refused(settlement, monotonic());

        // One refusal may be that job's own fault. Many refused outcomes would fill the runner and
        // block all other jobs.
        if pending.refused_count(&lane) < REFUSED_MAX {
            return;
        }

        let is_newly_blocked = self.lane_watcher.lanes().block(&lane.clone().served());
        if is_newly_blocked {
            tracing::error!(
                queue = %lane.queue,
                kind = %lane.kind,
                "the store refuses the outcomes of these jobs: no more of them start until it accepts one"
            );
        }
    }

    /// Waits briefly for more jobs to end, if the runner is busy.
    async fn let_batch_fill(&self) {
        let mut linger = BatchLinger::default();
        loop {
            let unsettled = self.executor.in_flight.counts().unsettled;
            if unsettled == 0 || !linger.should_wait(&self.executor, unsettled) {
                return;
            }
            tokio::time::sleep(batch_linger::STEP).await;
        }
    }

    /// Waits for the next batch. `None` once all outcomes are written and the channel is closed.
    async fn next_batch(
        &self,
        pending: &mut PendingOutcomeQueue,
        outcomes: &mut OutcomeReceiver,
    ) -> Option<OutcomeBatch> {
        loop {
            self.let_batch_fill().await;
            while let Ok(outcome) = outcomes.try_recv() {
                pending.push(outcome);
            }
            if let Some(batch) = pending.pop_batch(monotonic()) {
                return Some(batch);
            }

            let counts = self.executor.in_flight.counts();
            let is_drained = self.shutdown.has_begun()
                && !self.executor.session.is_claiming()
                && counts.running + counts.prefetched == 0;
            let charge = |settlement: &mut Settlement| {
                if let Some(job) = self.executor.in_flight.get(settlement.lease.token) {
                    charge_attempt_if_sent(&self.executor, &job, settlement);
                }
            };
            if is_drained && outcomes.is_empty() && pending.release_refused(charge) {
                continue;
            }

            match pending.retry_at() {
                None => pending.push(outcomes.recv().await?),
                Some(retry_at) => {
                    let pause = tokio::time::sleep(retry_at.saturating_duration_since(monotonic()));
                    tokio::select! {
                        Some(outcome) = outcomes.recv() => pending.push(outcome),
                        () = pause => {}
                    }
                }
            }
        }
    }

    /// Writes the logs and journals of `jobs`, then the outcomes, and retries until the store has
    /// answered for each outcome. Returns the outcomes that the store refused even when sent alone.
    async fn write_batch(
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
            let restore_count = self.heartbeat.loss_recovery.restore_count();
            match self.settle(&mut settlements).await {
                Ok(answers) => {
                    self.store_handle.health.record_success("settle");
                    self.store_handle
                        .job_end_signals
                        .notify(jobs.iter().map(|job| &job.job.id));

                    let stale = stale_settlements(settlements, &answers);
                    if stale.is_empty() || !self.was_restored_since(restore_count).await {
                        // Normal after a reclaim: nothing was changed, and the store counts them.
                        self.store_handle
                            .health
                            .count_rejected_outcomes(stale.len() as u64);
                        self.executor.in_flight.remove_settled(lease_tokens(&stale));
                        return Vec::new();
                    }

                    // The leases may have been restored: settle again.
                    settlements = stale;
                    jobs.retain(|job| lease_tokens(&settlements).any(|token| token == job.token()));
                    logs_written = false;
                }
                Err(StoreError::Invalid(message)) if settlements.len() == 1 => {
                    let settlement = &mut settlements[0];
                    if may_have_effects(settlement) {
                        self.fail_without_effects(settlement, &message);
                        continue;
                    }

                    // A retry would not help. Drop the job from those in flight: the lease recovery then
                    // releases its lease.
                    tracing::error!(%message, "the store does not accept an outcome");
                    self.executor.session.record_lost_claim();
                    self.executor
                        .in_flight
                        .remove_settled(lease_tokens(&settlements));
                    return Vec::new();
                }
                Err(error @ StoreError::Refused { .. }) if settlements.len() == 1 => {
                    // Only an operator can repair this. Other outcomes must not wait for it.
                    self.store_handle
                        .health
                        .record_failure("settle_alone", &error);
                    return settlements;
                }
                Err(StoreError::Invalid(_) | StoreError::Refused { .. }) => {
                    // One of them may be at fault: write each alone.
                    let mut refused = Vec::new();
                    for settlement in settlements {
                        refused
                            .extend(Box::pin(self.write_batch(vec![settlement], Vec::new())).await);
                    }
                    return refused;
                }
                Err(error) => {
                    self.store_handle.health.record_failure("settle", &error);
                    for listener in &self.executor.listeners {
                        listener.on_settle_failed(&self.executor, &mut settlements);
                    }
                    tokio::time::sleep(delay.after_failure()).await;
                }
            }
        }
    }

    /// Makes one `settle` call while restores are blocked. Settled jobs leave the in-flight set
    /// before a restore can begin.
    async fn settle(&self, settlements: &mut [Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        let idle = self.monitored.idle();
        let _restore_guard = self.heartbeat.loss_recovery.block_restores().await;
        drop(idle);

        self.executor.in_flight.update_records(settlements);
        let blocked = self.monitored.blocked_on_os();
        let answers = self.store_handle.store.settle(settlements).await;
        drop(blocked);
        let answers = answers?;

        self.count_settled(settlements, &answers);
        for listener in &self.executor.listeners {
            listener.on_settled(&self.executor, settlements, &answers);
        }

        let mut settled_tokens = Vec::with_capacity(answers.len());
        for (settlement, answer) in settlements.iter().zip(&answers) {
            let token = settlement.lease.token;
            match answer {
                SettleReply::Conflict if settlement.keeps_lease_on_conflict() => {
                    self.executor.repeat(token)
                }
                SettleReply::Done | SettleReply::Conflict => settled_tokens.push(token),
                SettleReply::Stale => self.executor.in_flight.free_slot(token, 0),
            }
        }
        self.executor.in_flight.remove_settled(settled_tokens);
        Ok(answers)
    }

    /// Counts outcomes for the metrics and the charts.
    fn count_settled(&self, settlements: &[Settlement], answers: &[SettleReply]) {
        self.store_handle
            .metrics
            .record_settlements(settlements, answers);
        let Some(now_ms) = self.store_handle.now_ms() else {
            return;
        };

        let has_failed_before = |settlement: &Settlement| {
            let job = self.executor.in_flight.get(settlement.lease.token);
            job.is_some_and(|job| job.attempt > 1)
        };
        let minute = now_ms / 60_000;
        self.store_handle
            .run_counts
            .count_settled(settlements, answers, minute, has_failed_before);
    }

    /// Writes the final log and progress of each job. Returns false if the write failed. Outcomes
    /// don't wait for a success, but a retry of the outcomes retries the logs too.
    async fn write_logs(&self, jobs: &[Arc<ActiveJob>]) -> bool {
        let restore_count = self.heartbeat.loss_recovery.restore_count();
        match self.write_logs_once(jobs).await {
            // The lease may have been restored since.
            Ok(LogWriteResult::StaleLease) if self.was_restored_since(restore_count).await => {
                self.write_logs_once(jobs).await.is_ok()
            }
            written => written.is_ok(),
        }
    }

    /// Writes the journals of runs. A journal that the store refuses is dropped: no job depends on it.
    async fn write_journals(&mut self, jobs: &[Arc<ActiveJob>]) {
        let journals = jobs.iter().filter_map(|job| job.journal_write());
        for batch in calls(journals, |write| write.journal.len()) {
            self.monitored.step();
            let blocked = self.monitored.blocked_on_os();
            let written = self.store_handle.store.write_journals(&batch).await;
            drop(blocked);

            let lasting_error = written.as_ref().err().filter(|error| !error.is_passing());
            RunnerProblemKind::StoreCalls.set("journals", lasting_error);

            match written {
                Ok(_) => self.store_handle.health.record_success("write_journals"),
                Err(error) if error.is_passing() => self
                    .store_handle
                    .health
                    .record_failure("write_journals", &error),
                Err(error) => {
                    self.store_handle.health.record_success("write_journals");
                    if let Some(left_out) = self.refusal_log_throttle.admit(monotonic()) {
                        tracing::warn!(
                            %error,
                            left_out,
                            "the store refuses the recordings of attempts"
                        );
                    }
                }
            }
        }
    }

    /// Writes the logs without a retry.
    async fn write_logs_once(&self, jobs: &[Arc<ActiveJob>]) -> Result<LogWriteResult, StoreError> {
        let logs = jobs
            .iter()
            .filter(|job| job.log_version() > 0)
            .map(|job| job.log_write());
        let mut result = LogWriteResult::AllWritten;

        for batch in calls(logs, |log| log.text.len()) {
            self.monitored.step();
            let blocked = self.monitored.blocked_on_os();
            let written = self.store_handle.store.write_logs(&batch).await;
            drop(blocked);

            let answers = written.inspect_err(|error| {
                self.store_handle.health.record_failure("write_logs", error)
            })?;
            if answers.contains(&SettleReply::Stale) {
                result = LogWriteResult::StaleLease;
            }
        }

        self.store_handle.health.record_success("write_logs");
        Ok(result)
    }

    /// Whether the jobs in flight were restored after a data loss since `restore_count` was read.
    /// Sends a heartbeat to find out, and retries it until the store answers.
    async fn was_restored_since(&self, restore_count: u64) -> bool {
        let mut delay = RetryDelay::default();
        while self.heartbeat.loss_recovery.restore_count() == restore_count {
            self.monitored.step();
            match self.heartbeat.send(Some(&self.monitored)).await {
                Ok(_) => break,
                Err(error) => {
                    self.store_handle.health.record_failure("heartbeat", &error);
                    tokio::time::sleep(delay.after_failure()).await;
                }
            }
        }
        self.heartbeat.loss_recovery.restore_count() != restore_count
    }

    /// Turns the outcome into a dead letter: the store can never accept the jobs and state that the
    /// handler wrote.
    fn fail_without_effects(&self, settlement: &mut Settlement, error: &str) {
        let kind = settlement.lane.served_kind();
        tracing::warn!(
            %kind,
            record = settlement.lease.record,
            why = error,
            "the store does not accept the jobs and state that a job wrote"
        );

        let message = capped(
            format!("the store does not accept the jobs and state that it wrote: {error}"),
            MESSAGE_BYTES_MAX,
        );

        settlement.retention = self.executor.retention.for_lane(&settlement.lane).dead;
        settlement.outcome = Outcome::Dead {
            reason: FailureReason::Error,
            message,
        };
        settlement.effects = None;
    }
}

/// Whether the outcome is of a sort that can write jobs or state.
fn may_have_effects(settlement: &Settlement) -> bool {
    let outcome = &settlement.outcome;
    outcome.commits_effects() || matches!(outcome, Outcome::Retry { .. })
}

fn lease_tokens(settlements: &[Settlement]) -> impl Iterator<Item = u64> {
    settlements.iter().map(|settlement| settlement.lease.token)
}

/// The settlements whose lease is no longer held.
fn stale_settlements(settlements: Vec<Settlement>, answers: &[SettleReply]) -> Vec<Settlement> {
    let answered = settlements.into_iter().zip(answers);
    answered
        .filter(|(_, answer)| **answer == SettleReply::Stale)
        .map(|(settlement, _)| settlement)
        .collect()
}
