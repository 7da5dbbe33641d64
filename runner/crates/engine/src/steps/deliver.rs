//! Runs the job of an event: finds its run, stores the event, and wakes the run.
//!
//! One change of state stores the event and the job's result, if the run has not changed since it was read. So the result is
//! true, and a job that runs again after a crash can't reach a later run of the same id.
//!
//! The store can lose that change and still accept the job's completion. So the completion depends on the stored result, and
//! conflicts without it. `hooks.rs` keeps the order of events through such a loss.

use hourhand_core::effects::{HandlerEffects, StateChange, StateEffects};
use hourhand_core::job::{DueTime, JobState, JobView};
use hourhand_core::names::JobId;
use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_core::steps::RawJson;
use hourhand_core::steps::event::{EventDeliveryResult, WorkflowEventRef, check_payload};
use hourhand_core::steps::inbox::IncomingWorkflowEvent;
use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader, bucket};
use hourhand_sandbox::AttemptStopReason;
use hourhand_store::run::{StoredWorkflowRun, find_job, read_json};
use hourhand_store::{AttemptDetails, JobChange, JobChangeOutcome, JobRef, Settlement, StoreError};
use serde::{Deserialize, Serialize};

use super::call::ParentWorkflowCallRef;
use super::driver::WorkflowStepDriver;
use super::recipient::EventRecipientJob;
use crate::run::retry_policy::{AttemptRetrySettings, decide_outcome, default_retry_settings};
use crate::run::stored_job::read_job_views;
use crate::shared::random_unit;

/// How often an event reads a run that keeps changing, before it pauses.
const DELIVERY_TRIES_MAX: usize = 10;
/// The pause of an event whose run is busy, in milliseconds.
const BUSY_PAUSE_MS: u64 = 50;

/// What an event's job has done. It is stored as JSON until that job has completed.
#[derive(Serialize, Deserialize)]
struct StoredEventDeliveryResult {
    delivery: EventDeliveryResult,
    /// The run, if it is parked for this event.
    wakes: Option<(WorkflowRunKey, WorkflowStateEntryHeader)>,
}

impl WorkflowStepDriver {
    pub(crate) async fn deliver_event(self) -> Settlement {
        let this = self.clone();
        let delivering = async move {
            let (run_id, name) = this.job.job.event().unwrap_or_default();
            match ParentWorkflowCallRef::from_job(&this.job.job) {
                Some(caller) => this.deliver_to_call(caller, name).await,
                None => this.deliver_to_run(run_id, name).await,
            }
        };

        self.on_io_runtime(delivering)
            .await
            .unwrap_or_else(|error| self.settlement_for_error(&error))
    }

    async fn deliver_to_run(&self, run_id: &str, name: &str) -> Result<Settlement, StoreError> {
        let job = &self.job.job;
        let event = WorkflowEventRef::new(name, job.facts());

        // The Lua script and `job edit` check none of this.
        event
            .check()
            .map_err(|error| StoreError::Invalid(error.to_string()))?;
        check_payload(&job.payload).map_err(|error| StoreError::Invalid(error.to_string()))?;
        let id = JobId::new(run_id).map_err(|error| StoreError::Invalid(error.to_string()))?;

        let decision_key = self.decision_key();
        for _ in 0..DELIVERY_TRIES_MAX {
            let (decision, recipient) = tokio::try_join!(
                read_json(self.store(), &decision_key),
                EventRecipientJob::find(self.store(), &job.queue, &id),
            )?;

            if let Some(decision) = decision {
                return self.resume_delivery(decision).await;
            }
            let Some(recipient) = recipient else {
                return self.settle_without_run(&id).await;
            };
            if let Some(reason) = self.refusal_reason(&recipient) {
                return Ok(self.failed_settlement(reason));
            }
            if let Some(settlement) = self.try_deliver(recipient, &event).await? {
                return Ok(settlement);
            }
        }
        Ok(self.snoozed_settlement(BUSY_PAUSE_MS, "its run is busy".to_owned()))
    }

    /// `None` if the run has changed meanwhile.
    async fn try_deliver(
        &self,
        recipient: EventRecipientJob,
        event: &WorkflowEventRef,
    ) -> Result<Option<Settlement>, StoreError> {
        let store = self.store();
        let job = &self.job.job;
        let Some(mut run) = recipient.read_run(store).await? else {
            return Ok(None);
        };

        let value = RawJson::of_event(&job.payload);
        let has_ended = recipient.has_ended(self.now_ms());
        let (mut stored_value, is_still_leased) =
            tokio::try_join!(run.unread_value(store, event), self.is_still_leased(event))?;
        if !is_still_leased {
            return Ok(Some(self.released_settlement()));
        }

        let as_sent = IncomingWorkflowEvent {
            event,
            value: &value,
            stored_value: stored_value.as_ref(),
            steps: &run.steps,
            has_ended,
        };
        let further_event = as_sent.as_further_event();
        if let Some(further_event) = &further_event {
            stored_value = run.unread_value(store, further_event).await?;
        }
        let event = further_event.as_ref().unwrap_or(event);

        let wakes = recipient.is_parked_for(&run, event);
        let arrival = IncomingWorkflowEvent {
            event,
            value: &value,
            stored_value: stored_value.as_ref(),
            steps: &run.steps,
            has_ended,
        };
        let delivery = match run.inbox.receive(&arrival) {
            Ok(delivery) if arrival.has_ended => {
                return Ok(Some(self.completed_settlement(delivery)));
            }
            Ok(delivery) => delivery,
            Err(full) => return Ok(Some(self.failed_settlement(full.to_string()))),
        };

        let is_before_first_step = run.steps.is_empty();
        if is_before_first_step {
            recipient.pin_inbox_key(store, &self.actor()).await?;
        }
        if !self.commit_delivery(run, event, delivery, wakes).await? {
            return Ok(None);
        }
        if is_before_first_step && recipient.delete_event_if_run_is_gone(store, event).await? {
            store.delete_state(&bucket(), &self.decision_key()).await?;
            return Ok(None);
        }

        let parked = wakes.then_some(recipient.view);
        self.finish_delivery(delivery, parked).await.map(Some)
    }

    /// False if the store has lost the claim of an event with an id. It may then have lost the delivery of earlier events too.
    ///
    /// Call this after the inbox is read: a later loss of an earlier event then makes the delivery conflict.
    async fn is_still_leased(&self, event: &WorkflowEventRef) -> Result<bool, StoreError> {
        if event.id.is_none() {
            return Ok(true);
        }

        let views = read_job_views(&self.executor, &self.job).await;
        let views = views.map_err(StoreError::not_ready)?;
        let is_leased = views.iter().any(|view| view.state == JobState::Running);

        // A restore leases the job for a moment, and stops it before that.
        let is_given_up = self.job.stop.reason() == Some(AttemptStopReason::LeaseLost);
        Ok(is_leased && !is_given_up)
    }

    /// Stores the inbox, the event and the decision. False if the run has changed since it was read.
    async fn commit_delivery(
        &self,
        mut run: StoredWorkflowRun,
        event: &WorkflowEventRef,
        delivery: EventDeliveryResult,
        wakes: bool,
    ) -> Result<bool, StoreError> {
        let job = &self.job.job;
        let decision = StoredEventDeliveryResult {
            delivery,
            wakes: wakes.then(|| (run.key.clone(), run.head.clone())),
        };

        run.put_inbox();
        if delivery != EventDeliveryResult::Repeat {
            run.put_event(event, job.enqueued_ms, &job.payload);
        }

        let mut effects = run.into_effects();
        let entry = StateChange::Set(WorkflowStateEntryHeader::of(job).encode_json(&decision));
        effects.changes.push((self.decision_key(), entry));
        self.store().change_state(&effects).await
    }

    /// Continues after an earlier attempt has stored the event.
    async fn resume_delivery(
        &self,
        decision: StoredEventDeliveryResult,
    ) -> Result<Settlement, StoreError> {
        let Some((key, head)) = decision.wakes else {
            return self.finish_delivery(decision.delivery, None).await;
        };

        // The job to which the run has handed over keeps its due time.
        let view = find_job(self.store(), &key, &head).await?;
        let parked = view.filter(|view| view.job.has_stepped());
        self.finish_delivery(decision.delivery, parked).await
    }

    /// Wakes the run, and completes the job if the store still has the decision. The completion deletes that.
    async fn finish_delivery(
        &self,
        delivery: EventDeliveryResult,
        parked: Option<JobView>,
    ) -> Result<Settlement, StoreError> {
        if let Some(run) = parked
            && let Some(pause) = self.wake_run(run, &self.actor()).await?
        {
            return Ok(pause);
        }

        let key = self.decision_key();
        let keys = std::slice::from_ref(&key);
        let mut found = self.store().read_state(&bucket(), keys).await?;
        let Some(decision) = found.values.pop().flatten() else {
            return Ok(self.released_settlement());
        };

        let state = StateEffects {
            reads: vec![(key.clone(), decision.version)],
            changes: vec![(key, StateChange::Delete)],
            ..StateEffects::unbounded(bucket())
        };
        Ok(with_state_effects(
            self.completed_settlement(delivery),
            state,
        ))
    }

    /// Completes the event's job if the id of its run is still reserved, and fails it otherwise.
    async fn settle_without_run(&self, id: &JobId) -> Result<Settlement, StoreError> {
        let queue = &self.job.job.queue;
        if !self.store().kept_ids(Some(queue), id).await?.is_empty() {
            return Ok(self.completed_settlement(EventDeliveryResult::Unknown));
        }

        Ok(self.failed_settlement(format!(
            "there is no run {:?} in queue {queue}: check the id and the queue",
            id.as_str()
        )))
    }

    /// Why the recipient can't take this event, if so.
    fn refusal_reason(&self, recipient: &EventRecipientJob) -> Option<String> {
        let kind = &self.job.job.kind;

        if recipient.job.kind != *kind {
            Some(format!(
                "job {:?} is not of kind {kind}: send the event to the kind of its run",
                recipient.job.id.as_str()
            ))
        } else if !recipient.job.has_stepped() && !self.kind_has_steps() {
            Some(format!(
                "kind {kind} has no steps, so its jobs take no events"
            ))
        } else {
            None
        }
    }

    /// In a canary, the run may get another version than its event.
    fn kind_has_steps(&self) -> bool {
        let served = self.executor.served.handler_report();
        self.handler.has_steps || served.report.steps.contains(&self.job.job.kind)
    }

    /// Delivers the result of a child, or the end of all children. It stores the event first, and
    /// only then checks whether the run needs it.
    async fn deliver_to_call(
        &self,
        caller: ParentWorkflowCallRef,
        name: &str,
    ) -> Result<Settlement, StoreError> {
        let store = self.store();
        let job = &self.job.job;
        if caller.child.is_none() {
            store.delete_batch(&caller.batch_name()).await?;
        }

        let key = caller.run.call_event_key(name);
        let entry = caller.head.encode_event(job.enqueued_ms, &job.payload);
        let version = store.set_state(&bucket(), &key, &entry).await?;

        // The records of these jobs would push those of runs out of the kind's retention.
        let mut settlement = self.completed_settlement(EventDeliveryResult::Delivered);
        settlement.retention.age_ms = Some(0);

        let run = caller.read_run(store).await?;
        if !caller.is_needed_by(&run) {
            store.delete_state(&bucket(), &key).await?;
            return Ok(settlement);
        }
        if !caller.wakes(&run) {
            let state = StateEffects {
                reads: vec![(key, version)],
                ..StateEffects::unbounded(bucket())
            };
            return Ok(with_state_effects(settlement, state));
        }

        // The woken run deletes the event, so this completion can't depend on it.
        if let Some(view) = find_job(store, &run.key, &run.head).await?
            && let Some(pause) = self.wake_run(view, "the end of its child jobs").await?
        {
            return Ok(pause);
        }
        Ok(settlement)
    }

    /// Makes a run due. A running one needs no waking: it reads the event, or its commit conflicts. Returns a settlement if the
    /// job must try again.
    async fn wake_run(&self, run: JobView, actor: &str) -> Result<Option<Settlement>, StoreError> {
        let job = JobRef {
            queue: run.job.queue,
            id: run.job.id,
        };
        let change = JobChange::Reschedule(DueTime::NOW);
        let outcomes = self.store().change(&[job], change, actor).await?;

        let is_prefetched = outcomes.contains(&JobChangeOutcome::Asked);
        let pause =
            || self.snoozed_settlement(BUSY_PAUSE_MS, "a runner has prefetched its run".to_owned());
        Ok(is_prefetched.then(pause))
    }

    fn decision_key(&self) -> String {
        WorkflowRunKey::of(&self.job.job).delivery_result_key()
    }

    /// The event, as the history of its run names it.
    fn actor(&self) -> String {
        let name = self.job.job.facts().event_name().unwrap_or_default();
        format!("event \"{name}\"")
    }

    /// Uses an attempt of the event's job.
    fn failed_settlement(&self, message: String) -> Settlement {
        let failed = SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message,
            after_ms: None,
        };
        let attempt = AttemptRetrySettings {
            backoff: self.handler.backoff,
            ..default_retry_settings(&self.job)
        };
        self.settlement(
            decide_outcome(failed, attempt, random_unit),
            self.attempt_details(),
        )
    }

    fn completed_settlement(&self, delivery: EventDeliveryResult) -> Settlement {
        let details = AttemptDetails {
            handler: String::new(),
            version: None,
            ..self.attempt_details()
        };
        let result = format!("\"{delivery}\"").into();
        self.settlement(Outcome::EventCompleted { result }, details)
    }

    /// Returns the job to its place without a run, so that it doesn't keep its ordering key.
    fn released_settlement(&self) -> Settlement {
        self.executor.retention.release(&self.job)
    }
}

/// A completion that commits these reads and changes.
fn with_state_effects(completion: Settlement, state: StateEffects) -> Settlement {
    let effects = HandlerEffects {
        children: Vec::new(),
        state: Some(state),
    };
    Settlement {
        effects: Some(Box::new(effects)),
        ..completion
    }
}
