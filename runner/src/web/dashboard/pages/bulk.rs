//! Many dead letters retried or deleted at once, while the page shows how far that is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::{Change, ListQuery, Operate};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::operate::dead::{Counts, change_all};
use crate::web::api::access::tokens::Caller;
use crate::web::api::{Api, Problem};

/// How often the token that started a change is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Those that run at once.
const RUNNING_MAX: usize = 4;
/// Those that are shown, with the ones that have ended.
const SHOWN_MAX: usize = 10;

/// One of them.
pub(crate) struct Bulk {
    pub(crate) id: u64,
    pub(crate) change: Change,
    /// Which dead letters, in words.
    pub(crate) which: String,
    /// Who has started it, and in which queues.
    by: Caller,
    pub(crate) began_ms: u64,
    counts: Mutex<Counts>,
    stopped: AtomicBool,
    /// Once it has ended, an error if there was one.
    ended: Mutex<Option<Result<(), String>>>,
}

/// Those of this process.
#[derive(Default)]
pub(crate) struct Bulks {
    all: Mutex<Vec<Arc<Bulk>>>,
    last: AtomicU64,
}

impl Bulk {
    pub(crate) fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    pub(crate) fn ended(&self) -> Option<Result<(), String>> {
        self.ended.lock().clone()
    }

    pub(crate) fn was_stopped(&self) -> bool {
        self.stopped.load(SeqCst)
    }

    /// Works through all dead letters of the query, in each queue of a caller that is bound to some.
    async fn run(
        &self,
        store: &dyn Operate,
        query: ListQuery,
        is_wanted: impl Fn(&JobView) -> bool,
    ) -> Result<(), String> {
        let queues: Vec<Option<Name>> = match (&query.queue, &self.by.queues) {
            (None, Some(own)) => own.iter().cloned().map(Some).collect(),
            (queue, _) => vec![queue.clone()],
        };
        let is_wanted = |view: &JobView| self.by.reaches(&view.job.queue, &view.job.kind) && is_wanted(view);
        let mut before = Counts::default();
        for queue in queues {
            let query = ListQuery { queue, ..query.clone() };
            let shown = |counts: Counts| {
                *self.counts.lock() = before.and(counts);
                !self.was_stopped()
            };
            let (counts, ended) =
                change_all(store, self.change, &self.by.source(), query, &is_wanted, shown).await;
            before = before.and(counts);
            *self.counts.lock() = before;
            ended.map_err(|error| error.message)?;
        }
        Ok(())
    }
}

impl Bulks {
    /// Starts one, for the dead letters of `query` for which `is_wanted` is true.
    ///
    /// # Errors
    /// When too many run, or the runner has no store yet.
    pub(crate) fn start(
        &self,
        api: &Arc<Api>,
        by: Caller,
        change: Change,
        which: String,
        query: ListQuery,
        is_wanted: impl Fn(&JobView) -> bool + Send + Sync + 'static,
    ) -> Result<(), Problem> {
        let (api, store) = (Arc::clone(api), Arc::clone(&api.store()?.store));
        let bulk = Arc::new(Bulk {
            id: self.last.fetch_add(1, SeqCst) + 1,
            change,
            which,
            by,
            began_ms: wall_ms(),
            counts: Mutex::default(),
            stopped: AtomicBool::new(false),
            ended: Mutex::default(),
        });
        {
            let mut all = self.all.lock();
            if all.iter().filter(|other| other.ended().is_none()).count() >= RUNNING_MAX {
                return Err(Problem::unavailable("others are under way: wait for them, or stop one"));
            }
            let oldest = (all.len() >= SHOWN_MAX).then(|| all.iter().position(|one| one.ended().is_some()));
            oldest.flatten().map(|place| all.remove(place));
            all.push(Arc::clone(&bulk));
        }
        tokio::spawn(async move {
            let revoked = async {
                while api.still_counts(&bulk.by).await {
                    sleep(CHECK_EVERY).await;
                }
            };
            let ended = tokio::select! {
                ended = bulk.run(&*store, query, is_wanted) => ended,
                () = revoked => Err("its token was revoked".to_owned()),
            };
            let Counts { done, .. } = bulk.counts();
            tracing::info!(token = %bulk.by.name, done, change = bulk.change.done(), "dead letters were changed over HTTP");
            *bulk.ended.lock() = Some(ended);
        });
        Ok(())
    }

    /// Those that this caller may see, the newest first.
    pub(crate) fn seen_by(&self, caller: &Caller) -> Vec<Arc<Bulk>> {
        let all = self.all.lock();
        let is_own = |bulk: &&Arc<Bulk>| caller.queues.is_none() || caller.is_same(&bulk.by);
        all.iter().rev().filter(is_own).cloned().collect()
    }

    /// Stops one after its current page.
    pub(crate) fn stop(&self, id: u64, caller: &Caller) {
        let own = self.seen_by(caller);
        own.iter().filter(|bulk| bulk.id == id).for_each(|bulk| bulk.stopped.store(true, SeqCst));
    }
}
