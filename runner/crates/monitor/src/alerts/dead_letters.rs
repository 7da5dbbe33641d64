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
/// Most pages that are read at one look. Each has up to 1,000 dead letters, or little more than 4 MiB of payload.
const PAGES_MAX: usize = 10;
/// Most kinds with a message at one look. The others have theirs at the next ones.
const KINDS_MAX: usize = 10;

pub(super) struct DeadLetters {
    /// Those that came before do not count.
    began: Monotonic,
    /// Those that ended before are known, on the store's clock; `None` before the first look.
    since_ms: Option<u64>,
    /// How many attempts had failed at the last look, in each queue with dead letters. Without more there is no new one.
    failed: HashMap<Name, u64>,
    /// What was read last, by id and end.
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

/// News of a kind.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum News {
    /// So many new dead letters, or more, and the commonest reason.
    New {
        count: u64,
        more: bool,
        reason: Reason,
    },
    /// None for a while.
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

    /// Takes in new counts, and reads the new dead letters if there may be any.
    pub(super) async fn look(
        &mut self,
        store: &dyn FindJobs,
        counts: &Counts,
    ) -> Result<(), StoreError> {
        let age_ms = monotonic()
            .saturating_duration_since(self.began)
            .as_millis() as u64;
        let since_ms = self
            .since_ms
            .unwrap_or(counts.now_ms.saturating_sub(age_ms));
        let with_dead = counts.queues.iter().filter(|queue| queue.dead > 0);
        let failed: HashMap<_, _> = with_dead
            .map(|queue| (queue.queue.clone(), queue.failed_total))
            .collect();
        if failed != self.failed {
            self.read_since(store, since_ms).await?;
            self.failed = failed;
        }
        self.since_ms = Some(since_ms.max(counts.now_ms.saturating_sub(STORED_WITHIN_MS)));
        Ok(())
    }

    /// Reads the dead letters since then, and adds those that were not read before.
    async fn read_since(&mut self, store: &dyn FindJobs, since_ms: u64) -> Result<(), StoreError> {
        let (mut read, mut new) = (HashSet::new(), Vec::new());
        let mut query = ListQuery {
            states: vec![State::Dead],
            since_ms: Some(since_ms),
            limit: 1_000,
            ..ListQuery::default()
        };
        for _ in 0..PAGES_MAX {
            let page = store.list(&query).await?;
            for job in page.items {
                let key = (job.job.id, job.ended_us.unwrap_or_default());
                if let Some(error) = job.error
                    && !self.read.contains(&key)
                {
                    new.push((job.job.kind, error.reason));
                }
                read.insert(key);
            }
            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }
        self.read = read;
        for (kind, reason) in new {
            self.add(kind, reason, query.cursor.is_some());
        }
        Ok(())
    }

    fn add(&mut self, kind: Name, reason: Reason, more: bool) {
        let kind = self.kinds.entry(kind).or_default();
        *kind.reasons.entry(reason).or_default() += 1;
        kind.more |= more;
    }

    /// What is to be reported now.
    pub(super) fn news(&mut self, now: Monotonic) -> Vec<(Name, News)> {
        let due = self
            .kinds
            .iter_mut()
            .filter(|(_, kind)| kind.next.is_none_or(|next| next <= now));
        let mut news = Vec::new();
        for (name, kind) in due.take(KINDS_MAX) {
            let commonest = kind
                .reasons
                .iter()
                .max_by_key(|(reason, count)| (**count, reason.as_str()));
            news.push((
                name.clone(),
                match commonest {
                    Some((reason, _)) => News::New {
                        count: kind.reasons.values().sum(),
                        more: kind.more,
                        reason: *reason,
                    },
                    None => News::Over,
                },
            ));
            *kind = Kind {
                next: Some(now + PERIOD),
                ..Kind::default()
            };
        }
        for (name, _) in news.iter().filter(|(_, news)| *news == News::Over) {
            self.kinds.remove(name);
        }
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_one_message_in_ten_minutes_with_count_and_commonest_reason() {
        let (mut letters, start) = (DeadLetters::new(monotonic()), monotonic());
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
