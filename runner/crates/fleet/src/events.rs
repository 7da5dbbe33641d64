//! The fleet's list of events: what has happened, and who did it. The verdict, the charts, a command and a page read it.
//!
//! Each event is one [record](FleetEventRecord). The latest event about a subject has a key that follows from the subject, so all
//! processes count their repeats in it. It moves to another key when the next event about that subject begins. There is no
//! compare-and-set: two repeats at the same moment can count as one.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_sandbox::sha256_of;
use hourhand_store::records::own::{self, FleetEventKey};
use hourhand_store::{QueueSelection, Store, StoreError};
use hourhand_util::problems::truncate_middle;
use serde::{Deserialize, Serialize};

use crate::open_alert::OpenAlert;

#[cfg(test)]
mod tests;

/// The limit applies to each sort, so that a flood of one sort displaces no other.
const EVENTS_PER_SORT_MAX: usize = 100;
/// The maximum number of kinds that an event names.
const KINDS_MAX: usize = 200;
/// A repeat within this time is counted in the same event.
const REPEAT_WINDOW_MS: u64 = 600_000;
/// The same for refused enqueues, whose count decides about an alert: rare ones must not add up.
const REFUSAL_WINDOW_MS: u64 = 120_000;
/// How long [`record_or_warn`] waits for the store.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// The hex digits of a hash that make an event's id, and the key of a subject.
const ID_DIGITS: usize = 8;
const SUBJECT_KEY_DIGITS: usize = 16;

spelled! {
    /// The sorts of event.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum FleetEventType: Serialize, Deserialize {
        /// The store has lost writes.
        DataLost = "data_lost",
        /// Another release serves.
        Release = "release",
        /// A handlers directory has changed what a runner serves.
        Reload = "reload",
        /// A runner has vanished without stopping.
        RunnerLost = "runner_lost",
        /// A schedule skips its times, because one of its jobs doesn't end.
        ScheduleSkipped = "schedule_skipped",
        /// The HTTP API has refused enqueues.
        EnqueuesRefused = "enqueues_refused",
        /// An operator has changed something.
        Action = "action",
        /// An alert has fired or ended.
        Alert = "alert",
    }
}

impl std::str::FromStr for FleetEventType {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || format!("expected one of {}", Self::ALL.map(Self::as_str).join(", "));
        hourhand_core::words::named(&Self::ALL, Self::as_str, text).ok_or_else(expected)
    }
}

/// Something that has happened, once or repeatedly. Times are on the store's clock, in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetEventRecord {
    pub id: String,
    pub sort: FleetEventType,
    /// What it is about. With `sort` and `by`, this is its subject.
    pub name: String,
    /// The description of its latest repeat.
    pub text: String,
    pub by: Option<String>,
    /// The kinds that a release or a reload has changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<Name>,
    /// When a lost runner had started: it may have replaced another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The alert that has fired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<Box<OpenAlert>>,
    /// See [`happened_after`](Self::happened_after).
    pub after_ms: Option<u64>,
    pub first_ms: u64,
    pub last_ms: u64,
    pub count: u64,
    pub acknowledged_by: Option<String>,
}

impl FleetEventRecord {
    /// An event that gets its id and its time when it is recorded.
    pub fn new(sort: FleetEventType, name: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            id: String::new(),
            sort,
            name: truncate_middle(name),
            text: truncate_middle(text),
            by: None,
            kinds: Vec::new(),
            started_ms: None,
            alert: None,
            after_ms: None,
            first_ms: 0,
            last_ms: 0,
            count: 1,
            acknowledged_by: None,
        }
    }

    /// Sets the operator or token that caused the event.
    pub fn by(self, actor: impl Into<String>) -> Self {
        Self {
            by: Some(truncate_middle(actor)),
            ..self
        }
    }

    pub fn with_count(self, count: u64) -> Self {
        Self { count, ..self }
    }

    /// For something that several runners notice: it happened after this time. If the list has had an event about the subject
    /// since then, that is the same one.
    pub fn happened_after(self, ms: u64) -> Self {
        Self {
            after_ms: Some(ms),
            ..self
        }
    }

    /// Whether it stays a problem, and stays in the list, until an operator acknowledges it.
    pub fn needs_acknowledgement(&self) -> bool {
        self.sort == FleetEventType::DataLost && self.acknowledged_by.is_none()
    }

    fn subject_key(&self) -> String {
        let subject = serde_json::json!([self.sort, self.name, self.by]).to_string();
        sha256_of(subject.as_bytes())[..SUBJECT_KEY_DIGITS].to_owned()
    }

    /// Whether a repeat at this time is counted in it.
    pub fn takes_repeat(&self, now_ms: u64) -> bool {
        let window_ms = if self.sort == FleetEventType::EnqueuesRefused {
            REFUSAL_WINDOW_MS
        } else {
            REPEAT_WINDOW_MS
        };
        let is_recent = self.last_ms.abs_diff(now_ms) <= window_ms;
        self.needs_acknowledgement() || (is_recent && self.acknowledged_by.is_none())
    }
}

/// Records an event. A failure or a timeout is only logged, because the action itself is done.
pub async fn record_or_warn(store: &dyn Store, event: FleetEventRecord) {
    let text = event.text.clone();
    let result = match tokio::time::timeout(RECORD_TIMEOUT, record(store, event)).await {
        Ok(result) => result,
        Err(_elapsed) => Err(StoreError::Unreachable("no answer".to_owned())),
    };

    if let Err(error) = result {
        tracing::warn!(%error, event = text, "cannot record an event");
    }
}

/// Adds an event to the list, or counts it as a repeat.
pub async fn record(store: &dyn Store, event: FleetEventRecord) -> Result<(), StoreError> {
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    record_at(store, event, now_ms).await
}

/// Like [`record`], for an event that happened at an earlier moment.
pub async fn record_past(
    store: &dyn Store,
    event: FleetEventRecord,
    at: Monotonic,
) -> Result<(), StoreError> {
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let ago_ms = at.elapsed().as_millis() as u64;
    record_at(store, event, now_ms.saturating_sub(ago_ms)).await
}

async fn record_at(
    store: &dyn Store,
    mut event: FleetEventRecord,
    now_ms: u64,
) -> Result<(), StoreError> {
    let subject = event.subject_key();
    event.id = sha256_of(format!("{subject} {now_ms}").as_bytes())[..ID_DIGITS].to_owned();
    event.first_ms = now_ms;
    event.last_ms = now_ms;
    event.kinds.truncate(KINDS_MAX);

    let stored = own::read_one(store, FleetEventKey(&subject)).await?;
    if let Some(latest) = stored.and_then(|bytes| parse_event(&bytes)) {
        // A time far in the future is from before the store's clock was set back.
        let is_already_recorded = event.after_ms.is_some_and(|after_ms| {
            (after_ms..now_ms + REPEAT_WINDOW_MS).contains(&latest.last_ms)
        });
        if is_already_recorded {
            return Ok(());
        }

        if latest.takes_repeat(now_ms) {
            event.first_ms = latest.first_ms;
            event.count = event.count.saturating_add(latest.count);
            // A further loss gets a new id, so that an operator acknowledges only a loss that was shown.
            if !latest.needs_acknowledgement() {
                event.id = latest.id;
            }
            return write(store, &subject, &event).await;
        }

        // The previous event moves from the subject's key to its own id.
        write(store, &latest.id, &latest).await?;
    }

    write(store, &subject, &event).await?;
    prune_older_events(store, &event).await
}

/// Deletes the oldest events of the same sort as `newest`, until [`EVENTS_PER_SORT_MAX`] remain.
async fn prune_older_events(
    store: &dyn Store,
    newest: &FleetEventRecord,
) -> Result<(), StoreError> {
    let mut older = read_entries(store).await?;
    older.retain(|(_, event)| event.sort == newest.sort && event.id != newest.id);

    for (key, _) in older.iter().skip(EVENTS_PER_SORT_MAX - 1) {
        own::delete(store, FleetEventKey(key)).await?;
    }
    Ok(())
}

/// All events, the latest first.
pub async fn list(store: &dyn Store) -> Result<Vec<FleetEventRecord>, StoreError> {
    let stored = read_entries(store).await?;
    Ok(stored.into_iter().map(|(_, event)| event).collect())
}

/// Of a [`list`], the latest event of this sort for each name, unless it is acknowledged.
pub fn latest_unacknowledged(
    events: &[FleetEventRecord],
    sort: FleetEventType,
) -> impl Iterator<Item = &FleetEventRecord> {
    let mut seen_names = HashSet::new();
    events.iter().filter(move |event| {
        let is_latest_of_name = event.sort == sort && seen_names.insert(&event.name);
        is_latest_of_name && event.acknowledged_by.is_none()
    })
}

/// Marks an event as seen, which ends its problem. Safe to repeat. `None` if no event has the id.
pub async fn acknowledge(
    store: &dyn Store,
    id: &str,
    by: &str,
) -> Result<Option<FleetEventRecord>, StoreError> {
    let stored = read_entries(store).await?;
    let Some((key, mut event)) = stored.into_iter().find(|(_, event)| event.id == id) else {
        return Ok(None);
    };

    event.acknowledged_by.get_or_insert_with(|| by.to_owned());
    write(store, &key, &event).await?;
    Ok(Some(event))
}

/// The events with their keys, the latest first.
async fn read_entries(store: &dyn Store) -> Result<Vec<(String, FleetEventRecord)>, StoreError> {
    let records = own::read_all::<FleetEventKey<'_>>(store).await?;
    let mut entries: Vec<_> = records
        .into_iter()
        .filter_map(|(key, bytes)| Some((key, parse_event(&bytes)?)))
        .collect();
    entries.sort_by_key(|(_, event)| Reverse(event.last_ms));

    // While an event moves to another key, it is stored under both.
    let mut ids = HashSet::new();
    entries.retain(|(_, event)| ids.insert(event.id.clone()));
    Ok(entries)
}

/// `None` for a sort of a later version.
fn parse_event(record: &[u8]) -> Option<FleetEventRecord> {
    serde_json::from_slice(record).ok()
}

async fn write(store: &dyn Store, key: &str, event: &FleetEventRecord) -> Result<(), StoreError> {
    let json = serde_json::json!(event).to_string();
    own::write(store, FleetEventKey(key), json.as_bytes()).await
}
