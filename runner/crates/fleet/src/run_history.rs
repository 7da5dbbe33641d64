//! Keeps the counts of attempts for a week, in intervals of ten minutes.
//!
//! A store keeps its counts by minute for about an hour. Runners fold them into intervals, which are entries of a reserved bucket
//! of state. An interval is computed from the store's minutes, never added to, so any runner may write it any number of times. The
//! entries are a ring: an interval replaces the one of a week before, and nothing needs pruning.
//!
//! An entry has the interval's first minute in one line, then a line for each kind, as in the text of a [`StoredMinuteCounts`].

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_store::records::minutes::{OTHERS, StoredMinuteCounts, lines};
use hourhand_store::records::own::{
    self, ChartIntervalKey, STEP_KINDS_BYTES_MAX, STEP_MINUTES, STEPS_KEPT,
};
use hourhand_store::{HandlerStateStore, KindMinuteCounts, Store, StoreError};

/// Entries that one call reads.
const READ_BATCH_SIZE: usize = 72;

/// The stored intervals, by their first minute. An interval without attempts has no entry.
#[derive(Debug, Default)]
pub struct WeekOfAttemptCounts(BTreeMap<u64, String>);

impl WeekOfAttemptCounts {
    pub async fn read(store: &dyn HandlerStateStore) -> Result<Self, StoreError> {
        let keys: Vec<ChartIntervalKey> = (0..STEPS_KEPT)
            .map(|slot| ChartIntervalKey(slot * STEP_MINUTES))
            .collect();
        let mut history = Self::default();
        for keys in keys.chunks(READ_BATCH_SIZE) {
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

    /// The first minute of the oldest interval.
    pub fn oldest_minute(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    /// The counts of the interval that begins at this minute.
    pub fn interval_counts(&self, minute: u64) -> Vec<KindMinuteCounts> {
        match self.0.get(&minute) {
            Some(text) => StoredMinuteCounts::read(minute, text).into_kinds(),
            None => Vec::new(),
        }
    }
}

/// The first minute of a minute's interval.
pub fn interval_start(minute: u64) -> u64 {
    minute - minute % STEP_MINUTES
}

/// The number of all outcomes. Of two readings of an interval, the one with more is the better: minutes first grow, then expire.
pub fn total_outcomes(kinds: &[KindMinuteCounts]) -> u64 {
    kinds
        .iter()
        .flat_map(|kind| {
            kind.outcomes
                .into_iter()
                .chain([kind.steps, kind.events, kind.lost])
        })
        .fold(0, u64::saturating_add)
}

/// Sums counts by interval and kind.
pub fn sum_by_interval(minutes: &[KindMinuteCounts]) -> BTreeMap<u64, Vec<KindMinuteCounts>> {
    let mut sums = BTreeMap::new();
    for counts in minutes.iter().filter(|counts| !counts.is_of_canary()) {
        let interval = interval_start(counts.minute);
        sums.entry((interval, &counts.kind))
            .or_insert_with(|| KindMinuteCounts::new(interval, &counts.kind, ""))
            .add(counts);
    }

    let mut intervals: BTreeMap<u64, Vec<KindMinuteCounts>> = BTreeMap::new();
    for sum in sums.into_values() {
        intervals.entry(sum.minute).or_default().push(sum);
    }
    intervals
}

/// Writes the intervals from that of this minute on, where the store's minutes have more than the entry. Returns whether it wrote
/// any. Without attempts it only reads the minutes.
pub async fn roll_up_minutes(store: &dyn Store, since_minute: u64) -> Result<bool, StoreError> {
    let first_minute = interval_start(since_minute);
    let minutes = store.minute_counts_since(first_minute).await?;
    let intervals = sum_by_interval(&minutes);
    if intervals.is_empty() {
        return Ok(false);
    }

    let keys: Vec<ChartIntervalKey> = intervals.keys().copied().map(ChartIntervalKey).collect();
    let mut stored = WeekOfAttemptCounts::default();
    stored.extend(own::read(store, &keys).await?);

    let mut wrote = false;
    for (minute, kinds) in intervals {
        let is_more_complete =
            total_outcomes(&kinds) > total_outcomes(&stored.interval_counts(minute));
        if is_more_complete {
            let text = encode_interval(minute, kinds);
            own::write(store, ChartIntervalKey(minute), text.as_bytes()).await?;
            wrote = true;
        }
    }
    Ok(wrote)
}

/// The text of an interval. If not all kinds fit, those with most failures stay, then those with most attempts.
fn encode_interval(minute: u64, mut kinds: Vec<KindMinuteCounts>) -> String {
    kinds.sort_by_key(|kind| Reverse((kind.failed_or_lost(), kind.runs())));

    let mut text = String::new();
    let mut others = None;
    for kind in &kinds {
        let line = lines([kind].into_iter());
        let fits = text.len() + line.len() <= STEP_KINDS_BYTES_MAX;
        if kind.kind != OTHERS && fits {
            text += &line;
        } else {
            others
                .get_or_insert_with(|| KindMinuteCounts::new(minute, OTHERS, ""))
                .add(kind);
        }
    }

    format!("{minute}\n{text}{}", lines(others.iter()))
}
