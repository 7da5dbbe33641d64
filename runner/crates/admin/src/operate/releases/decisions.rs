//! Refuses a change of the releases that its author may not mean: one that removes something, or a second rollback.

use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{HandlerSetsById, Release, ReleaseChangeRequest, ReleaseDiff};
use hourhand_store::{QueueSelection, Store, StoreError};

use super::BeginDeployRequest;
use crate::operate::exit::ActionError;

/// Fails if the request is meant for another release than the current one.
pub(super) fn check_current_release(
    request: &BeginDeployRequest,
    current: Option<&Release>,
) -> Result<(), ActionError> {
    let Some(Release {
        number, what, by, ..
    }) = current
    else {
        return Ok(());
    };
    let is_bare_rollback = matches!(request.change, ReleaseChangeRequest::Rollback { to: None });

    match request.from {
        Some(expected) if expected != *number => Err(ActionError::conflict(format!(
            "the current release is {number} ({what}), not {expected}: nothing was done"
        ))),
        // Two people may react to one alert.
        None if is_bare_rollback && what.is_rollback() => Err(ActionError::conflict(format!(
            "the current release {number} is already a {what}, by {by}: nothing was done. To go further back, add --from {number}"
        ))),
        _ => Ok(()),
    }
}

/// Adds to `changes` how many jobs wait for each kind or pattern that they remove.
pub(super) async fn count_waiting_jobs(
    store: &dyn Store,
    planned: &Release,
    sets: &HandlerSetsById,
    changes: &mut ReleaseDiff,
) -> Result<(), StoreError> {
    if changes.kinds_removed.is_empty() {
        return Ok(());
    }

    let waiting = store.count_lanes(QueueSelection::All).await?.waiting;
    let modules = planned.modules(sets).unwrap_or_default();
    let is_served = |kind: &str| {
        let mut served = modules.values().flat_map(|module| &module.kinds);
        served.any(|served| covers(served, kind))
    };

    for removed in &changes.kinds_removed {
        let mut jobs = 0;
        for (lane, count) in &waiting.0 {
            let kind = lane.kind.as_str();
            let is_affected = match removed.strip_suffix('*') {
                Some(prefix) => kind.starts_with(prefix) && !is_served(kind),
                None => kind == removed,
            };
            if is_affected {
                jobs += count;
            }
        }
        changes.waiting_jobs.insert(removed.clone(), jobs);
    }
    Ok(())
}

/// Fails if a deploy removes anything without a confirmation.
pub(super) fn check_removals(
    request: &BeginDeployRequest,
    planned: &Release,
    changes: &ReleaseDiff,
) -> Result<(), ActionError> {
    // A rollback must not wait for a decision.
    let needs_confirmation = planned.what.is_deploy() && !request.dry_run && !request.yes;
    match changes.describe_removals() {
        Some(removals) if needs_confirmation => Err(ActionError::conflict(format!(
            "nothing was deployed: this removes {removals}. If you mean that, add --yes, or \"yes\": true to an HTTP request"
        ))),
        _ => Ok(()),
    }
}
