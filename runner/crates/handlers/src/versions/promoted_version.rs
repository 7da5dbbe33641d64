//! Tracks the loading of a promoted version. It does no IO and reads no clock.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::HandlerModule;

use super::candidate::candidate_stem;
use super::promotions::ModulePromotionHistory;
use super::restore::{
    RestoredVersion, VersionRestoreError, VersionRestoreTracker, VersionToRestore,
};
use super::version::{HandlerVersionMetadata, LoadedHandlerVersion, ParsedManifest};
use crate::SHORT_HASH_LEN;
use crate::directory::problem::HandlerFileProblem;
use crate::directory::{file_check, manifest_file};
use crate::snapshot::one_line;

/// The promotions of a name, and the result of loading the last one.
#[derive(Debug, Default)]
pub(crate) struct PromotedVersionLoadState {
    pub(crate) promotions: ModulePromotionHistory,
    /// The version that `usable` and `problem` are about.
    target: Option<HandlerVersionMetadata>,
    /// The modules of the latest promotions.
    modules: Vec<Arc<HandlerModule>>,
    restore: VersionRestoreTracker,
    /// The promoted version, if it may serve.
    pub(crate) usable: Option<LoadedHandlerVersion>,
    /// Why it does not serve, and since when.
    pub(crate) problem: Option<HandlerFileProblem>,
}

impl PromotedVersionLoadState {
    /// Whether there is a promoted version that has neither loaded nor failed yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.promotions.stable().is_some() && self.usable.is_none() && self.problem.is_none()
    }

    /// Makes the promoted version usable, if its module is among those that are `loaded` or was restored.
    pub(crate) fn pair_with_manifest<'a>(
        &mut self,
        path: &Path,
        loaded: impl Iterator<Item = &'a Arc<HandlerModule>>,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedHandlerVersion) -> Result<(), String>,
    ) {
        let known: Vec<Arc<HandlerModule>> =
            loaded.cloned().chain(self.modules.drain(..)).collect();
        let module_of = |version: &HandlerVersionMetadata| {
            known
                .iter()
                .find(|module| module.sha256() == version.sha256)
        };
        self.modules = self
            .promotions
            .latest_two()
            .filter_map(module_of)
            .cloned()
            .collect();

        if self.target.as_ref() != self.promotions.stable() {
            self.target = self.promotions.stable().cloned();
            self.restore = VersionRestoreTracker::default();
            self.usable = None;
            self.problem = None;
        }

        if self.usable.is_some() {
            return;
        }
        let Some(target) = &self.target else {
            return;
        };
        let Some(module) = module_of(target) else {
            return;
        };

        let version = parse_promoted_manifest(path, target).and_then(|manifest| {
            let mut version = LoadedHandlerVersion::new(Arc::clone(module), manifest, wall_ms);
            build_handlers(&mut version).map(|()| version)
        });
        match version {
            Ok(version) => {
                self.usable = Some(version);
                self.problem = None;
            }
            Err(message) => self.record_problem(path, &message, wall_ms),
        }
    }

    /// The hash of the module that has to be read from the kept versions, if any.
    fn missing_module_hash(&self) -> Option<&str> {
        let sha256 = self.target.as_ref()?.sha256.as_str();
        let is_loaded = self.modules.iter().any(|module| module.sha256() == sha256);

        if is_loaded { None } else { Some(sha256) }
    }

    /// The load to start now, if one is due.
    pub(crate) fn next_restore_target(&mut self, now: Monotonic) -> Option<VersionToRestore> {
        let missing = self.missing_module_hash()?.to_owned();
        self.restore
            .start_if_due(now)
            .then_some(VersionToRestore::Promoted(missing))
    }

    pub(crate) fn apply_restore_result(
        &mut self,
        path: &Path,
        sha256: &str,
        loaded: Result<Option<RestoredVersion>, VersionRestoreError>,
        wall_ms: u64,
    ) {
        if self.missing_module_hash() != Some(sha256) {
            return;
        }

        if let Some(message) = self.restore.apply_result(loaded) {
            self.record_problem(path, &message, wall_ms);
        }
        if let Some(restored) = self.restore.restored.take() {
            self.modules.push(restored.module);
        }
    }

    fn record_problem(&mut self, path: &Path, reason: &str, wall_ms: u64) {
        let hash = self
            .target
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
            self.problem = Some(HandlerFileProblem::without_hash(message, wall_ms));
        }
    }

    /// Retries at once if the promoted version was not found.
    pub(crate) fn retry_failed(&mut self) {
        self.restore.retry_failed();
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        match self.missing_module_hash() {
            Some(_) => self.restore.next_check(now),
            None => None,
        }
    }
}

/// Parses the manifest of a promoted version, under the file name that it had as a candidate. `path`
/// is the stable module file.
fn parse_promoted_manifest(
    path: &Path,
    promoted: &HandlerVersionMetadata,
) -> Result<Option<Arc<ParsedManifest>>, String> {
    let Some(text) = &promoted.manifest else {
        return Ok(None);
    };

    let mut stem = file_check::stem_of(path);
    if promoted.has_own_manifest {
        stem = candidate_stem(&stem);
    }

    let parsed = manifest_file::parse(&format!("{stem}.toml"), text.clone())
        .map_err(|problems| one_line(&problems.to_string()))?;
    Ok(Some(Arc::new(parsed)))
}
