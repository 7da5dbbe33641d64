//! Bulk operations: changes of many jobs, which run in the background and report their progress.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_admin::operate::actions;
use hourhand_admin::operate::bulk::{
    BulkAction, BulkChangeCounts, change_all, is_unchanged_since, was_retrying,
};
use hourhand_core::clock::wall_ms;
use hourhand_core::job::{JobState, JobView};
use hourhand_store::{JobChange, JobListQuery, OperatorStore};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::access::tokens::{ApiCaller, TokenRole};
use super::query::QueryParams;
use super::routes::filter::JobFilter;
use super::routes::page::{check_filter, redact_job};
use super::{ApiError, ApiState, StoreWithCaches};

/// How often the token that started a change is checked.
const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits concurrent operations.
const RUNNING_MAX: usize = 4;
/// Limits the listed operations, including those that have ended.
const SHOWN_MAX: usize = 10;

/// A change, and the jobs to apply it to.
pub(crate) struct BulkRequest {
    pub(crate) change: JobChange,
    /// The change and the filter, in words.
    pub(crate) description: String,
    pub(crate) filter: JobFilter,
    /// The store's time at which the jobs were shown or asked for.
    pub(crate) until_ms: u64,
    /// The number of jobs that the operator has confirmed, or 0.
    pub(crate) confirmed_jobs: u64,
    /// False for a job of the filter that came later.
    pub(crate) matched_at_cutoff: Box<dyn Fn(&JobView) -> bool + Send + Sync>,
}

/// The time at which the jobs of a bulk operation must have matched, in milliseconds since 1970.
#[derive(Clone, Copy)]
pub(crate) enum BulkCutoff {
    AtRequest(u64),
    /// The caller's `until`, or the time of a dashboard's page.
    Given(u64),
}

impl BulkCutoff {
    /// Whether a job continues one that was in these states at the cutoff, as its retry or its hand-over.
    fn is_continued_by(self, view: &JobView, states: &[JobState]) -> bool {
        match self {
            Self::AtRequest(ms) => view.job.is_hand_over() || was_retrying(view, states, ms),
            // A hand-over doesn't show when its loop began, so the loop could be newer than this cutoff.
            Self::Given(ms) => was_retrying(view, states, ms),
        }
    }
}

impl BulkRequest {
    /// Selects the jobs that matched at the cutoff. `params` are those of the filter.
    ///
    /// # Errors
    /// When the caller may not list these jobs and change each of them, the action applies to none
    /// of their states, or the filter tells ready jobs from blocked ones.
    pub(crate) fn new(
        api: &ApiState,
        caller: &ApiCaller,
        action: BulkAction,
        mut filter: JobFilter,
        params: &QueryParams,
        cutoff: BulkCutoff,
    ) -> Result<Self, ApiError> {
        let (BulkCutoff::AtRequest(until_ms) | BulkCutoff::Given(until_ms)) = cutoff;
        let role = match action {
            BulkAction::Retry | BulkAction::Delete => TokenRole::Admin,
            BulkAction::RunNow | BulkAction::Cancel => TokenRole::Cancel,
        };
        caller.check_role(role)?;
        caller.check_role(TokenRole::Read)?;
        check_filter(caller, &filter.query, &filter.search)?;

        let states = action.applicable_states(&filter.query.states);
        if states.is_empty() {
            return Err(ApiError::bad_request(format!(
                "{} applies to none of these states: retry is for finished jobs, run-now for scheduled ones, cancel for \
                 unfinished ones, and delete for those that don't run",
                action.as_str()
            )));
        }
        // A job moves between the two without an event, also through this very change.
        if filter.query.blocked.is_some() && states.contains(&JobState::Ready) {
            return Err(ApiError::bad_request(
                "state: expected both ready and blocked, got one of them: when a job goes, the next one of its key or \
                 batch becomes ready. Name both, or change the jobs by their ids",
            ));
        }

        let change = match (action, &states[..]) {
            (BulkAction::Retry, [JobState::Dead]) => JobChange::RequeueDead(until_ms),
            (BulkAction::Delete, [JobState::Dead]) => JobChange::DeleteDead(until_ms),
            _ => action.change(api.retention.finished),
        };
        filter.query = JobListQuery {
            states: states.clone(),
            cursor: None,
            ..filter.query
        };
        let description = format!(
            "{} ({})",
            action.imperative_text("all"),
            filter.describe(params)
        );

        // Another failure moves a job only into a filter by error, by runner, or by one waiting
        // state.
        let covers_waiting_states =
            states.contains(&JobState::Scheduled) && states.contains(&JobState::Ready);
        let filters_by_failure = filter.query.error.is_some()
            || filter.search.error_group.is_some()
            || filter.search.names_a_runner();
        let follows_retries =
            action == BulkAction::Cancel && covers_waiting_states && !filters_by_failure;
        let matched_at_cutoff = Box::new(move |view: &JobView| {
            is_unchanged_since(view, &states, until_ms)
                || follows_retries && cutoff.is_continued_by(view, &states)
        });

        Ok(Self {
            change,
            description,
            filter,
            until_ms,
            confirmed_jobs: 0,
            matched_at_cutoff,
        })
    }
}

/// A bulk operation that is running or has ended.
pub(crate) struct BulkOperation {
    /// Random: behind a load balancer, another process may get a request about it.
    pub(crate) id: u64,
    pub(crate) change: JobChange,
    pub(crate) description: String,
    until_ms: u64,
    pub(crate) confirmed_jobs: u64,
    /// This caller's bounds also restrict the operation.
    started_by: ApiCaller,
    pub(crate) began_ms: u64,
    counts: Mutex<BulkChangeCounts>,
    stopped: AtomicBool,
    /// `None` while the operation runs.
    outcome: watch::Sender<Option<Result<(), ApiError>>>,
}

/// The running and recent bulk operations of this process.
#[derive(Default)]
pub(crate) struct BulkOperationRegistry(Mutex<Vec<Arc<BulkOperation>>>);

impl BulkOperation {
    pub(crate) fn counts(&self) -> BulkChangeCounts {
        *self.counts.lock()
    }

    pub(crate) fn outcome(&self) -> Option<Result<(), ApiError>> {
        self.outcome.borrow().clone()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.outcome().is_none()
    }

    pub(crate) async fn wait_for_end(&self) {
        _ = self.outcome.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops the operation after its current step.
    pub(crate) fn stop(&self) {
        self.stopped.fetch_or(self.is_running(), SeqCst);
    }

    pub(crate) fn was_stopped(&self) -> bool {
        self.stopped.load(SeqCst)
    }

    /// Runs the operation until it ends or its token is revoked, and publishes the outcome.
    async fn supervise(&self, api: &ApiState, backend: &StoreWithCaches, request: BulkRequest) {
        let revoked = async {
            while api.is_token_still_valid(&self.started_by).await {
                sleep(TOKEN_CHECK_INTERVAL).await;
            }
        };
        let changes = async {
            tokio::select! {
                outcome = self.run(&*backend.store, request) => outcome,
                () = revoked => Err(ApiError::forbidden("its token was revoked")),
            }
        };
        // This task outlives its request, so it records the fleet's event itself.
        let outcome =
            actions::run_and_record(&*backend.store, &self.started_by.operator_name(), changes)
                .await;

        let BulkChangeCounts { done, .. } = self.counts();
        tracing::info!(
            token = %self.started_by.name,
            done,
            change = self.change.done(),
            "jobs were changed over HTTP"
        );
        backend.stats_cache.forget().await;
        self.outcome.send_replace(Some(outcome));
    }

    /// Changes all selected jobs. For a bound caller, it goes through one queue after the other.
    async fn run(&self, store: &dyn OperatorStore, request: BulkRequest) -> Result<(), ApiError> {
        let BulkRequest {
            filter: JobFilter { query, mut search },
            matched_at_cutoff,
            ..
        } = request;
        search.without_payloads = !self.started_by.may_read_payloads;
        let is_selected = |view: &mut JobView| {
            redact_job(view, &self.started_by);
            self.started_by.may_access(&view.job.queue, &view.job.kind) && matched_at_cutoff(view)
        };

        let mut total = BulkChangeCounts::default();
        for queue in self.started_by.queues_to_list(query.queue.as_ref()) {
            let queue_query = JobListQuery {
                queue,
                ..query.clone()
            };
            let on_progress = |counts: BulkChangeCounts| {
                *self.counts.lock() = total.plus(counts);
                !self.was_stopped()
            };
            let (counts, outcome) = change_all(
                store,
                self.change,
                &self.started_by.source(),
                queue_query,
                &search,
                is_selected,
                on_progress,
            )
            .await;

            total = total.plus(counts);
            *self.counts.lock() = total;
            outcome.map_err(|error| {
                ApiError::from(error).redacted_if_bound(self.started_by.is_bound())
            })?;
            if self.was_stopped() {
                break;
            }
        }
        Ok(())
    }
}

impl BulkOperationRegistry {
    /// Starts an operation. A repeat by the same token returns the first one, unless that failed.
    ///
    /// # Errors
    /// When too many run, or the runner has no store yet.
    pub(crate) fn start(
        &self,
        api: &Arc<ApiState>,
        caller: ApiCaller,
        request: BulkRequest,
    ) -> Result<Arc<BulkOperation>, ApiError> {
        let backend = api.store()?;
        let mut operations = self.0.lock();

        let is_repeated = |earlier: &&Arc<BulkOperation>| {
            let has_failed = matches!(earlier.outcome(), Some(Err(_)));
            earlier.started_by.is_same_token(&caller)
                && earlier.description == request.description
                && earlier.until_ms == request.until_ms
                && !has_failed
        };
        if let Some(earlier) = operations.iter().find(is_repeated) {
            return Ok(Arc::clone(earlier));
        }

        let running = operations.iter().filter(|bulk| bulk.is_running()).count();
        if running >= RUNNING_MAX {
            return Err(ApiError::unavailable(
                "others are under way: wait for them, or stop one",
            ));
        }

        let bulk = Arc::new(BulkOperation {
            id: getrandom::u64()
                .map_err(|error| ApiError::unavailable(format!("no random numbers: {error}")))?,
            change: request.change,
            description: request.description.clone(),
            until_ms: request.until_ms,
            confirmed_jobs: request.confirmed_jobs,
            started_by: caller,
            began_ms: wall_ms(),
            counts: Mutex::default(),
            stopped: AtomicBool::new(false),
            outcome: watch::Sender::new(None),
        });
        if operations.len() >= SHOWN_MAX
            && let Some(oldest_ended) = operations.iter().position(|bulk| !bulk.is_running())
        {
            operations.remove(oldest_ended);
        }
        operations.push(Arc::clone(&bulk));

        let started = Arc::clone(&bulk);
        let api = Arc::clone(api);
        tokio::spawn(async move { bulk.supervise(&api, &backend, request).await });
        Ok(started)
    }

    /// The operations that the caller may see, newest first. Filters may quote errors and payloads.
    pub(crate) fn visible_to(&self, caller: &ApiCaller) -> Vec<Arc<BulkOperation>> {
        let sees_all = !caller.is_bound() && caller.may_read_payloads;
        self.0
            .lock()
            .iter()
            .rev()
            .filter(|bulk| sees_all || caller.is_same_token(&bulk.started_by))
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::effects::META_PARENT;
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn only_a_cancel_without_until_follows_a_later_hand_over() {
        let states = [JobState::Scheduled, JobState::Ready];
        let mut later = JobView {
            state: JobState::Ready,
            history: Vec::new(),
            ..dead_job()
        };
        let cutoff_ms = later.job.enqueued_ms - 1;
        assert!(!BulkCutoff::AtRequest(cutoff_ms).is_continued_by(&later, &states));

        let own_name = format!("{}/{}", later.job.queue, later.job.id);
        later.job.meta = vec![(META_PARENT.to_owned(), own_name)];
        assert!(BulkCutoff::AtRequest(cutoff_ms).is_continued_by(&later, &states));
        assert!(!BulkCutoff::Given(cutoff_ms).is_continued_by(&later, &states));
    }
}
