//! The warnings about a deploy that need the store: no single runner can give them.

use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners;
use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{
    HandlerSetsById, Release, ReleaseAction, ReleaseDiff, ReleaseHistory, files,
};
use hourhand_handlers::schedule::{ScheduleOrigin, ScheduleRecord};
use hourhand_handlers::schedules_file;
use hourhand_store::{Page, Store, StoreError};

/// The warnings about a switch to `next`.
pub(super) async fn for_deploy(
    store: &dyn Store,
    releases: &ReleaseHistory,
    next: &Release,
    sets: &HandlerSetsById,
) -> Result<Vec<String>, StoreError> {
    if next.what != ReleaseAction::Deploy {
        return Ok(Vec::new());
    }

    let changes = ReleaseDiff::between(releases.current(), next, sets);
    let mut directory_runners = runners::read_live(store).await?;
    directory_runners.retain(|runner| !runner.has_releases());

    let mut warnings = unserved_schedule_warnings(store, next, sets, &directory_runners).await?;
    warnings.extend(
        kept_schedule_warnings(store, &changes.schedules_removed, &directory_runners).await?,
    );
    for module in &changes.changed {
        warnings.extend(undone_promotion_warning(module, releases, next, sets));
    }
    Ok(warnings)
}

/// A warning if the directory has a version of this module from before its promotion.
fn undone_promotion_warning(
    name: &str,
    releases: &ReleaseHistory,
    next: &Release,
    sets: &HandlerSetsById,
) -> Option<String> {
    if !releases.current()?.promoted.contains_key(name) {
        return None;
    }

    let version =
        |release: &Release| Some(release.module_location(name).module(name, sets)?.version());
    let number = releases
        .list
        .iter()
        .find(|release| version(release) == version(next))?
        .number;
    Some(format!(
        "{name} goes back from its promoted version to that of release {number}: put the promoted files into the directory"
    ))
}

/// Warns of schedules whose kind has no handler, neither in the release nor in a runner's directory.
async fn unserved_schedule_warnings(
    store: &dyn Store,
    next: &Release,
    sets: &HandlerSetsById,
    directory_runners: &[LiveRunner],
) -> Result<Vec<String>, StoreError> {
    let Some(file) = sets.get(&next.set).and_then(|set| set.schedules.as_ref()) else {
        return Ok(Vec::new());
    };
    let text = files::read(store, file).await?.unwrap_or_default();
    let schedules = schedules_file::parse(&String::from_utf8_lossy(&text)).schedules;

    let modules = next.modules(sets).into_iter().flatten();
    let mut served_kinds = Vec::from_iter(modules.flat_map(|(_, module)| module.kinds));
    for runner in directory_runners {
        served_kinds.extend_from_slice(&runner.info.kinds);
    }

    let mut warnings = Vec::new();
    for (name, schedule) in schedules {
        let Some(schedule) = schedule else { continue };
        let kind = schedule.kind;
        let is_served = served_kinds
            .iter()
            .any(|served| covers(served, kind.as_str()));
        if !is_served {
            warnings.push(format!(
                "schedule {name}: no handler has the kind {kind}, so its jobs will wait"
            ));
        }
    }
    Ok(warnings)
}

/// Warns of `removed` schedules that a runner's handlers directory still declares.
async fn kept_schedule_warnings(
    store: &dyn Store,
    removed: &[String],
    directory_runners: &[LiveRunner],
) -> Result<Vec<String>, StoreError> {
    if removed.is_empty() || directory_runners.is_empty() {
        return Ok(Vec::new());
    }

    let has_directory = |name: &str| {
        directory_runners
            .iter()
            .any(|runner| runner.info.name == name)
    };

    let mut warnings = Vec::new();
    for stored in Page::all(|cursor| store.schedules(cursor)).await? {
        if removed.contains(&stored.name.to_string())
            && let Ok(record) = ScheduleRecord::from_stored(&stored)
            && let ScheduleOrigin::Declared(declared) = record.origin
            && let Some(declarer) = declared.upheld.iter().find(|by| has_directory(&by.runner))
        {
            warnings.push(format!(
                "schedule {} keeps firing: remove it from {} too",
                stored.name, declarer.home
            ));
        }
    }
    Ok(warnings)
}
