//! Waits until the live runners apply a decision about a canary.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_fleet::differences::list_first_few;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners;
use hourhand_handlers::canary::CanaryState;
use hourhand_store::{Store, StoreError};

use super::StoredCanaryDecision;

/// How long to wait until the runners follow a decision. A killed runner counts as live for 10 s.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SQL_SHADOW_WARNING: &str = "a shadow sends no statement to the database, so every job with a changed statement will count \
                             as different: try a .sql handler with --percent";

/// Waits until the live runners follow a decision. Returns warnings about runners that lag behind,
/// runners that the decision doesn't affect, and a shadow whose results can only differ.
///
/// # Errors
/// When the store is unavailable.
pub async fn wait_until_runners_follow(
    store: &dyn Store,
    decision: &StoredCanaryDecision,
) -> Result<Vec<String>, StoreError> {
    let deadline = monotonic() + FOLLOW_TIMEOUT;
    let mut live = runners::read_live(store).await?;
    while live.iter().any(|runner| is_lagging(runner, decision)) && monotonic() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        live = runners::read_live(store).await?;
    }

    let mut lagging = Vec::new();
    let mut unaffected = Vec::new();
    for runner in &live {
        if is_lagging(runner, decision) {
            lagging.push(&runner.info.name);
        } else if is_unaffected(runner, decision) {
            unaffected.push(&runner.info.name);
        }
    }

    let mut warnings = Vec::new();
    if !lagging.is_empty() {
        let seconds = FOLLOW_TIMEOUT.as_secs();
        let names = list_first_few(&lagging);
        warnings.push(format!(
            "these runners don't follow after {seconds} s, see their logs: {names}"
        ));
    }
    if !unaffected.is_empty() {
        warnings.push(unaffected_runners_warning(
            decision,
            &list_first_few(&unaffected),
        ));
    }

    let changes_sql = live
        .iter()
        .filter_map(|runner| runner.trial(&decision.kinds))
        .any(|trial| trial.changes_sql);
    if decision.state == Some(CanaryState::Shadow) && changes_sql {
        warnings.push(SQL_SHADOW_WARNING.to_owned());
    }
    Ok(warnings)
}

/// Whether the runner serves the module, and has not applied the decision yet.
fn is_lagging(runner: &LiveRunner, decision: &StoredCanaryDecision) -> bool {
    if runner.stable_version(&decision.kinds).is_none() {
        return false;
    }

    let has_older_record = runner
        .report
        .as_ref()
        .is_some_and(|report| report.follows < decision.record_version);
    let is_promoted = decision.state == Some(CanaryState::Promoted);
    has_older_record || is_promoted && runner.has_trial(&decision.kinds, &decision.versions)
}

/// Whether the runner serves the module, but with versions on which the decision has no effect.
fn is_unaffected(runner: &LiveRunner, decision: &StoredCanaryDecision) -> bool {
    let Some(serving) = runner.stable_version(&decision.kinds) else {
        return false;
    };

    let versions = &decision.versions;
    match decision.state {
        Some(CanaryState::Promoted) => !versions.is_candidate(&serving.version),
        Some(CanaryState::Running | CanaryState::Shadow) => {
            !runner.has_trial(&decision.kinds, versions)
        }
        Some(CanaryState::Aborted) | None => versions.is_candidate(&serving.version),
    }
}

fn unaffected_runners_warning(decision: &StoredCanaryDecision, names: &str) -> String {
    let candidate = decision.versions.candidate_name();
    let stable = decision.versions.stable_name();
    let kind = &decision.kind;

    match decision.state {
        Some(CanaryState::Aborted) | None => format!(
            "{candidate} goes on serving as the stable version on {names}. To go back, run: hourhand handler rollback {kind}"
        ),
        Some(_) => {
            format!("this has no effect on runners that lack {candidate} beside {stable}: {names}")
        }
    }
}
