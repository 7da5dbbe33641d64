//! Runs the job of an event: stores the event, and only then looks whether the run is parked for it.

use hourhand_core::job::{Due, JobView, State};
use hourhand_core::names::JobId;
use hourhand_core::outcome::{Outcome, Reason, RunEnd};
use hourhand_core::steps::event::{Delivery, check_event_name, check_payload};
use hourhand_core::steps::stored::{Head, RunKey, bucket};
use hourhand_store::run::{Run, find_job};
use hourhand_store::{Change, JobRef, RunFacts, Settlement, StoreError, Verdict};

use super::call::Caller;
use super::turn::Turn;
use crate::random_unit;
use crate::run::retry_policy::{Attempt, outcome_of};
use crate::run::run_job::attempt;

/// The shortest and the longest time before an event looks at its run again, in milliseconds. The time doubles, because each
/// look counts against the kind's rate.
const AGAIN_MS: (u64, u64) = (50, 3_600_000);

impl Turn {
    pub(crate) async fn deliver(self) -> Settlement {
        let turn = self.clone();
        let delivering = async move {
            let (to, name) = turn.job.job.event().unwrap_or_default();
            match Caller::of(&turn.job.job) {
                Some(caller) => turn.to_call(caller, name).await,
                None => turn.to_run(to, name).await,
            }
        };
        self.on_io(delivering)
            .await
            .unwrap_or_else(|error| self.after_error(&error))
    }

    async fn to_run(&self, to: &str, name: &str) -> Result<Settlement, StoreError> {
        let (store, event) = (&*self.executor.link.store, &self.job.job);
        // The Lua script and `job edit` check none of this.
        check_event_name(name)
            .and(check_payload(&event.payload))
            .map_err(StoreError::Invalid)?;
        let id = JobId::new(to).map_err(|error| StoreError::Invalid(error.to_string()))?;
        let why = match store.find(Some(&event.queue), &id).await?.pop() {
            Some(view) if view.job.kind != event.kind => {
                format!(
                    "job {to:?} is not of kind {}: send the event to the kind of its run",
                    event.kind
                )
            }

            Some(view) if view.job.has_stepped() || self.kind_has_steps() => {
                return self.to_wait(view, name).await;
            }
            Some(_) => format!(
                "kind {} has no steps, so its jobs take no events",
                event.kind
            ),
            None if !store.kept_ids(Some(&event.queue), &id).await?.is_empty() => {
                return Ok(self.ends(Delivery::Unknown));
            }
            None => format!(
                "there is no run {to:?} in queue {}: check the id and the queue",
                event.queue
            ),
        };
        let failed = RunEnd::Failed {
            reason: Reason::Error,
            message: why,
            after_ms: None,
        };
        let attempt = Attempt {
            backoff: self.handler.backoff,
            ..attempt(&self.job)
        };
        Ok(self.settlement(outcome_of(failed, attempt, random_unit), self.facts()))
    }

    /// In a canary, the run may get another version than its event.
    fn kind_has_steps(&self) -> bool {
        self.handler.steps
            || self
                .executor
                .served
                .said()
                .report
                .steps
                .iter()
                .flatten()
                .any(|it| *it == self.job.job.kind)
    }

    /// Looks at the run before and after it stores the event. Only the run and this job delete a stored event.
    async fn to_wait(&self, mut view: JobView, name: &str) -> Result<Settlement, StoreError> {
        let (store, own_ms) = (&*self.executor.link.store, self.job.job.enqueued_ms);
        let (key, head, mut has_stored) = (RunKey::of(&view.job), Head::of(&view.job), false);
        let verdict = |sent_ms| {
            if sent_ms == own_ms {
                Delivery::Delivered
            } else {
                Delivery::Repeat
            }
        };
        loop {
            let (mut run, stored) =
                Run::read_with_event(store, key.clone(), head.clone(), Some(name)).await?;
            if has_stored && stored.is_none() {
                return Ok(self.ends(Delivery::Delivered));
            }
            if run.steps.is_empty() {
                let had_steps = view.job.has_stepped();
                let Some(now) = find_job(store, &key, &head).await? else {
                    return Ok(self.ends(Delivery::Unknown));
                };
                view = now;
                if view.state == State::Completed {
                    run.steps = view.completed_steps();
                } else if had_steps && head.id.as_str().contains('~') {
                    return Err(StoreError::Invalid(format!(
                        "a newer job has taken the id of run {}, and gets its events",
                        head.id
                    )));
                }
            }
            let wait = run.steps.iter().rfind(|step| step.is_wait_for(name));
            let stored_ms = stored.map(|event| event.sent_ms);
            if let Some(sent_ms) = wait
                .and_then(|wait| wait.sent_ms)
                .or(stored_ms.filter(|ms| *ms != own_ms))
            {
                // A copy can bring an event without waking its run.
                if wait
                    .is_some_and(|wait| wait.ended_ms.is_none() && wait.until_ms() == view.due_ms)
                {
                    self.wake(view, &format!("event \"{name}\"")).await?;
                }
                return Ok(self.ends(verdict(sent_ms)));
            }
            let has_expired =
                stored_ms.is_none() && view.job.deadline_ms().is_some_and(|ms| ms < self.now_ms());
            if has_expired || matches!(view.state, State::Completed | State::Cancelled) {
                let was_taken =
                    stored_ms.is_some() && !store.delete_state(&bucket(), &key.event(name)).await?;
                return Ok(self.ends(if was_taken {
                    Delivery::Delivered
                } else {
                    Delivery::TooLate
                }));
            }
            match (wait, stored_ms) {
                // Neither "delivered" nor "too_late" is true yet.
                (Some(wait), _) if wait.ended_ms.is_some() => {
                    return Ok(
                        self.again("its wait has timed out, and the run may wait for it again")
                    );
                }
                (_, None) => self.store(&key, &run.head, name).await?,
                (Some(_), Some(_)) => return self.wake(view, &format!("event \"{name}\"")).await,
                (None, Some(_)) => return Ok(self.ends(Delivery::Delivered)),
            }
            has_stored = true;
        }
    }

    /// Delivers the result of a child, or the end of all children.
    async fn to_call(&self, caller: Caller, name: &str) -> Result<Settlement, StoreError> {
        let store = &*self.executor.link.store;
        if caller.child.is_none() {
            store.delete_batch(&caller.batch()).await?;
        }
        self.store(&caller.run, &caller.head, name).await?;
        let run = Run::read(store, caller.run.clone(), caller.head.clone()).await?;
        if Caller::waiting(&run).is_none_or(|waiting| waiting.call != caller.call) {
            store.delete_state(&bucket(), &run.key.event(name)).await?;
            return Ok(self.ends(Delivery::TooLate));
        }
        if caller.child.is_none()
            && let Some(view) = find_job(store, &run.key, &run.head).await?
        {
            return self.wake(view, "the end of its child jobs").await;
        }
        Ok(self.ends(Delivery::Delivered))
    }

    async fn store(&self, key: &RunKey, head: &Head, name: &str) -> Result<(), StoreError> {
        let (event, mut head) = (&self.job.job, head.clone());
        head.sent_ms = Some(event.enqueued_ms);
        self.executor
            .link
            .store
            .set_state(&bucket(), &key.event(name), &head.with(&event.payload))
            .await
            .map(drop)
    }

    /// A running job needs no waking: it reads the event, or its commit conflicts.
    async fn wake(&self, run: JobView, by: &str) -> Result<Settlement, StoreError> {
        let place = JobRef {
            queue: run.job.queue,
            id: run.job.id,
        };
        Ok(
            match self
                .executor
                .link
                .store
                .change(&[place], Change::Reschedule(Due::NOW), by)
                .await?[..]
            {
                [Verdict::Asked] => self.again("a runner has prefetched its run"),
                _ => self.ends(Delivery::Delivered),
            },
        )
    }

    fn again(&self, why: &str) -> Settlement {
        let age_ms = self.now_ms().saturating_sub(self.job.job.enqueued_ms);
        self.waits(age_ms.clamp(AGAIN_MS.0, AGAIN_MS.1), why.to_owned())
    }

    fn ends(&self, delivery: Delivery) -> Settlement {
        let facts = RunFacts {
            handler: String::new(),
            ..self.facts()
        };
        self.settlement(
            Outcome::Completed {
                result: Some(format!("\"{delivery}\"").into()),
            },
            facts,
        )
    }
}
