//! Chooses the version that a rollback goes to, and the versions that it abandons.

use hourhand_admin::operate::exit::ActionError;
use hourhand_handlers::versions::pins::ModuleBytesAndManifest;
use hourhand_handlers::versions::version::HandlerVersionHashes;

use super::ModuleVersions;

impl ModuleVersions<'_> {
    /// The version that served before the current one, or before a stable version that has never served.
    pub(crate) fn rollback_target(&self) -> Option<&HandlerVersionHashes> {
        let served = match (self.pinned_version(), &self.surveyed().pin) {
            (Some(pinned), _) => self.history.rollback_target(pinned),
            // The pinned version cannot serve, so the last one keeps serving.
            (None, Some(_)) => self
                .history
                .rollback_target(&self.history.newest()?.version),
            (None, None) => {
                let stable = self.promoted_version().or(self.directory_version());
                self.history.rollback_target_for_directory(stable)
            }
        };
        served.map(|served| &served.version)
    }

    /// The versions that a rollback to `target` marks as rolled back.
    pub(crate) fn abandoned_by_rollback_to(
        &self,
        target: &HandlerVersionHashes,
    ) -> Vec<HandlerVersionHashes> {
        let promoted = self.promoted_version();
        let is_target_in_history = self
            .history
            .served()
            .iter()
            .any(|served| served.version == *target && !served.rolled_back);
        // The file behind a promotion may be older than the target, and a later rollback may need it.
        let does_history_decide =
            |file| promoted.is_some() && is_target_in_history && self.has_served(file);

        let mut about_to_serve = Vec::new();
        // Behind a pin, the directory may have a fix already.
        if self.surveyed().pin.is_none() {
            let file = self.directory_version();
            about_to_serve.extend(promoted);
            about_to_serve.extend(file.filter(|&file| !does_history_decide(file)));
        }
        self.history.versions_to_roll_back(target, &about_to_serve)
    }

    /// The version before `target`, if it has the same module, and `target` has the manifest that serves now. After a slow
    /// copy, `target` is then a mixture of two deploys.
    pub(crate) fn with_earlier_manifest(
        &self,
        target: &HandlerVersionHashes,
    ) -> Option<&HandlerVersionHashes> {
        let earlier = &self.history.rollback_target(target)?.version;
        let keeps_manifest = self.serving_version()?.manifest == target.manifest;
        (keeps_manifest && earlier.sha256 == target.sha256).then_some(earlier)
    }

    /// Refuses to choose a version while a runner serves a promoted one that this machine has no trace of. The choice would be
    /// one version too early.
    pub(crate) async fn check_promoted_is_known(&self) -> Result<(), ActionError> {
        let known: Vec<String> = self
            .known_versions()
            .iter()
            .map(HandlerVersionHashes::full_name)
            .collect();
        let promoted = self.fleet.promoted_versions(self.kind).await;
        let Some((version, runner)) = promoted
            .iter()
            .find(|(version, _)| !known.contains(version))
        else {
            return Ok(());
        };

        Err(ActionError::conflict(format!(
            "nothing was changed: runner {runner} serves the promoted version {version}, which is neither in the directory nor \
             in this cache_dir. Use the runner's cache_dir, or name a version; {}",
            self.describe_known_versions()
        )))
    }

    pub(crate) fn read_rollback_target(&self) -> Result<ModuleBytesAndManifest, ActionError> {
        let Some(target) = self.rollback_target() else {
            let location = match self.survey.versions() {
                None => "no versions are kept, as cache_dir is off".to_owned(),
                Some(versions) => format!("kept in {}", versions.dir().display()),
            };
            let hint = if self.module_hashes().len() > 1 {
                ": --to HASH pins any of them"
            } else {
                ""
            };
            return Err(ActionError::not_found(format!(
                "no earlier version of {} has served from {}; {} ({location}){hint}",
                self.kind,
                self.file().display(),
                self.describe_known_versions()
            )));
        };

        self.read_version(target)?.ok_or_else(|| {
            let name = self.display_name(target);
            ActionError::not_found(format!(
                "version {name} served before, but is no longer kept; {}",
                self.describe_known_versions()
            ))
        })
    }
}
