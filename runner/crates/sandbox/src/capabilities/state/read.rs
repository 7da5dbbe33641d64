//! Reads one entry of state from the store, or from a journal.

use std::sync::Arc;

use hourhand_core::effects::{STATE_ENTRIES_MAX, StateFound, StateValue};
use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};

use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::capabilities::outside::{Call, Live, Replay};
use crate::journal::{Blob, Recorder};

/// Reads from the store in one attempt: one for each entry, and some more while the store is unavailable.
pub(super) const READS_MAX: usize = 2 * STATE_ENTRIES_MAX;

/// An entry in a journal, and the size of its bucket when it was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedEntry {
    pub(crate) key: String,
    pub(crate) value: Option<Blob>,
    version: u64,
    entries: u64,
    bytes: u64,
}

pub(super) struct ReadEntry<'a> {
    pub(super) bucket: &'a Name,
    pub(super) key: [String; 1],
    /// The reads of the attempt so far.
    pub(super) reads: &'a mut usize,
}

impl Call for ReadEntry<'_> {
    type Request = ();
    type Answer = StateFound;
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
    fn record_request(&mut self, (): &(), _: &Arc<Recorder>) -> Result<(), Refusal> {
        Ok(())
    }

    async fn live(&mut self, (): (), live: &Live) -> Result<StateFound, Refusal> {
        let services = live.services.as_ref().ok_or_else(no_store)?;
        services
            .read_state(self.bucket, &self.key)
            .await
            .map_err(Refusal::Unavailable)
    }

    fn record_answer(&mut self, found: &StateFound, recorder: &Recorder) {
        let value = found.values.first().and_then(Option::as_ref);
        recorder.count(value.map_or(0, |value| value.value.len()));
        if let Some(value) = value {
            recorder.scrub().learn(&value.value);
        }

        recorder.state.lock().push(RecordedEntry {
            key: self.key[0].clone(),
            value: value.map(|value| Blob::of(&value.value)),
            version: value.map_or(0, |value| value.version),
            entries: found.entries,
            bytes: found.bytes,
        });
    }

    async fn replay(&mut self, (): (), replay: &Replay) -> Result<StateFound, Refusal> {
        let Some(recorded) = take(&replay.recorder, &self.key[0]) else {
            let found = replay
                .read_state(self.bucket, &self.key)
                .await
                .ok_or_else(no_store)?;
            return found.map_err(Refusal::Unavailable);
        };

        let value = recorded.value.map(|value| StateValue {
            value: value.bytes(),
            version: recorded.version,
        });
        Ok(StateFound {
            values: vec![value],
            entries: recorded.entries,
            bytes: recorded.bytes,
        })
    }
}

/// Takes an entry out of the journal. Keys that differ only in hidden values have the same marks, so their order decides.
fn take(recorder: &Recorder, key: &str) -> Option<RecordedEntry> {
    let mut entries = recorder.state.lock();
    let scrub = recorder.scrub();
    let marked = scrub.marked(key);

    let exact_match = entries.iter().position(|entry| entry.key == key);
    let index = exact_match.or_else(|| {
        entries
            .iter()
            .position(|entry| scrub.marked(&entry.key) == marked)
    })?;
    Some(entries.remove(index))
}

fn no_store() -> Refusal {
    Refusal::Unavailable("there is no store here to keep state".to_owned())
}
