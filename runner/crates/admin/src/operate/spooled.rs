//! Keeps a change of a job from overtaking the job's enqueue in the spool.

use hourhand_core::names::{JobId, Name};
use hourhand_sqlite::spool::{Spool, SpoolEntry};
use hourhand_store::records::aliases;
use hourhand_store::{Store, StoreError};

const PAGE_SIZE: u64 = 1_000;

/// Why a change of a job must not go ahead.
#[derive(Debug, thiserror::Error)]
pub enum JobInSpoolCheckError {
    #[error(
        "{id} still waits in the spool, and nothing was changed: try again after a runner or `hourhand spool drain` has sent it"
    )]
    StillSpooled { id: String },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Refuses a change if a job with one of the ids waits in the spool and `is_own` accepts it.
///
/// Call it before the change: a job leaves the spool only after the store has it. A spool that can't be read prevents
/// no change.
///
/// # Errors
/// When such a job waits, or the store fails.
pub async fn check_not_spooled(
    store: &dyn Store,
    spool: Option<Spool>,
    ids: &[JobId],
    queue: Option<&Name>,
    is_own: impl Fn(&SpoolEntry) -> bool,
) -> Result<(), JobInSpoolCheckError> {
    let (Some(spool), Some(first_id)) = (spool.filter(Spool::exists), ids.first()) else {
        return Ok(());
    };

    // During an outage the change fails anyway, and the spool can be long.
    store.find(queue, first_id).await?;

    let address = store.address();
    let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
    let spooled = tokio::task::spawn_blocking(move || find_unsent(&spool, &address, &ids))
        .await
        .unwrap_or_default();

    // A spooled job of a renamed kind gets its alias only when it is sent.
    let aliases = aliases::read(store).await?;
    let is_in = |queue: &Name, job: &SpoolEntry| {
        let mut new_names = aliases.new_names(queue.as_str());
        queue.as_str() == job.queue || new_names.any(|name| name.as_str() == job.queue)
    };
    let is_target = |job: &SpoolEntry| queue.is_none_or(|queue| is_in(queue, job)) && is_own(job);
    let Some(job) = spooled.into_iter().find(is_target) else {
        return Ok(());
    };
    Err(JobInSpoolCheckError::StillSpooled { id: job.id })
}

/// The spooled jobs with these ids that wait to be sent to this store. A read error ends the scan.
fn find_unsent(spool: &Spool, store_address: &str, ids: &[String]) -> Vec<SpoolEntry> {
    let mut found = Vec::new();
    let mut position = 0;

    while let Ok(page) = spool.list(position, PAGE_SIZE)
        && let Some(last) = page.last()
    {
        position = last.place;
        for job in page {
            let is_waiting = job.aside.is_none() && job.store == store_address;
            if is_waiting && ids.contains(&job.id) {
                found.push(job);
            }
        }
    }
    found
}
