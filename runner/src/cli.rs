//! The command line: reads the arguments, runs the command, prints its error and returns its exit code.
//!
//! Each command is a file with its arguments and its `run`, in the crate `commands` or `tools`. [`Command`] and
//! [`run_command`] list them. Commands write only through `print::output`, and use the store only through the `Store` trait.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::time::Duration;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use hourhand_admin::config::{self, LogFormat, LogSettings};
use hourhand_admin::observe::telemetry;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{CliError, ExitCode};
use hourhand_commands::binary::compile_in_processes;
use hourhand_commands::context::Context;
use hourhand_commands::jobs::batch::{self, BatchCommand};
use hourhand_commands::jobs::cron::{self, CronCommand};
use hourhand_commands::jobs::dead::{self, DeadCommand};
use hourhand_commands::jobs::enqueue::{self, EnqueueArgs};
use hourhand_commands::jobs::job::{self, JobCommand};
use hourhand_commands::jobs::outbox::{self, OutboxCommand};
use hourhand_commands::jobs::queue::{self, QueueCommand};
use hourhand_commands::jobs::spool::{self, SpoolCommand};
use hourhand_commands::jobs::state::{self, StateCommand};
use hourhand_commands::jobs::stats;
use hourhand_commands::print::output::{complain, explain};
use hourhand_commands::runners::alerts::{self, AlertsCommand};
use hourhand_commands::runners::api::{self, ApiArgs};
use hourhand_commands::runners::events::{self, EventsArgs};
use hourhand_commands::runners::runner::{self, RunnerCommand};
use hourhand_commands::runners::token::{self, TokenCommand};
use hourhand_commands::runners::{dashboard, observe, run, watch};
use hourhand_commands::stores::copy::{self, StoreCommand};
use hourhand_commands::stores::doctor::{self, DoctorArgs};
use hourhand_commands::stores::shards::{self, ShardsCommand};
use hourhand_sandbox as sandbox;
use hourhand_tools::bench::{self, args::BenchArgs};
use hourhand_tools::database::{self, DatabaseCommand};
use hourhand_tools::deploy::{self, DeployArgs};
use hourhand_tools::dev::{self, args::DevArgs};
use hourhand_tools::handler::{self, HandlerCommand};
use hourhand_tools::init::{self, InitArgs};
use hourhand_tools::plan::{self, PlanArgs};

mod flags;
mod secret;

/// Delayed and scheduled jobs, on time, each in a fresh WebAssembly sandbox.
#[derive(Debug, Parser)]
#[command(name = "hourhand", version, max_term_width = 100, arg_required_else_help = true)]
#[command(
    after_help = "A setting comes from the first of these that has it: the flag, HOURHAND_<NAME>, hourhand.toml, REDIS_URL \
                        (for the store), the default.\nExit codes: 0 done, 1 failed, 2 wrong use, 3 not found, 4 conflict or \
                        ambiguous, 5 store unavailable."
)]
struct Cli {
    /// Flags of every command that are no settings.
    #[command(flatten)]
    common: Common,
    /// The command.
    #[command(subcommand)]
    command: Command,
    /// Settings that were given as flags, by key.
    #[arg(skip)]
    settings: BTreeMap<&'static str, String>,
}

/// Flags of every command that are no settings.
#[derive(Debug, Args)]
#[command(next_help_heading = "Flags of every command")]
struct Common {
    /// Print the answer as JSON; `run` and `watch` have no answer and write their log as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Settings file [default: hourhand.toml in the working directory, if it exists]
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<String>,
}

/// The commands.
#[derive(Debug, Subcommand)]
enum Command {
    /// Start a runner, which claims due jobs and runs their handlers until SIGTERM or SIGINT
    ///
    /// The exit code is 5 if some outcomes could not be written. Those jobs run again.
    Run {
        /// Stop once no job that a runner can run is scheduled, ready or running. Future times of schedules don't count
        #[arg(long)]
        until_idle: bool,
        /// Run no jobs. Log what this runner would have claimed, and what the other runners claim
        #[arg(long, conflicts_with = "until_idle")]
        observe: bool,
    },
    /// Set up the application in the working directory to run its own functions as jobs
    ///
    /// The command writes the package vendor/hourhand, hourhand.toml, handlers/app.toml and hourhand.env. The last file has a
    /// new secret, and gets a line in .gitignore.
    ///
    /// If only hourhand.env is missing, as in a fresh clone, the command writes that file alone. Otherwise,
    /// if one of these files exists with other contents, the command writes nothing and exits with 4.
    Init(InitArgs),
    /// Develop handlers: build and load them after every change, and show their jobs as they run
    Dev(DevArgs),
    /// Enqueue a job and print its id, or enqueue many from NDJSON
    Enqueue(Box<EnqueueArgs>),
    /// List, show, check, add, remove, pause, resume or trigger schedules, or print their next times
    #[command(subcommand)]
    Cron(CronCommand),
    /// List, drain or delete jobs that wait on this machine for the store
    #[command(subcommand)]
    Spool(SpoolCommand),
    /// List, retry or delete rows of the outbox table in the application's database
    ///
    /// These commands need the runners' settings file, but no runner and no store. Exit code 5 means that the database is
    /// unavailable.
    #[command(subcommand)]
    Outbox(OutboxCommand),
    /// List, show, replay, cancel, retry, reschedule, edit or delete jobs, or print their logs
    ///
    /// An id is unique within its queue. Without --queue, these commands search all queues, and exit with 4 if several have
    /// the id.
    ///
    /// If a newer job has taken the id, the older job is named `ID~NUMBER`. Retrying the older job prints a warning, and
    /// doesn't replace the newer one.
    #[command(subcommand)]
    Job(JobCommand),
    /// List, show or delete batches
    #[command(subcommand)]
    Batch(BatchCommand),
    /// List, show, pause, resume or purge queues
    #[command(subcommand)]
    Queue(QueueCommand),
    /// List the shards of a Redis Cluster, set their number, or split a queue into buckets
    #[command(subcommand)]
    Shards(ShardsCommand),
    /// List, count, retry or delete dead letters
    ///
    /// `retry` and `delete` take either ids or filters (--kind, --error, --since, --all). They don't ask for confirmation. If
    /// the command is interrupted, run it again.
    #[command(subcommand)]
    Dead(DeadCommand),
    /// List, get, set or delete the state of handlers
    ///
    /// If you change an entry that a running job has read, the job runs again.
    #[command(subcommand)]
    State(StateCommand),
    /// Create, run, test, check, snapshot or list handlers; list, pin, unpin or roll back their versions; run a canary
    ///
    /// With `handlers_from = "store"`, the commands `list`, `versions`, `rollback`, `pin` and `unpin` use the releases, and
    /// a change applies to all runners.
    #[command(subcommand)]
    Handler(HandlerCommand),
    /// Deploy a directory of handlers to all runners as a release or a canary; promote, abort or roll back; list releases; create a signing key
    ///
    /// The command returns when the runners serve the release. It exits with 1 if a runner can't load the release, if
    /// --strict finds a warning, or if --within has passed.
    ///
    /// For a directory with the name of a subcommand, write `./list`.
    Deploy(DeployArgs),
    /// Print the schema of the tables that Hourhand needs in the application's database
    #[command(subcommand)]
    Database(DatabaseCommand),
    /// List runners
    #[command(subcommand)]
    Runner(RunnerCommand),
    /// Add, list and revoke tokens of the HTTP API
    #[command(subcommand)]
    Token(TokenCommand),
    /// Send a request to the HTTP API of the runner on this machine, and print the answer
    ///
    /// The command uses the token in HOURHAND_TOKEN, or else the one in the runner's state directory.
    ///
    /// Exit codes: 3 for status 404, 4 for 409, 5 for 429 and 503, 2 for any other 4xx, and 1 for any other 5xx.
    Api(ApiArgs),
    /// Print a link to the dashboard, and serve the dashboard unless a runner on this machine does
    Dashboard,
    /// Report late jobs, new dead letters and missing runners, without running jobs
    Watch,
    /// Test the webhook of alerts
    #[command(subcommand)]
    Alerts(AlertsCommand),
    /// Show the queues with their job counts, the runners and the problems
    ///
    /// Queues that need attention come first.
    Stats,
    /// List what has happened in the fleet: lost data, releases, alerts and the actions of operators; or ack an event
    Events(EventsArgs),
    /// Check the store, its server, the databases and their outbox tables, and with --smoke whether jobs run on time
    ///
    /// The exit code is 1 if an error is not repaired, or if the smoke job failed.
    Doctor(DoctorArgs),
    /// Measure the store and a runner on this machine, in a namespace that is deleted afterwards
    Bench(Box<BenchArgs>),
    /// Estimate the memory, cores and runners that a number of jobs a day needs
    Plan(PlanArgs),
    /// Copy everything from one store to another
    #[command(subcommand)]
    Store(StoreCommand),
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command into a directory
    #[command(hide = true)]
    ManPages {
        /// The directory
        dir: PathBuf,
    },
}

/// Runs the command of this process.
pub fn main() -> std::process::ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if args.get(1).is_some_and(|word| word == sandbox::COMPILE_COMMAND) {
        return sandbox::compile_child(&args[2..]);
    }
    compile_in_processes();
    let cli = match Cli::read(&args) {
        Ok(cli) => cli,
        Err(error) => {
            // clap returns `--help` and `--version` as errors too.
            explain(&error, &args);
            return if error.use_stderr() { ExitCode::Usage.into() } else { ExitCode::Done.into() };
        }
    };
    secret::hide(&args);
    answer(&cli)
        .unwrap_or_else(|error| {
            complain(&error);
            error.code
        })
        .into()
}

/// Runs the command. The command's own error takes precedence over an error in writing its output.
fn answer(cli: &Cli) -> Result<ExitCode, CliError> {
    let common = &cli.common;
    let mut context = Context::new(cli.settings.clone(), common.config.as_deref(), common.json)?;
    let (level, format) = cli.log_defaults();
    let log = LogSettings::resolve(&context.layers, level, format)
        .map_err(|_| config::all_problems(&context.layers, &context.machine))?;
    match cli.command {
        Command::Run { .. }
        | Command::Watch
        | Command::Dashboard
        | Command::Dev(_)
        | Command::Bench(_)
        | Command::Plan(_) => telemetry::start_nonblocking(&log),
        _ => telemetry::start(&log),
    }
    let done = run_recorded(cli, &mut context);
    telemetry::flush();
    let written = context.out.finish();
    let code = done?;
    written.map(|()| code)
}

/// An `outbox` command works without the store, so it waits only this long to record its event.
const OUTBOX_EVENT_WITHIN: Duration = Duration::from_secs(2);

/// Runs the command, and records its changes as events.
fn run_recorded(cli: &Cli, context: &mut Context) -> Result<ExitCode, CliError> {
    let (done, reported) = actions::collect(|| run_command(cli, context));
    let is_of_applications =
        matches!(cli.command, Command::Job(JobCommand::Cancel(_) | JobCommand::Reschedule { .. }));
    if !reported.is_empty() && !is_of_applications {
        _ = finish(async {
            let (store, by) = (context.store()?, context.machine.operator());
            let recorded = actions::record(&*store, &by, reported);
            match cli.command {
                Command::Outbox { .. } => _ = tokio::time::timeout(OUTBOX_EVENT_WITHIN, recorded).await,
                _ => recorded.await,
            }
            Ok(ExitCode::Done)
        });
    }
    done
}

fn run_command(cli: &Cli, context: &mut Context) -> Result<ExitCode, CliError> {
    match &cli.command {
        // These commands create their own tokio runtimes.
        Command::Run { observe: true, .. } => finish(observe::run(context)),
        Command::Run { until_idle, .. } => run::run(context, *until_idle),
        Command::Dev(args) => dev::run(context, args),
        Command::Plan(args) => plan::run(context, args, cli.common.config.as_deref()),
        Command::Bench(args) => bench::run(context, args, cli.common.config.as_deref()),
        Command::Init(args) => init::run(context, args),
        Command::Enqueue(args) => finish(enqueue::run(context, args)),
        Command::Cron(command) => finish(cron::run(context, command)),
        Command::Spool(command) => finish(spool::run(context, command)),
        Command::Outbox(command) => finish(outbox::run(context, command)),
        Command::Job(command) => finish(job::run(context, command)),
        Command::Batch(command) => finish(batch::run(context, command)),
        Command::Shards(command) => finish(shards::run(context, command)),
        Command::Queue(command) => finish(queue::run(context, command)),
        Command::Dead(command) => finish(dead::run(context, command)),
        Command::State(command) => finish(state::run(context, command)),
        Command::Handler(command) => finish(handler::run(context, command)),
        Command::Deploy(args) => finish(deploy::run(context, args)),
        Command::Database(command) => finish(database::run(context, command)),
        Command::Runner(command) => finish(runner::run(context, command)),
        Command::Token(command) => finish(token::run(context, command)),
        Command::Api(args) => finish(api::run(context, args)),
        Command::Dashboard => finish(dashboard::run(context)),
        Command::Watch => finish(watch::run(context)),
        Command::Alerts(command) => finish(alerts::run(context, command)),
        Command::Stats => finish(stats::run(context)),
        Command::Events(args) => finish(events::run(context, args)),
        Command::Doctor(args) => finish(doctor::run(context, args)),
        Command::Store(command) => finish(copy::run(context, command)),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut definition(), "hourhand", &mut script);
            context.out.bytes(&script);
            Ok(ExitCode::Done)
        }
        Command::ManPages { dir } => {
            clap_mangen::generate_to(definition(), dir).map(|()| ExitCode::Done).map_err(|error| {
                CliError::failed(format!("cannot write man pages into {}: {error}", dir.display()))
            })
        }
    }
}

/// Runs an async command to its end.
fn finish(command: impl Future<Output = Result<ExitCode, CliError>>) -> Result<ExitCode, CliError> {
    finish_pinned(pin!(command))
}

/// Not generic, so that Tokio's scheduler is compiled once, and not for each command.
fn finish_pinned(
    command: Pin<&mut dyn Future<Output = Result<ExitCode, CliError>>>,
) -> Result<ExitCode, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| CliError::failed(format!("cannot start: {e}")))?;
    let done = runtime.block_on(command);
    // Does not wait for a thread that still reads stdin.
    runtime.shutdown_background();
    done
}

/// The definition of the command line, with a flag for each setting. docs/reference/commands.md is generated from it.
#[doc(hidden)]
pub fn definition() -> clap::Command {
    flags::add(Cli::command(), "")
}

/// Hides the commands of `handler` that few users need beside `deploy`. clap has `hide_short_help` only for flags.
fn with_short_help(handler: clap::Command) -> clap::Command {
    let rare = ["rollback", "pin", "unpin", "canary", "snapshot"];
    let handler = handler.about("Create, run, test, check or list handlers, and list their versions");
    rare.into_iter().fold(handler, |handler, name| handler.mut_subcommand(name, |it| it.hide(true)))
}

impl Cli {
    /// Parses the arguments of a process. The first is the program's name.
    ///
    /// # Errors
    /// When they are wrong, or ask for help or the version.
    fn read(args: &[OsString]) -> Result<Self, clap::Error> {
        let mut definition = definition();
        if args.iter().any(|arg| arg == "-h") {
            definition = definition.mut_subcommand("handler", with_short_help);
        }
        let matches = definition.try_get_matches_from_mut(args)?;
        let mut cli = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut definition))?;
        cli.settings = flags::given(&matches, "");
        if matches!(cli.command, Command::Dev(_)) {
            // `dev` has its own store, which has no replicas.
            cli.settings.insert("store", dev::store(cli.settings.get("store")));
            cli.settings.insert("wait_replicas", "0".to_owned());
        }
        Ok(cli)
    }

    /// The default level and format of the log. The log is a runner's only output. `handler` commands print a handler's
    /// problems themselves, so their log is off.
    fn log_defaults(&self) -> (&'static str, LogFormat) {
        match &self.command {
            Command::Run { .. } | Command::Watch if self.common.json => ("info", LogFormat::Json),
            Command::Run { .. } | Command::Watch => ("info", LogFormat::Text),
            Command::Handler(_) => ("off", LogFormat::Text),
            // These commands kill runners, so warnings about lost jobs are expected.
            Command::Bench(_) | Command::Plan(_) => ("error", LogFormat::Text),
            Command::Dev(_) if self.common.json => ("warn", LogFormat::Json),
            _ => ("warn", LogFormat::Text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hourhand_admin::config::settings;

    #[test]
    fn the_definition_is_sound() {
        definition().debug_assert();
    }

    #[test]
    fn every_setting_is_a_flag_of_its_commands_and_is_read() {
        for setting in settings::all() {
            assert!(!setting.commands.is_empty(), "{} has no flag", setting.key);
            for path in setting.commands {
                let path = if path.is_empty() { "stats" } else { path };
                let mut args: Vec<OsString> =
                    format!("hourhand {path}").split(' ').map(OsString::from).collect();
                args.push(format!("{}=given", setting.flag()).into());
                if ["api", "enqueue", "handler", "spool delete"].iter().any(|start| path.starts_with(start))
                    && path != "handler list"
                {
                    args.push("argument".into());
                }
                let cli = Cli::read(&args).unwrap_or_else(|error| panic!("{path}: {error}"));
                assert_eq!(cli.settings.get(setting.key).map(String::as_str), Some("given"), "{path}");
            }
        }
    }

    #[test]
    fn the_spool_flag_stands_alone_or_with_its_value() {
        let spool = |flag: &str| {
            let args = ["hourhand", "enqueue", "kind", flag, "payload"].map(OsString::from);
            Cli::read(&args).expect("valid").settings.remove("spool")
        };
        assert_eq!((spool("--spool").as_deref(), spool("--spool=off").as_deref()), (Some("on"), Some("off")));
    }

    #[test]
    fn every_leaf_command_takes_store_namespace_and_json() {
        fn leaves(command: &clap::Command, path: Vec<String>, found: &mut Vec<Vec<String>>) {
            let subcommands: Vec<_> = command.get_subcommands().filter(|c| c.get_name() != "help").collect();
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
            args.extend(["--store", "redis://h", "--namespace", "n", "--json", "--help"].map(str::to_owned));
            let args: Vec<OsString> = args.into_iter().map(OsString::from).collect();
            let error = Cli::read(&args).expect_err("help ends it");
            assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{path:?}: {error}");
        }
    }
}
