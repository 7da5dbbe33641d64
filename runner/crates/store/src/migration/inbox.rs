//! Lists the events of workflows in their inboxes. Version 0.4 had no inboxes, and its events had no ids.

use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader};
use serde_json::{Value, json};

/// The key of a stored event without an id.
#[derive(Debug, Clone, Copy)]
pub struct EventWithoutId<'a> {
    run: &'a str,
    name: &'a str,
}

impl<'a> EventWithoutId<'a> {
    /// `None` for any other key of the bucket of steps.
    pub fn from_key(key: &'a str) -> Option<Self> {
        let (run, name) = key.split_once('@')?;
        (!name.contains('@')).then_some(Self { run, name })
    }

    /// The key of its run's inbox.
    pub fn inbox_key(self) -> String {
        WorkflowRunKey(self.run.to_owned()).event_list_key()
    }

    /// The inbox with this event in front, from the stored values of both. `None` if it is listed already, or if a value is damaged.
    pub fn listed_in(self, event: &[u8], inbox: Option<&[u8]>) -> Option<Vec<u8>> {
        let (header, mut list) = match inbox {
            Some(inbox) => {
                let (header, body) = WorkflowStateEntryHeader::split(inbox)?;
                (header, serde_json::from_slice::<Value>(body).ok()?)
            }
            None => {
                let (header, _payload) = WorkflowStateEntryHeader::split(event)?;
                (header, json!({"events": []}))
            }
        };

        let events = list.get_mut("events")?.as_array_mut()?;
        let listed = json!({"name": self.name});
        if events.contains(&listed) {
            return None;
        }

        events.insert(0, listed);
        Some(header.encode_json(&list).to_vec())
    }
}
