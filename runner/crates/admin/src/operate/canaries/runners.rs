//! What live runners have of a module, and whether they follow a decision.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_fleet::differences::some;
use hourhand_fleet::report::{LiveRunner, Serving};
use hourhand_fleet::runners;
use hourhand_handlers::canary::State;
use hourhand_store::{Store, StoreError};

use super::Decided;

/// How long to wait until the runners follow a decision. A killed runner counts as live for 10 s.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const SHADOW_OF_SQL: &str = "a shadow sends no statement to the database, so every job with a changed statement will count \
                             as different: try a .sql handler with --percent";

/// Waits until the live runners follow a decision. Returns warnings: about runners that don't, or that it cannot reach,
/// and about a shadow that can only differ.
///
/// # Errors
/// When the store is unavailable.
pub async fn followed(store: &dyn Store, decided: &Decided) -> Result<Vec<String>, StoreError> {
    let Decided {
        kinds,
        versions,
        state,
        record,
        ..
    } = decided;
    let is_promoted = *state == Some(State::Promoted);
    let is_late = |runner: &&LiveRunner| {
        let is_behind = runner
            .report
            .as_ref()
            .is_some_and(|report| report.follows < *record);
        runner.serving(kinds).is_some()
            && (is_behind || is_promoted && runner.has_trial(kinds, versions))
    };
    let until = monotonic() + FOLLOWED_WITHIN;
    let mut live = runners::live(store).await?;
    while live.iter().any(|runner| is_late(&runner)) && monotonic() < until {
        tokio::time::sleep(LOOK_EVERY).await;
        live = runners::live(store).await?;
    }
    let is_unreached = |runner: &LiveRunner, serving: &Serving| match state {
        Some(State::Promoted) => !versions.is_candidate(&serving.version),
        Some(State::Running | State::Shadow) => !runner.has_trial(kinds, versions),
        Some(State::Aborted) | None => versions.is_candidate(&serving.version),
    };
    let (late, others): (Vec<&LiveRunner>, Vec<&LiveRunner>) = live.iter().partition(is_late);
    let unreached = others
        .into_iter()
        .filter(|it| it.serving(kinds).is_some_and(|own| is_unreached(it, own)));
    let named = |runners: Vec<&LiveRunner>| {
        let names: Vec<&String> = runners.iter().map(|runner| &runner.info.name).collect();
        (!names.is_empty()).then(|| some(&names))
    };
    let (candidate, stable, kind) = (
        versions.candidate_name(),
        versions.stable_name(),
        &decided.kind,
    );
    let seconds = FOLLOWED_WITHIN.as_secs();
    let late = named(late).map(|names| {
        format!("these runners don't follow after {seconds} s, see their logs: {names}")
    });
    let unreached = named(unreached.collect()).map(|names| match state {
        Some(State::Aborted) | None => format!(
            "{candidate} goes on serving as the stable version on {names}. To go back, run: hourhand handler rollback {kind}"
        ),
        Some(_) => format!("this has no effect on runners that lack {candidate} beside {stable}: {names}"),
    });
    let changes_sql = live
        .iter()
        .filter_map(|runner| runner.trial(kinds))
        .any(|trial| trial.changes_sql);
    let in_vain = (*state == Some(State::Shadow) && changes_sql).then(|| SHADOW_OF_SQL.to_owned());
    Ok(late.into_iter().chain(unreached).chain(in_vain).collect())
}
