//! Finds the retrying jobs. No store counts them, so this scans the waiting jobs: rarely, briefly, and in small steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::search::{SEARCH_FOR, Wanted};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::store_view::LastHour;
use hourhand_store::{Counts, FindJobs, ListQuery, StoreError};

use super::retries::{LONG_MS, Retries, Retry};

/// A queue with more waiting jobs is large: it is searched only for kinds that have failed.
const SMALL_MAX: u64 = 2_000;
/// The first page of a search in a large queue. Its size bounds how long claims wait for Redis.
const SMALL_PAGE: usize = 10;
/// This many places get one page even after the deadline, so that a backlog can't hide the retries beside it.
const PLACES_SURE: usize = 20;
/// The search of a place ends after this many retries.
const FOUND_MAX: usize = 1_000;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// Where retries may wait. The order of the fields is the order of the search.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// `None` for all kinds of a small queue.
    kind: Option<Name>,
    /// Whether its last failure is so old that the default retries are over.
    is_calm: bool,
    queue: Name,
    failed_total: u64,
}

/// Repeats the search, less often if it takes long or nothing fails.
#[derive(Default)]
pub(crate) struct RetrySearch {
    last: Arc<Retries>,
    places: Vec<Place>,
    took: Duration,
    began: Option<Monotonic>,
    pause: Duration,
}

impl RetrySearch {
    pub(crate) async fn read(
        &mut self,
        store: &dyn FindJobs,
        counts: &Counts,
        hour: &LastHour,
    ) -> Result<Arc<Retries>, StoreError> {
        let (places, began) = (self.places_of(counts, hour), monotonic());
        let is_quiet = self.last.found.is_empty() && places == self.places;
        let pause = if is_quiet { PAUSE_MAX } else { self.pause };
        if !places.is_empty() && self.began.is_some_and(|then| began < then + pause) {
            return Ok(Arc::clone(&self.last));
        }
        // Each page reads the list of all lanes.
        let sure = if counts.left_out { 1 } else { PLACES_SURE };
        let (mut retries, deadline, mut is_costly) =
            (Retries::default(), began + SEARCH_FOR, false);
        for (index, place) in places.iter().enumerate() {
            let has_time = index < sure || monotonic() < deadline;
            let (found, is_complete) = if has_time {
                place.search(store, deadline).await?
            } else {
                (Vec::new(), false)
            };
            if !is_complete && (!place.is_calm || !found.is_empty()) {
                retries.partial.insert(place.queue.clone());
            }
            is_costly |= !is_complete && place.kind.is_some();
            retries.found.extend(found);
        }
        let took = monotonic().saturating_duration_since(began);
        // One slow search of small queues is no reason for a long pause.
        let pause = if is_costly {
            PAUSE_MAX
        } else {
            (took.min(self.took) * PAUSE_FACTOR).min(PAUSE_MAX)
        };
        *self = Self {
            last: Arc::new(retries),
            places,
            took,
            began: Some(began),
            pause,
        };
        Ok(Arc::clone(&self.last))
    }

    fn places_of(&self, counts: &Counts, hour: &LastHour) -> Vec<Place> {
        let failed_since = |minute: u64| -> BTreeSet<&str> {
            let failed = hour
                .counts
                .iter()
                .filter(|runs| runs.minute >= minute && runs.failed() > 0);
            failed.map(|runs| runs.kind.as_str()).collect()
        };
        let (mut suspects, recent) = (
            failed_since(0),
            failed_since(hour.minute.saturating_sub(LONG_MS / 60_000)),
        );
        suspects.extend(self.last.found.iter().map(|retry| retry.kind.as_str()));
        let is_calm = |kind: &Name| !recent.contains(kind.as_str());
        let mut places = Vec::new();
        for of in counts.queues.iter().filter(|of| of.failed_total > 0) {
            let place = |kind, is_calm| Place {
                kind,
                is_calm,
                queue: of.queue.clone(),
                failed_total: of.failed_total,
            };
            match of.scheduled + of.ready + of.blocked {
                0 => {}
                1..=SMALL_MAX if !counts.left_out => {
                    places.push(place(None, of.kinds.iter().all(is_calm)))
                }
                _ => {
                    let kinds = of
                        .kinds
                        .iter()
                        .filter(|kind| suspects.contains(kind.as_str()));
                    places.extend(kinds.map(|kind| place(Some(kind.clone()), is_calm(kind))));
                }
            }
        }
        places.sort();
        places
    }
}

impl Place {
    /// Reads at least one page. Returns the retries, and whether those are all.
    async fn search(
        &self,
        store: &dyn FindJobs,
        deadline: Monotonic,
    ) -> Result<(Vec<Retry>, bool), StoreError> {
        let limit = if self.kind.is_some() {
            SMALL_PAGE
        } else {
            FOUND_MAX
        };
        let mut query = ListQuery {
            queue: Some(self.queue.clone()),
            kind: self.kind.clone(),
            limit,
            ..ListQuery::default()
        };
        let wanted = Wanted {
            retrying: true,
            ..Wanted::default()
        };

        let mut found = Vec::new();
        loop {
            let page = wanted.list(store, &query, |_| true).await?;
            // Pages grow among retries, where the store skips few jobs.
            query.limit = FOUND_MAX.min(limit + page.items.len());
            query.cursor = page.cursor;
            found.extend(page.items.into_iter().map(Retry::new));
            if query.cursor.is_none() || found.len() >= FOUND_MAX || monotonic() >= deadline {
                return Ok((found, query.cursor.is_none()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{counts, name};
    use hourhand_store::{KindMinute, QueueCounts};

    use super::*;

    #[test]
    fn a_large_queue_is_searched_only_for_kinds_that_have_failed() {
        // The waiting jobs, how many minutes ago an attempt failed, and the kind and calm of each place.
        for (scheduled, ago, expected) in [
            (0, Some(0), vec![]),
            (9, None, vec![(None, true)]),
            (1_000_000, None, vec![]),
            (1_000_000, Some(30), vec![(Some(name("k")), true)]),
            (1_000_000, Some(1), vec![(Some(name("k")), false)]),
        ] {
            let kinds = vec![name("healthy"), name("k")];
            let queues = vec![QueueCounts {
                kinds,
                scheduled,
                failed_total: 1,
                ..QueueCounts::none(name("q"))
            }];
            let failure = ago.map(|ago| {
                let mut runs = KindMinute::new(100 - ago, "k", "");
                runs.outcomes[1] = 1;
                runs
            });
            let hour = LastHour {
                minute: 100,
                counts: Vec::from_iter(failure),
            };
            let places = RetrySearch::default().places_of(
                &Counts {
                    queues,
                    left_out: false,
                    ..counts()
                },
                &hour,
            );
            assert_eq!(
                Vec::from_iter(places.into_iter().map(|it| (it.kind, it.is_calm))),
                expected
            );
        }
    }
}
