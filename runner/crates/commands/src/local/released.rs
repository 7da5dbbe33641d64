//! Reads handlers from the releases in the store, with the checks of a runner.

use std::collections::BTreeMap;

use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::releases::list;
use hourhand_config::DeploySettings;
use hourhand_handlers::Registry;
use hourhand_handlers::patterns::covers;
use hourhand_handlers::release::{
    Contents, FetchError, Fetcher, ModuleFiles, Place, Release, check_signature, files,
};
use hourhand_store::Store;

use crate::print::output::{note, plain};

fn fetcher<'a>(store: &'a dyn Store, settings: &'a DeploySettings) -> Fetcher<'a> {
    Fetcher {
        store,
        at_hand: None,
        keys: &settings.keys,
        bytes_max: settings.bytes,
    }
}

fn failed(release: &Release, error: FetchError) -> ActionError {
    match error {
        FetchError::Store(error) => error.into(),
        error => ActionError::failed(format!("release {}: {error}", release.number)),
    }
}

/// The places of a release's modules: first the stable ones, then the candidates.
fn places(release: &Release, modules: impl Iterator<Item = String>) -> Vec<(String, Place)> {
    let stable = modules.map(|name| (name.clone(), release.place(&name)));
    stable
        .chain(
            release
                .candidates
                .iter()
                .map(|(name, it)| (name.clone(), it.place.clone())),
        )
        .collect()
}

/// Makes a registry of releases serve this one, or nothing. Modules that don't load are listed as broken.
/// Returns whether all its files were read.
///
/// # Errors
/// When its set cannot be read or has a wrong signature, and no other module serves.
pub async fn serve(
    registry: &Registry,
    store: &dyn Store,
    settings: &DeploySettings,
    release: Option<&Release>,
) -> Result<bool, ActionError> {
    let (mut contents, mut unread, mut is_read) = (Contents::default(), Vec::new(), true);
    if let Some(release) = release {
        let fetched = fetcher(store, settings)
            .release(release)
            .await
            .map_err(|it| failed(release, it))?;
        (contents, is_read) = (fetched.contents, fetched.left_out.is_empty());
        for (name, error) in fetched.left_out {
            match name {
                Some(name) => unread.push((name, error.to_string())),
                None if contents.modules.is_empty() => return Err(failed(release, error)),
                None => note(&plain(&format!(
                    "warning: release {}: {error}",
                    release.number
                ))),
            }
        }
    }
    let registry = registry.clone();
    let served = tokio::task::spawn_blocking(move || {
        let mut prepared = registry.prepare(&contents, &|_| true);
        unread
            .iter()
            .for_each(|(name, why)| prepared.add_broken(name, why));
        registry.serve(&prepared);
        is_read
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
    (kind, sha256): (&str, &str),
    at_ms: u64,
) -> Result<Option<ModuleFiles>, ActionError> {
    let (canaries, sets) = list::read(store).await?;
    let mut releases = canaries.releases.list;
    releases.sort_by_key(|release| (release.at_ms > at_ms, release.at_ms.abs_diff(at_ms)));
    for release in &releases {
        for (name, place) in places(
            release,
            release.modules(&sets).unwrap_or_default().into_keys(),
        ) {
            let module = place.module(&name, &sets);
            let Some(module) = module.filter(|it| {
                it.file.hash.as_str() == sha256 && it.kinds.iter().any(|it| covers(it, kind))
            }) else {
                continue;
            };
            for set in place.sets() {
                check_signature(&settings.keys, set, release.signatures.get(set))
                    .map_err(|why| failed(release, FetchError::Refused(why)))?;
            }
            return fetcher(store, settings)
                .module(&name, &module)
                .await
                .map(Some)
                .map_err(|it| failed(release, it));
        }
    }
    Ok(None)
}

/// The manifests of the current release that the store has, each with a name for messages.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn manifests(store: &dyn Store) -> Result<Vec<(String, Vec<u8>)>, ActionError> {
    let (canaries, sets) = list::read(store).await?;
    let Some(release) = canaries.releases.current() else {
        return Ok(Vec::new());
    };
    let mut found = BTreeMap::new();
    for (name, place) in places(
        release,
        release.modules(&sets).unwrap_or_default().into_keys(),
    ) {
        let Some(file) = place
            .module(&name, &sets)
            .and_then(|module| module.manifest)
        else {
            continue;
        };
        if let Some(bytes) = files::read(store, &file).await? {
            found.insert(
                (name.clone(), file.hash),
                (
                    format!("{name}.toml of release {}", release.number),
                    bytes.into(),
                ),
            );
        }
    }
    Ok(found.into_values().collect())
}
