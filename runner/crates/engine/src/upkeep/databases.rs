//! Looks after the databases of the handlers: checks new ones, closes unused connections, and deletes old receipts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{JobView, State};
use hourhand_core::names::Name;
use hourhand_core::troubles::Trouble;
use hourhand_sql::receipts::Old;
use hourhand_sql::{Access, Database};
use hourhand_store::checks::lasting_name;
use hourhand_store::{Store, StoreError};
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::task::{AbortHandle, JoinSet};

use crate::run::receipt::{ReceiptJobRef, alias_of, job_in, key_of};
use crate::shared::served::Served;
use crate::shared::shutdown::Shutdown;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The longest time between two sweeps of a database. A shorter one would keep a serverless database awake.
const SWEEP_AT_LEAST_EVERY: Duration = Duration::from_secs(3_600);
/// The longest time before a failed sweep is retried.
const RETRY_AT_LEAST_EVERY: Duration = Duration::from_secs(60);
/// The jobs that a sweep looks up in the store at once.
const LOOKUPS_AT_ONCE: usize = 16;

/// Runs until the runner is over.
pub(crate) async fn keep_databases(
    served: Arc<Served>,
    store: Arc<dyn Store>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
) {
    // They wait for databases, and must not delay each other.
    let mut tasks = JoinSet::new();
    let mut sweeps: HashMap<Name, (Monotonic, AbortHandle)> = HashMap::new();
    let mut caveats = HashMap::new();
    while !shutdown.is_over() {
        monitored.step();
        while tasks.try_join_next().is_some() {}
        let in_use = served.databases_in_use();
        for (database, access) in in_use.clone() {
            let (name, settings) = (database.name().clone(), database.settings());
            let every = SWEEP_AT_LEAST_EVERY.min(settings.keep_receipts / 2);
            let is_due = sweeps
                .get(&name)
                .is_none_or(|(began, task)| began.elapsed() >= every && task.is_finished());
            let caveat = database.caveat();
            if let Some(why) = caveat
                .as_ref()
                .filter(|_| caveats.get(&name) != Some(&caveat))
            {
                tracing::warn!(
                    database = name.as_str(),
                    why,
                    "database not in UTC, and time_zone is not set"
                );
            }
            caveats.insert(name.clone(), caveat);
            if database.want(access) {
                tasks.spawn(async move { drop(database.examine(access).await) });
            } else if access == Access::Write
                && settings.receipts
                && is_due
                && database.trouble(access).is_none()
            {
                let task = tasks.spawn(sweep(
                    Arc::clone(&served),
                    Arc::clone(&store),
                    database,
                    every,
                ));
                sweeps.insert(name, (monotonic(), task));
            }
        }
        // While `in_use` refers to those that must stay.
        served.databases.tidy();
        drop(in_use);
        let _idle = monitored.idle();
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Retries while the database is in use and available, so that a failure is reported as long as it lasts.
async fn sweep(
    served: Arc<Served>,
    store: Arc<dyn Store>,
    database: Arc<Database>,
    every: Duration,
) {
    let name = database.name().as_str();
    let is_in_use = || {
        served
            .databases_in_use()
            .iter()
            .any(|(used, _)| Arc::ptr_eq(used, &database))
    };
    while is_in_use() && database.trouble(Access::Write).is_none() {
        match delete_old(&served, &*store, &database).await {
            Ok(deleted) => {
                tracing::debug!(database = name, deleted, "old receipts deleted");
                break;
            }
            Err(error) => {
                tracing::warn!(database = name, %error, "cannot delete old receipts");
                Trouble::Receipts.recur(name, error);
            }
        }
        tokio::time::sleep(every.clamp(LOOK_EVERY, RETRY_AT_LEAST_EVERY)).await;
    }
    Trouble::Receipts.end(name);
}

/// Deletes the old receipts of this store, except those that a job may still need.
async fn delete_old(
    served: &Served,
    store: &dyn Store,
    database: &Database,
) -> anyhow::Result<u64> {
    let (old, prefix) = (
        Old::of(&served.databases, database)?,
        format!("{}/", store.identity().await?),
    );
    let (mut kept, mut deleted) = (0, 0);
    loop {
        let began = monotonic();
        let page = old.page(&prefix, kept).await?;
        let listed = page.len();
        let lookups = stream::iter(page)
            .map(|(key, label)| unless_needed(store, &served.namespace, key, label));
        let keys: Vec<Option<Vec<u8>>> = lookups
            .buffer_unordered(LOOKUPS_AT_ONCE)
            .try_collect()
            .await?;
        let keys: Vec<Vec<u8>> = keys.into_iter().flatten().collect();
        kept += listed - keys.len();
        let gone = if keys.is_empty() {
            None
        } else {
            Some(old.delete(keys).await?)
        };
        // Without a deletion, another runner sweeps these pages, or the rows are protected.
        if listed == 0 || gone == Some(0) {
            return Ok(deleted);
        }
        deleted += gone.unwrap_or(0);
        // Half of the time is left to the jobs.
        tokio::time::sleep(began.elapsed()).await;
    }
}

/// The key, unless the store has its job in a state from which it can still complete.
async fn unless_needed(
    store: &dyn Store,
    namespace: &Name,
    key: Vec<u8>,
    label: String,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(ReceiptJobRef { record, queue, id }) = job_in(&label) else {
        return Ok(Some(key));
    };
    let is_open = |view: &JobView| view.state != State::Completed;
    let is_needed = match store
        .find(Some(&queue), &lasting_name(&id, record))
        .await?
        .first()
    {
        Some(view) => is_open(view),
        // After a loss of data, the job may have another record.
        None => {
            let views = store.find(Some(&queue), &id).await?;
            // The last job of a batch may have had another key at first.
            let may_be_its = |view: &JobView| {
                view.job.has_stepped()
                    || key_of(namespace, &view.job) == *key
                    || alias_of(namespace, &view.job).is_some()
            };
            views.iter().any(|view| is_open(view) && may_be_its(view))
        }
    };
    Ok((!is_needed).then_some(key))
}
