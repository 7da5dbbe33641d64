//! Ties the stored steps of a run to its job, so that the target has both from the same store.

use std::collections::HashMap;

use hourhand_core::effects::{StateChange, StateEffects};
use hourhand_core::steps::inbox::InboxPosition;
use hourhand_core::steps::stored::{BUCKET, WorkflowStateEntryHeader, bucket};

use super::{CopyItem, CopyPlan, CopyPlanStep};
use crate::stored_events::StoredEventKey;
use crate::{Store, StoreError};

/// Whether the target gets the job of a run from the source, and in which state.
#[derive(Clone, Copy, Default, PartialEq)]
enum JobCopyStatus {
    #[default]
    NotCopied,
    Copied,
    CopiedAsCompleted,
}

impl CopyPlanStep {
    /// The run's key, if this is a job or an entry of a run.
    pub(super) fn run_key(&self) -> Option<&str> {
        match self.thing() {
            CopyItem::Job(job) => Some(&job.run_key.0),
            CopyItem::State(state) if state.bucket.as_str() == BUCKET => {
                state.entry.key.split(['/', '@']).next()
            }
            _ => None,
        }
    }
}

impl CopyPlan {
    /// Takes the pages of a run from the same store as its job. An event that only one store has
    /// received is kept.
    pub(super) fn align_runs_with_jobs(&mut self) {
        let mut status_by_run: HashMap<String, JobCopyStatus> = HashMap::new();
        for step in self.steps.values() {
            let CopyItem::Job(job) = step.thing() else {
                continue;
            };

            let status = status_by_run.entry(job.run_key.0.clone()).or_default();
            if step.takes && step.source.is_some() {
                *status = if job.has_completed() {
                    JobCopyStatus::CopiedAsCompleted
                } else {
                    JobCopyStatus::Copied
                };
            }
        }

        for step in self.steps.values_mut() {
            let CopyItem::State(state) = step.thing() else {
                continue;
            };
            let Some(&status) = step.run_key().and_then(|run| status_by_run.get(run)) else {
                continue;
            };

            let is_job_copied = status != JobCopyStatus::NotCopied;
            let is_step_page = !state.entry.key.contains('@');
            if is_step_page || step.source.is_some() == is_job_copied {
                step.resolve(is_job_copied && step.contents_differ());
            }
            step.is_of_completed_run = status == JobCopyStatus::CopiedAsCompleted;
        }
    }

    /// Call it after the writes. An inbox comes from one store, so it may lack the events of the other.
    pub(super) async fn list_kept_events(&self, target: &dyn Store) -> Result<(), StoreError> {
        let mut events = Vec::new();
        for step in self.steps.values() {
            if let CopyItem::State(state) = step.thing()
                && state.bucket.as_str() == BUCKET
                && let Some(event) = StoredEventKey::parse(&state.entry.key)
                && let Some((header, _)) = WorkflowStateEntryHeader::split(&state.entry.found.value)
            {
                let order = (header.sent_ms, state.entry.found.version);
                events.push((order, &state.entry.key, event));
            }
        }

        events.sort_unstable_by_key(|(order, ..)| *order);
        for (_, key, event) in events {
            list_event(target, key, &event).await?;
        }
        Ok(())
    }
}

/// Lists an event if the store has it. This repeats if a runner changes one of the two entries meanwhile.
async fn list_event(
    store: &dyn Store,
    key: &str,
    event: &StoredEventKey,
) -> Result<(), StoreError> {
    let keys = [key.to_owned(), event.inbox_key()];
    loop {
        let values = store.read_state(&bucket(), &keys).await?.values;
        let [Some(stored), inbox] = &values[..] else {
            return Ok(());
        };
        let inbox_value = inbox.as_ref().map(|inbox| &inbox.value[..]);
        let Some(listed) = event.listed_in(&stored.value, inbox_value, InboxPosition::Newest)
        else {
            return Ok(());
        };

        let inbox_version = inbox.as_ref().map_or(0, |inbox| inbox.version);
        let effects = StateEffects {
            reads: vec![
                (key.to_owned(), stored.version),
                (event.inbox_key(), inbox_version),
            ],
            changes: vec![(event.inbox_key(), StateChange::Set(listed.into()))],
            ..StateEffects::unbounded(bucket())
        };
        if store.change_state(&effects).await? {
            return Ok(());
        }
    }
}
