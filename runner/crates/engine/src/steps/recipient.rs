//! The run to which an event goes.

use hourhand_core::job::facts::META_INBOX;
use hourhand_core::job::{Job, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event::WorkflowEventRef;
use hourhand_core::steps::stored::{WorkflowRunKey, bucket};
use hourhand_store::checks::lasting_name;
use hourhand_store::run::StoredWorkflowRun;
use hourhand_store::{JobAmendment, JobRef, Store, StoreError};

pub(super) struct EventRecipientJob {
    /// Its id is the name that leads to the job in the store.
    pub(super) view: JobView,
    /// With the id that its handler sees.
    pub(super) job: Job,
}

impl EventRecipientJob {
    /// The oldest unfinished job of an id, because later ones wait for it. If all have finished, it is the newest.
    pub(super) async fn find(
        store: &dyn Store,
        queue: &Name,
        id: &JobId,
    ) -> Result<Option<Self>, StoreError> {
        let holder = store.find(Some(queue), id).await?.pop();
        let Some(mut view) = holder.filter(|view| view.job.event().is_none()) else {
            return Ok(None);
        };

        for record in Vec::from_iter(view.job.follows()) {
            let name = lasting_name(id, record);
            if let Some(earlier) = store.find(Some(queue), &name).await?.pop()
                && earlier.job.kind == view.job.kind
                && !earlier.state.is_finished()
            {
                view = earlier;
                break;
            }
        }

        let job = Job {
            id: id.clone(),
            ..view.job.clone()
        };
        Ok(Some(Self { view, job }))
    }

    /// Reads its run. A completed one has the steps of its summary. `None` if the job has ended or changed since it was found.
    pub(super) async fn read_run(
        &self,
        store: &dyn Store,
    ) -> Result<Option<StoredWorkflowRun>, StoreError> {
        let mut run = StoredWorkflowRun::of(store, &self.job).await?;
        if self.view.state == JobState::Completed {
            run.steps = self.view.completed_steps();
            return Ok(Some(run));
        }
        if !run.steps.is_empty() {
            return Ok(Some(run));
        }

        // A completion deletes the steps, so only the job shows whether the run is new or over.
        let current = self.find_again(store).await?;
        if current.is_none_or(|current| WorkflowRunKey::of(&current.job) != run.key) {
            return Ok(None);
        }

        let id = &self.job.id;
        if self.job.has_stepped() && id.as_str().contains('~') {
            return Err(StoreError::Invalid(format!(
                "a newer job has taken the id of run {id}: send the event to the id before the ~"
            )));
        }
        Ok(Some(run))
    }

    pub(super) fn has_ended(&self, now_ms: u64) -> bool {
        let has_expired = self.job.deadline_ms().is_some_and(|ms| ms < now_ms);
        has_expired || matches!(self.view.state, JobState::Completed | JobState::Cancelled)
    }

    /// Whether this event must wake the run. A run that has its event already may be pausing before a retry of the next step.
    pub(super) fn is_parked_for(&self, run: &StoredWorkflowRun, event: &WorkflowEventRef) -> bool {
        let Some(wait) = run.open().filter(|step| step.is_wait_for(&event.name)) else {
            return false;
        };

        // A copy can bring an event without waking its run.
        let was_never_woken = wait.until_ms() == self.view.due_ms;
        was_never_woken || run.inbox.next_for(wait, &run.steps).is_none()
    }

    /// Lets a job that has not started keep its events through a `replace`, which gives it another [`WorkflowRunKey`].
    pub(super) async fn pin_inbox_key(
        &self,
        store: &dyn Store,
        actor: &str,
    ) -> Result<(), StoreError> {
        if self.job.facts().inbox_key().is_some() || self.view.attempt > 0 {
            return Ok(());
        }

        let job = JobRef {
            queue: self.job.queue.clone(),
            id: self.view.job.id.clone(),
        };
        let amendment = JobAmendment {
            priority: None,
            payload: None,
            meta: vec![(META_INBOX.to_owned(), WorkflowRunKey::of(&self.job).0)],
            requeue: false,
        };
        // The store refuses this if the job is starting.
        store.amend(&job, &amendment, actor).await.map(drop)
    }

    /// Deletes an event that was stored just after its run was replaced or had completed. A run
    /// without steps has no entry that would have made that write conflict.
    pub(super) async fn delete_event_if_run_is_gone(
        &self,
        store: &dyn Store,
        event: &WorkflowEventRef,
    ) -> Result<bool, StoreError> {
        let inbox = WorkflowRunKey::for_inbox(&self.job);
        let current = self.find_again(store).await?;
        if current.is_some_and(|current| WorkflowRunKey::for_inbox(&current.job) == inbox) {
            return Ok(false);
        }

        store
            .delete_state(&bucket(), &inbox.event_list_key())
            .await?;
        store.delete_state(&bucket(), &inbox.event(event)).await
    }

    /// The present recipient for its id, unless that has completed.
    async fn find_again(&self, store: &dyn Store) -> Result<Option<Self>, StoreError> {
        let current = Self::find(store, &self.job.queue, &self.job.id).await?;
        Ok(current.filter(|current| current.view.state != JobState::Completed))
    }
}
