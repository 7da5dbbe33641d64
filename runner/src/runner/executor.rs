//! Starts claimed jobs, each on a slot and a guest thread: due jobs at once, prefetched jobs at their due time.
//!
//! Guests have their own threads, so that a guest in an endless loop blocks no loop of the runner.

use std::sync::Arc;

use hourhand_core::clock::StoreClock;
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_sandbox::{Limits, Sandbox};
use hourhand_store::{ClaimedJob, Settled, Settlement};
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::Mutex;

use super::active_job::StateReader;
use super::completer::Outcomes;
use super::dead_letters::DeadLetterLog;
use super::events::RunnerEvents;
use super::executor_pool::ExecutorPool;
use super::in_flight::Due;
use super::memory_pressure::{MemoryPressure, Room};
use super::run_job::run_in_slot;
use super::shadows::Shadows;
use super::start_check::StartCheck;
use super::timer::Timer;
use super::{ActiveJob, InFlight, RecordPolicy, Served, Session, StoreLink};

/// A job that has a slot.
pub(super) type Slot = (Arc<Executor>, Arc<ActiveJob>);

pub(super) struct Executor {
    /// This runner's name, for records.
    pub(super) name: String,
    pub(super) served: Arc<Served>,
    pub(super) sandbox: Arc<Sandbox>,
    pub(super) session: Arc<Session>,
    pub(super) in_flight: Arc<InFlight>,
    pub(super) outcomes: Outcomes,
    pub(super) policy: RecordPolicy,
    pub(super) events: Option<Arc<dyn RunnerEvents>>,
    pub(super) state: StateReader,
    pub(super) link: Arc<StoreLink>,
    pub(super) start_check: StartCheck,
    pub(super) memory: MemoryPressure,
    pub(super) dead_letters: DeadLetterLog,
    pub(super) shadows: Arc<Shadows>,
    pub(super) pool: Arc<ExecutorPool<Slot>>,
    /// Starts prefetched jobs. `None` before `start` and after `close`.
    pub(super) timer: Mutex<Option<Timer>>,
}

impl Executor {
    /// Starts the thread for prefetched jobs.
    ///
    /// # Errors
    /// When the thread cannot be made.
    pub(super) fn start(self, monitored: MonitoredLoop) -> std::io::Result<Arc<Self>> {
        let executor = Arc::new(self);
        let of_timer = Arc::downgrade(&executor);
        let timer = Timer::start(monitored, move |token| {
            if let Some(executor) = of_timer.upgrade() {
                executor.start_due(token);
            }
        })?;
        *executor.timer.lock() = Some(timer);
        Ok(executor)
    }

    /// Stops the timer for prefetched jobs, and closes the channel of outcomes.
    pub(super) fn close(&self) {
        self.outcomes.close();
        self.timer.lock().take();
    }

    /// Wraps a claimed job. `clock` is the store's clock as of the claim.
    pub(super) fn activate(&self, claimed: ClaimedJob, clock: StoreClock) -> Arc<ActiveJob> {
        let handler = self.served.handler(&claimed.job.kind);
        let log_bytes = handler.map_or(Limits::default().log_bytes, |handler| handler.limits.log_bytes);
        Arc::new(ActiveJob::new(claimed, clock, log_bytes, self.state.clone()))
    }

    /// Starts jobs that are due, in this order; releases those for which no slot is left.
    pub(super) fn start_all(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        let (with_slot, without): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| self.in_flight.start(job));
        without.iter().for_each(|job| self.release(job));
        self.run(with_slot);
    }

    /// Keeps a job until it is due, and starts it then.
    pub(super) fn prefetch(&self, job: &Arc<ActiveJob>) {
        self.in_flight.prefetch(job);
        if let Some(timer) = &*self.timer.lock() {
            timer.at(job.clock.instant_of(job.due_ms), job.token());
        }
    }

    /// On the timer's thread: a prefetched job is due.
    fn start_due(self: &Arc<Self>, token: u64) {
        match self.in_flight.take_due(token) {
            Due::Start(job) => self.run(vec![job]),
            Due::NoSlot(job) => self.release(&job),
            Due::Gone => {}
        }
    }

    fn run(self: &Arc<Self>, jobs: Vec<Arc<ActiveJob>>) {
        if !jobs.is_empty() {
            self.pool.push(jobs.into_iter().map(|job| (Arc::clone(self), job)), run_in_slot);
        }
    }

    /// Logs the dead letters among settled jobs, which are still in flight. Does nothing if there is an event listener, which
    /// shows them itself.
    pub(super) fn log_dead_letters(&self, settlements: &[Settlement], answers: &[Settled]) {
        if self.events.is_none() {
            self.dead_letters.settled(settlements, answers, &self.in_flight);
        }
    }

    /// Releases a job that never started.
    fn release(&self, job: &ActiveJob) {
        self.outcomes.send(self.policy.release(job), None);
    }

    /// Releases the prefetched jobs that are `wanted`.
    pub(super) fn release_prefetched(&self, wanted: impl Fn(&ClaimedJob) -> bool) {
        self.in_flight.take_prefetched(wanted).iter().for_each(|job| self.release(job));
    }

    /// Settles a prefetched job as cancelled. False when there is none with this token.
    pub(super) fn cancel_prefetched(&self, token: u64) -> bool {
        let taken = self.in_flight.take_prefetched(|job| job.lease.token == token);
        for job in &taken {
            let handler = self.served.handler(&job.job.kind);
            let settlement = self.policy.settlement(job, handler.as_deref(), Outcome::Cancelled, None);
            self.outcomes.send(settlement, None);
        }
        !taken.is_empty()
    }

    /// How many more jobs of a kind may start now, by its manifest and by the memory and open files that are left. `None` if
    /// there is no limit.
    pub(super) fn most_now(&self, kind: &Name) -> Option<u32> {
        let Some(handler) = self.served.handler(kind) else { return Some(0) };
        let by_manifest = handler.concurrency.map(|most| most.saturating_sub(self.in_flight.busy(kind)));
        if by_manifest == Some(0) {
            return by_manifest;
        }
        let by_room = self.memory.most(kind, || {
            let memory_left = self.sandbox.memory_cap().saturating_sub(self.sandbox.memory_in_use());
            let memory_needed = handler.module.memory_needed().min(handler.limits.memory_bytes);
            let files_needed = handler.module.files_needed();
            Room {
                jobs: (memory_left / memory_needed.max(1))
                    .min(self.sandbox.files_left() / files_needed.max(1)),
                unused: self.in_flight.counts().running == 0,
            }
        });
        [by_manifest, by_room].into_iter().flatten().min()
    }
}
