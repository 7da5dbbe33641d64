//! Keeps the counts of runs for a week, in steps of ten minutes.
//!
//! A store keeps its counts by minute for about an hour. Runners fold them into steps, which are entries of a reserved bucket
//! of state. A step is computed from the store's minutes, never added to, so any runner may write it any number of times. The
//! entries are a ring: a step replaces the one of a week before, and nothing needs pruning.
//!
//! An entry has the step's first minute in one line, then a line for each kind, as in the text of a [`Minute`].

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_store::records::minutes::{Minute, OTHERS, lines};
pub use hourhand_store::records::own::STEP_MINUTES as STEP;
use hourhand_store::records::own::{self, ChartStep, STEP_KINDS_BYTES_MAX, STEPS_KEPT};
use hourhand_store::{HandlerState, KindMinute, Store, StoreError};

/// Entries that one call reads.
const READ_AT_ONCE: usize = 72;

/// The stored steps, by their first minute. A step without runs has no entry.
#[derive(Debug, Default)]
pub struct RunHistory(BTreeMap<u64, String>);

impl RunHistory {
    pub async fn read(store: &dyn HandlerState) -> Result<Self, StoreError> {
        let keys: Vec<ChartStep> = (0..STEPS_KEPT).map(|slot| ChartStep(slot * STEP)).collect();
        let mut history = Self::default();
        for keys in keys.chunks(READ_AT_ONCE) {
            history.extend(own::read(store, keys).await?);
        }
        Ok(history)
    }

    /// Adds stored entries, and skips missing and malformed ones.
    fn extend(&mut self, entries: Vec<Option<Bytes>>) {
        for entry in entries.into_iter().flatten() {
            if let Ok(text) = String::from_utf8(entry.to_vec())
                && let Some(first_line) = text.lines().next()
                && let Ok(minute) = first_line.parse()
            {
                self.0.insert(minute, text);
            }
        }
    }

    /// The first minute of the oldest step.
    pub fn first(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    /// The counts of the step that begins at this minute.
    pub fn step(&self, minute: u64) -> Vec<KindMinute> {
        match self.0.get(&minute) {
            Some(text) => Minute::read(minute, text).into_kinds(),
            None => Vec::new(),
        }
    }
}

/// The first minute of a minute's step.
pub fn step_of(minute: u64) -> u64 {
    minute - minute % STEP
}

/// The number of all outcomes. Of two readings of a step, the one with more is the better: minutes first grow, then expire.
pub fn outcomes(kinds: &[KindMinute]) -> u64 {
    kinds
        .iter()
        .flat_map(|kind| kind.outcomes.into_iter().chain(kind.steps_and_events()))
        .fold(0, u64::saturating_add)
}

/// Sums counts by step and kind.
pub fn steps(minutes: &[KindMinute]) -> BTreeMap<u64, Vec<KindMinute>> {
    let mut sums = BTreeMap::new();
    for counts in minutes.iter().filter(|counts| !counts.is_of_canary()) {
        let step = step_of(counts.minute);
        sums.entry((step, &counts.kind))
            .or_insert_with(|| KindMinute::new(step, &counts.kind, ""))
            .add(counts);
    }

    let mut steps: BTreeMap<u64, Vec<KindMinute>> = BTreeMap::new();
    for sum in sums.into_values() {
        steps.entry(sum.minute).or_default().push(sum);
    }
    steps
}

/// Writes the steps from that of this minute on, where the store's minutes have more than the entry. Returns whether it wrote
/// any. Without runs it only reads the minutes.
pub async fn fold(store: &dyn Store, since_minute: u64) -> Result<bool, StoreError> {
    let steps = steps(&store.runs_since(step_of(since_minute)).await?);
    if steps.is_empty() {
        return Ok(false);
    }

    let keys: Vec<ChartStep> = steps.keys().copied().map(ChartStep).collect();
    let mut stored = RunHistory::default();
    stored.extend(own::read(store, &keys).await?);

    let mut wrote = false;
    for (minute, kinds) in steps {
        let is_more_complete = outcomes(&kinds) > outcomes(&stored.step(minute));
        if is_more_complete {
            let text = entry(minute, kinds);
            own::write(store, ChartStep(minute), text.as_bytes()).await?;
            wrote = true;
        }
    }
    Ok(wrote)
}

/// The text of a step. If not all kinds fit, those with most failures stay, then those with most runs.
fn entry(minute: u64, mut kinds: Vec<KindMinute>) -> String {
    kinds.sort_by_key(|kind| Reverse((kind.failed(), kind.runs())));

    let mut text = String::new();
    let mut others = None;
    for kind in &kinds {
        let line = lines([kind].into_iter());
        let fits = text.len() + line.len() <= STEP_KINDS_BYTES_MAX;
        if kind.kind != OTHERS && fits {
            text += &line;
        } else {
            others
                .get_or_insert_with(|| KindMinute::new(minute, OTHERS, ""))
                .add(kind);
        }
    }

    format!("{minute}\n{text}{}", lines(others.iter()))
}
