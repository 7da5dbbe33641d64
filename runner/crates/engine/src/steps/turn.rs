//! One attempt of a run: reads its steps before the handler starts, and makes the settlement that stores the next one.
//!
//! Each parking is a commit that has read the key of the awaited event. So no event is missed: either that commit conflicts, or
//! the event's job finds the run parked, and wakes it.

use std::sync::Arc;

use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::effects::Effects;
use hourhand_core::hex;
use hourhand_core::job::{Due, NewJob};
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Outcome, Reason, capped};
use hourhand_core::steps::event::event_id;
use hourhand_core::steps::stored::{Head, RunKey, note_with_summary};
use hourhand_core::steps::{Step, StepKind, TIMED_OUT, check_size};
use hourhand_handlers::Handler;
use hourhand_sandbox::{NewStep, RunSteps};
use hourhand_store::run::Run;
use hourhand_store::{JobRef, RunFacts, Settlement, StoreError};

use super::call;
use crate::run::executor::Executor;
use crate::run::receipt::key_of_run;
use crate::run::run_job::facts;
use crate::run::sql_run::record_caught;
use crate::shared::active_job::ActiveJob;

/// How long a job waits for the store, and a timeout for an event that is under way, in milliseconds.
const AGAIN_MS: u64 = 1_000;

/// The settlement of an attempt as if it were a whole job, and its step.
pub(crate) type Attempted = (Settlement, Option<Box<NewStep>>);

/// A claimed run or event.
#[derive(Clone)]
pub(crate) struct Turn {
    pub(super) executor: Arc<Executor>,
    pub(super) job: Arc<ActiveJob>,
    pub(super) handler: Arc<Handler>,
}

impl Turn {
    pub(crate) fn new(
        executor: &Arc<Executor>,
        job: &Arc<ActiveJob>,
        handler: &Arc<Handler>,
    ) -> Self {
        Self {
            executor: Arc::clone(executor),
            job: Arc::clone(job),
            handler: Arc::clone(handler),
        }
    }

    /// Makes the run's next step with `attempt`, unless it still waits. A run that `has_expired` doesn't wait.
    pub(crate) async fn take(
        self,
        attempt: impl Future<Output = Attempted>,
        has_expired: bool,
    ) -> Settlement {
        let taking = async {
            let run = self.on_io(self.clone().read()).await?;
            if run.open().is_some() && !has_expired {
                return self.on_io(self.clone().go_on_waiting(run)).await;
            }
            let key = hex::encode(key_of_run(
                &self.executor.served.namespace,
                &self.job.job,
                run.head.life_us,
            ));
            self.job.steps.get_or_init(|| RunSteps {
                key,
                done: run.steps.as_slice().into(),
                has_expired,
            });
            self.end(run, attempt.await).await
        };
        taking
            .await
            .unwrap_or_else(|error| self.after_error(&error))
    }

    async fn read(self) -> Result<Run, StoreError> {
        let (store, job) = (&*self.executor.link.store, &self.job.job);
        let mut run = Run::read(store, RunKey::of(job), Head::of(job)).await?;
        if job.has_stepped() && run.steps.is_empty() {
            self.job
                .log
                .note("the store has no earlier steps of this run, so it starts from the top");
        }
        run.head.record = self.job.current_lease().record;
        run.catch_up(store, self.now_ms()).await?;
        Ok(run)
    }

    /// Parks the run again, or stores the end of its wait or call. Those ends can depend on the moment, so no code sees them before
    /// they are stored.
    async fn go_on_waiting(self, mut run: Run) -> Result<Settlement, StoreError> {
        let (store, now_ms) = (&*self.executor.link.store, self.now_ms());
        match run.steps.last_mut() {
            Some(step) if step.kind == StepKind::Call => {
                let delay_ms = call::collect(store, &mut run, now_ms).await?;
                return self.park(run, Vec::new(), self.facts(), delay_ms);
            }
            Some(step) if step.kind == StepKind::Wait => {
                if self.hastens_event(&step.name).await? {
                    return self.park(run, Vec::new(), self.facts(), Some(AGAIN_MS));
                }
                if step.until_ms() <= now_ms {
                    (step.error, step.ended_ms) = (Some(TIMED_OUT.to_owned()), Some(now_ms));
                }
            }
            _ => {}
        }
        self.park(run, Vec::new(), self.facts(), None)
    }

    /// Takes the event of a new wait, or hastens it. True if the run must do that again: an event that has come after a timeout
    /// stays pending until this wait is stored.
    async fn begin_wait(self, mut run: Run) -> Result<(Run, bool), StoreError> {
        run.catch_up(&*self.executor.link.store, self.now_ms())
            .await?;
        let Some(Step { name, .. }) = run.open() else {
            return Ok((run, false));
        };
        let waits = run
            .steps
            .iter()
            .filter(|step| step.is_wait_for(name))
            .count();
        let is_pending = self.hastens_event(name).await? && waits > 1;
        Ok((run, is_pending))
    }

    /// Makes the job of an event due, if it is under way. After an outage, it starts together with the timeout, and must win.
    async fn hastens_event(&self, name: &str) -> Result<bool, StoreError> {
        let (store, job) = (&self.executor.link.store, &self.job.job);
        let place = JobRef {
            queue: job.queue.clone(),
            id: event_id(&job.id, name),
        };
        let event = store.find(Some(&place.queue), &place.id).await?.pop();
        let event = event.filter(|it| {
            !it.state.is_finished() && it.job.kind == job.kind && it.job.event().is_some()
        });
        if event
            .as_ref()
            .is_some_and(|event| event.due_ms > self.now_ms())
        {
            store.reschedule(&place, Due::NOW).await?;
        }
        // One that waits for the run's own key would never come.
        Ok(event.is_some_and(|event| event.job.key().is_none()))
    }

    async fn end(
        &self,
        mut run: Run,
        (mut settlement, new): Attempted,
    ) -> Result<Settlement, StoreError> {
        let Some(facts) = &mut settlement.run else {
            return Ok(settlement);
        };
        let Some(NewStep {
            mut step,
            catches,
            after,
        }) = new.map(|new| *new)
        else {
            if matches!(settlement.outcome, Outcome::Completed { .. }) && !run.steps.is_empty() {
                facts.note = Some(note_with_summary(
                    &std::mem::take(&mut run.steps),
                    facts.note.as_deref(),
                ));
                settlement.effects.get_or_insert_default().state = Some(run.into_effects());
            }
            return Ok(settlement);
        };
        // The restored wait may have given back the event of this step.
        let mut looks_again = after.is_some();
        match &mut settlement.outcome {
            Outcome::Completed { .. } => after.into_iter().for_each(|wait| run.restore_last(wait)),
            Outcome::Dead { message, .. } if catches => {
                (step.value, step.error) = (None, Some(std::mem::take(message)));
                let new = NewStep {
                    step: step.clone(),
                    catches,
                    after,
                };
                Box::pin(record_caught(&self.executor, &self.job, &self.handler, new)).await;
            }
            Outcome::Dead { message, .. } | Outcome::Retry { message, .. } => {
                *message = capped(
                    format!(
                        "{}: {message}",
                        self.job.log.scrub().marked(&step.to_string())
                    ),
                    MESSAGE_BYTES_MAX,
                );
                return Ok(settlement);
            }
            _ => return Ok(settlement),
        }
        let (facts, kind) = (facts.clone(), step.kind);
        let (started_ms, ended_ms) = match kind {
            StepKind::Step => (facts.started_us / 1_000, Some(facts.ended_ms())),
            _ => (facts.ended_ms(), None),
        };
        run.steps.push(Step {
            started_ms,
            ended_ms,
            attempts: self.job.attempt,
            handler: facts.handler.clone(),
            ..step
        });
        let mut jobs = settlement
            .effects
            .map(|effects| effects.children)
            .unwrap_or_default();
        match kind {
            StepKind::Call => call::begin(&mut run, &mut jobs),
            StepKind::Wait => {
                let is_pending;
                (run, is_pending) = self.on_io(self.clone().begin_wait(run)).await?;
                looks_again |= is_pending;
            }
            StepKind::Step | StepKind::Sleep => {}
        }
        self.park(run, jobs, facts, looks_again.then_some(0))
    }

    /// Commits the run with these jobs. It is due in `delay_ms`, or else when its last step ends.
    fn park(
        &self,
        run: Run,
        children: Vec<NewJob>,
        facts: RunFacts,
        delay_ms: Option<u64>,
    ) -> Result<Settlement, StoreError> {
        let left_ms = run
            .open()
            .map_or(0, |step| step.until_ms().saturating_sub(facts.ended_ms()));
        // The sandbox has checked a step before its transaction committed, but it doesn't see events and answers.
        if let Some(step) = run.steps.last().filter(|step| step.kind != StepKind::Step) {
            check_size(&run.steps).map_err(|why| StoreError::Invalid(format!("{step}: {why}")))?;
        }
        let note = run.steps.last().map(|step| match &step.error {
            Some(error) => format!("{step}: {error}"),
            None => step.to_string(),
        });
        let effects = Effects {
            children,
            state: Some(run.into_effects()),
        };
        effects.validate().map_err(StoreError::Invalid)?;
        let parked = self.settlement(
            Outcome::Snoozed {
                delay_ms: delay_ms.unwrap_or(left_ms),
            },
            RunFacts { note, ..facts },
        );
        Ok(Settlement {
            effects: Some(Box::new(effects)),
            ..parked
        })
    }

    /// Only invalid data is the job's fault.
    pub(super) fn after_error(&self, error: &StoreError) -> Settlement {
        match error {
            StoreError::Invalid(_) => self.settlement(
                Outcome::Dead {
                    reason: Reason::Permanent,
                    message: error.to_string(),
                },
                self.facts(),
            ),
            _ => self.waits(AGAIN_MS, error.to_string()),
        }
    }

    /// Postpones the job, and commits nothing.
    pub(super) fn waits(&self, delay_ms: u64, why: String) -> Settlement {
        self.settlement(
            Outcome::Snoozed { delay_ms },
            RunFacts {
                note: Some(why),
                ..self.facts()
            },
        )
    }

    pub(super) fn settlement(&self, outcome: Outcome, facts: RunFacts) -> Settlement {
        self.executor
            .policy
            .settlement(&self.job, Some(&self.handler), outcome, Some(facts))
    }

    /// The facts of an attempt without a sandbox.
    pub(super) fn facts(&self) -> RunFacts {
        facts(
            &self.executor,
            &self.job,
            &self.handler,
            monotonic(),
            boot_time(),
        )
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.job.taken_ms.max(self.job.clock.now_us() / 1_000)
    }

    /// Calls the store from the I/O threads: the guests' threads may all be computing when it answers.
    pub(super) async fn on_io<T: Send + 'static>(
        &self,
        calls: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.executor
            .state
            .io
            .spawn(calls)
            .await
            .map_err(|error| StoreError::NotReady(error.to_string()))?
    }
}
