//! Waits until the live runners apply a decision about a canary.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_fleet::differences::some;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners;
use hourhand_handlers::canary::State;
use hourhand_store::{Store, StoreError};

use super::Decided;

/// How long to wait until the runners follow a decision. A killed runner counts as live for 10 s.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const SHADOW_OF_SQL: &str = "a shadow sends no statement to the database, so every job with a changed statement will count \
                             as different: try a .sql handler with --percent";

/// Waits until the live runners follow a decision. Returns warnings about runners that lag behind,
/// runners that the decision doesn't affect, and a shadow whose results can only differ.
///
/// # Errors
/// When the store is unavailable.
pub async fn followed(store: &dyn Store, decided: &Decided) -> Result<Vec<String>, StoreError> {
    let deadline = monotonic() + FOLLOWED_WITHIN;
    let mut live = runners::live(store).await?;
    while live.iter().any(|runner| is_lagging(runner, decided)) && monotonic() < deadline {
        tokio::time::sleep(LOOK_EVERY).await;
        live = runners::live(store).await?;
    }

    let mut lagging = Vec::new();
    let mut unaffected = Vec::new();
    for runner in &live {
        if is_lagging(runner, decided) {
            lagging.push(&runner.info.name);
        } else if is_unaffected(runner, decided) {
            unaffected.push(&runner.info.name);
        }
    }

    let mut warnings = Vec::new();
    if !lagging.is_empty() {
        let seconds = FOLLOWED_WITHIN.as_secs();
        let names = some(&lagging);
        warnings.push(format!(
            "these runners don't follow after {seconds} s, see their logs: {names}"
        ));
    }
    if !unaffected.is_empty() {
        warnings.push(unaffected_runners_warning(decided, &some(&unaffected)));
    }

    let changes_sql = live
        .iter()
        .filter_map(|runner| runner.trial(&decided.kinds))
        .any(|trial| trial.changes_sql);
    if decided.state == Some(State::Shadow) && changes_sql {
        warnings.push(SHADOW_OF_SQL.to_owned());
    }
    Ok(warnings)
}

/// Whether the runner serves the module, and has not applied the decision yet.
fn is_lagging(runner: &LiveRunner, decided: &Decided) -> bool {
    if runner.serving(&decided.kinds).is_none() {
        return false;
    }

    let has_older_record = runner
        .report
        .as_ref()
        .is_some_and(|report| report.follows < decided.record);
    let is_promoted = decided.state == Some(State::Promoted);
    has_older_record || is_promoted && runner.has_trial(&decided.kinds, &decided.versions)
}

/// Whether the runner serves the module, but with versions on which the decision has no effect.
fn is_unaffected(runner: &LiveRunner, decided: &Decided) -> bool {
    let Some(serving) = runner.serving(&decided.kinds) else {
        return false;
    };

    let versions = &decided.versions;
    match decided.state {
        Some(State::Promoted) => !versions.is_candidate(&serving.version),
        Some(State::Running | State::Shadow) => !runner.has_trial(&decided.kinds, versions),
        Some(State::Aborted) | None => versions.is_candidate(&serving.version),
    }
}

fn unaffected_runners_warning(decided: &Decided, names: &str) -> String {
    let candidate = decided.versions.candidate_name();
    let stable = decided.versions.stable_name();
    let kind = &decided.kind;

    match decided.state {
        Some(State::Aborted) | None => format!(
            "{candidate} goes on serving as the stable version on {names}. To go back, run: hourhand handler rollback {kind}"
        ),
        Some(_) => {
            format!("this has no effect on runners that lack {candidate} beside {stable}: {names}")
        }
    }
}
