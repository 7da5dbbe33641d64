//! Changes all jobs of a filter, page by page.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::mem::take;
use std::str::FromStr;
use std::time::Duration;

use hourhand_core::job::{DueTime, JobState, JobView};
use hourhand_core::spelled;
use hourhand_store::checks::lasting_record;
use hourhand_store::operate::listing::{ListingPhase, reached};
use hourhand_store::{
    BATCH_MAX, JobChange, JobChangeOutcome, JobListQuery, JobRef, OperatorStore, Page,
    QueueSelection, Retention, StoreError,
};

use self::order::{
    ListedJobWithSortKey, change_in_one_call, count_safe_to_retry, drop_superseded,
    drop_unable_to_start, split_into_store_calls,
};
use self::selection::BulkSelection;
use super::act::requeues;
use super::exit::ActionError;
use super::search::JobSearchFilter;
use super::{actions, removal};

pub mod order;
pub mod selection;

/// How many jobs [out of list order](ListedJobWithSortKey::is_out_of_list_order) a retry keeps in memory.
const DISPLACED_JOBS_MAX: usize = 100_000;

spelled! {
    /// What an operator does to many jobs.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum BulkAction {
        Retry = "retry",
        RunNow = "run-now",
        Cancel = "cancel",
        Delete = "delete",
    }
}

impl BulkAction {
    /// The action as a command with `jobs` as its object, such as "Run 3 jobs now".
    pub fn imperative_text(self, jobs: &str) -> String {
        match self {
            Self::Retry => format!("Retry {jobs}"),
            Self::RunNow => format!("Run {jobs} now"),
            Self::Cancel => format!("Cancel {jobs}"),
            Self::Delete => format!("Delete {jobs}"),
        }
    }

    /// The change of each job. A cancelled job is kept for `retention`.
    pub fn change(self, retention: Retention) -> JobChange {
        match self {
            Self::Retry => JobChange::RequeueUnlessCompleted,
            Self::RunNow => JobChange::Reschedule(DueTime::NOW),
            Self::Cancel => JobChange::Cancel(retention),
            Self::Delete => JobChange::Delete,
        }
    }

    /// The `named` states that the action applies to, or all that it applies to if none is named. A
    /// retry needs named states, because it would otherwise repeat all completed work.
    pub fn applicable_states(self, named: &[JobState]) -> Vec<JobState> {
        use JobState::{Cancelled, Completed, Dead, Ready, Running, Scheduled};
        let applicable: &[JobState] = match self {
            Self::Retry if named.is_empty() => &[],
            Self::Retry => &[Completed, Cancelled, Dead],
            Self::RunNow => &[Scheduled],
            Self::Cancel => &[Scheduled, Ready, Running],
            Self::Delete => &[Scheduled, Ready, Completed, Cancelled, Dead],
        };

        applicable
            .iter()
            .copied()
            .filter(|state| named.is_empty() || named.contains(state))
            .collect()
    }
}

impl FromStr for BulkAction {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|action| action.as_str() == text);
        found.ok_or_else(|| format!("expected retry, run-now, cancel or delete, got {text:?}"))
    }
}

/// The timestamp that separates the existing jobs from those that are enqueued or changed from now
/// on. It is the store's last complete millisecond, because more may happen in the current one.
pub async fn cutoff_ms(store: &dyn OperatorStore) -> Result<u64, StoreError> {
    // A job that was enqueued just before this call must fall before the cutoff.
    tokio::time::sleep(Duration::from_millis(1)).await;

    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    Ok(now_ms.saturating_sub(1))
}

/// The jobs of a bulk change, counted by outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct BulkChangeCounts {
    pub done: u64,
    /// Jobs whose runner was asked to stop them.
    pub stop_requested: u64,
    /// Jobs that changed between the listing and their turn.
    pub changed_meanwhile: u64,
    /// Dead letters that are newer than this command.
    pub died_later: u64,
    /// Jobs that were not retried, because newer jobs have taken their ids.
    pub superseded: u64,
    /// Jobs that are past their deadline.
    pub expired: u64,
    /// Last jobs that were not retried, because their batches have ended or were deleted.
    pub without_batch: u64,
}

impl BulkChangeCounts {
    /// The sum of both counts.
    pub fn plus(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            stop_requested: self.stop_requested + other.stop_requested,
            changed_meanwhile: self.changed_meanwhile + other.changed_meanwhile,
            died_later: self.died_later + other.died_later,
            superseded: self.superseded + other.superseded,
            expired: self.expired + other.expired,
            without_batch: self.without_batch + other.without_batch,
        }
    }

    pub fn skipped(self) -> u64 {
        self.changed_meanwhile + self.died_later
    }

    /// The warning for the jobs that were left out.
    pub fn warning(self) -> Option<String> {
        let Self {
            superseded,
            expired,
            without_batch,
            ..
        } = self;

        let mut texts = Vec::new();
        if superseded > 0 {
            texts.push(format!(
                "{superseded} left out, because newer jobs have taken their ids: retry one by its name, such as ID~NUMBER"
            ));
        }
        if expired > 0 {
            texts.push(format!(
                "{expired} left out, past their deadline: `hourhand job edit ID --deadline WHEN` sets a new one"
            ));
        }
        if without_batch > 0 {
            texts.push(format!(
                "{without_batch} left out, because the batches that they waited for have ended or were deleted: enqueue new batches with last jobs"
            ));
        }
        (!texts.is_empty()).then(|| texts.join("; "))
    }

    fn count_outcome(&mut self, change: JobChange, outcome: JobChangeOutcome) {
        match outcome {
            JobChangeOutcome::Done => self.done += 1,
            JobChangeOutcome::Asked if matches!(change, JobChange::Cancel(_)) => {
                self.stop_requested += 1
            }
            JobChangeOutcome::Conflict(JobState::Dead) => self.died_later += 1,
            _ => self.changed_meanwhile += 1,
        }
    }
}

/// Whether a job of a list was retried although a newer job has taken its id. Lists name such a job `ID~NUMBER`.
pub fn is_superseded(job: &JobRef, change: JobChange, outcome: JobChangeOutcome) -> bool {
    requeues(change) && outcome == JobChangeOutcome::Done && lasting_record(&job.id).is_some()
}

/// The warning for jobs that were chosen one by one: for those retried although newer jobs have their ids, and for those that
/// were left out.
pub fn selection_warning(retried_with_taken_id: u64, left_out: BulkChangeCounts) -> Option<String> {
    let mut texts = Vec::new();
    if retried_with_taken_id > 0 {
        texts.push(format!(
            "newer jobs have taken the ids of {retried_with_taken_id} of them: a retry does not replace those"
        ));
    }

    texts.extend(left_out.warning());
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// Changes the jobs that match `query`, `filter` and `is_selected`, page by page.
///
/// Stops when `should_continue` returns false for the counts so far. Once false, it must stay false.
/// Returns the counts also after an error. Repeating the call changes the remaining jobs.
///
/// A retry begins with the oldest, so that the jobs of an ordering key run again in their order.
pub async fn change_all(
    store: &dyn OperatorStore,
    change: JobChange,
    by: &str,
    query: JobListQuery,
    filter: &JobSearchFilter,
    is_selected: impl Fn(&mut JobView) -> bool,
    should_continue: impl Fn(BulkChangeCounts) -> bool,
) -> (BulkChangeCounts, Result<(), ActionError>) {
    let mut changer = BulkJobChanger {
        store,
        change,
        by,
        query,
        filter,
        is_selected,
        should_continue,
        counts: BulkChangeCounts::default(),
    };

    let result = if requeues(change) {
        changer.change_oldest_first().await
    } else {
        changer.change_in_list_order().await
    };
    (changer.counts, result)
}

/// Counts the jobs that [`change_all`] would change or leave out, and changes none. `on_page` gets the jobs of each
/// page that would change.
pub async fn preview_all(
    store: &dyn OperatorStore,
    selection: &BulkSelection,
    filter: &JobSearchFilter,
    mut on_page: impl FnMut(&[&JobView]),
) -> Result<BulkChangeCounts, StoreError> {
    let mut counts = BulkChangeCounts::default();
    let mut query = JobListQuery {
        limit: BATCH_MAX,
        ..selection.query.clone()
    };

    loop {
        let page = filter
            .list(store, &query, |view| selection.matched_at_cutoff(view))
            .await?;
        let listed = Vec::from_iter(page.items.iter().map(ListedJobWithSortKey::from));

        let mut jobs = Vec::from_iter(&listed);
        counts.superseded += drop_superseded(&mut jobs, selection.change);
        let left_out = drop_unable_to_start(store, &mut jobs, selection.change).await?;
        counts = counts.plus(left_out);
        counts.done += jobs.len() as u64;

        let remaining = HashSet::<_>::from_iter(jobs.iter().map(|it| (&it.job.queue, &it.job.id)));
        let would_change = |view: &&JobView| remaining.contains(&(&view.job.queue, &view.job.id));
        on_page(&Vec::from_iter(page.items.iter().filter(would_change)));

        query.cursor = page.cursor;
        if query.cursor.is_none() {
            return Ok(counts);
        }
    }
}

/// Whether jobs may have changed since they were listed.
#[derive(Clone, Copy)]
enum ListedJobsFreshness {
    Fresh,
    /// The jobs were listed some pages ago.
    Stale,
}

/// A change of many jobs that is under way.
struct BulkJobChanger<'a, K, G> {
    store: &'a dyn OperatorStore,
    change: JobChange,
    by: &'a str,
    query: JobListQuery,
    filter: &'a JobSearchFilter,
    is_selected: K,
    should_continue: G,
    counts: BulkChangeCounts,
}

impl<K: Fn(&mut JobView) -> bool, G: Fn(BulkChangeCounts) -> bool> BulkJobChanger<'_, K, G> {
    fn is_stopped(&self) -> bool {
        !(self.should_continue)(self.counts)
    }

    /// Changes the jobs page by page. A cancel or delete defers the jobs that may block others until
    /// it has listed all waiting jobs: see [`removal`].
    async fn change_in_list_order(&mut self) -> Result<(), ActionError> {
        let mut cursor = None;
        let mut deferred = Vec::new();

        loop {
            let mut page = self.read_page(cursor).await?;
            cursor = page.cursor;

            let position = cursor.as_deref().and_then(reached);
            let has_more_waiting_jobs = matches!(position, Some((ListingPhase::Waiting, _)));
            if has_more_waiting_jobs && removal::cancels_or_deletes(self.change) {
                deferred.extend(
                    page.items
                        .extract_if(.., |job| job.dependencies.may_block()),
                );
                self.apply(&page.items, ListedJobsFreshness::Fresh).await?;
            } else {
                let freshness = if deferred.is_empty() {
                    ListedJobsFreshness::Fresh
                } else {
                    ListedJobsFreshness::Stale
                };
                deferred.extend(page.items);
                self.apply(&take(&mut deferred), freshness).await?;
            }

            if self.is_stopped() || cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Changes finished jobs from the oldest to the newest, although stores list the newest first.
    ///
    /// A first pass walks to the end of the list and saves the cursors. A second pass reads the pages
    /// again, backwards. These jobs stay in memory between the passes:
    /// - the first page, which has no cursor, and would shift as more jobs end;
    /// - the jobs [out of list order](ListedJobWithSortKey::is_out_of_list_order), which may sort into
    ///   another page.
    async fn change_oldest_first(&mut self) -> Result<(), ActionError> {
        let first_page = self.read_page(None).await?;
        let mut next_cursor = first_page.cursor;
        let (mut displaced, newest): (Vec<_>, Vec<_>) = first_page
            .items
            .into_iter()
            .partition(|job| job.is_out_of_list_order);

        // The store checks dead letters as it changes them. Other jobs may change during the passes.
        let first_page_freshness = if next_cursor.is_some() && !self.change.only_if_dead() {
            ListedJobsFreshness::Stale
        } else {
            ListedJobsFreshness::Fresh
        };

        let mut cursors = Vec::new();
        while let Some(cursor) = next_cursor {
            if self.is_stopped() {
                return Ok(());
            }

            let page = self.read_page(Some(cursor.clone())).await?;
            if !page.items.is_empty() {
                cursors.push(cursor);
            }

            displaced.extend(
                page.items
                    .into_iter()
                    .filter(|job| job.is_out_of_list_order),
            );
            if displaced.len() > DISPLACED_JOBS_MAX {
                return Err(ActionError::conflict(format!(
                    "expected at most {DISPLACED_JOBS_MAX} jobs that were cancelled while they held an ordering key or \
                     waited for a batch, got more: none of them was retried. Retry one queue at a time, or narrow the filter"
                )));
            }
            next_cursor = page.cursor;
        }
        displaced.sort_by_key(|job| Reverse(job.sort_key));

        let mut jobs: Vec<ListedJobWithSortKey> = Vec::new();
        while let Some(cursor) = cursors.pop() {
            let mut page = self.read_page(Some(cursor)).await?.items;
            page.retain(|new| {
                !new.is_out_of_list_order && jobs.iter().all(|known| known.job != new.job)
            });
            jobs.extend(page);

            let last_sort_key = jobs
                .iter()
                .map(|job| job.sort_key)
                .max()
                .unwrap_or_default();
            let later_count = displaced.partition_point(|job| job.sort_key > last_sort_key);
            let due_displaced = displaced.split_off(later_count);
            jobs.extend(self.retain_still_selected(due_displaced).await?);
            jobs.sort_by_key(|job| job.sort_key);

            let deferred = jobs.split_off(count_safe_to_retry(&jobs));
            self.apply(&jobs, ListedJobsFreshness::Fresh).await?;
            jobs = deferred;
            if self.is_stopped() {
                return Ok(());
            }
        }

        jobs.extend(newest.into_iter().chain(displaced));
        jobs.sort_by_key(|job| job.sort_key);
        self.apply(&jobs, first_page_freshness).await
    }

    /// Reads the jobs again, and returns those that the caller's predicate still selects.
    async fn retain_still_selected<L: Borrow<ListedJobWithSortKey>>(
        &self,
        jobs: Vec<L>,
    ) -> Result<Vec<L>, StoreError> {
        let mut selected = Vec::new();
        for listed in jobs {
            if self.is_stopped() {
                break;
            }

            let JobRef { queue, id } = &listed.borrow().job;
            let mut views = self.store.find(Some(queue), id).await?;
            if views.iter_mut().any(&self.is_selected) {
                selected.push(listed);
            }
        }
        Ok(selected)
    }

    /// The matching jobs of a page. For a retry, the oldest come first.
    async fn read_page(
        &self,
        cursor: Option<String>,
    ) -> Result<Page<ListedJobWithSortKey>, StoreError> {
        let query = JobListQuery {
            cursor,
            limit: BATCH_MAX,
            ..self.query.clone()
        };
        let Page { mut items, cursor } = self
            .filter
            .list(self.store, &query, &self.is_selected)
            .await?;

        if requeues(self.change) {
            items.reverse();
        }
        Ok(Page {
            items: items.iter().map(ListedJobWithSortKey::from).collect(),
            cursor,
        })
    }

    /// Changes jobs, then counts and reports the outcomes. Stale jobs are read again first.
    async fn apply(
        &mut self,
        jobs: &[ListedJobWithSortKey],
        freshness: ListedJobsFreshness,
    ) -> Result<(), ActionError> {
        let change = self.change;
        for jobs in split_into_store_calls(jobs, change) {
            let mut jobs = match freshness {
                ListedJobsFreshness::Fresh => jobs,
                ListedJobsFreshness::Stale => self.retain_still_selected(jobs).await?,
            };
            if self.is_stopped() {
                break;
            }

            self.counts.superseded += drop_superseded(&mut jobs, change);
            let left_out = drop_unable_to_start(self.store, &mut jobs, change).await?;
            self.counts = self.counts.plus(left_out);

            let write_error = |error| {
                ActionError::from_store_write(
                    error,
                    &format!("up to {} more", jobs.len()),
                    change.done(),
                )
            };
            let outcomes = change_in_one_call(self.store, &jobs, change, self.by)
                .await
                .map_err(write_error)?;

            let affected_before = self.counts.done + self.counts.stop_requested;
            for outcome in outcomes {
                self.counts.count_outcome(change, outcome);
            }
            let affected = self.counts.done + self.counts.stop_requested - affected_before;
            actions::report_many(affected, self.describe_change());
        }
        Ok(())
    }

    /// Such as "dead letters of kind mail requeued".
    fn describe_change(&self) -> String {
        let jobs = if self.change.only_if_dead() {
            "dead letters"
        } else {
            "jobs"
        };
        let kind = match &self.query.kind {
            Some(kind) => format!(" of kind {kind}"),
            None => String::new(),
        };
        let queue = match &self.query.queue {
            Some(queue) => format!(" in queue {queue}"),
            None => String::new(),
        };

        format!("{jobs}{kind}{queue} {}", self.change.done())
    }
}
