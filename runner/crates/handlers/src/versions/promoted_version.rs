//! Tracks the loading of a promoted version. It does no IO and reads no clock.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::Module;

use super::candidate::candidate_stem;
use super::promotions::{Outline, Promotions};
use super::restore::{Restore, RestoreError, Restored, Which};
use super::version::LoadedVersion;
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
    pub(crate) problem: Option<(String, u64)>,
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
        agree: impl FnOnce(&mut LoadedVersion) -> Result<(), String>,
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
            (self.restore, self.usable, self.problem) = Default::default();
        }
        let Some(wanted) = self.wanted.as_ref().filter(|_| self.usable.is_none()) else {
            return;
        };
        let Some(module) = module_of(wanted) else {
            return;
        };
        let stem = file_check::stem_of(path);
        let shown = format!(
            "{}.toml",
            if wanted.has_own_manifest {
                candidate_stem(&stem)
            } else {
                stem
            }
        );
        let manifest = wanted
            .manifest
            .clone()
            .map(|text| manifest_file::parsed(&shown, text).map(Arc::new));
        let version = manifest
            .transpose()
            .map_err(|problems| one_line(&problems.to_string()));
        let version = version.and_then(|manifest| {
            let mut version = LoadedVersion::new(Arc::clone(module), manifest, wall_ms);
            agree(&mut version).map(|()| version)
        });
        match version {
            Ok(version) => (self.usable, self.problem) = (Some(version), None),
            Err(message) => self.report(path, &message, wall_ms),
        }
    }

    /// The hash of the module that has to be read from the kept versions, if any.
    fn missing(&self) -> Option<&str> {
        let wanted = self.wanted.as_ref()?.sha256.as_str();
        self.modules
            .iter()
            .all(|module| module.sha256() != wanted)
            .then_some(wanted)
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
        self.modules
            .extend(self.restore.found.take().map(|restored| restored.module));
    }

    fn report(&mut self, path: &Path, why: &str, wall_ms: u64) {
        let hash = self
            .wanted
            .as_ref()
            .and_then(|wanted| wanted.sha256.get(..12))
            .unwrap_or_default();
        let message = format!("the promoted version {hash} cannot serve: {why}");
        if self
            .problem
            .as_ref()
            .is_none_or(|(before, _)| *before != message)
        {
            tracing::error!(file = %path.display(), error = message, "handler does not serve");
            self.problem = Some((message, wall_ms));
        }
    }

    /// Retries at once if the promoted version was not found.
    pub(crate) fn try_again(&mut self) {
        self.restore.try_again();
    }

    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        self.restore
            .next_check(now)
            .filter(|_| self.missing().is_some())
    }
}
