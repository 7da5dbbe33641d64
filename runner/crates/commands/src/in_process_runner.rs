//! A runner that a command starts for itself in this process, with the command's settings.

use std::sync::Arc;

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::RunnerSettings;
use hourhand_core::names::Name;
use hourhand_engine::{AttemptObserver, Runner, RunnerHandle};
use hourhand_handlers::{HandlerFileStatus, HandlerRegistry};

use super::runners::run::runner_exit_code;

/// A runner in this process. Dropping it stops the runner, and waits until it has ended.
pub struct InProcessRunner {
    /// Its purpose, for error messages.
    purpose: &'static str,
    kind: Option<Name>,
    runner: RunnerHandle,
}

impl InProcessRunner {
    /// Starts the runner. If `kind` is given, the runner is ready only once it serves that kind.
    ///
    /// # Errors
    /// When its thread cannot start.
    pub fn start(
        purpose: &'static str,
        settings: RunnerSettings,
        kind: Option<&Name>,
        observer: Option<Arc<dyn AttemptObserver>>,
    ) -> Result<Self, ActionError> {
        let runner = Runner::new(settings)
            .with_observer(observer)
            .without_warnings()
            .start();
        let runner = runner.map_err(|error| {
            ActionError::failed(format!("cannot make a runner for {purpose}: {error:#}"))
        })?;
        Ok(Self {
            purpose,
            kind: kind.cloned(),
            runner,
        })
    }

    /// Waits until the runner is ready and serves its kind. Returns its handler registry.
    ///
    /// # Errors
    /// When the runner ends first, or its handler does not load.
    pub async fn wait_until_ready(&mut self) -> Result<HandlerRegistry, ActionError> {
        let purpose = self.purpose;
        let Some(services) = self.runner.ready().await else {
            // Shutting the runner down returns the reason why it ended.
            return Err(ActionError::failed(format!(
                "the runner for {purpose} ended before it served"
            )));
        };

        if let Some(kind) = &self.kind {
            let served = wait_until_served(&services.registry, kind).await;
            served.map_err(|problem| {
                ActionError::failed(format!("the handler of {purpose} does not load: {problem}"))
            })?;
        }
        Ok(services.registry)
    }

    /// Stops the runner as SIGTERM would, and waits until it has ended.
    ///
    /// # Errors
    /// When the runner failed.
    pub async fn shut_down(self) -> Result<(), ActionError> {
        let Self {
            purpose,
            mut runner,
            ..
        } = self;
        runner.stop();

        let end = tokio::task::spawn_blocking(move || runner.wait())
            .await
            .map_err(|error| ActionError::failed(format!("the runner for {purpose}: {error}")))?;
        runner_exit_code(end)?;
        Ok(())
    }
}

/// Waits until the module is loaded.
async fn wait_until_served(registry: &HandlerRegistry, kind: &Name) -> Result<(), String> {
    registry.wait_for_startup().await;
    let snapshot = registry.snapshot();
    let file = snapshot
        .files
        .iter()
        .find(|file| file.kind == kind.as_str());

    match file.map(|file| (file.status, &file.error)) {
        Some((HandlerFileStatus::Active, _)) => Ok(()),
        Some((_, Some(error))) => Err(error.clone()),
        _ => Err("it was not found".to_owned()),
    }
}
