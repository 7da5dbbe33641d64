//! The doctor's own runner for the smoke job. It is set up as in `run`, but its only handler is a no-op module.
//! It claims no jobs of other kinds or queues.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::RunSettings;
use hourhand_core::names::Name;
use hourhand_handlers::manifest::OperatorSettings;
use tempfile::TempDir;

use crate::context::Context;
use crate::no_op::NO_OP;
use crate::own_runner::OwnRunner;

/// How long jobs may take to end once the runner stops.
const GRACE: Duration = Duration::from_secs(1);

/// The runner, and the temporary directory with its handler and its session lock.
pub(super) struct SmokeRunner {
    runner: OwnRunner,
    _folder: TempDir,
}

impl SmokeRunner {
    /// Starts a runner whose only handler is the no-op module, as `kind`.
    pub(super) fn start(context: &Context, kind: &Name) -> Result<Self, ActionError> {
        let failed = |error: std::io::Error| {
            ActionError::failed(format!("cannot make a runner for the smoke job: {error}"))
        };
        let dir = tempfile::Builder::new()
            .prefix("hourhand-smoke-")
            .tempdir()
            .map_err(failed)?;

        let settings = settings(context, kind, dir.path())?;
        fs::create_dir(&settings.handlers).map_err(failed)?;
        fs::write(settings.handlers.join(format!("{kind}.wasm")), NO_OP).map_err(failed)?;

        let runner = OwnRunner::start("the smoke job", settings, Some(kind), None)?;
        Ok(Self {
            runner,
            _folder: dir,
        })
    }

    /// Waits until the runner serves its kind.
    pub(super) async fn ready(&mut self) -> Result<(), ActionError> {
        self.runner.ready().await.map(drop)
    }

    /// Stops the runner as SIGTERM would, and waits until it has ended.
    pub(super) async fn end(self) -> Result<(), ActionError> {
        self.runner.end().await
    }
}

/// The settings of `run`, restricted so that the runner touches only its own job.
fn settings(context: &Context, kind: &Name, dir: &Path) -> Result<RunSettings, ActionError> {
    let mut settings = RunSettings::resolve(&context.layers, &context.machine, false)?;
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
    settings.spool.drained = false;
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ffi::OsString;

    use hourhand_config::Layers;
    use hourhand_config::machine::Machine;

    use super::*;
    use crate::print::output::Out;

    #[test]
    fn the_operators_spool_is_not_drained() {
        let variables = [
            ("HOURHAND_SPOOL", "on"),
            ("HOURHAND_SPOOL_DIR", "/srv/spool"),
        ];
        let variables = variables.map(|(key, value)| (OsString::from(key), OsString::from(value)));
        let layers = Layers::new(BTreeMap::new(), variables).expect("valid");
        let context = Context {
            layers,
            out: Out::stdout(false),
            machine: Machine::read(),
        };
        let run = RunSettings::resolve(&context.layers, &context.machine, false).expect("valid");
        assert!(run.spool.drained, "`run` drains it");
        let own = settings(
            &context,
            &Name::new("k").expect("a name"),
            Path::new("/own"),
        )
        .expect("valid");
        assert!(!own.spool.drained);
        assert!(own.state_dir.starts_with("/own") && own.handlers.starts_with("/own"));
    }
}
