//! Sums the counts of attempts for a window of time: by bar, and by kind.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_fleet::run_history::{WeekOfAttemptCounts, sum_by_interval, total_outcomes};
use hourhand_store::KindMinuteCounts;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::records::own::STEP_MINUTES;
use hourhand_store::store_view::LastHourCounts;

use crate::dashboard::parts::charts::ChartBar;

/// Kinds in the table, and in the filter.
const KINDS_MAX: usize = 1_000;

/// The reasons why a bar's counts may be too low.
pub(super) const NO_DATA: &str = "no data";
pub(super) const AMONG_OTHERS: &str = "not counted by kind";

/// Minutes since 1970, cut into bars.
#[derive(Clone, Copy)]
pub(super) struct ChartTimeWindow {
    pub(super) from_minute: u64,
    pub(super) until_minute: u64,
    /// Minutes of a bar: 1, or a multiple of [`STEP_MINUTES`].
    pub(super) bar_minutes: u64,
}

#[derive(Default)]
pub(super) struct AttemptTotalsByBarAndKind {
    pub(super) bars: Vec<ChartBar>,
    pub(super) by_kind: BTreeMap<String, KindMinuteCounts>,
    /// The kinds that ran, also those that the filter leaves out.
    pub(super) kinds: BTreeSet<String>,
}

impl AttemptTotalsByBarAndKind {
    /// `only_kinds` has the kinds to sum; `None` for all.
    pub(super) fn new(
        window: ChartTimeWindow,
        hour: &LastHourCounts,
        history: &WeekOfAttemptCounts,
        only_kinds: Option<&BTreeSet<String>>,
    ) -> Self {
        let mut sums = Self::default();
        let mut recent = sum_by_interval(&hour.counts);
        let first_minute = history
            .oldest_minute()
            .into_iter()
            .chain(recent.keys().next().copied())
            .min();
        // The store itself has the last hour, so an empty minute there is a zero.
        let known_from = first_minute
            .unwrap_or(u64::MAX)
            .min(hour.minute.saturating_sub(59));

        for minute in (window.from_minute..window.until_minute).step_by(window.bar_minutes as usize)
        {
            let gap = (minute < known_from).then_some(NO_DATA);
            let mut bar = ChartBar {
                counts: KindMinuteCounts::new(minute, "", ""),
                gap,
                link: None,
            };
            if window.bar_minutes == 1 {
                let kinds: Vec<_> = hour
                    .counts
                    .iter()
                    .filter(|counts| counts.minute == minute)
                    .cloned()
                    .collect();
                sums.add(&mut bar, &kinds, only_kinds);
            } else {
                // A later step is from before the store's clock was set back.
                let end = (minute + window.bar_minutes).min(hour.minute + 1);
                for step in (minute..end).step_by(STEP_MINUTES as usize) {
                    // Use the more complete of the two sources.
                    let stored = history.interval_counts(step);
                    let recent = recent.remove(&step).unwrap_or_default();
                    let kinds = if total_outcomes(&stored) > total_outcomes(&recent) {
                        stored
                    } else {
                        recent
                    };
                    sums.add(&mut bar, &kinds, only_kinds);
                }
            }
            sums.bars.push(bar);
        }
        sums
    }

    /// Adds the counts of one minute or step.
    fn add(
        &mut self,
        bar: &mut ChartBar,
        kinds: &[KindMinuteCounts],
        only_kinds: Option<&BTreeSet<String>>,
    ) {
        let mut found = BTreeSet::new();
        for counts in kinds {
            let kind = counts.kind.as_str();
            if kind != OTHERS && self.kinds.len() < KINDS_MAX && !self.kinds.contains(kind) {
                self.kinds.insert(kind.to_owned());
            }
            if only_kinds.is_some_and(|only_kinds| !only_kinds.contains(kind)) {
                continue;
            }

            found.insert(kind);
            bar.counts.add(counts);
            let has_row = self.by_kind.len() < KINDS_MAX || self.by_kind.contains_key(kind);
            let row = if has_row { kind } else { OTHERS };
            self.by_kind.entry(row.to_owned()).or_default().add(counts);
        }

        let lacks_a_kind = only_kinds.is_some_and(|selected| found.len() < selected.len());
        if lacks_a_kind && kinds.iter().any(|counts| counts.kind == OTHERS) {
            bar.gap = Some(AMONG_OTHERS);
        }
    }
}
