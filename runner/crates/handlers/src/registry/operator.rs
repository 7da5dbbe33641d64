//! Replaces the operator's settings of the serving handlers, for example after a secret was rotated.

use std::sync::Arc;

use super::HandlerRegistry;
use crate::manifest::RuntimeOperatorSettings;
use crate::publish::build_handlers;

/// Why a serving handler cannot run under the operator's new settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OperatorConflictError(String);

hourhand_core::error_into_string!(OperatorConflictError);

impl HandlerRegistry {
    /// The operator's settings that handlers have now.
    pub fn operator(&self) -> Arc<RuntimeOperatorSettings> {
        self.0.shared.operator.load_full()
    }

    /// Why a handler that serves now could not serve with these settings.
    pub fn conflict_with_operator(&self, operator: &RuntimeOperatorSettings) -> Option<String> {
        let shared = &self.0.shared;
        shared
            .snapshot_builder
            .lock()
            .rebuild_serving(&|path, version| {
                build_handlers(path, version, &shared.sandbox, operator)
            })
            .err()
    }

    /// Gives all handlers these settings at once. Running jobs keep the old ones.
    ///
    /// # Errors
    /// A [conflict](Self::conflict_with_operator) with a serving handler. Nothing changes then.
    pub fn set_operator(
        &self,
        operator: RuntimeOperatorSettings,
    ) -> Result<(), OperatorConflictError> {
        let shared = &self.0.shared;
        let mut builder = shared.snapshot_builder.lock();
        builder.serving = builder
            .rebuild_serving(&|path, version| {
                build_handlers(path, version, &shared.sandbox, &operator)
            })
            .map_err(OperatorConflictError)?;
        for with_steps in builder.last_with_steps.values_mut() {
            with_steps.invalidate_handler();
        }

        shared.operator.store(Arc::new(operator));
        drop(builder);
        shared.publish();
        Ok(())
    }
}
