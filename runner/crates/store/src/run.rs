//! Reads the steps of a run from a store, and makes the changes of state that write them back.

use std::collections::BTreeMap;

use hourhand_core::effects::{STATE_VALUE_BYTES_MAX, StateChange, StateEffects, StateValue};
use hourhand_core::job::JobView;
use hourhand_core::steps::stored::{Head, RunKey, bucket};
use hourhand_core::steps::{Json, Step, StepKind};

use crate::checks::lasting_name;
use crate::{FindJobs, HandlerState, StoreError};

/// A run that has not completed.
#[derive(Debug)]
pub struct Run {
    pub key: RunKey,
    pub head: Head,
    pub steps: Vec<Step>,
    pages: Vec<Option<StateValue>>,
    /// The keys and versions of the events that were looked for; 0 for a missing one.
    events: BTreeMap<String, u64>,
    /// A wait that has given its event back.
    undone: Option<Step>,
}

/// An event that no step has yet.
#[derive(Debug)]
pub struct StoredEvent {
    /// When its job was enqueued, in milliseconds since 1970.
    pub sent_ms: u64,
    pub payload: Vec<u8>,
}

impl Run {
    /// Reads a run. `head` is for one without steps.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if its steps are damaged, or of a newer version.
    pub async fn read(
        store: &dyn HandlerState,
        key: RunKey,
        head: Head,
    ) -> Result<Self, StoreError> {
        Ok(Self::read_with_event(store, key, head, None).await?.0)
    }

    /// Reads a run, and at the same moment its stored event of this name.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_with_event(
        store: &dyn HandlerState,
        key: RunKey,
        head: Head,
        name: Option<&str>,
    ) -> Result<(Self, Option<StoredEvent>), StoreError> {
        let mut keys = key.pages();
        keys.extend(name.map(|name| key.event(name)));
        let mut pages = store.read_state(&bucket(), &keys).await?.values;
        let event = event(name.and_then(|_| pages.pop()?))?;
        let text = pages
            .iter()
            .flatten()
            .map(|page| &page.value[..])
            .collect::<Vec<_>>()
            .concat();
        let (head, steps) = match text.is_empty() {
            true => (head, Vec::new()),
            false => Head::split(&text)
                .and_then(|(head, steps)| Some((head, serde_json::from_slice(steps).ok()?)))
                .ok_or_else(unreadable)?,
        };
        Ok((
            Self {
                key,
                head,
                steps,
                pages,
                events: BTreeMap::new(),
                undone: None,
            },
            event,
        ))
    }

    /// The sleep, wait or call at which the run is parked.
    pub fn open(&self) -> Option<&Step> {
        self.steps.last().filter(|step| step.ended_ms.is_none())
    }

    /// Ends the open step if it is a sleep that is over, or a wait whose event is stored. Neither can be undone, so the next
    /// step may run before this is written.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn catch_up(
        &mut self,
        store: &dyn HandlerState,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let Some(mut step) = self.steps.pop_if(|step| step.ended_ms.is_none()) else {
            return Ok(());
        };
        if step.kind == StepKind::Sleep && step.until_ms() <= now_ms {
            step.ended_ms = Some(step.until_ms());
        } else if step.kind == StepKind::Wait
            && let Some(Some(event)) = self
                .take_events(store, std::slice::from_ref(&step.name))
                .await?
                .pop()
        {
            (step.value, step.sent_ms) =
                (Some(Json::of_event(&event.payload)), Some(event.sent_ms));
            step.ended_ms = Some(event.sent_ms.max(step.started_ms));
        }
        self.steps.push(step);
        Ok(())
    }

    /// Reads events. The run's effects delete those that are there, and conflict if another of them has come since.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn take_events(
        &mut self,
        store: &dyn HandlerState,
        names: &[String],
    ) -> Result<Vec<Option<StoredEvent>>, StoreError> {
        let keys: Vec<String> = names.iter().map(|name| self.key.event(name)).collect();
        let values = store.read_state(&bucket(), &keys).await?.values;
        self.events
            .extend(keys.into_iter().zip(values.iter().map(version)));
        values.into_iter().map(event).collect()
    }

    /// Gives the last step the end that it had before a loss of data. If it had timed out, its event is left for a later wait.
    pub fn restore_last(&mut self, earlier: Step) {
        self.undone = self
            .steps
            .pop()
            .filter(|now| now.sent_ms.is_some() && earlier.sent_ms.is_none());
        self.steps.push(earlier);
    }

    /// Writes the pages that have changed, unless another writer has changed one. A run without steps has no pages.
    pub fn into_effects(mut self) -> StateEffects {
        let text = (!self.steps.is_empty())
            .then(|| self.head.with(Json::of(&self.steps).as_str().as_bytes()));
        let text = text.unwrap_or_default();
        let mut pages = text
            .chunks(STATE_VALUE_BYTES_MAX)
            .map(|page| text.slice_ref(page));
        let taken = self.events.iter().filter(|(_, version)| **version > 0);
        let mut changes =
            BTreeMap::from_iter(taken.map(|(key, _)| (key.clone(), StateChange::Delete)));
        if let Some(Step {
            name,
            value: Some(value),
            sent_ms,
            ..
        }) = self.undone
        {
            self.head.sent_ms = sent_ms;
            changes.insert(
                self.key.event(&name),
                StateChange::Set(self.head.with(value.as_str().as_bytes())),
            );
        }
        let changes = Vec::from_iter(changes);
        let mut effects = StateEffects {
            reads: Vec::from_iter(self.events),
            changes,
            ..StateEffects::unbounded(bucket())
        };
        for (key, old) in self.key.pages().into_iter().zip(self.pages) {
            let new = pages.next();
            if old.is_some() || new.is_some() {
                effects.reads.push((key.clone(), version(&old)));
            }
            if old.map(|old| old.value) != new {
                effects
                    .changes
                    .push((key, new.map_or(StateChange::Delete, StateChange::Set)));
            }
        }
        effects
    }
}

/// The job of a run, by its id or else by its record. The view of a job whose id a newer one has taken has its lasting name.
///
/// # Errors
/// When the store fails.
pub async fn find_job(
    store: &dyn FindJobs,
    key: &RunKey,
    head: &Head,
) -> Result<Option<JobView>, StoreError> {
    for name in [head.id.clone(), lasting_name(&head.id, head.record)] {
        let is_its = |view: &JobView| {
            RunKey::of(&hourhand_core::job::Job {
                id: head.id.clone(),
                ..view.job.clone()
            }) == *key
        };
        if let Some(view) = store
            .find(Some(&head.queue), &name)
            .await?
            .into_iter()
            .find(is_its)
        {
            return Ok(Some(view));
        }
    }
    Ok(None)
}

fn event(entry: Option<StateValue>) -> Result<Option<StoredEvent>, StoreError> {
    let Some(entry) = entry else { return Ok(None) };
    let (head, payload) = Head::split(&entry.value).ok_or_else(unreadable)?;
    Ok(Some(StoredEvent {
        sent_ms: head.sent_ms.unwrap_or(0),
        payload: payload.to_vec(),
    }))
}

fn version(entry: &Option<StateValue>) -> u64 {
    entry.as_ref().map_or(0, |entry| entry.version)
}

fn unreadable() -> StoreError {
    StoreError::Invalid(
        "the stored steps of this run are damaged, or a newer version has written them".to_owned(),
    )
}
