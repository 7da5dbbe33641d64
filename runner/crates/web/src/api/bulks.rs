//! Bulk operations: changes of many jobs, which run in the background and report their progress.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_admin::operate::actions;
use hourhand_admin::operate::bulk::selection::{BulkCutoff, BulkSelection};
use hourhand_admin::operate::bulk::{BulkAction, BulkChangeCounts, change_all};
use hourhand_core::clock::wall_ms;
use hourhand_core::job::JobView;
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
        caller.check_role(required_role(action))?;
        caller.check_role(TokenRole::Read)?;
        check_filter(caller, &filter.query, &filter.search)?;

        let retention = api.retention.for_cancels();
        let selection = BulkSelection::new(action, filter.query, &filter.search, cutoff, retention)
            .map_err(ApiError::bad_request)?;

        filter.query = selection.query.clone();
        let description = format!(
            "{} ({})",
            action.imperative_text("all"),
            filter.describe(params)
        );

        Ok(Self {
            change: selection.change,
            description,
            filter,
            until_ms: cutoff.ms(),
            confirmed_jobs: 0,
            matched_at_cutoff: Box::new(move |view| selection.matched_at_cutoff(view)),
        })
    }
}

/// The role that may apply an action to jobs.
pub(crate) fn required_role(action: BulkAction) -> TokenRole {
    match action {
        BulkAction::Retry | BulkAction::Delete => TokenRole::Admin,
        BulkAction::RunNow | BulkAction::Cancel => TokenRole::Cancel,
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

    pub(crate) fn may_be_stopped_by(&self, caller: &ApiCaller) -> bool {
        caller.has_role(TokenRole::Admin) || caller.is_same_token(&self.started_by)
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
