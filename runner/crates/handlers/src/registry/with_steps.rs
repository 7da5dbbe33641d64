//! Finds the version on which open runs continue after their kind has lost its steps.

use std::sync::Arc;

use hourhand_core::clock::wall_ms;
use hourhand_core::names::Name;

use super::Registry;
use crate::Handler;
use crate::directory::pairing::FileState;
use crate::files::loader::restore;
use crate::publish::agree;
use crate::versions::restore::{RestoreOrder, Which};

impl Registry {
    /// The last version with steps of this handler's kind: one that has served in this process, or else a kept one. Blocking.
    pub fn with_steps(&self, serving: &Handler) -> Option<Arc<Handler>> {
        let (shared, kind) = (&self.0.shared, &serving.kind);
        let known = || shared.published.lock().with_steps.get(kind).cloned();
        let (path, mut version) = known().or_else(|| {
            // Other runs wait here until the module is loaded.
            let mut searched = shared.searched.lock();
            if shared.release.is_none() && searched.insert(kind.clone()) {
                self.restore_with_steps(kind, serving);
            }
            known()
        })?;
        // Secrets and databases may have changed.
        agree(&path, &mut version, &shared.sandbox, &self.operator()).ok()?;
        version
            .handlers
            .iter()
            .find(|(it, _)| it.kind == *kind)
            .map(|(it, _)| Arc::new(it.clone()))
    }

    fn restore_with_steps(&self, kind: &Name, serving: &Handler) -> Option<()> {
        let (path, stem, which) = (
            serving.file.clone(),
            serving.name.clone(),
            Which::WithSteps(kind.clone()),
        );
        let order = RestoreOrder {
            path,
            stem,
            which,
            compiled_only: false,
            loaded: Vec::new(),
        };
        let version = restore(&self.0.shared, &order)
            .ok()??
            .version(&FileState::Pending, wall_ms())?;
        self.0
            .shared
            .published
            .lock()
            .with_steps
            .insert(kind.clone(), (order.path, version));
        self.0.shared.publish();
        Some(())
    }
}
