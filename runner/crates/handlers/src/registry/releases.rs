//! A registry of releases has no directory and no threads: its owner passes it each release.

use std::sync::{Arc, mpsc};

use hourhand_core::names::Name;
use hourhand_sandbox::Sandbox;
use parking_lot::Mutex;

use super::{HandlerRegistry, HandlerRegistryConfig, HandlerRegistryState, RegistryThreadsGuard};
use crate::release::load::{CompiledRelease, ReleaseContents, prepare};

impl HandlerRegistry {
    /// A registry that serves the releases passed to [`serve_release`](Self::serve_release). Its startup completes
    /// with the first one.
    pub fn for_releases(mut config: HandlerRegistryConfig, sandbox: Arc<Sandbox>) -> Self {
        config.operator = Arc::new(config.operator.for_releases());
        let shared = Arc::new(HandlerRegistryState {
            release: Some(Mutex::default()),
            ..HandlerRegistryState::new(config, sandbox)
        });
        Self(Arc::new(RegistryThreadsGuard {
            shared,
            wake_scanner: mpsc::sync_channel(1).0,
            version_tasks: mpsc::channel().0,
        }))
    }

    /// Loads a release without serving it. Only the problems of modules with a wanted kind count.
    /// Blocking.
    pub fn prepare_release(
        &self,
        contents: &ReleaseContents,
        is_wanted: &dyn Fn(&Name) -> bool,
    ) -> CompiledRelease {
        let shared = &self.0.shared;
        let snapshot = self.snapshot();
        let loaded: Vec<_> = snapshot
            .handlers_and_candidates()
            .map(|(_, handler)| Arc::clone(&handler.module))
            .collect();

        let prepared = prepare(
            contents,
            is_wanted,
            &loaded,
            &shared.sandbox,
            &self.operator(),
        );
        shared.sandbox.trim_cache();
        prepared
    }

    /// Puts a release into service: modules, candidates and schedules at once. Does nothing in a registry of a directory.
    pub fn serve_release(&self, prepared: &CompiledRelease) {
        let shared = &self.0.shared;
        let Some(release) = &shared.release else {
            return;
        };

        *release.lock() = Some(prepared.choice.clone());
        // Publishing under the channel's lock gives readers of the schedules the matching snapshot.
        shared.schedules.send_modify(|schedules| {
            *schedules = Arc::clone(&prepared.schedules);
            shared.publish();
        });
    }
}
