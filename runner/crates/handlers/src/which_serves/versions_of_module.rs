//! Applies rollbacks and promotions to the versions of one name, and builds the input of [`decide`](super::decide).
//!
//! A runner passes the versions that it has loaded, and a command those that it has only read. No IO, no clock.

use hourhand_core::names::Name;

use super::{AvailableModuleVersions, ServingVersionSource, VersionAvailability};
use crate::canary::CanariesRecord;
use crate::versions::promotions::{ModulePromotionHistory, VersionsInDirectory};
use crate::versions::rolled_back::RolledBackVersions;
use crate::versions::version::{HandlerVersionHashes, HandlerVersionMetadata};

/// The facts of a version on which the choice depends.
pub(crate) trait ChoosableVersion {
    fn hashes(&self) -> HandlerVersionHashes;

    /// `None` if the version can't serve.
    fn usable_kinds(&self) -> Option<&[Name]>;

    /// `None` if the version can't serve.
    fn metadata(&self) -> Option<HandlerVersionMetadata>;

    fn is_rolled_back(&self, rolled_back: &RolledBackVersions) -> bool {
        // Most lists are empty, and `hashes` may have to hash the manifest.
        !rolled_back.is_empty() && rolled_back.contains(&self.hashes())
    }
}

/// The versions of one name. A pin, a promotion or a module file can exist even though its version is unavailable.
pub(crate) struct VersionsOfModule<'a, V> {
    pub(crate) stem: &'a str,
    pub(crate) has_pin: bool,
    pub(crate) pinned: Option<&'a V>,
    pub(crate) promotions: &'a ModulePromotionHistory,
    pub(crate) promoted: Option<&'a V>,
    pub(crate) has_module_file: bool,
    pub(crate) in_directory: Option<&'a V>,
    pub(crate) last_served: Option<&'a V>,
    pub(crate) rolled_back: &'a RolledBackVersions,
}

impl<'a, V: ChoosableVersion> VersionsOfModule<'a, V> {
    /// The version in the directory, unless it was rolled back.
    pub(crate) fn allowed_in_directory(&self) -> Option<&'a V> {
        self.in_directory
            .filter(|it| !it.is_rolled_back(self.rolled_back))
    }

    /// The version in the directory, if it was rolled back.
    pub(crate) fn rolled_back_in_directory(&self) -> Option<&'a V> {
        self.in_directory
            .filter(|it| it.is_rolled_back(self.rolled_back))
    }

    /// Whether the history's last version may serve again. After its module was removed, it only stands in for a
    /// rolled-back version.
    pub(crate) fn may_restore_last_served(&self, was_removed: bool) -> bool {
        !was_removed || self.rolled_back_in_directory().is_some()
    }

    /// The version that serves if the stable file can't. `None` under a pin or a promotion.
    pub(crate) fn fallback(&self) -> Option<&'a V> {
        if self.has_pin || self.has_promotion() {
            return None;
        }

        self.last_served
    }

    fn has_promotion(&self) -> bool {
        self.promotions.stable().is_some()
    }

    /// The promotions, updated from the directory and the store, and the versions whose promotion was withdrawn.
    pub(crate) fn synced_promotions(
        &self,
        candidate: Option<HandlerVersionMetadata>,
        canaries: Option<&CanariesRecord>,
    ) -> (ModulePromotionHistory, Vec<HandlerVersionHashes>) {
        let in_directory = VersionsInDirectory {
            stable: self.allowed_in_directory().and_then(V::metadata),
            rolled_back: self.rolled_back_in_directory().and_then(V::metadata),
            fallback: self.fallback().and_then(V::metadata),
            candidate,
        };

        let mut promotions = self.promotions.clone();
        let withdrawn = promotions.sync(&in_directory, canaries);
        if !self.has_pin {
            promotions.end_rolled_back(self.rolled_back);
        }

        (promotions, withdrawn)
    }

    /// The versions among which [`decide`](super::decide) chooses.
    pub(crate) fn available(&self) -> AvailableModuleVersions<'a> {
        let kinds = |version: Option<&'a V>| version.and_then(V::usable_kinds);
        let promoted = if self.has_module_file {
            VersionAvailability::new(self.has_promotion(), kinds(self.promoted))
        } else {
            VersionAvailability::Missing
        };

        AvailableModuleVersions {
            pinned: VersionAvailability::new(self.has_pin, kinds(self.pinned)),
            promoted,
            directory: VersionAvailability::new(
                self.has_module_file,
                kinds(self.allowed_in_directory()),
            ),
            last_served: VersionAvailability::usable_or_missing(kinds(self.last_served)),
            ..AvailableModuleVersions::empty(self.stem)
        }
    }

    /// The version that comes from this source.
    pub(crate) fn version_from(&self, source: ServingVersionSource) -> Option<&'a V> {
        match source {
            ServingVersionSource::Pin => self.pinned,
            ServingVersionSource::Promoted => self.promoted,
            ServingVersionSource::Directory | ServingVersionSource::Release => self.in_directory,
            ServingVersionSource::Last => self.last_served,
        }
    }
}
