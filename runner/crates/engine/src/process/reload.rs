//! Handles SIGHUP: retries handlers that failed to load and rereads the settings file, while jobs keep running.

use std::sync::Arc;

use hourhand_admin::config::machine::Machine;
use hourhand_admin::config::{self, Layers, LogFormat, LogSettings, Problems, RunSettings, SpoolSettings};
use hourhand_admin::observe::status::RunnerStatus;
use hourhand_client::Spool;
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use crate::shared::served::Served;

/// The sources of a runner's settings, kept for rereading.
pub struct Reread {
    layers: Layers,
    machine: Machine,
}

impl Reread {
    /// Keeps the flags and variables of `layers`, and rereads its file.
    pub fn new(layers: &Layers, machine: &Machine) -> Self {
        Self { layers: layers.clone(), machine: machine.clone() }
    }

    /// The current spool settings, and the keys of other settings that have changed since startup.
    ///
    /// # Errors
    /// All problems in the settings.
    fn read(&self) -> Result<(SpoolSettings, Vec<&'static str>), Problems> {
        let now = self.layers.reread()?;
        let log = LogSettings::resolve(&now, "", LogFormat::Text);
        let (Ok(settings), Ok(_)) = (RunSettings::resolve(&now, &self.machine, false), log) else {
            return Err(config::all_problems(&now, &self.machine));
        };
        let others = self.layers.differences(&now).into_iter().filter(|key| !key.starts_with("spool"));
        Ok((settings.spool, others.collect()))
    }
}

/// The spool that a runner drains, if it drains one.
pub(crate) fn drained(settings: &SpoolSettings) -> Option<Spool> {
    settings.drained.then(|| hourhand_admin::setup::spool(settings))
}

/// Reloads at each SIGHUP. Wrong settings change nothing.
pub(crate) async fn reload_at(
    mut hang_up: Signal,
    monitored: MonitoredLoop,
    served: Arc<Served>,
    reread: Option<Reread>,
    mut spool: SpoolSettings,
    drains: watch::Sender<Option<Spool>>,
    status: RunnerStatus,
) {
    loop {
        let idle = monitored.idle();
        if hang_up.recv().await.is_none() {
            // There will be no more signals; the runner goes on.
            std::future::pending::<()>().await;
        }
        drop(idle);
        if let Some(reloads) = &served.reloads {
            tracing::info!("SIGHUP received: reading the releases");
            reloads.notify_one();
        } else {
            tracing::info!("SIGHUP received: scanning the handlers directory");
            served.registry.reload();
        }
        match reread.as_ref().map(Reread::read) {
            None => {}
            Some(Err(problems)) => {
                let problems = problems.0.join("; ");
                tracing::error!(problems, "the settings are invalid: nothing was changed");
            }
            Some(Ok((now, others))) => {
                if !others.is_empty() {
                    tracing::warn!(
                        settings = others.join(", "),
                        "changed settings take effect after a restart"
                    );
                }
                if now != spool {
                    tracing::info!(drained = now.drained, dir = %now.dir.display(), "spool settings reloaded");
                    drains.send_replace(drained(&now));
                    status.spool.send_replace(Some(now.clone()));
                    spool = now;
                }
            }
        }
    }
}
