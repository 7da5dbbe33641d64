//! Starts claimed jobs, each on a slot and a guest thread: due jobs at once, prefetched jobs at their due time.
//!
//! Guests have their own threads, so that a guest in an endless loop blocks no loop of the runner.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::throttled::LogThrottle;
use hourhand_handlers::Handler;
use hourhand_sandbox::{JobLimits, Sandbox};
use hourhand_store::{ClaimedJob, Settlement};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;

use super::attempt_listener::AttemptListener;
use super::executor_pool::{ExecutorPool, JobOfKind};
use super::prefetch_timer::PrefetchTimer;
use super::repeat_turns::RepeatTurns;
use super::run_job::run_in_slot;
use super::start_check::StartCheck;
use crate::databases::retries::SqlRetryCounter;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::settle::outcome_writer::OutcomeSender;
use crate::shared::active_job::{ActiveJob, KeyValueStateReader};
use crate::shared::in_flight::{DuePrefetchedJobAction, InFlightJobs};
use crate::shared::retention_policy::RetentionPolicy;
use crate::shared::served::ServedHandlers;
use crate::shared::served::databases::WritingJobCounts;

const SHORTAGE_PAUSE: Duration = Duration::from_millis(500);

/// A job that has a slot.
pub(crate) struct JobWithExecutor {
    pub(crate) executor: Arc<JobExecutor>,
    pub(crate) job: Arc<ActiveJob>,
}

pub(crate) struct JobExecutor {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) session: Arc<RunnerSession>,
    pub(crate) served: Arc<ServedHandlers>,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) in_flight: Arc<InFlightJobs>,
    pub(crate) start_checks: Vec<Arc<dyn StartCheck>>,
    pub(crate) listeners: Vec<Arc<dyn AttemptListener>>,
    pub(crate) outcomes: OutcomeSender,
    pub(crate) retention: RetentionPolicy,
    pub(crate) shortage_log: Mutex<LogThrottle>,
    pub(crate) sql_retries: SqlRetryCounter,
    pub(crate) repeat_turns: RepeatTurns,
    pub(crate) pool: Arc<ExecutorPool<JobWithExecutor>>,
    /// Starts prefetched jobs. `None` before [`Self::start_timer`] and after [`Self::close`].
    pub(crate) timer: Mutex<Option<PrefetchTimer>>,
    pub(crate) last_recall_at: Mutex<Option<Monotonic>>,
}

impl JobExecutor {
    /// Starts the thread for prefetched jobs.
    ///
    /// # Errors
    /// When the thread cannot be made.
    pub(crate) fn start_timer(self, monitored: LoopProgressReporter) -> std::io::Result<Arc<Self>> {
        let executor = Arc::new(self);
        let weak_executor = Arc::downgrade(&executor);
        let timer = PrefetchTimer::start(monitored, move |token| {
            if let Some(executor) = weak_executor.upgrade() {
                executor.start_due(token);
            }
        })?;

        *executor.timer.lock() = Some(timer);
        Ok(executor)
    }

    /// Stops the timer for prefetched jobs, and closes the channel of outcomes.
    pub(crate) fn close(&self) {
        self.outcomes.close();
        self.timer.lock().take();
    }

    /// Wraps a claimed job. `clock` is the store's clock as of the claim, and `claimed_ms` the
    /// store's time of the claim.
    pub(crate) fn activate(
        &self,
        claimed: ClaimedJob,
        clock: StoreClock,
        claimed_ms: u64,
    ) -> Arc<ActiveJob> {
        let log_bytes = match self.served.handler(&claimed.job.kind) {
            Some(handler) => handler.limits.log_bytes,
            None => JobLimits::default().log_bytes,
        };

        let state_reader = KeyValueStateReader {
            store: self.store_handle.store.clone(),
            io: self.store_handle.io.clone(),
        };
        let job = ActiveJob::new(claimed, clock, claimed_ms, log_bytes, state_reader);
        Arc::new(job)
    }

    /// Starts jobs that are due, in this order; releases those for which no slot is left.
    pub(crate) fn start_all(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        let (with_slot, without_slot): (Vec<_>, Vec<_>) = jobs
            .into_iter()
            .partition(|job| self.in_flight.try_start(job));

        for job in &without_slot {
            self.release(job);
        }
        self.submit_to_pool(with_slot);
    }

    /// Runs a job again that has lost a conflict after it had sent a request.
    pub(crate) fn repeat(self: &Arc<Self>, token: u64) {
        self.submit_to_pool(Vec::from_iter(self.in_flight.begin_repeat(token)));
    }

    /// Keeps a job until it is due, and starts it then.
    pub(crate) fn prefetch(&self, job: &Arc<ActiveJob>) {
        self.in_flight.prefetch(job);
        if let Some(timer) = &*self.timer.lock() {
            timer.schedule(job.clock.instant_of(job.due_ms), job.token());
        }
    }

    /// Starts a prefetched job that is due, or releases it. Runs on the timer's thread.
    fn start_due(self: &Arc<Self>, token: u64) {
        match self.in_flight.take_due(token) {
            DuePrefetchedJobAction::Start(job) => self.submit_to_pool(vec![job]),
            DuePrefetchedJobAction::Release(job) => self.release(&job),
            DuePrefetchedJobAction::AlreadyReleased => {}
        }
    }

    fn submit_to_pool(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        if jobs.is_empty() {
            return;
        }

        let snapshot = self.served.registry.snapshot();
        let runnable = jobs.into_iter().map(|job| {
            let kind = job.job.kind.clone();
            let weight = snapshot.handler(&kind).map_or(1, |handler| handler.weight);
            let executor = Arc::clone(self);

            JobOfKind {
                kind,
                weight,
                job: JobWithExecutor { executor, job },
            }
        });
        self.pool.push(runnable, run_in_slot);
    }

    /// The settlement of a job whose history gets no run.
    pub(crate) fn settlement_without_run(&self, job: &ActiveJob, outcome: Outcome) -> Settlement {
        self.retention.settlement(job, outcome, None)
    }

    /// Releases a job that never started.
    fn release(&self, job: &ActiveJob) {
        self.outcomes.send(self.retention.release(job), None);
    }

    /// Releases the prefetched jobs that match `filter`.
    pub(crate) fn release_prefetched(&self, filter: impl Fn(&ClaimedJob) -> bool) {
        for job in &self.in_flight.take_prefetched(filter) {
            self.release(job);
        }
    }

    /// Releases a prefetched job that an operator or an enqueue has recalled.
    pub(crate) fn recall(&self, token: u64) {
        *self.last_recall_at.lock() = Some(monotonic());
        self.release_prefetched(|job| job.lease.token == token);
    }

    /// Releases a prefetched job that was cancelled. The store applies the cancel, or defers it if the job may have a
    /// receipt. False when there is none with this token.
    pub(crate) fn cancel_prefetched(&self, token: u64) -> bool {
        let taken = self
            .in_flight
            .take_prefetched(|job| job.lease.token == token);
        for job in &taken {
            self.release(job);
        }
        !taken.is_empty()
    }

    /// Whether a start check blocks all jobs of a kind at `now_ms`, on the store's clock.
    pub(crate) fn is_kind_blocked(&self, kind: &Name, now_ms: &dyn Fn() -> u64) -> bool {
        let mut checks = self.start_checks.iter();
        checks.any(|check| check.blocks_kind(kind, now_ms))
    }

    /// How many more jobs of a kind may start now, by its manifest, its databases, and the memory
    /// and open files that are left. `None` if there is no limit.
    pub(crate) fn max_starts(&self, kind: &Name, writing_jobs: &WritingJobCounts) -> Option<u32> {
        let Some(handler) = self.served.handler(kind) else {
            return Some(0);
        };

        let by_manifest = handler
            .concurrency
            .map(|limit| limit.saturating_sub(self.in_flight.active_count(kind)));
        if by_manifest == Some(0) {
            return by_manifest;
        }

        // A job that waits for its turn keeps its slot.
        let has_long_lines = self.repeat_turns.waiting_count(kind) > self.in_flight.slots() / 4;
        if has_long_lines || self.sandbox.is_waiting_for_memory(kind.as_str()) {
            return Some(0);
        }

        let by_files = self.max_starts_by_files(&handler);
        let by_databases = self
            .served
            .database_capacity(&handler, &self.in_flight, writing_jobs);
        [by_manifest, by_databases, by_files]
            .into_iter()
            .flatten()
            .min()
    }

    /// How many more jobs of a kind may be claimed while it is short of cores. `None` if it isn't.
    pub(crate) fn max_claims_by_cores(&self, kind: &Name) -> Option<u32> {
        let max_starts = self.sandbox.max_starts_by_cores(kind.as_str())?;
        let about_to_start = self.pool.queued_count(kind);
        Some(max_starts.saturating_sub(about_to_start) as u32)
    }

    /// How many more jobs of a handler can open as many files as its jobs so far. `None` if those opened none.
    fn max_starts_by_files(&self, handler: &Handler) -> Option<u32> {
        let jobs = self
            .sandbox
            .files_left()
            .checked_div(handler.module.files_needed())?;
        // Without a running job, waiting would free nothing.
        let is_idle = self.in_flight.counts().running == 0;
        Some(
            u32::try_from(jobs)
                .unwrap_or(u32::MAX)
                .max(u32::from(is_idle)),
        )
    }

    /// Keeps the slot of a job that has found no room for a while, so that the next claim doesn't take it back at once.
    pub(super) async fn pause_after_shortage(&self, job: &ActiveJob, reason: &str) {
        let logged = self.shortage_log.lock().admit(monotonic());
        if let Some(left_out) = logged {
            tracing::warn!(kind = %job.job.kind, why = reason, left_out, "no room for a job: it goes back to the store");
        }

        tokio::select! {
            () = tokio::time::sleep(SHORTAGE_PAUSE) => {}
            _ = job.stop.stopped() => {}
        }
    }
}
