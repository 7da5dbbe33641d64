//! `handler`: creates, builds, runs, tests and checks handlers, and pins versions.

use std::path::PathBuf;

use clap::Subcommand;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_core::names::Name;

mod build;
mod canary;
mod check;
mod checker;
mod fleet;
mod from_store;
mod list;
mod module_versions;
pub(crate) mod new;
mod pin;
mod run;
mod snapshot;
mod test;
pub(crate) mod upgrade;
mod versions;

use build::BuildHandlersArgs;
use canary::CanaryArgs;
use new::NewHandlerArgs;
use run::RunHandlerArgs;
use snapshot::WasmSnapshotArgs;
use test::TestHandlerArgs;
use upgrade::UpgradeSdkArgs;

use crate::workspace_root;

/// Commands of `handler`.
#[derive(Debug, Subcommand)]
pub enum HandlerCommand {
    /// Create a project for a new handler, with tests
    ///
    /// The exit code is 4 if the directory is not empty.
    New(NewHandlerArgs),
    /// Build handlers, and put them into the handlers directory with their manifests
    ///
    /// The command checks each module first. If a build or a check fails, it changes nothing.
    Build(BuildHandlersArgs),
    /// Run one job without a store, and show its outcome
    Run(Box<RunHandlerArgs>),
    /// Run the test cases of a handler
    Test(TestHandlerArgs),
    /// Load a handlers directory and list its handlers
    List,
    /// List the versions of a handler that a rollback can go to
    Versions {
        /// Kind that the handler serves
        kind: Name,
    },
    /// Go back to the previous version of a handler, until `unpin`
    Rollback {
        /// Kind that the handler serves
        kind: Name,
        /// Version to pin: at least 12 digits of its hash [default: the previous one]
        #[arg(long, value_name = "HASH")]
        to: Option<String>,
    },
    /// Pin a version of a handler, until `unpin`: new files in the directory do not replace it
    Pin {
        /// Kind that the handler serves
        kind: Name,
        /// Version to pin: at least 12 digits of its hash [default: the one in the directory]
        hash: Option<String>,
    },
    /// End a pin or a rollback: the version in the directory serves
    Unpin {
        /// Kind that the handler serves
        kind: Name,
    },
    /// Let a new version of a handler run a share of its jobs, or show its results
    Canary(CanaryArgs),
    /// Check whether a module would load, and show what it needs
    Check {
        /// File of the module, or directory of a project, which is built first
        #[arg(default_value = ".")]
        file: PathBuf,
    },
    /// Replace a Rust project's copy of the SDK with that of this version of Hourhand
    ///
    /// The exit code is 4 if the copy is newer, or has local edits.
    Upgrade(UpgradeSdkArgs),
    /// Make a module from an engine and the program on stdin, for builds of TypeScript and Python
    Snapshot(WasmSnapshotArgs),
}

/// Runs `handler`.
pub async fn run(
    context: &mut CommandContext,
    command: &HandlerCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        HandlerCommand::Run(_) | HandlerCommand::Test(_) | HandlerCommand::Check { .. } => {
            workspace_root::read_settings(context)?;
        }
        HandlerCommand::List
        | HandlerCommand::Versions { .. }
        | HandlerCommand::Rollback { .. }
        | HandlerCommand::Pin { .. }
        | HandlerCommand::Unpin { .. } => {
            workspace_root::enter(context, &[])?;
        }
        _ => {}
    }

    // Runners that take their handlers from the store need other versions of some commands.
    if let Some(code) = from_store::run_on_releases(context, command).await? {
        return Ok(code);
    }

    match command {
        HandlerCommand::Build(args) => build::run(context, args),
        HandlerCommand::Upgrade(args) => upgrade::run(context, args),
        HandlerCommand::New(args) => new::run(context, args),
        HandlerCommand::Run(args) => run::run(context, args).await,
        HandlerCommand::Test(args) => test::run(context, args).await,
        HandlerCommand::List => list::run(context).await,
        HandlerCommand::Versions { kind } => versions::run(context, kind).await,
        HandlerCommand::Rollback { kind, to } => pin::rollback(context, kind, to.as_deref()).await,
        HandlerCommand::Pin { kind, hash } => pin::pin(context, kind, hash.as_deref()).await,
        HandlerCommand::Unpin { kind } => pin::unpin(context, kind).await,
        HandlerCommand::Canary(args) => canary::run(context, args).await,
        HandlerCommand::Check { file } => check::run(context, file),
        HandlerCommand::Snapshot(args) => snapshot::run(context, args),
    }
}
