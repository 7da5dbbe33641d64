//! New dead letters, summed up by kind.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobState;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::FailureReason;
use hourhand_store::{FindJobs, JobListQuery, NamespaceCounts, StoreError};

/// A kind has at most one message in this time. Without new dead letters for so long, its alert is over.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// A dead letter is stored at most so long after its last attempt has ended, if the store works.
const STORED_WITHIN_MS: u64 = 5_000;
/// How many pages one poll reads at most. Each has up to 1,000 dead letters, or little more than
/// 4 MiB of payload.
const PAGES_MAX: usize = 10;
/// How many kinds get a message after one poll. The others get theirs after the next polls.
const KINDS_MAX: usize = 10;

pub(super) struct DeadLetterTracker {
    /// Dead letters from before this time are not reported.
    began: Monotonic,
    /// All dead letters before this time of the store's clock are counted; `None` before the first poll.
    since_ms: Option<u64>,
    /// How many attempts had failed at the last poll, in each queue with dead letters. A new dead
    /// letter changes these numbers.
    failed_totals: HashMap<Name, u64>,
    /// The id and end time of each dead letter in the last read, which the next read overlaps.
    already_read: HashSet<(JobId, u64)>,
    kinds: BTreeMap<Name, UnreportedDeadLetters>,
}

/// The dead letters of a kind that were not reported yet.
#[derive(Default)]
struct UnreportedDeadLetters {
    reasons: HashMap<FailureReason, u64>,
    /// There were more than could be read.
    is_partial: bool,
    /// When its next message may go out.
    next_report: Option<Monotonic>,
}

/// A change of one kind's alert.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DeadLetterAlertUpdate {
    /// The number of new dead letters, whether there may be more, and the commonest reason.
    New {
        count: u64,
        more: bool,
        reason: FailureReason,
    },
    /// The kind has had no new dead letter for a while.
    Resolved,
}

impl DeadLetterTracker {
    pub(super) fn new(began: Monotonic) -> Self {
        Self {
            began,
            since_ms: None,
            failed_totals: HashMap::new(),
            already_read: HashSet::new(),
            kinds: BTreeMap::new(),
        }
    }

    /// Reads the new dead letters, if the counts show that there may be any.
    pub(super) async fn poll(
        &mut self,
        store: &dyn FindJobs,
        counts: &NamespaceCounts,
    ) -> Result<(), StoreError> {
        let uptime = monotonic().saturating_duration_since(self.began);
        let began_ms = counts.now_ms.saturating_sub(uptime.as_millis() as u64);
        let since_ms = self.since_ms.unwrap_or(began_ms);

        let with_dead = counts.queues.iter().filter(|queue| queue.dead > 0);
        let failed_totals: HashMap<_, _> = with_dead
            .map(|queue| (queue.queue.clone(), queue.failed_total))
            .collect();
        if failed_totals != self.failed_totals {
            self.read_since(store, since_ms).await?;
            self.failed_totals = failed_totals;
        }

        let all_stored_until_ms = counts.now_ms.saturating_sub(STORED_WITHIN_MS);
        self.since_ms = Some(since_ms.max(all_stored_until_ms));
        Ok(())
    }

    /// Reads the dead letters since then, and adds those that were not read before.
    async fn read_since(&mut self, store: &dyn FindJobs, since_ms: u64) -> Result<(), StoreError> {
        let mut read = HashSet::new();
        let mut new = Vec::new();
        let mut query = JobListQuery {
            states: vec![JobState::Dead],
            since_ms: Some(since_ms),
            limit: 1_000,
            ..JobListQuery::default()
        };

        for _ in 0..PAGES_MAX {
            let page = store.list(&query).await?;
            for view in page.items {
                let key = (view.job.id, view.ended_us.unwrap_or_default());
                if let Some(error) = view.error
                    && !self.already_read.contains(&key)
                {
                    new.push((view.job.kind, error.reason));
                }
                read.insert(key);
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }

        self.already_read = read;
        let is_partial = query.cursor.is_some();
        for (kind, reason) in new {
            self.count_dead_letter(kind, reason, is_partial);
        }
        Ok(())
    }

    fn count_dead_letter(&mut self, kind: Name, reason: FailureReason, is_partial: bool) {
        let unreported = self.kinds.entry(kind).or_default();
        *unreported.reasons.entry(reason).or_default() += 1;
        unreported.is_partial |= is_partial;
    }

    /// Returns the updates that may be sent now, and resets the counts of their kinds.
    pub(super) fn take_due_updates(
        &mut self,
        now: Monotonic,
    ) -> Vec<(Name, DeadLetterAlertUpdate)> {
        let due = self
            .kinds
            .iter_mut()
            .filter(|(_, kind)| kind.next_report.is_none_or(|next| next <= now));

        let mut updates = Vec::new();
        for (name, unreported) in due.take(KINDS_MAX) {
            let commonest = unreported
                .reasons
                .iter()
                .max_by_key(|(reason, count)| (**count, reason.as_str()));
            let update = match commonest {
                Some((reason, _)) => DeadLetterAlertUpdate::New {
                    count: unreported.reasons.values().sum(),
                    more: unreported.is_partial,
                    reason: *reason,
                },
                None => DeadLetterAlertUpdate::Resolved,
            };

            updates.push((name.clone(), update));
            *unreported = UnreportedDeadLetters {
                next_report: Some(now + REPORT_INTERVAL),
                ..UnreportedDeadLetters::default()
            };
        }

        for (name, update) in &updates {
            if *update == DeadLetterAlertUpdate::Resolved {
                self.kinds.remove(name);
            }
        }
        updates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_one_message_in_ten_minutes_with_count_and_commonest_reason() {
        let mut tracker = DeadLetterTracker::new(monotonic());
        let start = monotonic();
        let kind = || Name::new("k").expect("a name");
        let at = |seconds| start + Duration::from_secs(seconds);
        let new = |count, reason| {
            vec![(
                kind(),
                DeadLetterAlertUpdate::New {
                    count,
                    more: false,
                    reason,
                },
            )]
        };

        for reason in [
            FailureReason::Timeout,
            FailureReason::Error,
            FailureReason::Timeout,
        ] {
            tracker.count_dead_letter(kind(), reason, false);
        }
        assert_eq!(
            tracker.take_due_updates(at(0)),
            new(3, FailureReason::Timeout)
        );

        for second in 1..600 {
            tracker.count_dead_letter(kind(), FailureReason::Panic, false);
            assert_eq!(tracker.take_due_updates(at(second)), []);
        }
        assert_eq!(
            tracker.take_due_updates(at(600)),
            new(599, FailureReason::Panic)
        );
        assert_eq!(tracker.take_due_updates(at(1_199)), []);
        assert_eq!(
            tracker.take_due_updates(at(1_200)),
            [(kind(), DeadLetterAlertUpdate::Resolved)]
        );

        tracker.count_dead_letter(kind(), FailureReason::Trap, true);
        let updates = tracker.take_due_updates(at(1_201));
        assert_eq!(
            updates,
            [(
                kind(),
                DeadLetterAlertUpdate::New {
                    count: 1,
                    more: true,
                    reason: FailureReason::Trap
                }
            )]
        );
    }
}
