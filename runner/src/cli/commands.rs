//! The list of commands.
//!
//! Each command is a file with its arguments and its `run`, in the crate `commands` or `tools`. [`CliCommand`] and
//! [`run_command`] list them. Commands write only through `print::output`, and use the store only through the `Store` trait.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::batch::{self, BatchCommand};
use hourhand_commands::jobs::cron::{self, CronCommand};
use hourhand_commands::jobs::dead::{self, DeadLetterCommand};
use hourhand_commands::jobs::enqueue::{self, EnqueueArgs};
use hourhand_commands::jobs::job::{self, JobCommand};
use hourhand_commands::jobs::outbox::{self, OutboxCommand};
use hourhand_commands::jobs::queue::{self, QueueCommand};
use hourhand_commands::jobs::send::{self, SendEventArgs};
use hourhand_commands::jobs::spool::{self, SpoolCommand};
use hourhand_commands::jobs::state::{self, HandlerStateCommand};
use hourhand_commands::jobs::stats;
use hourhand_commands::runners::alerts::{self, AlertsCommand};
use hourhand_commands::runners::api::{self, ApiRequestArgs};
use hourhand_commands::runners::events::{self, FleetEventsArgs};
use hourhand_commands::runners::runner::{self, RunnerCommand};
use hourhand_commands::runners::token::{self, TokenCommand};
use hourhand_commands::runners::{dashboard, observe, run, watch};
use hourhand_commands::stores::copy::{self, StoreCommand};
use hourhand_commands::stores::doctor::{self, DoctorArgs};
use hourhand_commands::stores::shards::{self, ShardsCommand};
use hourhand_tools::bench::{self, args::BenchArgs};
use hourhand_tools::database::{self, DatabaseCommand};
use hourhand_tools::deploy::{self, DeployArgs};
use hourhand_tools::dev::{self, args::DevArgs};
use hourhand_tools::handler::{self, HandlerCommand};
use hourhand_tools::init::{self, InitArgs};
use hourhand_tools::plan::{self, CapacityPlanArgs};

use super::{CliArgs, block_on, definition};

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum CliCommand {
    /// Start a runner, which runs each job when it is due
    ///
    /// It runs until SIGTERM or SIGINT. The exit code is 5 if some outcomes could not be written. Those jobs run again.
    Run {
        /// Stop once no job that a runner can run is scheduled, ready or running. Future times of schedules don't count
        #[arg(long)]
        until_idle: bool,
        /// Run no jobs. Log what this runner would have claimed, and what the other runners claim
        #[arg(long, conflicts_with = "until_idle")]
        observe: bool,
    },
    /// Set up the application in the working directory to run jobs: its own functions, or sandboxed Rust handlers
    ///
    /// The command writes the package vendor/hourhand, hourhand.toml, handlers/app.toml and hourhand.env. The last file has a
    /// new secret, and gets a line in .gitignore. For Rust, the package is hourhand-sdk, which the command also excludes
    /// in a workspace's Cargo.toml. With --sandbox, it writes two crates in place of handlers/app.toml, and no secret.
    ///
    /// If only hourhand.env is missing, as in a fresh clone, the command writes that file alone. Otherwise,
    /// if one of these files exists with other contents, the command writes nothing and exits with 4.
    Init(InitArgs),
    /// Build and load handlers after each change, and show their jobs
    Dev(DevArgs),
    /// Enqueue a job and print its id, or enqueue many from NDJSON
    Enqueue(Box<EnqueueArgs>),
    /// Send an event to a workflow: a job whose handler has steps
    Send(SendEventArgs),
    /// List, show, check, add, remove, pause, resume or trigger schedules, or print their next times
    #[command(subcommand)]
    Cron(CronCommand),
    /// List, drain or delete jobs that wait on this machine for the store
    #[command(subcommand)]
    Spool(SpoolCommand),
    /// List, retry or delete rows of the outbox table, or take the table over
    ///
    /// These commands need the runners' settings file, but no runner. Only `take` needs the store. Exit code 5 means that the database is
    /// unavailable.
    #[command(subcommand)]
    Outbox(OutboxCommand),
    /// List, show, cancel, retry or change jobs, or print their logs
    ///
    /// To change a job, reschedule, wake, edit or delete it. You can also replay a recorded attempt.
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
    Dead(DeadLetterCommand),
    /// List, get, set or delete the state of handlers
    ///
    /// If you change an entry that a running job has read, the job runs again.
    #[command(subcommand)]
    State(HandlerStateCommand),
    /// Create, test, list or roll back handlers
    ///
    /// You can also build, run, check or snapshot a handler, upgrade its SDK, list its versions, pin or unpin one, and run a canary.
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
    Api(ApiRequestArgs),
    /// Print a link to the dashboard
    ///
    /// The command also serves the dashboard, unless a runner on this machine does. It then listens on a free port of
    /// localhost, or at the address in the flag --http. It ignores the `http` setting, whose port is for a runner.
    Dashboard,
    /// Report late jobs, new dead letters and missing runners, without running jobs
    Watch,
    /// Test the webhook of alerts
    #[command(subcommand)]
    Alerts(AlertsCommand),
    /// Show the queues, the runners and the problems
    ///
    /// Queues that need attention come first.
    Stats,
    /// List what has happened in the fleet: lost data, releases, alerts and the actions of operators; or ack an event
    Events(FleetEventsArgs),
    /// Check the store, its server, the databases and their outbox tables, and with --smoke whether jobs run on time
    ///
    /// The exit code is 1 if an error is not repaired, or if the smoke job failed.
    Doctor(DoctorArgs),
    /// Measure the store and a runner on this machine, in a namespace that is deleted afterwards
    Bench(Box<BenchArgs>),
    /// Estimate the memory, cores and runners that a number of jobs a day needs
    Plan(CapacityPlanArgs),
    /// Copy everything from one store to another, reopen the source, or migrate a store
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

pub(super) fn run_command(
    cli: &CliArgs,
    context: &mut CommandContext,
) -> Result<ExitCode, ActionError> {
    match &cli.command {
        CliCommand::Run { observe: true, .. } => block_on(observe::run(context)),

        // These commands create their own tokio runtimes.
        CliCommand::Run { until_idle, .. } => run::run(context, *until_idle),
        CliCommand::Dev(args) => dev::run(context, args),
        CliCommand::Plan(args) => plan::run(context, args, cli.common.config.as_deref()),
        CliCommand::Bench(args) => bench::run(context, args, cli.common.config.as_deref()),

        CliCommand::Init(args) => init::run(context, args),
        CliCommand::Enqueue(args) => block_on(enqueue::run(context, args)),
        CliCommand::Send(args) => block_on(send::run(context, args)),
        CliCommand::Cron(command) => block_on(cron::run(context, command)),
        CliCommand::Spool(command) => block_on(spool::run(context, command)),
        CliCommand::Outbox(command) => block_on(outbox::run(context, command)),
        CliCommand::Job(command) => block_on(job::run(context, command)),
        CliCommand::Batch(command) => block_on(batch::run(context, command)),
        CliCommand::Shards(command) => block_on(shards::run(context, command)),
        CliCommand::Queue(command) => block_on(queue::run(context, command)),
        CliCommand::Dead(command) => block_on(dead::run(context, command)),
        CliCommand::State(command) => block_on(state::run(context, command)),
        CliCommand::Handler(command) => block_on(handler::run(context, command)),
        CliCommand::Deploy(args) => block_on(deploy::run(context, args)),
        CliCommand::Database(command) => block_on(database::run(context, command)),
        CliCommand::Runner(command) => block_on(runner::run(context, command)),
        CliCommand::Token(command) => block_on(token::run(context, command)),
        CliCommand::Api(args) => block_on(api::run(context, args)),
        CliCommand::Dashboard => block_on(dashboard::run(context)),
        CliCommand::Watch => block_on(watch::run(context)),
        CliCommand::Alerts(command) => block_on(alerts::run(context, command)),
        CliCommand::Stats => block_on(stats::run(context)),
        CliCommand::Events(args) => block_on(events::run(context, args)),
        CliCommand::Doctor(args) => block_on(doctor::run(context, args)),
        CliCommand::Store(command) => block_on(copy::run(context, command)),
        CliCommand::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut definition(), "hourhand", &mut script);
            context.out.bytes(&script);
            Ok(ExitCode::Done)
        }
        CliCommand::ManPages { dir } => write_man_pages(dir),
    }
}

fn write_man_pages(dir: &Path) -> Result<ExitCode, ActionError> {
    clap_mangen::generate_to(definition(), dir).map_err(|error| {
        ActionError::failed(format!(
            "cannot write man pages into {}: {error}",
            dir.display()
        ))
    })?;

    Ok(ExitCode::Done)
}
