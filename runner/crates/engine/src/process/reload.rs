//! Handles SIGHUP: retries handlers that failed to load and rereads the settings file, while jobs keep running.

use std::sync::Arc;

use hourhand_client::Spool;
use hourhand_config::machine::MachineInfo;
use hourhand_config::{
    LogFormat, LogSettings, RunnerSettings, SettingLayers, SpoolSettings, ValidationErrors,
};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use super::rotation::CredentialRotator;
use crate::shared::served::ServedHandlers;

/// The sources of a runner's settings, kept for rereading.
pub struct SettingsRereader {
    layers: SettingLayers,
    machine: MachineInfo,
}

impl SettingsRereader {
    /// Keeps the flags and variables of `layers`, and rereads its file.
    pub fn new(layers: &SettingLayers, machine: &MachineInfo) -> Self {
        Self {
            layers: layers.clone(),
            machine: machine.clone(),
        }
    }

    /// The current settings, and the keys of those that have changed since startup.
    ///
    /// # Errors
    /// All problems in the settings.
    fn read(&self) -> Result<(RunnerSettings, Vec<&'static str>), ValidationErrors> {
        let layers = self.layers.reread()?;
        let log = LogSettings::resolve(&layers, "", LogFormat::Text);
        let run = RunnerSettings::resolve(&layers, &self.machine);

        match (run, log) {
            (Ok(settings), Ok(_)) => Ok((settings, self.layers.changed_keys(&layers))),
            _ => Err(hourhand_config::all_problems(&layers, &self.machine)),
        }
    }
}

/// The spool that a runner drains, if it drains one.
pub(crate) fn spool_to_drain(settings: &SpoolSettings) -> Option<Spool> {
    settings
        .should_drain
        .then(|| hourhand_config::setup::build_spool(settings))
}

/// The parts of a runner that change while it runs.
pub(crate) struct SighupReloader {
    pub(crate) served: Arc<ServedHandlers>,
    pub(crate) reread_settings: Option<SettingsRereader>,
    pub(crate) rotator: CredentialRotator,
    pub(crate) spool: SpoolSettings,
    pub(crate) spool_sender: watch::Sender<Option<Spool>>,
    pub(crate) status: RunnerStatus,
}

impl SighupReloader {
    /// Reloads at each SIGHUP, and polls for new secrets in between.
    pub(crate) async fn run(mut self, mut sighup: Option<Signal>, monitored: LoopProgressReporter) {
        loop {
            // It waits for files and servers, and a restart would help neither.
            let _idle = monitored.idle();
            tokio::select! {
                Some(()) = async { sighup.as_mut()?.recv().await } => self.on_sighup(),
                () = tokio::time::sleep(self.rotator.poll_interval()) => {}
            }
            self.rotator.poll_sources().await;
        }
    }

    fn on_sighup(&mut self) {
        tracing::info!("SIGHUP received: reloading handlers and settings");
        self.served.retry_handlers();

        let problems = self.reload_settings().err();
        if let Some(problems) = &problems {
            tracing::error!(problems, "the settings are invalid: nothing was changed");
        }
        RunnerProblemKind::Settings.set("SIGHUP", problems);
    }

    /// Applies the settings that can change without a restart. Invalid settings change nothing.
    fn reload_settings(&mut self) -> Result<(), String> {
        let Some(reread_settings) = &self.reread_settings else {
            return Ok(());
        };
        let (settings, mut changed) = reread_settings
            .read()
            .map_err(|problems| problems.0.join("; "))?;
        let is_same_store = self.rotator.update_sources(&settings)?;

        let is_applied = |key: &str| key.starts_with("spool") || (key == "store" && is_same_store);
        changed.retain(|key| !is_applied(key));
        let need_restart = (!changed.is_empty()).then(|| changed.join(", "));
        if let Some(settings) = &need_restart {
            tracing::warn!(settings, "changed settings take effect after a restart");
        }
        RunnerProblemKind::Restart.set("changed", need_restart);

        let spool = settings.spool;
        if spool != self.spool {
            tracing::info!(
                drained = spool.should_drain, dir = %spool.dir.display(),
                "spool settings reloaded"
            );
            self.spool_sender.send_replace(spool_to_drain(&spool));
            self.status.spool.send_replace(Some(spool.clone()));
            self.spool = spool;
        }
        Ok(())
    }
}
