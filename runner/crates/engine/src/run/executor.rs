//! Starts claimed jobs, each on a slot and a guest thread: due jobs at once, prefetched jobs at their due time.
//!
//! Guests have their own threads, so that a guest in an endless loop blocks no loop of the runner.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_handlers::Handler;
use hourhand_sandbox::{Limits, Sandbox};
use hourhand_store::{ClaimedJob, Settled, Settlement};
use hourhand_telemetry::traces::Tracer;
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::events::RunnerEvents;
use super::executor_pool::ExecutorPool;
use super::run_job::run_in_slot;
use super::sql_run::Repeats;
use super::start_check::StartCheck;
use super::timer::Timer;
use crate::canaries::shadows::Shadows;
use crate::liveness::session::Session;
use crate::liveness::store_link::StoreLink;
use crate::settle::completer::Outcomes;
use crate::settle::dead_letters::DeadLetterLog;
use crate::shared::active_job::{ActiveJob, StateReader};
use crate::shared::in_flight::{Due, InFlight};
use crate::shared::memory_pressure::{MemoryPressure, Room};
use crate::shared::record_policy::RecordPolicy;
use crate::shared::served::Served;

/// A job that has a slot.
pub(crate) struct Slot {
    pub(super) executor: Arc<Executor>,
    pub(super) job: Arc<ActiveJob>,
}

pub(crate) struct Executor {
    /// This runner's name, for records.
    pub(crate) name: String,
    pub(crate) served: Arc<Served>,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) session: Arc<Session>,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) outcomes: Outcomes,
    pub(crate) policy: RecordPolicy,
    pub(crate) events: Option<Arc<dyn RunnerEvents>>,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) state: StateReader,
    pub(crate) link: Arc<StoreLink>,
    pub(crate) start_check: StartCheck,
    pub(crate) memory: MemoryPressure,
    pub(crate) store_name: watch::Receiver<String>,
    pub(crate) repeats: Repeats,
    pub(crate) dead_letters: DeadLetterLog,
    pub(crate) shadows: Arc<Shadows>,
    pub(crate) pool: Arc<ExecutorPool<Slot>>,
    /// Starts prefetched jobs. `None` before [`Self::start`] and after [`Self::close`].
    pub(crate) timer: Mutex<Option<Timer>>,
    pub(crate) recalled: Mutex<Option<Monotonic>>,
}

impl Executor {
    /// Starts the thread for prefetched jobs.
    ///
    /// # Errors
    /// When the thread cannot be made.
    pub(crate) fn start(self, monitored: MonitoredLoop) -> std::io::Result<Arc<Self>> {
        let executor = Arc::new(self);
        let weak_executor = Arc::downgrade(&executor);
        let timer = Timer::start(monitored, move |token| {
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
            None => Limits::default().log_bytes,
        };

        let job = ActiveJob::new(claimed, clock, claimed_ms, log_bytes, self.state.clone());
        Arc::new(job)
    }

    /// Starts jobs that are due, in this order; releases those for which no slot is left.
    pub(crate) fn start_all(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        let (with_slot, without_slot): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| self.in_flight.start(job));

        for job in &without_slot {
            self.release(job);
        }
        self.run(with_slot);
    }

    /// Keeps a job until it is due, and starts it then.
    pub(crate) fn prefetch(&self, job: &Arc<ActiveJob>) {
        self.in_flight.prefetch(job);
        if let Some(timer) = &*self.timer.lock() {
            timer.at(job.clock.instant_of(job.due_ms), job.token());
        }
    }

    /// Starts a prefetched job that is due, or releases it. Runs on the timer's thread.
    fn start_due(self: &Arc<Self>, token: u64) {
        match self.in_flight.take_due(token) {
            Due::Start(job) => self.run(vec![job]),
            Due::NoSlot(job) => self.release(&job),
            Due::Gone => {}
        }
    }

    fn run(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        if jobs.is_empty() {
            return;
        }

        let runnable = jobs.into_iter().map(|job| Slot {
            executor: Arc::clone(self),
            job,
        });
        self.pool.push(runnable, run_in_slot);
    }

    /// Logs the dead letters among settled jobs, which are still in flight. Does nothing if there
    /// is an event listener, which shows them itself.
    pub(crate) fn log_dead_letters(&self, settlements: &[Settlement], answers: &[Settled]) {
        if self.events.is_none() {
            self.dead_letters
                .settled(settlements, answers, &self.in_flight);
        }
    }

    /// The settlement of a job whose history gets no run.
    pub(super) fn without_run(&self, job: &ActiveJob, outcome: Outcome) -> Settlement {
        let handler = self.served.handler(&job.job.kind);
        self.policy
            .settlement(job, handler.as_deref(), outcome, None)
    }

    /// Releases a job that never started.
    fn release(&self, job: &ActiveJob) {
        self.outcomes.send(self.policy.release(job), None);
    }

    /// Releases the prefetched jobs that match `filter`.
    pub(crate) fn release_prefetched(&self, filter: impl Fn(&ClaimedJob) -> bool) {
        for job in &self.in_flight.take_prefetched(filter) {
            self.release(job);
        }
    }

    /// Releases a prefetched job that an operator or an enqueue has recalled.
    pub(crate) fn recall(&self, token: u64) {
        *self.recalled.lock() = Some(monotonic());
        self.release_prefetched(|job| job.lease.token == token);
    }

    /// Settles a prefetched job as cancelled. False when there is none with this token.
    pub(crate) fn cancel_prefetched(&self, token: u64) -> bool {
        let taken = self
            .in_flight
            .take_prefetched(|job| job.lease.token == token);
        for job in &taken {
            let settlement = self.without_run(job, Outcome::Cancelled);
            self.outcomes.send(settlement, None);
        }
        !taken.is_empty()
    }

    /// How many more jobs of a kind may start now, by its manifest, its databases, and the memory
    /// and open files that are left. `None` if there is no limit.
    pub(crate) fn most_now(&self, kind: &Name) -> Option<u32> {
        let Some(handler) = self.served.handler(kind) else {
            return Some(0);
        };

        let by_manifest = handler
            .concurrency
            .map(|limit| limit.saturating_sub(self.in_flight.busy(kind)));
        if by_manifest == Some(0) {
            return by_manifest;
        }

        let by_memory = self.memory.most(kind, || self.headroom_for(&handler));
        let by_databases = self.served.room_in_databases(&handler, &self.in_flight);
        [by_manifest, by_databases, by_memory]
            .into_iter()
            .flatten()
            .min()
    }

    /// How many more jobs of a handler fit into the memory and the open files that are left.
    fn headroom_for(&self, handler: &Handler) -> Room {
        let sandbox = &self.sandbox;
        let module = &handler.module;

        let memory_left = sandbox.memory_cap().saturating_sub(sandbox.memory_in_use());
        let memory_per_job = module.memory_needed().min(handler.limits.memory_bytes);
        let files_per_job = module.files_needed();

        let by_memory = memory_left / memory_per_job.max(1);
        let by_files = sandbox.files_left() / files_per_job.max(1);
        Room {
            jobs: by_memory.min(by_files),
            unused: self.in_flight.counts().running == 0,
        }
    }
}
