//! Finds valid files that have no effect, because of a rollback, a pin or a promotion. No IO, no clock.

use std::path::Path;

use hourhand_core::names::Name;

use super::entry::HandlerFilesTracker;
use crate::IgnoredFile;
use crate::versions::candidate::manifest_path_of;
use crate::versions::version::LoadedHandlerVersion;

impl HandlerFilesTracker {
    /// The valid file of this entry that has no effect, with the reason. `path` is the module file.
    pub(super) fn ignored_file(&self, path: &Path) -> Option<IgnoredFile> {
        let in_directory = self.pairing.usable()?;
        let promoted = self.promoted.usable.as_ref();

        let (file, reason) = match (&self.pinned, promoted) {
            (Some(_), _) => (
                path.to_owned(),
                self.overridden_by_pin_message(promoted.unwrap_or(in_directory))?,
            ),
            (None, Some(_)) => (
                manifest_path_of(path),
                self.unused_manifest_message(in_directory)?,
            ),
            (None, None) => (path.to_owned(), self.rolled_back_message(in_directory)?),
        };
        Some(IgnoredFile { file, reason })
    }

    /// Only a new version gets a message. The operator has set the pin to replace the earlier ones.
    fn overridden_by_pin_message(&self, version: &LoadedHandlerVersion) -> Option<String> {
        let pinned = self.pinned.as_ref()?.usable.as_ref()?.key();
        let key = version.key();
        if key == pinned || self.served_before_pin.contains(&key) || self.is_rolled_back(version) {
            return None;
        }

        Some(format!(
            "version {} is pinned: {} lets this one serve",
            pinned.full_name(),
            self.unpin_command(version)
        ))
    }

    fn unused_manifest_message(&self, in_directory: &LoadedHandlerVersion) -> Option<String> {
        let is_edited = self
            .promoted
            .promotions
            .ignores_manifest_edit(&in_directory.descriptor());
        if !is_edited || self.is_rolled_back(in_directory) {
            return None;
        }

        let stem = &self.stem;
        Some(format!(
            "the promoted version has a manifest of its own: copy its module into the directory as {stem}"
        ))
    }

    fn rolled_back_message(&self, in_directory: &LoadedHandlerVersion) -> Option<String> {
        self.is_rolled_back(in_directory).then(|| {
            format!(
                "version {} was rolled back: deploy a fixed one, or allow it with {}",
                in_directory.key().full_name(),
                self.unpin_command(in_directory)
            )
        })
    }

    fn unpin_command(&self, version: &LoadedHandlerVersion) -> String {
        let kind = version
            .kinds
            .first()
            .map_or(self.stem.as_str(), Name::as_str);
        format!("`hourhand handler unpin {kind}`")
    }
}
