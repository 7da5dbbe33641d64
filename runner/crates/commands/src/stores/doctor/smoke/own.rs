//! The doctor's own runner for the smoke job. It is set up as in `run`, but its only handler is a no-op module.
//! It claims no jobs of other kinds or queues.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::RunnerSettings;
use hourhand_core::names::Name;
use hourhand_handlers::manifest::OperatorSettings;
use tempfile::TempDir;

use crate::context::CommandContext;
use crate::in_process_runner::InProcessRunner;
use crate::no_op::NO_OP_MODULE;

/// How long jobs may take to end once the runner stops.
const GRACE: Duration = Duration::from_secs(1);

/// The runner, and the temporary directory with its handler and its session lock.
pub(super) struct SmokeTestRunner {
    runner: InProcessRunner,
    _temp_dir: TempDir,
}

impl SmokeTestRunner {
    /// Starts a runner whose only handler is the no-op module, as `kind`.
    pub(super) fn start(context: &CommandContext, kind: &Name) -> Result<Self, ActionError> {
        let failed = |error: std::io::Error| {
            ActionError::failed(format!("cannot make a runner for the smoke job: {error}"))
        };
        let dir = tempfile::Builder::new()
            .prefix("hourhand-smoke-")
            .tempdir()
            .map_err(failed)?;

        let settings = restricted_settings(context, kind, dir.path())?;
        fs::create_dir(&settings.handlers).map_err(failed)?;
        fs::write(settings.handlers.join(format!("{kind}.wasm")), NO_OP_MODULE).map_err(failed)?;

        let runner = InProcessRunner::start("the smoke job", settings, Some(kind), None)?;
        Ok(Self {
            runner,
            _temp_dir: dir,
        })
    }

    /// Waits until the runner serves its kind.
    pub(super) async fn wait_until_ready(&mut self) -> Result<(), ActionError> {
        self.runner.wait_until_ready().await.map(drop)
    }

    /// Stops the runner as SIGTERM would, and waits until it has ended.
    pub(super) async fn shut_down(self) -> Result<(), ActionError> {
        self.runner.shut_down().await
    }
}

/// The settings of `run`, restricted so that the runner touches only its own job.
fn restricted_settings(
    context: &CommandContext,
    kind: &Name,
    dir: &Path,
) -> Result<RunnerSettings, ActionError> {
    let mut settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
    settings.name = format!("{} (doctor)", context.machine.runner_name());
    settings.use_directory(dir.join("handlers"));
    settings.state_dir = dir.join("state");
    settings.cache_dir = None;

    settings.kinds = Some(BTreeSet::from([kind.clone()]));
    settings.queues = Some(BTreeSet::from([kind.clone()]));
    settings.concurrency = 1;
    settings.grace = GRACE;
    settings.operator = OperatorSettings::default();
    // Only `spool drain` and runners that are configured for it may drain the operator's spool.
    settings.spool.should_drain = false;
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use hourhand_config::SettingLayers;
    use hourhand_config::machine::MachineInfo;

    use super::*;
    use crate::print::output::StdoutPrinter;

    #[test]
    fn the_operators_spool_is_not_drained() {
        let variables = [
            ("HOURHAND_SPOOL", "on"),
            ("HOURHAND_SPOOL_DIR", "/srv/spool"),
        ];
        let variables = variables.map(|(key, value)| (OsString::from(key), OsString::from(value)));
        let layers = SettingLayers::new(BTreeMap::new(), variables).expect("valid");
        let context = CommandContext {
            layers,
            out: StdoutPrinter::stdout(false),
            machine: MachineInfo::read(),
        };
        let run = RunnerSettings::resolve(&context.layers, &context.machine).expect("valid");
        assert!(run.spool.should_drain, "`run` drains it");
        let own = restricted_settings(
            &context,
            &Name::new("k").expect("a name"),
            Path::new("/own"),
        )
        .expect("valid");
        assert!(!own.spool.should_drain);
        assert!(own.state_dir.starts_with("/own") && own.handlers.starts_with("/own"));
    }
}
