//! Reads handlers from the releases in the store, with the checks of a runner.

use std::collections::BTreeMap;

use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::releases::list;
use hourhand_config::DeploySettings;
use hourhand_handlers::HandlerRegistry;
use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{
    ModuleSourceSetIds, Release, ReleaseContents, ReleaseFetchError, ReleaseFetcher,
    ReleaseModuleFiles, UnreadableReleasePart, check_signature, files,
};
use hourhand_store::Store;

use crate::print::output::{escape_line, print_note};

fn fetcher<'a>(store: &'a dyn Store, settings: &'a DeploySettings) -> ReleaseFetcher<'a> {
    ReleaseFetcher {
        store,
        local_files: None,
        keys: &settings.keys,
        bytes_max: settings.bytes_max,
    }
}

fn release_error(release: &Release, error: ReleaseFetchError) -> ActionError {
    match error {
        ReleaseFetchError::Store(error) => error.into(),
        error => ActionError::failed(format!("release {}: {error}", release.number)),
    }
}

/// The name and location of each module of a release: first the stable ones, then the candidates.
fn module_locations(
    release: &Release,
    modules: impl Iterator<Item = String>,
) -> Vec<(String, ModuleSourceSetIds)> {
    let stable = modules.map(|name| (name.clone(), release.module_location(&name)));
    let candidates = release
        .candidates
        .iter()
        .map(|(name, candidate)| (name.clone(), candidate.place.clone()));
    stable.chain(candidates).collect()
}

/// Makes the registry serve `release`, or nothing. Modules that don't load are listed as broken.
/// Returns whether all files of the release were read.
///
/// # Errors
/// When its set cannot be read or has a wrong signature, and no other module serves.
pub async fn serve_release(
    registry: &HandlerRegistry,
    store: &dyn Store,
    settings: &DeploySettings,
    release: Option<&Release>,
) -> Result<bool, ActionError> {
    let mut contents = ReleaseContents::default();
    let mut unread = Vec::new();
    let mut is_complete = true;

    if let Some(release) = release {
        let fetched = fetcher(store, settings)
            .fetch_release(release)
            .await
            .map_err(|error| release_error(release, error))?;
        contents = fetched.contents;
        is_complete = fetched.unreadable.is_empty();

        for UnreadableReleasePart { name, error } in fetched.unreadable {
            match name {
                Some(name) => unread.push((name, error.to_string())),
                None if contents.modules.is_empty() => return Err(release_error(release, error)),
                None => print_note(&escape_line(&format!(
                    "warning: release {}: {error}",
                    release.number
                ))),
            }
        }
    }

    let registry = registry.clone();
    let served = tokio::task::spawn_blocking(move || {
        let mut prepared = registry.prepare_release(&contents, &|_| true);
        for (name, reason) in &unread {
            prepared.add_broken(name, reason);
        }
        registry.serve_release(&prepared);
        is_complete
    });
    served
        .await
        .map_err(|error| ActionError::failed(format!("cannot load the release: {error}")))
}

/// The version with the module `sha256` that served `kind` at `at_ms`, or else at the nearest time.
///
/// # Errors
/// When its files cannot be read, or a signature is wrong.
pub(crate) async fn version_at(
    store: &dyn Store,
    settings: &DeploySettings,
    kind: &str,
    sha256: &str,
    at_ms: u64,
) -> Result<Option<ReleaseModuleFiles>, ActionError> {
    let (canaries, sets) = list::read_record_and_sets(store).await?;
    let mut releases = canaries.releases.list;
    releases.sort_by_key(|release| (release.at_ms > at_ms, release.at_ms.abs_diff(at_ms)));

    for release in &releases {
        let stable_names = release.modules(&sets).unwrap_or_default().into_keys();
        for (name, location) in module_locations(release, stable_names) {
            let Some(module) = location.module(&name, &sets) else {
                continue;
            };
            let is_wanted = module.file.hash.as_str() == sha256
                && module.kinds.iter().any(|pattern| covers(pattern, kind));
            if !is_wanted {
                continue;
            }

            for set in location.sets() {
                check_signature(&settings.keys, set, release.signatures.get(set)).map_err(
                    |reason| release_error(release, ReleaseFetchError::Refused(reason.to_string())),
                )?;
            }
            let fetched = fetcher(store, settings).fetch_module(&name, &module).await;
            return fetched
                .map(Some)
                .map_err(|error| release_error(release, error));
        }
    }
    Ok(None)
}

/// The manifests of the current release that the store has, each with a name for messages.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn current_manifests(
    store: &dyn Store,
) -> Result<Vec<(String, Vec<u8>)>, ActionError> {
    let (canaries, sets) = list::read_record_and_sets(store).await?;
    let Some(release) = canaries.releases.current() else {
        return Ok(Vec::new());
    };

    let mut found = BTreeMap::new();
    let stable_names = release.modules(&sets).unwrap_or_default().into_keys();
    for (name, location) in module_locations(release, stable_names) {
        if let Some(module) = location.module(&name, &sets)
            && let Some(file) = module.manifest
            && let Some(bytes) = files::read(store, &file).await?
        {
            let label = format!("{name}.toml of release {}", release.number);
            found.insert((name, file.hash), (label, bytes.into()));
        }
    }
    Ok(found.into_values().collect())
}
