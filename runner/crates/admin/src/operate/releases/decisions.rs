//! Refuses a change of the releases that its author may not mean: one that removes something, or a second rollback.

use hourhand_core::names::Name;
use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{HandlerSetsById, Release, ReleaseChangeRequest, ReleaseDiff};
use hourhand_store::{QueueSelection, Store};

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
            "the current release {number} is a {what} already, by {by}: nothing was done. To go further back, add --from {number}"
        ))),
        _ => Ok(()),
    }
}

/// Counts the waiting jobs of the kinds that a change removes. Fails if a deploy removes anything without a confirmation.
pub(super) async fn check_removals(
    store: &dyn Store,
    request: &BeginDeployRequest,
    planned: &Release,
    sets: &HandlerSetsById,
    changes: &mut ReleaseDiff,
) -> Result<(), ActionError> {
    if !changes.kinds_removed.is_empty() {
        let waiting = store.count_lanes(QueueSelection::All).await?.waiting;
        let modules = planned.modules(sets).unwrap_or_default();
        let has_own_handler = |kind| modules.values().any(|module| module.kinds.contains(kind));

        for removed in changes
            .kinds_removed
            .iter()
            .flat_map(|kind| Name::new(kind))
        {
            let mut jobs = 0;
            for (lane, count) in &waiting.0 {
                let is_of_pattern =
                    covers(&removed, lane.kind.as_str()) && !has_own_handler(&lane.kind);
                if lane.kind == removed || is_of_pattern {
                    jobs += count;
                }
            }
            changes.waiting_jobs.insert(removed.to_string(), jobs);
        }
    }

    // A rollback must not wait for a decision.
    let needs_confirmation = planned.what.is_deploy() && !request.dry_run && !request.yes;
    match changes.describe_removals() {
        Some(removals) if needs_confirmation => Err(ActionError::conflict(format!(
            "nothing was deployed: this removes {removals}. If you mean that, add --yes, or \"yes\": true to an HTTP request"
        ))),
        _ => Ok(()),
    }
}
