//! The command line: reads the arguments, runs the command, prints its error and returns its exit code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::pin::{Pin, pin};
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser};
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::binary::compile_in_child_processes;
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::job::JobCommand;
use hourhand_commands::print::output::{print_clap_message, print_error};
use hourhand_commands::service::{self, AdoptedService, RootFileAccess};
use hourhand_config::{LogFormat, LogSettings};
use hourhand_sandbox as sandbox;
use hourhand_telemetry::logging;
use hourhand_tools::dev;
use hourhand_tools::handler::HandlerCommand;

use self::commands::{CliCommand, run_command};

mod allocator;
mod commands;
mod flags;
mod help;
mod secret;

pub use allocator::SwitchingAllocator;

/// Delayed and scheduled jobs, on time, each in a fresh WebAssembly sandbox.
#[derive(Debug, Parser)]
#[command(
    name = "hourhand",
    version,
    max_term_width = 100,
    arg_required_else_help = true
)]
#[command(
    after_help = "A setting comes from the first of these that has it: the flag, HOURHAND_<NAME>, hourhand.toml, the \
                        default.\nExit codes: 0 done, 1 failed, 2 wrong use, 3 not found, 4 conflict or \
                        ambiguous, 5 store unavailable."
)]
struct CliArgs {
    /// Flags of every command that are no settings.
    #[command(flatten)]
    common: GlobalArgs,
    /// The command.
    #[command(subcommand)]
    command: CliCommand,
    /// Settings that were given as flags, by key.
    #[arg(skip)]
    settings: BTreeMap<&'static str, String>,
}

/// Flags of every command that are no settings.
#[derive(Debug, Args)]
#[command(next_help_heading = "Flags of every command")]
struct GlobalArgs {
    /// Print the answer as JSON; `run` and `watch` have no answer and write their log as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Settings file [default: hourhand.toml in the working directory, if it exists]
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<String>,
    /// Use the settings and directories of the systemd service on this machine. Root also becomes the service's user
    #[arg(long, global = true)]
    service: bool,
}

/// Runs the command of this process.
pub fn main() -> std::process::ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    match args.get(1).and_then(|word| word.to_str()) {
        Some(sandbox::COMPILE_COMMAND) => return sandbox::run_compile_process(&args[2..]),
        Some(sandbox::COMPILE_ENGINES_COMMAND) => return sandbox::run_compile_engines(&args[2..]),
        _ => {}
    }
    compile_in_child_processes();

    let cli = match CliArgs::parse_args(&args) {
        Ok(cli) => cli,
        Err(error) => {
            // clap returns `--help` and `--version` as errors too.
            print_clap_message(&error, &args);
            return if error.use_stderr() {
                ExitCode::Usage.into()
            } else {
                ExitCode::Done.into()
            };
        }
    };
    secret::hide_from_process_list(&args);

    let starts_runner = matches!(
        cli.command,
        CliCommand::Run { .. } | CliCommand::Dev(_) | CliCommand::Bench(_)
    );
    if starts_runner {
        allocator::switch_to_mimalloc();
    }

    let result = run_with_logging(&cli);
    hourhand_sqlite::close_all_stores();

    match result {
        Ok(code) => code.into(),
        Err(error) => {
            print_error(&error);
            if cli.common.service && error.message.contains("Permission denied") {
                service::print_rights_note();
            }
            error.code.into()
        }
    }
}

/// Runs the command. The command's own error takes precedence over an error in writing its output.
fn run_with_logging(cli: &CliArgs) -> Result<ExitCode, ActionError> {
    let common = &cli.common;
    let service = adopt_service_if_asked(cli)?;
    let mut context = CommandContext::new(
        cli.settings.clone(),
        common.config.as_deref(),
        service,
        common.json,
    )?;

    let (level, format) = cli.log_defaults();
    let log = LogSettings::resolve(&context.layers, level, format)
        .map_err(|_| hourhand_config::all_problems(&context.layers, &context.machine))?;
    match cli.command {
        CliCommand::Run { .. }
        | CliCommand::Watch
        | CliCommand::Dashboard
        | CliCommand::Dev(_)
        | CliCommand::Bench(_)
        | CliCommand::Plan(_) => logging::start_nonblocking(&log),
        _ => logging::start(&log),
    }

    let result = run_and_record_events(cli, &mut context);
    logging::flush();
    let written = context.out.finish();

    let code = result?;
    written?;
    Ok(code)
}

/// Applies `--service`.
fn adopt_service_if_asked(cli: &CliArgs) -> Result<Option<AdoptedService>, ActionError> {
    if !cli.common.service {
        return Ok(None);
    }

    let access = match &cli.command {
        // Pins are in the handlers directory, which a deploy may have given to another user.
        CliCommand::Handler(
            HandlerCommand::Rollback { .. }
            | HandlerCommand::Pin { .. }
            | HandlerCommand::Unpin { .. },
        ) => RootFileAccess::ReadAndWrite,
        // These commands take root's own files as input, such as a payload or a directory to deploy.
        CliCommand::Api(_)
        | CliCommand::Cron(_)
        | CliCommand::Deploy(_)
        | CliCommand::Enqueue(_)
        | CliCommand::Job(JobCommand::Edit(_))
        | CliCommand::Send(_)
        | CliCommand::State(_) => RootFileAccess::Read,
        _ => RootFileAccess::None,
    };

    let lists_versions = matches!(
        cli.command,
        CliCommand::Handler(HandlerCommand::Versions { .. })
    );
    let needs_cache = lists_versions || access == RootFileAccess::ReadAndWrite;

    // SAFETY: the first further thread starts with the log, after this call.
    unsafe { service::adopt(access, needs_cache) }.map(Some)
}

/// An `outbox` command works without the store, so it waits only this long to record its event.
const OUTBOX_EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command, and records its changes as events.
fn run_and_record_events(
    cli: &CliArgs,
    context: &mut CommandContext,
) -> Result<ExitCode, ActionError> {
    let (result, changes) = actions::run_and_collect(|| run_command(cli, context));

    // Applications cancel and reschedule jobs routinely, so these don't count as operator actions.
    let is_application_command = match &cli.command {
        CliCommand::Job(JobCommand::Cancel(selection)) => !selection.all,
        CliCommand::Job(JobCommand::Reschedule { .. }) => true,
        _ => false,
    };
    if changes.is_empty() || is_application_command {
        return result;
    }

    // A failure to record the events doesn't fail the command.
    _ = block_on(async {
        let store = context.open_store()?;
        let operator = context.machine.user_at_host();
        let record = actions::record(&*store, &operator, changes);

        match cli.command {
            CliCommand::Outbox { .. } => {
                _ = tokio::time::timeout(OUTBOX_EVENT_TIMEOUT, record).await
            }
            _ => record.await,
        }
        Ok(ExitCode::Done)
    });
    result
}

/// Runs an async command to its end, on a new single-threaded runtime.
fn block_on(
    command: impl Future<Output = Result<ExitCode, ActionError>>,
) -> Result<ExitCode, ActionError> {
    block_on_pinned(pin!(command))
}

/// Not generic, so that Tokio's scheduler is compiled once, and not for each command.
fn block_on_pinned(
    command: Pin<&mut dyn Future<Output = Result<ExitCode, ActionError>>>,
) -> Result<ExitCode, ActionError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| ActionError::failed(format!("cannot start: {e}")))?;
    let result = runtime.block_on(command);

    // Does not wait for a thread that still reads stdin.
    runtime.shutdown_background();
    result
}

/// The definition of the command line, with a flag for each setting. docs/reference/commands.md is generated from it.
#[doc(hidden)]
pub fn definition() -> clap::Command {
    flags::add_setting_flags(CliArgs::command(), "")
}

impl CliArgs {
    /// Parses the arguments of a process. The first is the program's name.
    ///
    /// # Errors
    /// When they are wrong, or ask for help or the version.
    fn parse_args(args: &[OsString]) -> Result<Self, clap::Error> {
        let mut definition = definition();
        let matches = definition
            .try_get_matches_from_mut(args)
            .map_err(|error| help::customize_help_or_error(error, args))?;
        let mut cli =
            Self::from_arg_matches(&matches).map_err(|error| error.format(&mut definition))?;

        cli.settings = flags::collect_settings(&matches, "");
        if matches!(cli.command, CliCommand::Dev(_)) {
            // `dev` has its own store, which has no replicas.
            let dev_store = dev::store_url(cli.settings.get("store").map(String::as_str));
            cli.settings.insert("store", dev_store);
            cli.settings.insert("wait_replicas", "0".to_owned());
        }
        Ok(cli)
    }

    /// The default level and format of the log. The log is a runner's only output. `handler` commands print a handler's
    /// problems themselves, so their log is off.
    fn log_defaults(&self) -> (&'static str, LogFormat) {
        match &self.command {
            CliCommand::Run { .. } | CliCommand::Watch if self.common.json => {
                ("info", LogFormat::Json)
            }
            CliCommand::Run { .. } | CliCommand::Watch => ("info", LogFormat::Text),
            CliCommand::Handler(_) => ("off", LogFormat::Text),
            // These commands kill runners, so warnings about lost jobs are expected.
            CliCommand::Bench(_) | CliCommand::Plan(_) => ("error", LogFormat::Text),
            CliCommand::Dev(_) if self.common.json => ("warn", LogFormat::Json),
            _ => ("warn", LogFormat::Text),
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_config::settings;

    use super::*;

    #[test]
    fn the_definition_passes_claps_assertions() {
        definition().debug_assert();
    }

    #[test]
    fn every_setting_is_a_flag_of_its_commands_and_is_read() {
        for setting in settings::all() {
            assert!(!setting.commands.is_empty(), "{} has no flag", setting.key);
            for path in setting.commands {
                let path = if path.is_empty() { "stats" } else { path };
                let mut args: Vec<OsString> = format!("hourhand {path}")
                    .split(' ')
                    .map(OsString::from)
                    .collect();
                args.push(format!("{}=given", setting.flag()).into());
                if ["api", "enqueue", "handler", "spool delete"]
                    .iter()
                    .any(|start| path.starts_with(start))
                    && path != "handler list"
                {
                    args.push("argument".into());
                } else if path == "send" {
                    args.extend(["kind", "id", "event"].map(OsString::from));
                }

                let cli =
                    CliArgs::parse_args(&args).unwrap_or_else(|error| panic!("{path}: {error}"));
                assert_eq!(
                    cli.settings.get(setting.key).map(String::as_str),
                    Some("given"),
                    "{path}"
                );
            }
        }
    }

    #[test]
    fn the_spool_flag_stands_alone_or_with_its_value() {
        let spool = |flag: &str| {
            let args = ["hourhand", "enqueue", "kind", flag, "payload"].map(OsString::from);
            CliArgs::parse_args(&args)
                .expect("valid")
                .settings
                .remove("spool")
        };
        assert_eq!(
            (spool("--spool").as_deref(), spool("--spool=off").as_deref()),
            (Some("on"), Some("off"))
        );
    }

    #[test]
    fn every_leaf_command_takes_store_namespace_and_json() {
        fn leaves(command: &clap::Command, path: Vec<String>, found: &mut Vec<Vec<String>>) {
            let subcommands: Vec<_> = command
                .get_subcommands()
                .filter(|c| c.get_name() != "help")
                .collect();
            if subcommands.is_empty() {
                found.push(path.clone());
            }
            for sub in subcommands {
                let mut path = path.clone();
                path.push(sub.get_name().to_owned());
                leaves(sub, path, found);
            }
        }

        let mut found = Vec::new();
        let mut command = definition();
        command.build();
        leaves(&command, vec!["hourhand".to_owned()], &mut found);
        assert!(found.len() > 15, "{found:?}");

        for path in found {
            let mut args = path.clone();
            args.extend(
                [
                    "--store",
                    "redis://h",
                    "--namespace",
                    "n",
                    "--json",
                    "--help",
                ]
                .map(str::to_owned),
            );
            let args: Vec<OsString> = args.into_iter().map(OsString::from).collect();
            let error = CliArgs::parse_args(&args).expect_err("help ends it");
            assert_eq!(
                error.kind(),
                clap::error::ErrorKind::DisplayHelp,
                "{path:?}: {error}"
            );
        }
    }
}
