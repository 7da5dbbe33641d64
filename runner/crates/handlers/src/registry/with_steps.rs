//! Finds the version on which open runs continue after their kind has lost its steps.

use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;

use super::HandlerRegistry;
use crate::Handler;
use crate::directory::pairing::FileLoadState;
use crate::files::loader::restore;
use crate::publish::LastVersionWithSteps;
use crate::versions::restore::{VersionRestoreRequest, VersionToRestore};

impl HandlerRegistry {
    /// Searches the kept versions of a kind for one with steps, at most once. The snapshot has it when this returns. Blocking.
    pub fn load_last_with_steps(&self, kind: &Name) {
        let shared = &self.0.shared;
        let Some(stable) = self.snapshot().handler(kind).cloned() else {
            return;
        };

        // Other runs wait here until the module is loaded.
        let mut searched = shared.searched_for_steps.lock();
        if shared.release.is_some() || !searched.insert(kind.clone()) {
            return;
        }

        if let Some(found) = self.restore_version_with_steps(kind, &stable) {
            let mut builder = shared.snapshot_builder.lock();
            builder.last_with_steps.entry(kind.clone()).or_insert(found);
            drop(builder);
            shared.publish();
        }
    }

    fn restore_version_with_steps(
        &self,
        kind: &Name,
        stable: &Handler,
    ) -> Option<LastVersionWithSteps> {
        let request = VersionRestoreRequest {
            path: stable.file.clone(),
            stem: stable.name.clone(),
            target: VersionToRestore::WithSteps(kind.clone()),
            compiled_only: false,
            loaded: Vec::new(),
        };

        let restored = restore(&self.0.shared, &request).ok()??;
        let version = restored.to_loaded_version(&FileLoadState::Pending, wall_ms())?;
        Some(LastVersionWithSteps::new(request.path, version))
    }
}
