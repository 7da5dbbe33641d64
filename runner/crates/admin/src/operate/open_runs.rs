//! Refuses a change of versions that takes the steps from a kind with open runs.

use std::collections::HashSet;

use hourhand_core::job::State;
use hourhand_core::names::Name;
use hourhand_store::{FindJobs, ListQuery};

use super::exit::ActionError;

/// Checks a change. `before` and `after` are the kinds with steps. Dead and cancelled runs don't count: they may stay for
/// weeks, and after a retry they wait for a version with steps.
///
/// # Errors
/// With the number of open runs, or when the store is unavailable.
pub async fn check(
    store: &dyn FindJobs,
    before: &[Name],
    after: &[Name],
) -> Result<(), ActionError> {
    for kind in before.iter().filter(|kind| !after.contains(kind)) {
        let (states, mut open) = (
            vec![State::Scheduled, State::Ready, State::Running],
            HashSet::new(),
        );
        let query = ListQuery {
            kind: Some(kind.clone()),
            states,
            limit: 500,
            ..ListQuery::default()
        };
        let mut next = Some(None);
        while let Some(cursor) = next {
            let page = store
                .list(&ListQuery {
                    cursor,
                    ..query.clone()
                })
                .await?;
            let runs = page.items.into_iter().filter(|view| view.job.has_stepped());
            open.extend(runs.map(|view| (view.job.queue, view.job.id)));
            next = page.cursor.map(Some);
        }
        if let count @ 1.. = open.len() {
            let runs = if count == 1 { "run" } else { "runs" };
            return Err(ActionError::conflict(format!(
                "nothing was changed: {kind} has {count} open {runs}, and would have no version with steps. Wait for \
                 their end, cancel them, or use a new kind. `hourhand job list --kind {kind}` lists them"
            )));
        }
    }
    Ok(())
}
