//! New dead letters, summed up by kind.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::State;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Reason;
use hourhand_store::{Counts, FindJobs, ListQuery, StoreError};

/// A kind has at most one message in this time. Without new dead letters for so long, its alert is over.
pub(super) const PERIOD: Duration = Duration::from_secs(600);
/// A dead letter is stored at most so long after its last attempt has ended, if the store works.
const STORED_WITHIN_MS: u64 = 5_000;
/// How many pages one poll reads at most. Each has up to 1,000 dead letters, or little more than
/// 4 MiB of payload.
const PAGES_MAX: usize = 10;
/// How many kinds get a message after one poll. The others get theirs after the next polls.
const KINDS_MAX: usize = 10;

pub(super) struct DeadLetters {
    /// Dead letters from before this time are not reported.
    began: Monotonic,
    /// All dead letters before this time of the store's clock are counted; `None` before the first poll.
    since_ms: Option<u64>,
    /// How many attempts had failed at the last poll, in each queue with dead letters. A new dead
    /// letter changes these numbers.
    failed: HashMap<Name, u64>,
    /// The id and end time of each dead letter in the last read, which the next read overlaps.
    read: HashSet<(JobId, u64)>,
    kinds: BTreeMap<Name, Kind>,
}

/// The dead letters of a kind that were not reported yet.
#[derive(Default)]
struct Kind {
    reasons: HashMap<Reason, u64>,
    /// There were more than could be read.
    more: bool,
    /// When its next message may go out.
    next: Option<Monotonic>,
}

/// A change of one kind's alert.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum News {
    /// The number of new dead letters, whether there may be more, and the commonest reason.
    New {
        count: u64,
        more: bool,
        reason: Reason,
    },
    /// The kind has had no new dead letter for a while.
    Over,
}

impl DeadLetters {
    pub(super) fn new(began: Monotonic) -> Self {
        Self {
            began,
            since_ms: None,
            failed: HashMap::new(),
            read: HashSet::new(),
            kinds: BTreeMap::new(),
        }
    }

    /// Reads the new dead letters, if the counts show that there may be any.
    pub(super) async fn look(
        &mut self,
        store: &dyn FindJobs,
        counts: &Counts,
    ) -> Result<(), StoreError> {
        let uptime = monotonic().saturating_duration_since(self.began);
        let began_ms = counts.now_ms.saturating_sub(uptime.as_millis() as u64);
        let since_ms = self.since_ms.unwrap_or(began_ms);

        let with_dead = counts.queues.iter().filter(|queue| queue.dead > 0);
        let failed_totals: HashMap<_, _> = with_dead
            .map(|queue| (queue.queue.clone(), queue.failed_total))
            .collect();
        if failed_totals != self.failed {
            self.read_since(store, since_ms).await?;
            self.failed = failed_totals;
        }

        let all_stored_until_ms = counts.now_ms.saturating_sub(STORED_WITHIN_MS);
        self.since_ms = Some(since_ms.max(all_stored_until_ms));
        Ok(())
    }

    /// Reads the dead letters since then, and adds those that were not read before.
    async fn read_since(&mut self, store: &dyn FindJobs, since_ms: u64) -> Result<(), StoreError> {
        let mut read = HashSet::new();
        let mut new = Vec::new();
        let mut query = ListQuery {
            states: vec![State::Dead],
            since_ms: Some(since_ms),
            limit: 1_000,
            ..ListQuery::default()
        };

        for _ in 0..PAGES_MAX {
            let page = store.list(&query).await?;
            for view in page.items {
                let key = (view.job.id, view.ended_us.unwrap_or_default());
                if let Some(error) = view.error
                    && !self.read.contains(&key)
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

        self.read = read;
        let is_partial = query.cursor.is_some();
        for (kind, reason) in new {
            self.add(kind, reason, is_partial);
        }
        Ok(())
    }

    fn add(&mut self, kind: Name, reason: Reason, is_partial: bool) {
        let kind = self.kinds.entry(kind).or_default();
        *kind.reasons.entry(reason).or_default() += 1;
        kind.more |= is_partial;
    }

    /// Returns the updates that may be sent now, and resets the counts of their kinds.
    pub(super) fn news(&mut self, now: Monotonic) -> Vec<(Name, News)> {
        let due = self
            .kinds
            .iter_mut()
            .filter(|(_, kind)| kind.next.is_none_or(|next| next <= now));

        let mut updates = Vec::new();
        for (name, unreported) in due.take(KINDS_MAX) {
            let commonest = unreported
                .reasons
                .iter()
                .max_by_key(|(reason, count)| (**count, reason.as_str()));
            let update = match commonest {
                Some((reason, _)) => News::New {
                    count: unreported.reasons.values().sum(),
                    more: unreported.more,
                    reason: *reason,
                },
                None => News::Over,
            };

            updates.push((name.clone(), update));
            *unreported = Kind {
                next: Some(now + PERIOD),
                ..Kind::default()
            };
        }

        for (name, update) in &updates {
            if *update == News::Over {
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
        let mut letters = DeadLetters::new(monotonic());
        let start = monotonic();
        let kind = || Name::new("k").expect("a name");
        let at = |seconds| start + Duration::from_secs(seconds);
        let new = |count, reason| {
            vec![(
                kind(),
                News::New {
                    count,
                    more: false,
                    reason,
                },
            )]
        };

        for reason in [Reason::Timeout, Reason::Error, Reason::Timeout] {
            letters.add(kind(), reason, false);
        }
        assert_eq!(letters.news(at(0)), new(3, Reason::Timeout));

        for second in 1..600 {
            letters.add(kind(), Reason::Panic, false);
            assert_eq!(letters.news(at(second)), []);
        }
        assert_eq!(letters.news(at(600)), new(599, Reason::Panic));
        assert_eq!(letters.news(at(1_199)), []);
        assert_eq!(letters.news(at(1_200)), [(kind(), News::Over)]);

        letters.add(kind(), Reason::Trap, true);
        let news = letters.news(at(1_201));
        assert_eq!(
            news,
            [(
                kind(),
                News::New {
                    count: 1,
                    more: true,
                    reason: Reason::Trap
                }
            )]
        );
    }
}
