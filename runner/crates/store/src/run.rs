//! Reads the steps and events of a run from a store, and makes the changes of state that write them
//! back.

use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_core::effects::{STATE_VALUE_BYTES_MAX, StateChange, StateEffects, StateValue};
use hourhand_core::job::{Job, JobView};
use hourhand_core::steps::event::WorkflowEventRef;
use hourhand_core::steps::inbox::EventInbox;
use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader, bucket};
use hourhand_core::steps::{RawJson, Step, StepKind};
use serde::de::DeserializeOwned;

use crate::checks::lasting_name;
use crate::{FindJobs, HandlerStateStore, StoreError};

/// How many unread events a completion deletes. The sweep deletes the others.
const DELETED_EVENTS_MAX: usize = 100;

/// The stored steps and events of a run that has not completed, with its uncommitted changes.
#[derive(Debug)]
pub struct StoredWorkflowRun {
    pub key: WorkflowRunKey,
    /// See [`WorkflowRunKey::for_inbox`].
    pub inbox_key: WorkflowRunKey,
    pub head: WorkflowStateEntryHeader,
    pub steps: Vec<Step>,
    pub inbox: EventInbox,
    pages: Vec<Option<StateValue>>,
    inbox_version: u64,
    /// The versions that entries beside the pages must still have at the commit; 0 for a missing
    /// entry.
    expected_versions: BTreeMap<String, u64>,
    /// The changes of entries beside the pages.
    changes: BTreeMap<String, StateChange>,
}

/// An event that no step has read yet.
#[derive(Debug)]
pub struct UnreadWorkflowEvent {
    /// When its job was enqueued, in milliseconds since 1970.
    pub sent_ms: u64,
    pub payload: Vec<u8>,
}

impl StoredWorkflowRun {
    /// Reads the run of a job.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if its steps are damaged, or of a newer version.
    pub async fn of(store: &dyn HandlerStateStore, job: &Job) -> Result<Self, StoreError> {
        Self::read(
            store,
            WorkflowRunKey::of(job),
            WorkflowRunKey::for_inbox(job),
            WorkflowStateEntryHeader::of(job),
        )
        .await
    }

    /// Reads a run by its keys. `head` is for one without steps.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub async fn read(
        store: &dyn HandlerStateStore,
        key: WorkflowRunKey,
        inbox_key: WorkflowRunKey,
        head: WorkflowStateEntryHeader,
    ) -> Result<Self, StoreError> {
        let mut keys = key.pages();
        keys.push(inbox_key.event_list_key());
        let mut pages = store.read_state(&bucket(), &keys).await?.values;
        let inbox = pages.pop().flatten();

        let parts = Vec::from_iter(pages.iter().flatten().map(|page| &page.value[..]));
        let (head, steps) = if parts.is_empty() {
            (head, Vec::new())
        } else {
            decode(&parts.concat())?
        };

        let mut run = Self {
            key,
            inbox_key,
            head,
            steps,
            inbox: EventInbox::default(),
            pages,
            inbox_version: 0,
            expected_versions: BTreeMap::new(),
            changes: BTreeMap::new(),
        };
        run.set_inbox(inbox)?;
        Ok(run)
    }

    /// The sleep, wait or call at which the run is parked.
    pub fn open(&self) -> Option<&Step> {
        self.steps.last().filter(|step| step.ended_ms.is_none())
    }

    /// See [`Self::open`].
    pub fn open_mut(&mut self) -> Option<&mut Step> {
        self.steps.last_mut().filter(|step| step.ended_ms.is_none())
    }

    /// Whether the run's next step replaces one that has failed.
    pub fn repeats_step(&self) -> bool {
        self.steps.last().is_some_and(Step::is_superseded)
    }

    /// Whether the store has neither steps nor an inbox for this run.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty() && self.inbox_version == 0
    }

    /// Ends the open step if it is a sleep that is over, or a wait whose event is stored. Neither
    /// can be undone, so the next step may run before this is written.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn catch_up(
        &mut self,
        store: &dyn HandlerStateStore,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let Some(step) = self.open_mut() else {
            return Ok(());
        };

        if step.kind == StepKind::Sleep && step.until_ms() <= now_ms {
            step.ended_ms = Some(step.until_ms());
        } else if step.kind == StepKind::Wait {
            let wait = step.clone();
            if let Some((event, stored)) = self.take_event(store, &wait).await?
                && let Some(wait) = self.open_mut()
            {
                wait.end_with_event(event, RawJson::of_event(&stored.payload), stored.sent_ms);
            }
        }
        Ok(())
    }

    /// Takes the next event for a wait. If there is none, the run's effects conflict with each
    /// event that comes.
    async fn take_event(
        &mut self,
        store: &dyn HandlerStateStore,
        wait: &Step,
    ) -> Result<Option<(WorkflowEventRef, UnreadWorkflowEvent)>, StoreError> {
        let keys = [self.inbox_key.event_list_key(), self.key.pages().remove(0)];
        let mut values = store.read_state(&bucket(), &keys).await?.values;

        // A store that has lost these steps may again have the events that an earlier run has read.
        // The effects will conflict, but only after the next step has acted on its event.
        let first_page = values.pop().flatten();
        if first_page != self.pages[0] {
            return Ok(None);
        }

        self.set_inbox(values.pop().flatten())?;
        for event in self.inbox.candidates_for(wait, &self.steps) {
            let key = self.inbox_key.event(&event);
            if let Some(entry) = read_entry(store, &key).await? {
                return Ok(Some((event, self.consume_event(key, &entry)?)));
            }
        }

        self.depend_on_inbox();
        Ok(None)
    }

    /// Reads the events of a call. The run's effects delete those that are there, and conflict if
    /// another of them comes.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn take_call_events(
        &mut self,
        store: &dyn HandlerStateStore,
        names: &[String],
    ) -> Result<Vec<Option<UnreadWorkflowEvent>>, StoreError> {
        let keys = Vec::from_iter(names.iter().map(|name| self.key.call_event_key(name)));
        let values = store.read_state(&bucket(), &keys).await?.values;

        let mut events = Vec::new();
        for (key, entry) in keys.into_iter().zip(values) {
            self.expected_versions
                .insert(key.clone(), entry_version(&entry));
            events.push(
                entry
                    .map(|entry| self.consume_event(key, &entry))
                    .transpose()?,
            );
        }
        Ok(events)
    }

    /// Reads the value of an unread event. The run's effects conflict if that event comes or goes.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn unread_value(
        &mut self,
        store: &dyn HandlerStateStore,
        event: &WorkflowEventRef,
    ) -> Result<Option<RawJson>, StoreError> {
        let key = self.inbox_key.event(event);
        let entry = read_entry(store, &key).await?;
        self.expected_versions.insert(key, entry_version(&entry));

        let stored = entry.as_ref().map(decode_event).transpose()?;
        Ok(stored.map(|stored| RawJson::of_event(&stored.payload)))
    }

    /// Buffers the write of an event's payload.
    pub fn put_event(&mut self, event: &WorkflowEventRef, sent_ms: u64, payload: &[u8]) {
        let entry = self.head.encode_event(sent_ms, payload);
        self.changes
            .insert(self.inbox_key.event(event), StateChange::Set(entry));
    }

    /// Buffers the write of the inbox, on condition that the stored inbox is unchanged.
    pub fn put_inbox(&mut self) {
        let entry = self.head.encode_json(&self.inbox);
        self.changes
            .insert(self.inbox_key.event_list_key(), StateChange::Set(entry));
        self.depend_on_inbox();
    }

    /// Replaces the last step with its version from before a loss of data. If the step has read
    /// another event since, that event is stored again for a later wait.
    pub fn restore_last(&mut self, earlier: Step) {
        if let Some(current) = self.steps.pop()
            && let Some(event) = current.event()
            && let Some(value) = &current.value
            && earlier.event().as_ref() != Some(&event)
        {
            let sent_ms = current.sent_ms.unwrap_or(0);
            self.put_event(&event, sent_ms, value.as_str().as_bytes());
        }
        self.steps.push(earlier);
    }

    /// The effects of its completion, which delete its steps and its events.
    pub fn into_completion(mut self) -> StateEffects {
        let unread = self.inbox.unread(&self.steps);
        for event in unread.iter().take(DELETED_EVENTS_MAX) {
            self.changes
                .insert(self.inbox_key.event(event), StateChange::Delete);
        }
        if self.inbox_version > 0 {
            self.changes
                .insert(self.inbox_key.event_list_key(), StateChange::Delete);
        }
        self.depend_on_inbox();

        self.steps.clear();
        self.into_effects()
    }

    /// The effects of a completion that leaves its unread events to the next run.
    pub fn into_hand_over(mut self) -> StateEffects {
        self.inbox = self.inbox.handed_over(&self.steps);
        self.put_inbox();

        self.steps.clear();
        self.into_effects()
    }

    /// The effects that write the run's changes. They conflict if another writer has changed a
    /// page. A run without steps has no pages.
    pub fn into_effects(mut self) -> StateEffects {
        let text = if self.steps.is_empty() {
            Bytes::new()
        } else {
            self.head.encode_json(&self.steps)
        };
        let mut new_pages = text.chunks(STATE_VALUE_BYTES_MAX);

        for (index, (key, old)) in self.key.pages().into_iter().zip(self.pages).enumerate() {
            let new = new_pages.next().map(|page| text.slice_ref(page));
            if index == 0 || old.is_some() || new.is_some() {
                self.expected_versions
                    .insert(key.clone(), entry_version(&old));
            }
            if old.map(|old| old.value) != new {
                let change = new.map_or(StateChange::Delete, StateChange::Set);
                self.changes.insert(key, change);
            }
        }

        StateEffects {
            reads: Vec::from_iter(self.expected_versions),
            changes: Vec::from_iter(self.changes),
            ..StateEffects::unbounded(bucket())
        }
    }

    /// Decodes an event's entry, and buffers its deletion.
    fn consume_event(
        &mut self,
        key: String,
        entry: &StateValue,
    ) -> Result<UnreadWorkflowEvent, StoreError> {
        self.expected_versions.insert(key.clone(), entry.version);
        self.changes.insert(key, StateChange::Delete);
        decode_event(entry)
    }

    fn set_inbox(&mut self, entry: Option<StateValue>) -> Result<(), StoreError> {
        self.inbox_version = entry_version(&entry);
        self.inbox = match entry {
            Some(entry) => decode_body(&entry.value)?,
            None => EventInbox::default(),
        };
        Ok(())
    }

    fn depend_on_inbox(&mut self) {
        self.expected_versions
            .insert(self.inbox_key.event_list_key(), self.inbox_version);
    }
}

/// The job whose run or inbox has this key, by its id or else by its record. The view of a job
/// whose id a newer one has taken has its lasting name.
///
/// # Errors
/// When the store fails.
pub async fn find_job(
    store: &dyn FindJobs,
    key: &WorkflowRunKey,
    header: &WorkflowStateEntryHeader,
) -> Result<Option<JobView>, StoreError> {
    let has_key = |view: &JobView| {
        let job = Job {
            id: header.id.clone(),
            ..view.job.clone()
        };
        WorkflowRunKey::of(&job) == *key || WorkflowRunKey::for_inbox(&job) == *key
    };

    for name in [header.id.clone(), lasting_name(&header.id, header.record)] {
        let views = store.find(Some(&header.queue), &name).await?;
        if let Some(view) = views.into_iter().find(has_key) {
            return Ok(Some(view));
        }
    }
    Ok(None)
}

/// Reads an entry that [`WorkflowStateEntryHeader::encode_json`] has made.
///
/// # Errors
/// When the store fails, or the entry is damaged.
pub async fn read_json<T: DeserializeOwned>(
    store: &dyn HandlerStateStore,
    key: &str,
) -> Result<Option<T>, StoreError> {
    match read_entry(store, key).await? {
        Some(entry) => Ok(Some(decode_body(&entry.value)?)),
        None => Ok(None),
    }
}

async fn read_entry(
    store: &dyn HandlerStateStore,
    key: &str,
) -> Result<Option<StateValue>, StoreError> {
    let mut found = store.read_state(&bucket(), &[key.to_owned()]).await?;
    Ok(found.values.pop().flatten())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(WorkflowStateEntryHeader, T), StoreError> {
    let (header, json) = WorkflowStateEntryHeader::split(bytes).ok_or_else(unreadable_error)?;
    let value = serde_json::from_slice(json).map_err(|_| unreadable_error())?;
    Ok((header, value))
}

fn decode_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StoreError> {
    let (_, body) = decode(bytes)?;
    Ok(body)
}

fn decode_event(entry: &StateValue) -> Result<UnreadWorkflowEvent, StoreError> {
    let (header, payload) =
        WorkflowStateEntryHeader::split(&entry.value).ok_or_else(unreadable_error)?;
    Ok(UnreadWorkflowEvent {
        sent_ms: header.sent_ms.unwrap_or(0),
        payload: payload.to_vec(),
    })
}

fn entry_version(entry: &Option<StateValue>) -> u64 {
    entry.as_ref().map_or(0, |entry| entry.version)
}

fn unreadable_error() -> StoreError {
    StoreError::Invalid(
        "the stored steps of this run are damaged, or a newer version has written them".to_owned(),
    )
}
