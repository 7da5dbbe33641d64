//! Finds the jobs that keep snoozing. No store counts them, so this scans the jobs of kinds that have snoozed, the next due first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::search::SEARCH_TIME_BUDGET;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::since_last_step;
use hourhand_store::store_view::LastHourCounts;
use hourhand_store::{FindJobs, JobListQuery, StoreError};

/// A job keeps snoozing once it has snoozed this often.
const SNOOZES_MIN: usize = 3;
/// The size of a page bounds how long claims wait for Redis.
const PAGE_SIZE: usize = 100;
/// The kinds that one search covers.
const KINDS_MAX: usize = 20;
/// The pause after a search, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The jobs of one kind that keep snoozing.
#[derive(Debug)]
pub(crate) struct SnoozingJobs {
    pub kind: Name,
    pub jobs: u64,
    /// Whether the search has ended before the last job of the kind.
    pub is_partial: bool,
    /// The job that began first, and its first snooze in milliseconds since 1970.
    pub oldest: JobId,
    pub since_ms: u64,
}

/// Repeats the search, less often if it takes long.
#[derive(Default)]
pub(crate) struct SnoozingJobScanner {
    last: Arc<Vec<SnoozingJobs>>,
    took: Duration,
    next_search: Option<Monotonic>,
}

impl SnoozingJobScanner {
    /// Searches, or returns the last result during the pause between two searches.
    pub(crate) async fn read(
        &mut self,
        store: &dyn FindJobs,
        last_hour: &LastHourCounts,
    ) -> Result<Arc<Vec<SnoozingJobs>>, StoreError> {
        let began = monotonic();
        if self.next_search.is_some_and(|next| began < next) {
            return Ok(Arc::clone(&self.last));
        }

        let kinds = self.kinds_to_scan(last_hour);
        let time_per_kind = SEARCH_TIME_BUDGET / kinds.len().max(1) as u32;
        let mut found = Vec::new();
        for kind in kinds {
            found.extend(scan_kind(store, kind, monotonic() + time_per_kind).await?);
        }

        // One slow search is no reason for a long pause.
        let took = monotonic().saturating_duration_since(began);
        let pause = PAUSE_MAX.min(took.min(self.took) * PAUSE_FACTOR);
        *self = Self {
            last: Arc::new(found),
            took,
            next_search: Some(began + pause),
        };
        Ok(Arc::clone(&self.last))
    }

    /// The kinds with the latest snoozes, and those of the last result, whose jobs may snooze for over an hour.
    fn kinds_to_scan(&self, last_hour: &LastHourCounts) -> BTreeSet<Name> {
        let latest_first = last_hour.counts.iter().rev();
        let recent = latest_first
            .filter(|counts| counts.snoozed() > 0)
            .filter_map(|counts| Name::new(&counts.kind).ok());
        let known = self.last.iter().map(|snoozing| snoozing.kind.clone());

        let mut kinds = BTreeSet::new();
        for kind in recent.chain(known) {
            if kinds.len() < KINDS_MAX {
                kinds.insert(kind);
            }
        }
        kinds
    }
}

/// Lists the unfinished jobs of a kind until the deadline, but reads at least one page.
async fn scan_kind(
    store: &dyn FindJobs,
    kind: Name,
    deadline: Monotonic,
) -> Result<Option<SnoozingJobs>, StoreError> {
    let mut query = JobListQuery {
        kind: Some(kind.clone()),
        states: vec![JobState::Scheduled, JobState::Ready, JobState::Running],
        limit: PAGE_SIZE,
        ..JobListQuery::default()
    };

    // A job that moves during the scan can be listed twice.
    let mut found = BTreeSet::new();
    loop {
        let page = store.list(&query).await?;
        for view in page.items {
            if let Some(since_ms) = snoozing_since_ms(&view) {
                found.insert((since_ms, view.job.id, view.job.queue));
            }
        }

        query.cursor = page.cursor;
        if query.cursor.is_none() || monotonic() >= deadline {
            break;
        }
    }

    let jobs = found.len() as u64;
    Ok(found.pop_first().map(|(since_ms, oldest, _)| SnoozingJobs {
        kind,
        jobs,
        is_partial: query.cursor.is_some(),
        oldest,
        since_ms,
    }))
}

/// The first snooze of a job that keeps snoozing. A stored step or an operator's retry starts the count again, and a job
/// whose last attempt has failed is retrying instead.
fn snoozing_since_ms(view: &JobView) -> Option<u64> {
    let latest_first = since_last_step(&view.history).take_while(|event| event.event != "requeued");
    let mut ends = latest_first
        .filter(|event| event.event == "snoozed" || event.reason.is_some())
        .peekable();
    if ends.peek()?.reason.is_some() {
        return None;
    }

    let snoozes = Vec::from_iter(ends.filter(|event| event.reason.is_none()));
    let first = snoozes.last()?;
    (snoozes.len() >= SNOOZES_MIN).then_some(first.at_us / 1_000)
}

#[cfg(test)]
mod tests {
    use hourhand_core::outcome::{FailureReason, HistoryEvent};
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn a_job_keeps_snoozing_from_its_third_snooze() {
        // Each event happens at the millisecond of its index.
        for (events, since_ms) in [
            ("enqueued", None),
            ("enqueued snoozed snoozed", None),
            ("enqueued snoozed snoozed snoozed", Some(1)),
            ("enqueued snoozed snoozed snoozed started", Some(1)),
            ("enqueued retry snoozed retry snoozed snoozed", Some(2)),
            ("enqueued snoozed snoozed snoozed retry", None),
            ("snoozed snoozed snoozed cancelled requeued snoozed", None),
        ] {
            let mut view = dead_job();
            let enqueued = view.history.remove(0);
            for (event, at_ms) in events.split(' ').zip(0..) {
                view.history.push(HistoryEvent {
                    at_us: at_ms * 1_000,
                    event: event.to_owned(),
                    reason: (event == "retry").then_some(FailureReason::Error),
                    ..enqueued.clone()
                });
            }

            assert_eq!(snoozing_since_ms(&view), since_ms, "{events}");
        }
    }
}
