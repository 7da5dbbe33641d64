//! Handles SIGHUP: retries handlers that failed to load and rereads the settings file, while jobs keep running.

use std::sync::Arc;

use hourhand_client::Spool;
use hourhand_config::machine::Machine;
use hourhand_config::{Layers, LogFormat, LogSettings, Problems, RunSettings, SpoolSettings};
use hourhand_core::troubles::Trouble;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use super::rotation::Rotation;
use crate::shared::served::Served;

/// The sources of a runner's settings, kept for rereading.
pub struct Reread {
    layers: Layers,
    machine: Machine,
}

impl Reread {
    /// Keeps the flags and variables of `layers`, and rereads its file.
    pub fn new(layers: &Layers, machine: &Machine) -> Self {
        Self {
            layers: layers.clone(),
            machine: machine.clone(),
        }
    }

    /// The current settings, and the keys of those that have changed since startup.
    ///
    /// # Errors
    /// All problems in the settings.
    fn read(&self) -> Result<(RunSettings, Vec<&'static str>), Problems> {
        let layers = self.layers.reread()?;
        let log = LogSettings::resolve(&layers, "", LogFormat::Text);
        let run = RunSettings::resolve(&layers, &self.machine, false);

        match (run, log) {
            (Ok(settings), Ok(_)) => Ok((settings, self.layers.differences(&layers))),
            _ => Err(hourhand_config::all_problems(&layers, &self.machine)),
        }
    }
}

/// The spool that a runner drains, if it drains one.
pub(crate) fn drained(settings: &SpoolSettings) -> Option<Spool> {
    settings
        .drained
        .then(|| hourhand_config::setup::spool(settings))
}

/// The parts of a runner that change while it runs.
pub(crate) struct Reloader {
    pub(crate) served: Arc<Served>,
    pub(crate) reread: Option<Reread>,
    pub(crate) rotation: Rotation,
    pub(crate) spool: SpoolSettings,
    pub(crate) drains: watch::Sender<Option<Spool>>,
    pub(crate) status: RunnerStatus,
}

impl Reloader {
    /// Reloads at each SIGHUP, and polls for new secrets in between.
    pub(crate) async fn run(mut self, mut sighup: Option<Signal>, monitored: MonitoredLoop) {
        loop {
            // It waits for files and servers, and a restart would help neither.
            let _idle = monitored.idle();
            tokio::select! {
                Some(()) = async { sighup.as_mut()?.recv().await } => self.on_sighup(),
                () = tokio::time::sleep(self.rotation.pause()) => {}
            }
            self.rotation.look().await;
        }
    }

    fn on_sighup(&mut self) {
        tracing::info!("SIGHUP received: reloading handlers and settings");
        self.served.retry_handlers();

        let problems = self.reload().err();
        if let Some(problems) = &problems {
            tracing::error!(problems, "the settings are invalid: nothing was changed");
        }
        Trouble::Settings.set("SIGHUP", problems);
    }

    /// Applies the settings that can change without a restart. Invalid settings change nothing.
    fn reload(&mut self) -> Result<(), String> {
        let Some(reread) = &self.reread else {
            return Ok(());
        };
        let (settings, mut changed) = reread.read().map_err(|problems| problems.0.join("; "))?;
        let is_same_store = self.rotation.follow(&settings)?;

        let is_applied = |key: &str| key.starts_with("spool") || (key == "store" && is_same_store);
        changed.retain(|key| !is_applied(key));
        let need_restart = (!changed.is_empty()).then(|| changed.join(", "));
        if let Some(settings) = &need_restart {
            tracing::warn!(settings, "changed settings take effect after a restart");
        }
        Trouble::Restart.set("changed", need_restart);

        let spool = settings.spool;
        if spool != self.spool {
            tracing::info!(
                drained = spool.drained, dir = %spool.dir.display(),
                "spool settings reloaded"
            );
            self.drains.send_replace(drained(&spool));
            self.status.spool.send_replace(Some(spool.clone()));
            self.spool = spool;
        }
        Ok(())
    }
}
