//! Tracks the loading of a promoted version. It does no IO and reads no clock.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::Module;

use super::candidate::candidate_stem;
use super::promotions::Promotions;
use super::restore::{Restore, RestoreError, Restored, Which};
use super::version::{LoadedVersion, Outline, ParsedManifest};
use crate::SHORT_HASH_LEN;
use crate::directory::problem::Problem;
use crate::directory::{file_check, manifest_file};
use crate::snapshot::one_line;

/// The promotions of a name, and the result of loading the last one.
#[derive(Debug, Default)]
pub(crate) struct PromotedVersion {
    pub(crate) promotions: Promotions,
    /// The version that `usable` and `problem` are about.
    wanted: Option<Outline>,
    /// The modules of the latest promotions.
    modules: Vec<Arc<Module>>,
    restore: Restore,
    /// The promoted version, if it may serve.
    pub(crate) usable: Option<LoadedVersion>,
    /// Why it does not serve, and since when.
    pub(crate) problem: Option<Problem>,
}

impl PromotedVersion {
    /// Whether there is a promoted version that has neither loaded nor failed yet.
    pub(crate) fn is_open(&self) -> bool {
        self.promotions.stable().is_some() && self.usable.is_none() && self.problem.is_none()
    }

    /// Makes the promoted version usable, if its module is among those that are `loaded` or was restored.
    pub(crate) fn pair_up<'a>(
        &mut self,
        path: &Path,
        loaded: impl Iterator<Item = &'a Arc<Module>>,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedVersion) -> Result<(), String>,
    ) {
        let known: Vec<Arc<Module>> = loaded.cloned().chain(self.modules.drain(..)).collect();
        let module_of = |version: &Outline| {
            known
                .iter()
                .find(|module| module.sha256() == version.sha256)
        };
        self.modules = self
            .promotions
            .latest()
            .filter_map(module_of)
            .cloned()
            .collect();

        if self.wanted.as_ref() != self.promotions.stable() {
            self.wanted = self.promotions.stable().cloned();
            self.restore = Restore::default();
            self.usable = None;
            self.problem = None;
        }

        if self.usable.is_some() {
            return;
        }
        let Some(target) = &self.wanted else {
            return;
        };
        let Some(module) = module_of(target) else {
            return;
        };

        let version = parse_promoted_manifest(path, target).and_then(|manifest| {
            let mut version = LoadedVersion::new(Arc::clone(module), manifest, wall_ms);
            build_handlers(&mut version).map(|()| version)
        });
        match version {
            Ok(version) => {
                self.usable = Some(version);
                self.problem = None;
            }
            Err(message) => self.report(path, &message, wall_ms),
        }
    }

    /// The hash of the module that has to be read from the kept versions, if any.
    fn missing(&self) -> Option<&str> {
        let sha256 = self.wanted.as_ref()?.sha256.as_str();
        let is_loaded = self.modules.iter().any(|module| module.sha256() == sha256);

        if is_loaded { None } else { Some(sha256) }
    }

    /// The load to start now, if one is due.
    pub(crate) fn order(&mut self, now: Monotonic) -> Option<Which> {
        let missing = self.missing()?.to_owned();
        self.restore.order(now).then_some(Which::Promoted(missing))
    }

    pub(crate) fn loaded(
        &mut self,
        path: &Path,
        sha256: &str,
        loaded: Result<Option<Restored>, RestoreError>,
        wall_ms: u64,
    ) {
        if self.missing() != Some(sha256) {
            return;
        }

        if let Some(message) = self.restore.loaded(loaded) {
            self.report(path, &message, wall_ms);
        }
        if let Some(restored) = self.restore.found.take() {
            self.modules.push(restored.module);
        }
    }

    fn report(&mut self, path: &Path, reason: &str, wall_ms: u64) {
        let hash = self
            .wanted
            .as_ref()
            .and_then(|target| target.sha256.get(..SHORT_HASH_LEN))
            .unwrap_or_default();
        let message = format!("the promoted version {hash} cannot serve: {reason}");

        let is_new = self
            .problem
            .as_ref()
            .is_none_or(|previous| previous.message != message);
        if is_new {
            tracing::error!(file = %path.display(), error = message, "handler does not serve");
            self.problem = Some(Problem::without_hash(message, wall_ms));
        }
    }

    /// Retries at once if the promoted version was not found.
    pub(crate) fn try_again(&mut self) {
        self.restore.try_again();
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        match self.missing() {
            Some(_) => self.restore.next_check(now),
            None => None,
        }
    }
}

/// Parses the manifest of a promoted version, under the file name that it had as a candidate. `path`
/// is the stable module file.
fn parse_promoted_manifest(
    path: &Path,
    promoted: &Outline,
) -> Result<Option<Arc<ParsedManifest>>, String> {
    let Some(text) = &promoted.manifest else {
        return Ok(None);
    };

    let mut stem = file_check::stem_of(path);
    if promoted.has_own_manifest {
        stem = candidate_stem(&stem);
    }

    let parsed = manifest_file::parsed(&format!("{stem}.toml"), text.clone())
        .map_err(|problems| one_line(&problems.to_string()))?;
    Ok(Some(Arc::new(parsed)))
}
