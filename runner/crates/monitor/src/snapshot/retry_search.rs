//! Finds the retrying jobs. No store counts them, so this scans the waiting jobs: rarely, briefly, and in small steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::search::{JobSearchFilter, SEARCH_TIME_BUDGET};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_store::store_view::LastHourCounts;
use hourhand_store::{FindJobs, JobListQuery, NamespaceCounts, StoreError};

use super::retries::{LONG_RETRY_MS, RetryingJob, RetryingJobs};

/// A queue with more waiting jobs is large: it is searched only for kinds that have failed.
const SMALL_QUEUE_JOBS_MAX: u64 = 2_000;
/// The first page of a search in a large queue. Its size bounds how long claims wait for Redis.
const LARGE_QUEUE_PAGE_SIZE: usize = 10;
/// This many scopes get one page even after the deadline, so that a backlog can't hide the retries
/// beside it.
const GUARANTEED_SCOPES: usize = 20;
/// The scan of a scope ends after this many retries.
const FOUND_MAX: usize = 1_000;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// A queue, or one kind in it, that may have retries. Scopes are scanned in their `Ord` order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RetryScanScope {
    /// `None` for all kinds of a small queue.
    kind: Option<Name>,
    /// Whether its last failure is so old that the default retries are over.
    has_no_recent_failure: bool,
    queue: Name,
    failed_total: u64,
}

#[derive(Default)]
struct RetryScanResult {
    found: Vec<RetryingJob>,
    /// Whether the scan has reached the end of its scope.
    is_complete: bool,
}

/// Repeats the search, less often if it takes long or nothing fails.
#[derive(Default)]
pub(crate) struct RetryingJobScanner {
    last: Arc<RetryingJobs>,
    scopes: Vec<RetryScanScope>,
    took: Duration,
    began: Option<Monotonic>,
    pause: Duration,
}

impl RetryingJobScanner {
    /// Scans for retrying jobs, or returns the last result during the pause between two scans.
    pub(crate) async fn read(
        &mut self,
        store: &dyn FindJobs,
        counts: &NamespaceCounts,
        last_hour: &LastHourCounts,
    ) -> Result<Arc<RetryingJobs>, StoreError> {
        let scopes = self.scopes_to_scan(counts, last_hour);
        let began = monotonic();

        let is_quiet = self.last.found.is_empty() && scopes == self.scopes;
        let pause = if is_quiet { PAUSE_MAX } else { self.pause };
        let is_pausing = self
            .began
            .is_some_and(|last_began| began < last_began + pause);
        if is_pausing && !scopes.is_empty() {
            return Ok(Arc::clone(&self.last));
        }

        // Each page reads the list of all lanes, which is slow in a store with very many queues.
        let guaranteed_scopes = if counts.left_out {
            1
        } else {
            GUARANTEED_SCOPES
        };
        let deadline = began + SEARCH_TIME_BUDGET;
        let mut retries = RetryingJobs::default();
        let mut is_costly = false;

        for (index, scope) in scopes.iter().enumerate() {
            let has_time = index < guaranteed_scopes || monotonic() < deadline;
            let scan = if has_time {
                scope.scan(store, deadline).await?
            } else {
                RetryScanResult::default()
            };

            if !scan.is_complete {
                let likely_has_more = !scope.has_no_recent_failure || !scan.found.is_empty();
                if likely_has_more {
                    retries.partial_queues.insert(scope.queue.clone());
                }
                is_costly |= scope.kind.is_some();
            }
            retries.found.extend(scan.found);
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
            scopes,
            took,
            began: Some(began),
            pause,
        };
        Ok(Arc::clone(&self.last))
    }

    fn scopes_to_scan(
        &self,
        counts: &NamespaceCounts,
        last_hour: &LastHourCounts,
    ) -> Vec<RetryScanScope> {
        let kinds_failed_since = |minute: u64| -> BTreeSet<&str> {
            let failed = last_hour
                .counts
                .iter()
                .filter(|runs| runs.minute >= minute && runs.failed() > 0);
            failed.map(|runs| runs.kind.as_str()).collect()
        };

        let mut suspects = kinds_failed_since(0);
        suspects.extend(self.last.found.iter().map(|retry| retry.kind.as_str()));
        let recently_failed =
            kinds_failed_since(last_hour.minute.saturating_sub(LONG_RETRY_MS / 60_000));
        let has_no_recent_failure = |kind: &Name| !recently_failed.contains(kind.as_str());

        let mut scopes = Vec::new();
        for queue in counts.queues.iter().filter(|queue| queue.failed_total > 0) {
            let scope = |kind, has_no_recent_failure| RetryScanScope {
                kind,
                has_no_recent_failure,
                queue: queue.queue.clone(),
                failed_total: queue.failed_total,
            };

            let waiting_jobs = queue.scheduled + queue.ready + queue.blocked;
            match waiting_jobs {
                0 => {}
                1..=SMALL_QUEUE_JOBS_MAX if !counts.left_out => {
                    scopes.push(scope(None, queue.kinds.iter().all(has_no_recent_failure)))
                }
                _ => {
                    let kinds = queue
                        .kinds
                        .iter()
                        .filter(|kind| suspects.contains(kind.as_str()));
                    scopes.extend(
                        kinds.map(|kind| scope(Some(kind.clone()), has_no_recent_failure(kind))),
                    );
                }
            }
        }

        scopes.sort();
        scopes
    }
}

impl RetryScanScope {
    /// Lists the retrying jobs until the deadline, but reads at least one page.
    async fn scan(
        &self,
        store: &dyn FindJobs,
        deadline: Monotonic,
    ) -> Result<RetryScanResult, StoreError> {
        let limit = if self.kind.is_some() {
            LARGE_QUEUE_PAGE_SIZE
        } else {
            FOUND_MAX
        };
        let mut query = JobListQuery {
            queue: Some(self.queue.clone()),
            kind: self.kind.clone(),
            limit,
            ..JobListQuery::default()
        };
        let filter = JobSearchFilter {
            retrying: true,
            ..JobSearchFilter::default()
        };

        let mut found = Vec::new();
        loop {
            let page = filter.list(store, &query, |_| true).await?;
            // Pages grow among retries, where the store skips few jobs.
            query.limit = FOUND_MAX.min(limit + page.items.len());
            query.cursor = page.cursor;
            found.extend(page.items.into_iter().map(RetryingJob::new));

            let is_complete = query.cursor.is_none();
            if is_complete || found.len() >= FOUND_MAX || monotonic() >= deadline {
                return Ok(RetryScanResult { found, is_complete });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::{counts, name};
    use hourhand_store::{KindMinuteCounts, QueueCounts};

    use super::*;

    #[test]
    fn a_large_queue_is_searched_only_for_kinds_that_have_failed() {
        // The waiting jobs, how many minutes ago an attempt failed, and the expected scopes.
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
                let mut runs = KindMinuteCounts::new(100 - ago, "k", "");
                runs.outcomes[1] = 1;
                runs
            });
            let hour = LastHourCounts {
                minute: 100,
                counts: Vec::from_iter(failure),
            };
            let scopes = RetryingJobScanner::default().scopes_to_scan(
                &NamespaceCounts {
                    queues,
                    left_out: false,
                    ..counts()
                },
                &hour,
            );
            assert_eq!(
                Vec::from_iter(
                    scopes
                        .into_iter()
                        .map(|scope| (scope.kind, scope.has_no_recent_failure))
                ),
                expected
            );
        }
    }
}
