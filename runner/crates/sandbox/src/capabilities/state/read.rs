//! Reads one entry of state from the store, or from a journal.

use std::sync::Arc;

use hourhand_core::effects::{STATE_ENTRIES_MAX, StateSnapshot, StateValue};
use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};

use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::capabilities::gateway::{LiveServices, ReplayServices, ReplayableCall};
use crate::journal::{JournalRecorder, RecordedBytes};

/// Reads from the store in one attempt: one for each entry, and some more while the store is unavailable.
pub(super) const READS_MAX: usize = 2 * STATE_ENTRIES_MAX;

/// An entry in a journal, and the size of its bucket when it was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedStateEntry {
    pub(crate) key: String,
    pub(crate) value: Option<RecordedBytes>,
    version: u64,
    entries: u64,
    bytes: u64,
}

pub(super) struct ReadStateCall<'a> {
    pub(super) bucket: &'a Name,
    pub(super) key: [String; 1],
    /// The reads of the attempt so far.
    pub(super) reads: &'a mut usize,
}

impl ReplayableCall for ReadStateCall<'_> {
    type Request = ();
    type Answer = StateSnapshot;
    type Error = Refusal;

    fn admit(&mut self, (): &()) -> Result<(), Refusal> {
        *self.reads += 1;
        if *self.reads > READS_MAX {
            return Err(Refusal::Limit(format!(
                "an attempt may ask for state at most {READS_MAX} times"
            )));
        }
        Ok(())
    }

    /// Records nothing: two runs may read different entries and still have the same outputs.
    fn record_request(&mut self, (): &(), _: &Arc<JournalRecorder>) -> Result<(), Refusal> {
        Ok(())
    }

    async fn call_live(&mut self, (): (), live: &LiveServices) -> Result<StateSnapshot, Refusal> {
        let services = live.services.as_ref().ok_or_else(no_store_refusal)?;
        services
            .read_state(self.bucket, &self.key)
            .await
            .map_err(|error| Refusal::Unavailable(error.to_string()))
    }

    fn record_answer(&mut self, snapshot: &StateSnapshot, recorder: &JournalRecorder) {
        let value = snapshot.values.first().and_then(Option::as_ref);
        recorder.count_bytes(value.map_or(0, |value| value.value.len()));
        if let Some(value) = value {
            recorder.scrubber().learn_hidden_values(&value.value);
        }

        recorder.state.lock().push(RecordedStateEntry {
            key: self.key[0].clone(),
            value: value.map(|value| RecordedBytes::from_bytes(&value.value)),
            version: value.map_or(0, |value| value.version),
            entries: snapshot.entries,
            bytes: snapshot.bytes,
        });
    }

    async fn replay(&mut self, (): (), replay: &ReplayServices) -> Result<StateSnapshot, Refusal> {
        let Some(recorded) = take_recorded_entry(&replay.recorder, &self.key[0]) else {
            let snapshot = replay
                .read_state(self.bucket, &self.key)
                .await
                .ok_or_else(no_store_refusal)?;
            return snapshot.map_err(Refusal::Unavailable);
        };

        let value = recorded.value.map(|value| StateValue {
            value: value.bytes(),
            version: recorded.version,
        });
        Ok(StateSnapshot {
            values: vec![value],
            entries: recorded.entries,
            bytes: recorded.bytes,
        })
    }
}

/// Takes an entry out of the journal. Keys that differ only in hidden values have the same marks, so their order decides.
fn take_recorded_entry(recorder: &JournalRecorder, key: &str) -> Option<RecordedStateEntry> {
    let mut entries = recorder.state.lock();
    let scrubber = recorder.scrubber();
    let redacted_key = scrubber.redacted(key);

    let exact_match = entries.iter().position(|entry| entry.key == key);
    let index = exact_match.or_else(|| {
        entries
            .iter()
            .position(|entry| scrubber.redacted(&entry.key) == redacted_key)
    })?;
    Some(entries.remove(index))
}

fn no_store_refusal() -> Refusal {
    Refusal::Unavailable("there is no store here to keep state".to_owned())
}
