//! Lists a stored event in the inbox of its run. A wait reads only listed events.
//!
//! A runner writes both at once. But version 0.4 had no inboxes, and `store copy` may take an inbox from one store and an event
//! from the other.

use hourhand_core::effects::STATE_VALUE_BYTES_MAX;
use hourhand_core::steps::event::WorkflowEventRef;
use hourhand_core::steps::inbox::{EventInbox, InboxPosition};
use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader};

/// The key of an event's entry in the bucket of steps.
#[derive(Debug)]
pub struct StoredEventKey {
    inbox: WorkflowRunKey,
    event: WorkflowEventRef,
}

impl StoredEventKey {
    /// The inverse of [`WorkflowRunKey::event`]. `None` for any other key.
    pub fn parse(key: &str) -> Option<Self> {
        let (inbox, rest) = key.split_once('@')?;
        let (name, id) = match rest.split_once("@@") {
            Some((name, id)) => (name, Some(id.to_owned())),
            None => (rest, None),
        };

        (!name.is_empty() && !name.contains('@')).then(|| Self {
            inbox: WorkflowRunKey(inbox.to_owned()),
            event: WorkflowEventRef {
                name: name.to_owned(),
                id,
            },
        })
    }

    /// The key of its inbox.
    pub fn inbox_key(&self) -> String {
        self.inbox.event_list_key()
    }

    /// Whether the event has an id. Those of version 0.4 have none.
    pub fn has_id(&self) -> bool {
        self.event.id.is_some()
    }

    /// The inbox with this event, from the stored values of both. `None` if the inbox knows it, if there is no room, or if a
    /// value is damaged.
    pub fn listed_in(
        &self,
        event: &[u8],
        inbox: Option<&[u8]>,
        position: InboxPosition,
    ) -> Option<Vec<u8>> {
        let (header, body) = WorkflowStateEntryHeader::split(inbox.unwrap_or(event))?;
        let mut list: EventInbox = match inbox {
            Some(_) => serde_json::from_slice(body).ok()?,
            None => EventInbox::default(),
        };
        if !list.list_stored(&self.event, position) {
            return None;
        }

        let value = header.encode_json(&list);
        (value.len() <= STATE_VALUE_BYTES_MAX).then(|| value.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_of_an_event_is_parsed() {
        for key in ["a1@paid", "a1@paid@@7", "a1@paid@@ada@@example.com"] {
            let StoredEventKey { inbox, event } = StoredEventKey::parse(key).expect(key);
            assert_eq!((inbox.event(&event).as_str(), &*event.name), (key, "paid"));
        }
        for key in ["a1/0", "a1@@inbox", "a1@@decision", "a1@ship@3"] {
            assert!(StoredEventKey::parse(key).is_none(), "{key}");
        }
    }
}
