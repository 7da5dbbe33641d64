//! A rollback in one call, for a caller that can't make the steps itself.

use std::time::Duration;

use hourhand_config::DeploySettings;
use hourhand_core::clock::monotonic;
use hourhand_handlers::release::ReleaseChangeRequest;
use hourhand_store::Store;

use super::{
    BeginDeployRequest, BeginDeployResponse, DeployLockHolder, DeployStage, RunnerDeployProgress,
    RunnerDeployState, abandon, advance, begin,
};
use crate::json::deploy_bodies::ReleaseSwitchOptions;
use crate::operate::exit::ActionError;

/// Shorter than the timeout of an HTTP request.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Does what `deploy rollback` does, if the release `from` is still the current one. Returns a line about each runner
/// that doesn't serve the result yet, or not fully.
///
/// # Errors
/// When no switch was made, or the store is unavailable.
pub async fn roll_back(
    store: &dyn Store,
    from: u64,
    by: &str,
    settings: &DeploySettings,
) -> Result<Vec<String>, ActionError> {
    let request = BeginDeployRequest {
        from: Some(from),
        ..BeginDeployRequest::new(ReleaseChangeRequest::Rollback { to: None })?
    };
    if let BeginDeployResponse::Busy(DeployLockHolder { what, by, .. }) =
        begin(store, &request, by, settings).await?
    {
        return Err(ActionError::conflict(format!(
            "the {what} by {by} is under way: nothing was done"
        )));
    }

    let switched = advance_until_switched(store, request.id, from).await;
    if switched.is_err() {
        abandon(store, request.id).await?;
    }
    switched
}

async fn advance_until_switched(
    store: &dyn Store,
    id: u64,
    from: u64,
) -> Result<Vec<String>, ActionError> {
    let deadline = monotonic() + SWITCH_TIMEOUT;
    let progress = loop {
        let progress = advance(store, id, &ReleaseSwitchOptions::default()).await?;
        let cannot_advance = matches!(
            progress.stage,
            DeployStage::Done | DeployStage::Failed | DeployStage::Uploading
        );
        if cannot_advance || monotonic() >= deadline {
            break progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };

    let mut lines = describe_runner_problems(&progress.runners);
    if progress.release.is_some() {
        return Ok(lines);
    }

    lines.push(format!(
        "release {from} goes on serving. To wait longer, run: hourhand deploy rollback --from {from}"
    ));
    Err(ActionError::conflict(format!(
        "the runners have not loaded the rollback: {}",
        lines.join("; ")
    )))
}

fn describe_runner_problems(runners: &[RunnerDeployProgress]) -> Vec<String> {
    let mut lines = Vec::new();
    for runner in runners {
        let mut add_line = |text: &str| lines.push(format!("{}: {text}", runner.name));

        if let Some(reason) = &runner.reason {
            add_line(reason);
        } else if runner.state == RunnerDeployState::Loading {
            add_line("it is still loading");
        }
        for note in &runner.notes {
            add_line(note);
        }
    }
    lines
}
