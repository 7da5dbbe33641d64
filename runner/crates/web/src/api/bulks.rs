//! Changes of many jobs that run in this process, while the dashboard and the API show how far they are.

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
use super::{Api, Problem};

/// How often the token that started a change is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Those that run at once.
const RUNNING_MAX: usize = 4;
/// Those that are shown, with the ones that have ended.
const SHOWN_MAX: usize = 10;

/// What to do to which jobs.
pub(crate) struct Order {
    pub(crate) change: Change,
    /// The same in words.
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
    /// For the jobs that the filter had at `until_ms`. `given` has the parameters of the filter.
    ///
    /// # Errors
    /// When the caller may not list these jobs and change each of them, the action applies to none of their states, or the
    /// filter tells ready jobs from blocked ones.
    pub(crate) fn new(
        api: &Api,
        caller: &Caller,
        action: Action,
        mut filter: Filter,
        given: &Query,
        until_ms: u64,
    ) -> Result<Self, Problem> {
        let is_of_admins = matches!(action, Action::Retry | Action::Delete);
        caller.check_role(if is_of_admins {
            Role::Admin
        } else {
            Role::Cancel
        })?;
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
        let which = format!("{} ({})", action.of("all"), filter.words(given));
        // Another failure moves a job only into a filter by error, by runner, or by one waiting state.
        let follows_retries = action == Action::Cancel
            && [State::Scheduled, State::Ready]
                .iter()
                .all(|state| states.contains(state))
            && filter.query.error.is_none()
            && filter.wanted.group.is_none()
            && !filter.wanted.names_a_runner();
        let was_there = Box::new(move |view: &JobView| {
            was_there(view, &states, until_ms)
                || follows_retries && was_retrying(view, &states, until_ms)
        });
        Ok(Self {
            change,
            which,
            filter,
            until_ms,
            confirmed: 0,
            was_there,
        })
    }
}

/// An order that runs or has ended.
pub(crate) struct Bulk {
    /// Random: behind a load balancer, another process may get a request about it.
    pub(crate) id: u64,
    pub(crate) change: Change,
    pub(crate) which: String,
    until_ms: u64,
    pub(crate) confirmed: u64,
    /// Who has started it, and in which queues.
    by: Caller,
    pub(crate) began_ms: u64,
    counts: Mutex<Counts>,
    stopped: AtomicBool,
    /// Once it has ended, an error if there was one.
    ended: watch::Sender<Option<Result<(), Problem>>>,
}

/// Those of this process.
#[derive(Default)]
pub(crate) struct Bulks(Mutex<Vec<Arc<Bulk>>>);

impl Bulk {
    pub(crate) fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    pub(crate) fn ended(&self) -> Option<Result<(), Problem>> {
        self.ended.borrow().clone()
    }

    /// Waits for its end.
    pub(crate) async fn end(&self) {
        _ = self.ended.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops it after its current step.
    pub(crate) fn stop(&self) {
        self.stopped.fetch_or(self.ended().is_none(), SeqCst);
    }

    pub(crate) fn was_stopped(&self) -> bool {
        self.stopped.load(SeqCst)
    }

    /// Works through all jobs of the order, in each queue of a caller that is bound to some.
    async fn run(&self, store: &dyn Operate, order: Order) -> Result<(), Problem> {
        let Order {
            filter: Filter { query, mut wanted },
            was_there,
            ..
        } = order;
        wanted.without_payloads = !self.by.payloads;
        let keeps = |view: &mut JobView| {
            hide(view, &self.by);
            self.by.reaches(&view.job.queue, &view.job.kind) && was_there(view)
        };
        let mut before = Counts::default();
        for queue in self.by.queues_for(query.queue.as_ref()) {
            let filter = (
                ListQuery {
                    queue,
                    ..query.clone()
                },
                &wanted,
            );
            let shown = |counts: Counts| {
                *self.counts.lock() = before.and(counts);
                !self.was_stopped()
            };
            let (counts, ended) =
                change_all(store, self.change, &self.by.source(), filter, keeps, shown).await;
            before = before.and(counts);
            *self.counts.lock() = before;
            ended.map_err(|error| Problem::from(error).told(self.by.queues.is_some()))?;
            if self.was_stopped() {
                break;
            }
        }
        Ok(())
    }
}

impl Bulks {
    /// Starts an order. If the same token has given it before, returns that one, unless it has failed.
    ///
    /// # Errors
    /// When too many run, or the runner has no store yet.
    pub(crate) fn start(
        &self,
        api: &Arc<Api>,
        by: Caller,
        order: Order,
    ) -> Result<Arc<Bulk>, Problem> {
        let (api, opened) = (Arc::clone(api), api.store()?);
        let mut all = self.0.lock();
        let is_same = |one: &&Arc<Bulk>| {
            let has_failed = matches!(one.ended(), Some(Err(_)));
            one.by.is_same(&by)
                && one.which == order.which
                && one.until_ms == order.until_ms
                && !has_failed
        };
        if let Some(same) = all.iter().find(is_same) {
            return Ok(Arc::clone(same));
        }
        if all.iter().filter(|other| other.ended().is_none()).count() >= RUNNING_MAX {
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
            by,
            began_ms: wall_ms(),
            counts: Mutex::default(),
            stopped: AtomicBool::new(false),
            ended: watch::Sender::new(None),
        });
        let oldest =
            (all.len() >= SHOWN_MAX).then(|| all.iter().position(|one| one.ended().is_some()));
        oldest.flatten().map(|place| all.remove(place));
        all.push(Arc::clone(&bulk));
        let started = Arc::clone(&bulk);
        tokio::spawn(async move {
            let revoked = async {
                while api.still_counts(&bulk.by).await {
                    sleep(CHECK_EVERY).await;
                }
            };
            let changes = async {
                tokio::select! {
                    ended = bulk.run(&*opened.store, order) => ended,
                    () = revoked => Err(Problem::forbidden("its token was revoked")),
                }
            };
            // This task outlives the hook of its request.
            let ended = actions::recorded(&*opened.store, &bulk.by.operator(), changes).await;
            let Counts { done, .. } = bulk.counts();
            tracing::info!(token = %bulk.by.name, done, change = bulk.change.done(), "jobs were changed over HTTP");
            opened.view.forget().await;
            bulk.ended.send_replace(Some(ended));
        });
        Ok(started)
    }

    /// Those that this caller may see, the newest first. Their filters may quote errors and payloads.
    pub(crate) fn seen_by(&self, caller: &Caller) -> Vec<Arc<Bulk>> {
        let sees_all = caller.queues.is_none() && caller.payloads;
        self.0
            .lock()
            .iter()
            .rev()
            .filter(|bulk| sees_all || caller.is_same(&bulk.by))
            .cloned()
            .collect()
    }
}
