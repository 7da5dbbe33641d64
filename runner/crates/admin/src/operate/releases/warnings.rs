//! The warnings about a deploy that need the store: no single runner can give them.

use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners;
use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{Changes, Release, Releases, Sets, What, files};
use hourhand_handlers::schedule::{Origin, Record};
use hourhand_handlers::schedules_file;
use hourhand_store::{Page, Store, StoreError};

/// The warnings about a switch to `next`.
pub(super) async fn of(
    store: &dyn Store,
    releases: &Releases,
    next: &Release,
    sets: &Sets,
) -> Result<Vec<String>, StoreError> {
    if next.what != What::Deploy {
        return Ok(Vec::new());
    }
    let changes = Changes::between(releases.current(), next, sets);
    let mut with_directories = runners::live(store).await?;
    with_directories.retain(|runner| !runner.has_releases());
    let mut warnings = unserved_schedules(store, next, sets, &with_directories).await?;
    warnings.extend(kept_schedules(store, &changes.schedules_removed, &with_directories).await?);
    warnings.extend(
        changes
            .changed
            .iter()
            .filter_map(|name| undone_promotion(name, releases, next, sets)),
    );
    Ok(warnings)
}

/// A warning if the directory has a version of this module from before its promotion.
fn undone_promotion(
    name: &str,
    releases: &Releases,
    next: &Release,
    sets: &Sets,
) -> Option<String> {
    releases.current()?.promoted.get(name)?;
    let version = |release: &Release| Some(release.place(name).module(name, sets)?.version());
    let number = releases
        .list
        .iter()
        .find(|release| version(release) == version(next))?
        .number;
    Some(format!(
        "{name} goes back from its promoted version to that of release {number}: put the promoted files into the directory"
    ))
}

/// Warns of schedules whose kind has no handler in the release, or on one of the `others`.
async fn unserved_schedules(
    store: &dyn Store,
    next: &Release,
    sets: &Sets,
    others: &[LiveRunner],
) -> Result<Vec<String>, StoreError> {
    let Some(file) = sets.get(&next.set).and_then(|set| set.schedules.as_ref()) else {
        return Ok(Vec::new());
    };
    let text = files::read(store, file).await?.unwrap_or_default();
    let mut served = Vec::from_iter(
        next.modules(sets)
            .into_iter()
            .flatten()
            .flat_map(|(_, it)| it.kinds),
    );
    served.extend(others.iter().flat_map(|runner| runner.info.kinds.clone()));
    let schedules = schedules_file::parse(&String::from_utf8_lossy(&text))
        .schedules
        .into_iter();
    Ok(schedules
        .filter_map(|(name, schedule)| Some((name, schedule?.kind)))
        .filter(|(_, kind)| !served.iter().any(|served| covers(served, kind.as_str())))
        .map(|(name, kind)| {
            format!("schedule {name}: no handler has the kind {kind}, so its jobs will wait")
        })
        .collect())
}

/// Warns of `removed` schedules that one of the `others` still declares.
async fn kept_schedules(
    store: &dyn Store,
    removed: &[String],
    others: &[LiveRunner],
) -> Result<Vec<String>, StoreError> {
    if removed.is_empty() || others.is_empty() {
        return Ok(Vec::new());
    }
    let all = Page::all(|cursor| store.schedules(cursor)).await?;
    let warnings = all
        .iter()
        .filter(|it| removed.contains(&it.name.to_string()))
        .filter_map(|stored| {
            let Origin::Declared(declared) = Record::read(stored).ok()?.origin else {
                return None;
            };
            let by = declared
                .upheld
                .iter()
                .find(|by| others.iter().any(|it| it.info.name == by.runner))?;
            Some(format!(
                "schedule {} keeps firing: remove it from {} too",
                stored.name, by.home
            ))
        });
    Ok(warnings.collect())
}
