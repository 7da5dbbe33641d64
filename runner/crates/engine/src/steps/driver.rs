//! One attempt of a run: reads its steps before the handler starts, and makes the settlement that stores the next one.
//!
//! Each parking is a commit that has read the inbox. So no event is missed: either that commit conflicts, or
//! the event's job finds the run parked, and wakes it.

use std::num::NonZeroU64;
use std::sync::Arc;

use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::effects::HandlerEffects;
use hourhand_core::hex;
use hourhand_core::job::{Job, Mark, NewJob};
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, Outcome, capped};
use hourhand_core::steps::stored::{STEPS_ROOM_BYTES, WorkflowRunKey};
use hourhand_core::steps::{Step, StepKind, TIMED_OUT, check_size, stored_bytes};
use hourhand_handlers::Handler;
use hourhand_sandbox::{AttemptedWorkflowStep, WorkflowRunHistory};
use hourhand_store::run::StoredWorkflowRun;
use hourhand_store::{AttemptDetails, Settlement, Store, StoreError};

use super::complete::complete_run;
use super::reopen::{FailureInsideOrOutsideStep, reopen_failed_step};
use super::{call, pending};
use crate::databases::attempt::record_caught_failure;
use crate::databases::receipt::run_receipt_key;
use crate::run::attempt::build_attempt_details;
use crate::run::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// The snooze of a job after an error of the store, and of a wait whose event is still undelivered.
const RECHECK_DELAY_MS: u64 = 1_000;

/// The settlement of an attempt as if it were a whole job, and its step.
pub(crate) struct AttemptSettlement {
    pub(crate) settlement: Settlement,
    pub(crate) step: Option<Box<AttemptedWorkflowStep>>,
}

/// The result of an attempt that releases its job without a run in the history.
pub(crate) fn released(executor: &JobExecutor, job: &ActiveJob) -> AttemptSettlement {
    AttemptSettlement {
        settlement: executor.retention.release(job),
        step: None,
    }
}

/// Advances a claimed run by one step, or delivers a claimed event.
#[derive(Clone)]
pub(crate) struct WorkflowStepDriver {
    pub(super) executor: Arc<JobExecutor>,
    pub(super) job: Arc<ActiveJob>,
    pub(super) handler: Arc<Handler>,
}

impl WorkflowStepDriver {
    pub(crate) fn new(
        executor: &Arc<JobExecutor>,
        job: &Arc<ActiveJob>,
        handler: &Arc<Handler>,
    ) -> Self {
        Self {
            executor: Arc::clone(executor),
            job: Arc::clone(job),
            handler: Arc::clone(handler),
        }
    }

    /// Makes the run's next step with `attempt`, unless it still waits.
    pub(crate) fn advance_run(
        self,
        attempt: impl Future<Output = AttemptSettlement>,
    ) -> impl Future<Output = Settlement> {
        let has_expired = false;
        self.advance(attempt, has_expired)
    }

    /// Like [`Self::advance_run`], but an expired or cancelled run doesn't wait.
    pub(crate) fn advance_stopped_run(
        self,
        attempt: impl Future<Output = AttemptSettlement>,
    ) -> impl Future<Output = Settlement> {
        let has_expired = true;
        self.advance(attempt, has_expired)
    }

    async fn advance(
        self,
        attempt: impl Future<Output = AttemptSettlement>,
        has_expired: bool,
    ) -> Settlement {
        let advancing = async {
            let run = self.on_io_runtime(self.clone().read_run()).await?;
            let is_retried = self.job.marks.has(Mark::Retried);
            if run.open().is_some() && !has_expired {
                let waiting = self.clone().check_open_step(run, is_retried);
                return self.on_io_runtime(waiting).await;
            }

            let namespace = &self.executor.served.namespace;
            let key = hex::encode(run_receipt_key(namespace, &self.job.job, run.head.life_us));
            self.job.steps.get_or_init(|| WorkflowRunHistory {
                key,
                done: run.steps.as_slice().into(),
                has_expired,
                is_retried,
            });

            let attempted = attempt.await;
            let cpu = attempted.settlement.cpu;
            let settlement = self.settle_attempt(run, attempted, is_retried).await?;
            Ok(Settlement { cpu, ..settlement })
        };

        advancing
            .await
            .unwrap_or_else(|error| self.settlement_for_error(&error))
    }

    async fn read_run(self) -> Result<StoredWorkflowRun, StoreError> {
        let job = &self.job.job;
        let mut run = StoredWorkflowRun::of(self.store(), job).await?;
        self.check_not_handed_over(&run).await?;

        if job.has_stepped() && run.steps.is_empty() {
            self.job
                .log
                .warn("the store has no earlier steps of this run, so it starts from the top");
        }

        run.head.record = self.job.current_lease().record;
        run.catch_up(self.store(), self.now_ms()).await?;
        Ok(run)
    }

    /// Whether the open step may have run before, also without using an attempt.
    fn has_run_step_before(&self) -> bool {
        let marks = &self.job.marks;

        // A store that has lost data may have no marks of the earlier attempts.
        marks.has(Mark::Tried) || u64::from(self.job.attempt) > marks.get(Mark::Mismatches) + 1
    }

    /// Refuses the retry of a completed run that has handed over. It would take the events of the present run.
    async fn check_not_handed_over(&self, run: &StoredWorkflowRun) -> Result<(), StoreError> {
        let job = &self.job.job;
        let has_completed_before = job.completed_us() != 0;
        if !has_completed_before {
            return Ok(());
        }

        let holder = self.store().find(Some(&job.queue), &job.id).await?.pop();
        let is_later_run = |other: &Job| {
            WorkflowRunKey::of(other) != run.key
                && WorkflowRunKey::for_inbox(other) == run.inbox_key
        };
        if holder.is_some_and(|view| is_later_run(&view.job)) {
            let reason = "this run has handed over, and a later one has its events: enqueue its payload with another id";
            return Err(StoreError::Invalid(reason.to_owned()));
        }
        Ok(())
    }

    /// Parks the run again, or stores the end of its wait or call. Such an end can depend on
    /// timing, so the handler sees it only once it is stored.
    async fn check_open_step(
        self,
        mut run: StoredWorkflowRun,
        is_retried: bool,
    ) -> Result<Settlement, StoreError> {
        let now_ms = self.now_ms();
        let mut delay_ms = None;

        match run.open_mut() {
            Some(step) if step.kind == StepKind::Call => {
                delay_ms =
                    call::collect_results(self.store(), &mut run, now_ms, is_retried).await?;
            }
            Some(wait) if wait.kind == StepKind::Wait => {
                if pending::make_event_jobs_due(self.store(), &self.job.job, wait, now_ms).await? {
                    delay_ms = Some(RECHECK_DELAY_MS);
                } else if wait.until_ms() <= now_ms {
                    wait.error = Some(TIMED_OUT.to_owned());
                    wait.ended_ms = Some(now_ms);
                }
            }
            _ => {}
        }
        self.park(run, Vec::new(), self.attempt_details(), delay_ms)
    }

    /// Gives a new wait its stored event, or makes the jobs of undelivered events due.
    async fn begin_wait(self, mut run: StoredWorkflowRun) -> Result<StoredWorkflowRun, StoreError> {
        run.catch_up(self.store(), self.now_ms()).await?;
        if let Some(wait) = run.open() {
            pending::make_event_jobs_due(self.store(), &self.job.job, wait, self.now_ms()).await?;
        }
        Ok(run)
    }

    /// Turns the outcome of the handler into the run's settlement: stores a finished or caught
    /// step, completes the run, or reopens a failed step after an operator's retry.
    async fn settle_attempt(
        &self,
        mut run: StoredWorkflowRun,
        attempted: AttemptSettlement,
        is_retried: bool,
    ) -> Result<Settlement, StoreError> {
        let AttemptSettlement {
            mut settlement,
            step: new_step,
        } = attempted;
        let Some(details) = settlement.run.clone() else {
            return Ok(settlement);
        };

        // Code that doesn't match the stored steps shows nothing about the failure that they hold.
        let is_mismatch = self.job.mark(Mark::Mismatches) > self.job.marks.get(Mark::Mismatches);
        let has_failed = matches!(
            settlement.outcome,
            Outcome::Dead { .. } | Outcome::Retry { .. }
        ) && !is_mismatch;
        if has_failed
            && is_retried
            && let Some(last) = run.steps.last_mut().filter(|step| step.holds_failure())
        {
            let failed_at = match new_step {
                Some(_) => FailureInsideOrOutsideStep::NextStep,
                None => FailureInsideOrOutsideStep::OutsideSteps,
            };
            if reopen_failed_step(self.store(), last, failed_at, self.now_ms()).await? {
                return self.park(run, Vec::new(), details, Some(0));
            }
        }

        if has_failed {
            let failed_step = new_step.as_ref().map_or(0, |new| new.step.identity());
            self.job.set_mark(Mark::FailedStep, failed_step);
        } else if is_mismatch {
            self.job.set_mark(Mark::FailedStep, false);
        }
        if let Some(earlier) = self.job.wait_from_receipt.get() {
            run.restore_last(Step::clone(earlier));
        }

        let Some(mut new_step) = new_step else {
            if matches!(settlement.outcome, Outcome::Completed { .. }) {
                complete_run(&self.job, run, &mut settlement);
            }
            return Ok(settlement);
        };
        match &mut settlement.outcome {
            Outcome::Completed { .. } => {}
            // A step that may have committed catches its failure after the look at its receipt: see `stopped_jobs`.
            Outcome::Dead { reason, message }
                if new_step.catches_failure && !self.job.has_mark(Mark::Unconfirmed) =>
            {
                let is_only_attempt = !run.repeats_step() && !self.has_run_step_before();
                new_step
                    .step
                    .end_with_caught_failure(*reason, message.clone(), is_only_attempt);

                let caught = AttemptedWorkflowStep::clone(&new_step);
                let recording =
                    record_caught_failure(&self.executor, &self.job, &self.handler, caught);
                Box::pin(recording).await;
            }
            Outcome::Dead { message, .. } | Outcome::Retry { message, .. } => {
                let title = self.job.log.scrubber().redacted(&new_step.step.to_string());
                *message = capped(format!("{title}: {message}"), MESSAGE_BYTES_MAX);
                return Ok(settlement);
            }
            _ => return Ok(settlement),
        }

        let jobs = settlement.effects.unwrap_or_default().children;
        self.store_step(run, new_step.step, jobs, details).await
    }

    /// Appends a step to the run, starts its call or wait, and parks the run.
    async fn store_step(
        &self,
        mut run: StoredWorkflowRun,
        mut step: Step,
        mut jobs: Vec<NewJob>,
        details: AttemptDetails,
    ) -> Result<Settlement, StoreError> {
        // A restored wait may have given back the event of this step.
        let delay_ms = self.job.wait_from_receipt.get().map(|_| 0);

        let kind = step.kind;
        if kind == StepKind::Step {
            step.started_ms = details.started_us / 1_000;
            step.ended_ms = Some(details.ended_ms());
        } else {
            step.started_ms = details.ended_ms();
            step.ended_ms = None;
        }
        step.attempts = self.job.attempt;
        step.warnings = NonZeroU64::new(self.job.log.warning_count());
        step.handler.clone_from(&details.handler);
        run.steps.push(step);

        match kind {
            StepKind::Call => call::attach_children(&mut run, &mut jobs),
            StepKind::Wait if delay_ms.is_none() => {
                run = self.on_io_runtime(self.clone().begin_wait(run)).await?;
            }
            StepKind::Step | StepKind::Sleep | StepKind::Wait => {}
        }
        self.park(run, jobs, details, delay_ms)
    }

    /// Commits the run with these jobs. It is due in `delay_ms`, or else when its last step ends.
    fn park(
        &self,
        run: StoredWorkflowRun,
        children: Vec<NewJob>,
        details: AttemptDetails,
        delay_ms: Option<u64>,
    ) -> Result<Settlement, StoreError> {
        let remaining_ms = run
            .open()
            .map_or(0, |step| step.until_ms().saturating_sub(details.ended_ms()));

        // The sandbox has checked a step before its transaction committed, but it doesn't see events and answers.
        // They may use the spare room, so that the handler still runs, and can hand over.
        if let Some(step) = run.steps.last().filter(|step| step.kind != StepKind::Step)
            && stored_bytes(&run.steps) > STEPS_ROOM_BYTES
        {
            check_size(&run.steps)
                .map_err(|reason| StoreError::Invalid(format!("{step}: {reason}")))?;
        }

        let note = run.steps.last().map(|step| match &step.error {
            Some(error) => format!("{step}: {error}"),
            None => step.to_string(),
        });
        let effects = HandlerEffects {
            children,
            state: Some(run.into_effects()),
        };
        effects.validate().map_err(StoreError::Invalid)?;

        let outcome = Outcome::Step {
            delay_ms: delay_ms.unwrap_or(remaining_ms),
        };
        let parked = self.settlement(outcome, AttemptDetails { note, ..details });
        Ok(Settlement {
            effects: Some(Box::new(effects)),
            ..parked
        })
    }

    /// Only invalid data is the job's fault.
    pub(super) fn settlement_for_error(&self, error: &StoreError) -> Settlement {
        match error {
            StoreError::Invalid(_) => {
                let outcome = Outcome::Dead {
                    reason: FailureReason::Permanent,
                    message: error.to_string(),
                };
                self.settlement(outcome, self.attempt_details())
            }
            // Unlike a snooze, a release uses an attempt then.
            _ if self.job.sent.has_sent() => {
                let message = Some(error.to_string());
                self.settlement(Outcome::Released { message }, self.attempt_details())
            }
            _ => self.snoozed_settlement(RECHECK_DELAY_MS, error.to_string()),
        }
    }

    /// Postpones the job, and commits nothing.
    pub(super) fn snoozed_settlement(&self, delay_ms: u64, reason: String) -> Settlement {
        let details = AttemptDetails {
            note: Some(reason),
            is_no_start: true,
            ..self.attempt_details()
        };
        self.settlement(Outcome::Snoozed { delay_ms }, details)
    }

    pub(super) fn settlement(&self, outcome: Outcome, details: AttemptDetails) -> Settlement {
        self.executor
            .retention
            .settlement(&self.job, outcome, Some(details))
    }

    /// The details of an attempt in which no handler ran.
    pub(super) fn attempt_details(&self) -> AttemptDetails {
        build_attempt_details(
            &self.executor,
            &self.job,
            &self.handler,
            monotonic(),
            boot_time(),
        )
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.executor.store_handle.store
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.job.taken_ms.max(self.job.store_now_ms())
    }

    /// Calls the store from the I/O threads: the guests' threads may all be computing when it answers.
    pub(super) async fn on_io_runtime<T: Send + 'static>(
        &self,
        calls: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let joined = self.executor.store_handle.io.spawn(calls).await;
        joined.map_err(|error| StoreError::not_ready(error.to_string()))?
    }
}
