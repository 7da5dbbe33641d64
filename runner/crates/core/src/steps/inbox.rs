//! The events that have reached a run: what becomes of a new one, and which one a wait gets.
//!
//! An open run doesn't write its inbox, or an event that arrives during a step would make that step
//! conflict and repeat. Its steps record which events it has read.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use super::event::{EventDeliveryResult, WorkflowEventRef};
use super::{EVENT_BYTES_MAX, RawJson, Step};

/// How many ids of read events a run passes to the run to which it hands over.
const HANDED_IDS_MAX: usize = 100;

/// The events that have reached a run. It is stored as JSON, so its keys can't change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EventInbox {
    /// In the order of their arrival. The next arrival removes those that the run has read.
    events: Vec<WorkflowEventRef>,
    /// The last events that were read before a hand-over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    read_earlier: Vec<WorkflowEventRef>,
    /// How many events with another payload an earlier version has dropped as repeats, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    dropped: BTreeMap<String, u64>,
}

/// Where [`EventInbox::list_stored`] puts an event.
#[derive(Debug, Clone, Copy)]
pub enum InboxPosition {
    Oldest,
    Newest,
}

/// An event, and what the store has of its run.
#[derive(Debug)]
pub struct IncomingWorkflowEvent<'a> {
    pub event: &'a WorkflowEventRef,
    pub value: &'a RawJson,
    /// The value of an unread event with the same name and id.
    pub stored_value: Option<&'a RawJson>,
    pub steps: &'a [Step],
    /// Whether the run has completed, expired or was cancelled.
    pub has_ended: bool,
}

impl IncomingWorkflowEvent<'_> {
    /// For an event without an id that differs from the first one of its name: the same event with an id that follows from its
    /// value. So only an equal event repeats it.
    pub fn as_further_event(&self) -> Option<WorkflowEventRef> {
        if self.event.id.is_some() {
            return None;
        }

        let digest = self.value.digest();
        (self.first_digest()? != digest).then(|| WorkflowEventRef {
            name: self.event.name.clone(),
            id: Some(digest),
        })
    }

    /// The digest of the run's earlier event with this name and id, if it is known.
    fn first_digest(&self) -> Option<String> {
        let Some(step) = self.reading_step() else {
            return self.stored_value.map(RawJson::digest);
        };

        // A completed run keeps only the digest, and one of version 0.6 keeps nothing.
        if self.has_ended && step.value.is_none() {
            return step.value_digest.clone();
        }
        Some(step.digest_of_value())
    }

    fn reading_step(&self) -> Option<&Step> {
        self.steps
            .iter()
            .find(|step| step.event().as_ref() == Some(self.event))
    }
}

/// The inbox has no room for a further event.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the run has {0} unread events, whose names and ids fill {EVENT_BYTES_MAX} bytes: retry this event when it has read some"
)]
pub struct InboxFullError(usize);

impl EventInbox {
    /// Decides about an event, and adds it if the run can read it.
    ///
    /// # Errors
    /// When there is no room.
    pub fn receive(
        &mut self,
        incoming: &IncomingWorkflowEvent<'_>,
    ) -> Result<EventDeliveryResult, InboxFullError> {
        let IncomingWorkflowEvent { event, steps, .. } = *incoming;

        let is_repeat = incoming.reading_step().is_some()
            || incoming.stored_value.is_some()
            || self.read_earlier.contains(event);
        if is_repeat {
            return Ok(EventDeliveryResult::Repeat);
        }
        if incoming.has_ended {
            return Ok(EventDeliveryResult::TooLate);
        }

        let is_late = self.is_late(&event.name, steps);
        self.add(event, steps)?;
        Ok(if is_late {
            EventDeliveryResult::Late
        } else {
            EventDeliveryResult::Delivered
        })
    }

    /// Lists an event that is stored already. False if it is listed, or was read before a hand-over.
    pub fn list_stored(&mut self, event: &WorkflowEventRef, position: InboxPosition) -> bool {
        if self.events.contains(event) || self.read_earlier.contains(event) {
            return false;
        }

        match position {
            InboxPosition::Oldest => self.events.insert(0, event.clone()),
            InboxPosition::Newest => self.events.push(event.clone()),
        }
        true
    }

    /// The events that none of these steps has read, the oldest first.
    pub fn unread(&self, steps: &[Step]) -> Vec<WorkflowEventRef> {
        let read = events_read_by(steps);
        let unread = self.events.iter().filter(|event| !read.contains(event));
        unread.cloned().collect()
    }

    /// The unread event that ends this wait.
    pub fn next_for(&self, wait: &Step, steps: &[Step]) -> Option<WorkflowEventRef> {
        self.candidates_for(wait, steps).into_iter().next()
    }

    /// The events that a wait may get. It takes the first one that is stored.
    pub fn candidates_for(&self, wait: &Step, steps: &[Step]) -> Vec<WorkflowEventRef> {
        let mut unread = self.unread(steps);
        unread.retain(|event| wait.is_wait_for(&event.name));
        unread
    }

    /// The inbox of the run to which a run with these steps hands over.
    pub fn handed_over(&self, steps: &[Step]) -> Self {
        let mut read_earlier = self.read_earlier.clone();
        read_earlier.extend(steps.iter().filter_map(event_with_senders_id));
        read_earlier.drain(..read_earlier.len().saturating_sub(HANDED_IDS_MAX));

        let mut next = Self {
            events: self.unread(steps),
            read_earlier,
            dropped: BTreeMap::new(),
        };
        while next.is_too_large() && !next.read_earlier.is_empty() {
            next.read_earlier.remove(0);
        }
        next
    }

    /// The name of each event of which a repeat with another payload was dropped, and the warning.
    pub fn warnings(&self) -> impl Iterator<Item = (&str, String)> {
        self.dropped.iter().map(|(name, count)| {
            let warning = format!(
                "event \"{name}\" came again with another payload, and was dropped as a repeat ({count} in all): give \
                 each event an id"
            );
            (name.as_str(), warning)
        })
    }

    /// Whether the run's last wait for this name has timed out, or ends with an event of another
    /// name.
    fn is_late(&self, name: &str, steps: &[Step]) -> bool {
        let Some(wait) = steps.iter().rfind(|step| step.is_wait_for(name)) else {
            return false;
        };

        match wait.ended_ms {
            Some(_) => wait.event().is_none_or(|event| event.name != name),
            None => self
                .next_for(wait, steps)
                .is_some_and(|event| event.name != name),
        }
    }

    fn add(&mut self, event: &WorkflowEventRef, steps: &[Step]) -> Result<(), InboxFullError> {
        // After a loss of data, the last step may give its event back.
        let settled_steps = &steps[..steps.len().saturating_sub(1)];
        self.events = self.unread(settled_steps);
        self.events.push(event.clone());

        if self.is_too_large() {
            self.events.pop();
            return Err(InboxFullError(self.events.len()));
        }
        Ok(())
    }

    fn is_too_large(&self) -> bool {
        RawJson::of(self).as_str().len() > EVENT_BYTES_MAX
    }
}

/// The event that a step has read, unless it came without an id.
fn event_with_senders_id(step: &Step) -> Option<WorkflowEventRef> {
    let event = step.event()?;
    (*event.id.as_ref()? != step.digest_of_value()).then_some(event)
}

fn events_read_by(steps: &[Step]) -> HashSet<WorkflowEventRef> {
    steps.iter().filter_map(Step::event).collect()
}
