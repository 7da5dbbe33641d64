//! Keeps a change of a job from overtaking the job's enqueue in the spool.

use hourhand_core::names::{JobId, Name};
use hourhand_sqlite::spool::{Spool, SpoolEntry};
use hourhand_store::{Store, StoreError};

const PAGE: u64 = 1_000;

/// Returns the reason against a change, if a job with one of the ids waits in the spool and `is_own` accepts it.
///
/// Call it before the change: a job leaves the spool only after the store has it. A spool that can't be read prevents
/// no change.
///
/// # Errors
/// When the store fails.
pub async fn check_sent(
    store: &dyn Store,
    spool: Option<Spool>,
    (ids, queue): (&[JobId], Option<&Name>),
    is_own: impl Fn(&SpoolEntry) -> bool,
) -> Result<Result<(), String>, StoreError> {
    let (Some(spool), Some(first)) = (spool.filter(Spool::exists), ids.first()) else {
        return Ok(Ok(()));
    };
    // During an outage the change fails anyway, and the spool can be long.
    store.find(queue, first).await?;
    let (address, ids) = (
        store.address(),
        ids.iter().map(ToString::to_string).collect::<Vec<_>>(),
    );
    let found = tokio::task::spawn_blocking(move || {
        let (mut found, mut after) = (Vec::new(), 0);
        while let Ok(page) = spool.list(after, PAGE)
            && let Some(last) = page.last()
        {
            after = last.place;
            let waiting = page
                .into_iter()
                .filter(|job| job.aside.is_none() && job.store == address);
            found.extend(waiting.filter(|job| ids.contains(&job.id)));
        }
        found
    });
    let is_meant =
        |job: &SpoolEntry| queue.is_none_or(|queue| queue.as_str() == job.queue) && is_own(job);
    let Some(job) = found.await.unwrap_or_default().into_iter().find(is_meant) else {
        return Ok(Ok(()));
    };
    Ok(Err(format!(
        "{} still waits in the spool, and nothing was changed: try again after a runner or `hourhand spool drain` has sent it",
        job.id
    )))
}
