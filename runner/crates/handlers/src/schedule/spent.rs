//! The times whose slots never get a job again, so that none runs twice after a change of the schedule or of the store's clock.

use serde::{Deserialize, Serialize};

/// How long a time is remembered, in milliseconds. A clock that is set back further counts as corrected.
pub(super) const REMEMBERED_MS: u64 = 86_400_000;
/// The maximum number of periods that a record keeps. The earliest ones are dropped first.
const PERIODS_MAX: usize = 64;

/// Periods whose slots have had their job, in order: first and last millisecond since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SpentSchedulePeriods(Vec<(u64, u64)>);

impl SpentSchedulePeriods {
    /// Whether it has no period.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first slot after `ms` that is not spent.
    pub fn first_unspent_slot(
        &self,
        ms: u64,
        slot_after: impl Fn(u64) -> Option<u64>,
    ) -> Option<u64> {
        let mut slot = slot_after(ms)?;
        while let Some(end) = self.end_of_period_containing(slot) {
            slot = slot_after(end)?;
        }
        Some(slot)
    }

    /// Whether this slot fell due without a runner, and was not caught up on by the update at `looked_ms`.
    /// False before the first period, when the schedule may not have existed.
    pub fn was_missed(&self, slot: u64, looked_ms: u64) -> bool {
        let is_known = |(from, _): &(u64, u64)| (*from..=looked_ms).contains(&slot);
        self.0.first().is_some_and(is_known) && !self.contains(slot)
    }

    pub(super) fn contains(&self, slot: u64) -> bool {
        self.end_of_period_containing(slot).is_some()
    }

    pub(super) fn latest_ms(&self) -> u64 {
        self.0.iter().map(|(_, to)| *to).max().unwrap_or_default()
    }

    /// Adds a period unless it is empty, and merges periods that overlap or touch.
    pub(super) fn add(&mut self, from: u64, to: u64) {
        if from > to {
            return;
        }

        self.0.push((from, to));
        self.0.sort_unstable();
        self.0.dedup_by(|(next_from, next_to), (_, previous_to)| {
            let touches = *next_from <= *previous_to + 1;
            if touches {
                *previous_to = (*previous_to).max(*next_to);
            }
            touches
        });

        let excess = self.0.len().saturating_sub(PERIODS_MAX);
        self.0.drain(..excess);
    }

    pub(super) fn forget_old(&mut self, now_ms: u64) {
        self.0.retain(|(_, to)| to + REMEMBERED_MS > now_ms);
    }

    pub(super) fn forget_after(&mut self, ms: u64) {
        self.0.retain(|(from, _)| *from <= ms);
    }

    fn end_of_period_containing(&self, slot: u64) -> Option<u64> {
        self.0
            .iter()
            .find(|(from, to)| (*from..=*to).contains(&slot))
            .map(|(_, to)| *to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unspent_slots_between_the_first_period_and_the_last_update_were_missed() {
        let periods = SpentSchedulePeriods(vec![(100, 200), (400, 500)]);

        let slots = [99, 100, 200, 201, 399, 400, 500, 600, 601];
        let missed = slots
            .into_iter()
            .filter(|slot| periods.was_missed(*slot, 600));

        assert_eq!(Vec::from_iter(missed), [201, 399, 600]);
    }
}
