//! Bulk operations: changes of many jobs, which run in the background and report their progress.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_admin::operate::actions;
use hourhand_admin::operate::bulk::{Action, Counts, change_all, was_retrying, was_there};
use hourhand_core::clock::wall_ms;
use hourhand_core::job::{JobView, State};
use hourhand_store::{Change, ListQuery, Operate};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::access::tokens::{Caller, Role};
use super::query::Query;
use super::routes::filter::Filter;
use super::routes::page::{check_filter, hide};
use super::{Api, OpenedStore, Problem};

/// How often the token that started a change is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Limits concurrent operations.
const RUNNING_MAX: usize = 4;
/// Limits the listed operations, including those that have ended.
const SHOWN_MAX: usize = 10;

/// A change, and the jobs to apply it to.
pub(crate) struct Order {
    pub(crate) change: Change,
    /// The change and the filter, in words.
    pub(crate) which: String,
    pub(crate) filter: Filter,
    /// The store's time at which the jobs were shown or asked for.
    pub(crate) until_ms: u64,
    /// The number of jobs that the operator has confirmed, or 0.
    pub(crate) confirmed: u64,
    /// False for a job of the filter that came later.
    pub(crate) was_there: Box<dyn Fn(&JobView) -> bool + Send + Sync>,
}

impl Order {
    /// Selects the jobs that matched at `until_ms`. `params` are those of the filter.
    ///
    /// # Errors
    /// When the caller may not list these jobs and change each of them, the action applies to none
    /// of their states, or the filter tells ready jobs from blocked ones.
    pub(crate) fn new(
        api: &Api,
        caller: &Caller,
        action: Action,
        mut filter: Filter,
        params: &Query,
        until_ms: u64,
    ) -> Result<Self, Problem> {
        let role = match action {
            Action::Retry | Action::Delete => Role::Admin,
            Action::RunNow | Action::Cancel => Role::Cancel,
        };
        caller.check_role(role)?;
        caller.check_role(Role::Read)?;
        check_filter(caller, &filter.query, &filter.wanted)?;

        let states = action.states(&filter.query.states);
        if states.is_empty() {
            return Err(Problem::wrong(format!(
                "{} applies to none of these states: retry is for finished jobs, run-now for scheduled ones, cancel for \
                 unfinished ones, and delete for those that don't run",
                action.as_str()
            )));
        }
        // A job moves between the two without an event, also through this very change.
        if filter.query.blocked.is_some() && states.contains(&State::Ready) {
            return Err(Problem::wrong(
                "state: expected both ready and blocked, got one of them: when a job goes, the next one of its key or \
                 batch becomes ready. Name both, or change the jobs by their ids",
            ));
        }

        let change = match (action, &states[..]) {
            (Action::Retry, [State::Dead]) => Change::RequeueDead(until_ms),
            (Action::Delete, [State::Dead]) => Change::DeleteDead(until_ms),
            _ => action.change(api.retention.finished),
        };
        filter.query = ListQuery {
            states: states.clone(),
            cursor: None,
            ..filter.query
        };
        let description = format!("{} ({})", action.of("all"), filter.words(params));

        // Another failure moves a job only into a filter by error, by runner, or by one waiting
        // state.
        let covers_waiting_states =
            states.contains(&State::Scheduled) && states.contains(&State::Ready);
        let filters_by_failure = filter.query.error.is_some()
            || filter.wanted.group.is_some()
            || filter.wanted.names_a_runner();
        let follows_retries =
            action == Action::Cancel && covers_waiting_states && !filters_by_failure;
        let was_there = Box::new(move |view: &JobView| {
            was_there(view, &states, until_ms)
                || follows_retries && was_retrying(view, &states, until_ms)
        });

        Ok(Self {
            change,
            which: description,
            filter,
            until_ms,
            confirmed: 0,
            was_there,
        })
    }
}

/// A bulk operation that is running or has ended.
pub(crate) struct Bulk {
    /// Random: behind a load balancer, another process may get a request about it.
    pub(crate) id: u64,
    pub(crate) change: Change,
    pub(crate) which: String,
    until_ms: u64,
    pub(crate) confirmed: u64,
    /// This caller's bounds also restrict the operation.
    by: Caller,
    pub(crate) began_ms: u64,
    counts: Mutex<Counts>,
    stopped: AtomicBool,
    /// `None` while the operation runs.
    ended: watch::Sender<Option<Result<(), Problem>>>,
}

/// The running and recent bulk operations of this process.
#[derive(Default)]
pub(crate) struct Bulks(Mutex<Vec<Arc<Bulk>>>);

impl Bulk {
    pub(crate) fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    pub(crate) fn ended(&self) -> Option<Result<(), Problem>> {
        self.ended.borrow().clone()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.ended().is_none()
    }

    pub(crate) async fn end(&self) {
        _ = self.ended.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops the operation after its current step.
    pub(crate) fn stop(&self) {
        self.stopped.fetch_or(self.is_running(), SeqCst);
    }

    pub(crate) fn was_stopped(&self) -> bool {
        self.stopped.load(SeqCst)
    }

    /// Runs the operation until it ends or its token is revoked, and publishes the outcome.
    async fn supervise(&self, api: &Api, opened: &OpenedStore, order: Order) {
        let revoked = async {
            while api.still_counts(&self.by).await {
                sleep(CHECK_EVERY).await;
            }
        };
        let changes = async {
            tokio::select! {
                outcome = self.run(&*opened.store, order) => outcome,
                () = revoked => Err(Problem::forbidden("its token was revoked")),
            }
        };
        // This task outlives its request, so it records the fleet's event itself.
        let outcome = actions::recorded(&*opened.store, &self.by.operator(), changes).await;

        let Counts { done, .. } = self.counts();
        tracing::info!(
            token = %self.by.name,
            done,
            change = self.change.done(),
            "jobs were changed over HTTP"
        );
        opened.view.forget().await;
        self.ended.send_replace(Some(outcome));
    }

    /// Changes all selected jobs. For a bound caller, it goes through one queue after the other.
    async fn run(&self, store: &dyn Operate, order: Order) -> Result<(), Problem> {
        let Order {
            filter: Filter { query, mut wanted },
            was_there,
            ..
        } = order;
        wanted.without_payloads = !self.by.payloads;
        let is_selected = |view: &mut JobView| {
            hide(view, &self.by);
            self.by.reaches(&view.job.queue, &view.job.kind) && was_there(view)
        };

        let mut total = Counts::default();
        for queue in self.by.queues_for(query.queue.as_ref()) {
            let queue_query = ListQuery {
                queue,
                ..query.clone()
            };
            let filter = (queue_query, &wanted);
            let on_progress = |counts: Counts| {
                *self.counts.lock() = total.and(counts);
                !self.was_stopped()
            };
            let (counts, outcome) = change_all(
                store,
                self.change,
                &self.by.source(),
                filter,
                is_selected,
                on_progress,
            )
            .await;

            total = total.and(counts);
            *self.counts.lock() = total;
            outcome.map_err(|error| Problem::from(error).told(self.by.is_bound()))?;
            if self.was_stopped() {
                break;
            }
        }
        Ok(())
    }
}

impl Bulks {
    /// Starts an operation. A repeat by the same token returns the first one, unless that failed.
    ///
    /// # Errors
    /// When too many run, or the runner has no store yet.
    pub(crate) fn start(
        &self,
        api: &Arc<Api>,
        caller: Caller,
        order: Order,
    ) -> Result<Arc<Bulk>, Problem> {
        let opened = api.store()?;
        let mut operations = self.0.lock();

        let is_repeated = |earlier: &&Arc<Bulk>| {
            let has_failed = matches!(earlier.ended(), Some(Err(_)));
            earlier.by.is_same(&caller)
                && earlier.which == order.which
                && earlier.until_ms == order.until_ms
                && !has_failed
        };
        if let Some(earlier) = operations.iter().find(is_repeated) {
            return Ok(Arc::clone(earlier));
        }

        let running = operations.iter().filter(|bulk| bulk.is_running()).count();
        if running >= RUNNING_MAX {
            return Err(Problem::unavailable(
                "others are under way: wait for them, or stop one",
            ));
        }

        let bulk = Arc::new(Bulk {
            id: getrandom::u64()
                .map_err(|error| Problem::unavailable(format!("no random numbers: {error}")))?,
            change: order.change,
            which: order.which.clone(),
            until_ms: order.until_ms,
            confirmed: order.confirmed,
            by: caller,
            began_ms: wall_ms(),
            counts: Mutex::default(),
            stopped: AtomicBool::new(false),
            ended: watch::Sender::new(None),
        });
        if operations.len() >= SHOWN_MAX
            && let Some(oldest_ended) = operations.iter().position(|bulk| !bulk.is_running())
        {
            operations.remove(oldest_ended);
        }
        operations.push(Arc::clone(&bulk));

        let started = Arc::clone(&bulk);
        let api = Arc::clone(api);
        tokio::spawn(async move { bulk.supervise(&api, &opened, order).await });
        Ok(started)
    }

    /// The operations that the caller may see, newest first. Filters may quote errors and payloads.
    pub(crate) fn seen_by(&self, caller: &Caller) -> Vec<Arc<Bulk>> {
        let sees_all = !caller.is_bound() && caller.payloads;
        self.0
            .lock()
            .iter()
            .rev()
            .filter(|bulk| sees_all || caller.is_same(&bulk.by))
            .cloned()
            .collect()
    }
}
