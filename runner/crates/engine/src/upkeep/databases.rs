//! Maintains the databases of the handlers: checks new ones, closes unused connections, and deletes
//! old receipts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::Name;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sql::receipts::OldReceiptPruner;
use hourhand_sql::{Database, DatabaseAccess};
use hourhand_store::checks::lasting_name;
use hourhand_store::{Store, StoreError};
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::task::{AbortHandle, JoinSet};

use crate::databases::receipt::{
    ReceiptJobRef, batch_job_alias, job_receipt_key, parse_receipt_label,
};
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::served::ServedHandlers;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two sweeps of a database. A shorter one would keep a serverless database awake.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The longest time before a failed sweep is retried.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The jobs that a sweep looks up in the store at once.
const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// Runs until shutdown is complete.
pub(crate) async fn maintain_databases(runner: SharedRunnerState, monitored: LoopProgressReporter) {
    let shutdown = runner.shutdown;
    let served = runner.served;
    let store = runner.store_handle.store.clone();

    // Checks and sweeps wait for databases, and must not delay each other.
    let mut tasks = JoinSet::new();
    let mut sweeps: HashMap<Name, (Monotonic, AbortHandle)> = HashMap::new();

    while !shutdown.is_finished() {
        monitored.step();
        while tasks.try_join_next().is_some() {}

        let in_use = served.databases_in_use();
        for (database, access) in in_use.clone() {
            let name = database.name().clone();
            let settings = database.settings();
            let interval = SWEEP_INTERVAL_MAX.min(settings.keep_receipts / 2);
            let is_sweep_due = sweeps
                .get(&name)
                .is_none_or(|(began, task)| began.elapsed() >= interval && task.is_finished());
            let writes_receipts = access == DatabaseAccess::Write && settings.receipts;

            let needs_check = database.require_access(access);
            if needs_check {
                tasks.spawn(async move { drop(database.check_and_report(access).await) });
            } else if writes_receipts && is_sweep_due && database.outage(access).is_none() {
                let sweeping =
                    sweep_receipts(Arc::clone(&served), Arc::clone(&store), database, interval);
                let task = tasks.spawn(sweeping);
                sweeps.insert(name, (monotonic(), task));
            }
        }

        // The references in `in_use` keep those databases from being closed.
        served.databases.close_unused();
        drop(in_use);

        let _idle = monitored.idle();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Retries while the database is in use and available, so that a failure is reported as long as it lasts.
async fn sweep_receipts(
    served: Arc<ServedHandlers>,
    store: Arc<dyn Store>,
    database: Arc<Database>,
    interval: Duration,
) {
    let name = database.name().as_str();
    let is_in_use = || {
        served
            .databases_in_use()
            .iter()
            .any(|(used, _)| Arc::ptr_eq(used, &database))
    };

    while is_in_use() && database.outage(DatabaseAccess::Write).is_none() {
        match delete_old_receipts(&served, &*store, &database).await {
            Ok(deleted) => {
                tracing::debug!(database = name, deleted, "old receipts deleted");
                break;
            }
            Err(error) => {
                tracing::warn!(database = name, %error, "cannot delete old receipts");
                RunnerProblemKind::Receipts.recur(name, error);
            }
        }
        tokio::time::sleep(interval.clamp(POLL_INTERVAL, RETRY_INTERVAL_MAX)).await;
    }
    RunnerProblemKind::Receipts.end(name);
}

/// Deletes the old receipts of this store, except those that a job may still need.
async fn delete_old_receipts(
    served: &ServedHandlers,
    store: &dyn Store,
    database: &Database,
) -> anyhow::Result<u64> {
    let expired = OldReceiptPruner::new(&served.databases, database)?;
    let prefix = format!("{}/", store.identity().await?);
    let mut kept = 0;
    let mut deleted = 0;

    loop {
        let began = monotonic();
        let page = expired.page(&prefix, kept).await?;
        if page.is_empty() {
            return Ok(deleted);
        }

        let listed = page.len();
        let lookups = stream::iter(page)
            .map(|row| key_if_deletable(store, &served.namespace, row.key, row.job));
        let keys: Vec<Option<Vec<u8>>> = lookups
            .buffer_unordered(CONCURRENT_LOOKUPS_MAX)
            .try_collect()
            .await?;
        let keys: Vec<Vec<u8>> = keys.into_iter().flatten().collect();
        kept += listed - keys.len();

        if !keys.is_empty() {
            match expired.delete(keys).await? {
                // Another runner sweeps these pages, or the rows are protected.
                0 => return Ok(deleted),
                count => deleted += count,
            }
        }

        // Half of the time is left to the jobs.
        tokio::time::sleep(began.elapsed()).await;
    }
}

/// The key of a receipt, unless the store has its job in a state from which it can still complete.
async fn key_if_deletable(
    store: &dyn Store,
    namespace: &Name,
    key: Vec<u8>,
    label: String,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(ReceiptJobRef { record, queue, id }) = parse_receipt_label(&label) else {
        return Ok(Some(key));
    };

    let is_open = |view: &JobView| view.state != JobState::Completed;
    let by_record = store.find(Some(&queue), &lasting_name(&id, record)).await?;
    let is_needed = match by_record.first() {
        Some(view) => is_open(view),
        // After a loss of data, the job may have another record.
        None => {
            let views = store.find(Some(&queue), &id).await?;
            // The last job of a batch may have had another key at first.
            let may_own_receipt = |view: &JobView| {
                view.job.has_stepped()
                    || job_receipt_key(namespace, &view.job) == *key
                    || batch_job_alias(namespace, &view.job).is_some()
            };
            views
                .iter()
                .any(|view| is_open(view) && may_own_receipt(view))
        }
    };
    Ok((!is_needed).then_some(key))
}
