//! Refuses a change of versions that takes the steps from a kind with open runs.

use std::collections::HashSet;

use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_store::{FindJobs, JobListQuery, StoreError};

use super::exit::ActionError;

const PAGE_SIZE: usize = 500;

/// Fails if a kind with open runs would lose its steps. `before` and `after` are the kinds with
/// steps. Dead and cancelled runs don't count: they may stay for weeks, and after a retry they wait
/// for a version with steps.
///
/// # Errors
/// With the number of open runs, or when the store is unavailable.
pub async fn ensure_not_stranded(
    store: &dyn FindJobs,
    before: &[Name],
    after: &[Name],
) -> Result<(), ActionError> {
    for kind in before.iter().filter(|kind| !after.contains(kind)) {
        let count = count_open_runs(store, kind).await?;
        if count > 0 {
            let runs = if count == 1 { "workflow" } else { "workflows" };
            return Err(ActionError::conflict(format!(
                "nothing was changed: {kind} has {count} open {runs}, and would have no version with steps. Wait for \
                 their end, cancel them, or use a new kind. `hourhand job list --kind {kind}` lists them"
            )));
        }
    }
    Ok(())
}

async fn count_open_runs(store: &dyn FindJobs, kind: &Name) -> Result<usize, StoreError> {
    let mut query = JobListQuery {
        kind: Some(kind.clone()),
        states: vec![JobState::Scheduled, JobState::Ready, JobState::Running],
        limit: PAGE_SIZE,
        ..JobListQuery::default()
    };

    let mut open_runs = HashSet::new();
    loop {
        let page = store.list(&query).await?;
        let runs = page.items.into_iter().filter(|view| view.job.has_stepped());
        open_runs.extend(runs.map(|view| (view.job.queue, view.job.id)));

        query.cursor = page.cursor;
        if query.cursor.is_none() {
            return Ok(open_runs.len());
        }
    }
}
