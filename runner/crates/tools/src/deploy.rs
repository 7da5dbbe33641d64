//! `deploy`: puts a directory of handlers into the store as a release, lists the releases, and goes back to an earlier one.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use hourhand_admin::operate::exit::{CliError, ExitCode};
use hourhand_admin::setup;
use hourhand_commands::context::Context;
use hourhand_handlers::manifest::Operator;
use hourhand_handlers::release::{self, Change, Upload};
use hourhand_sandbox::Format;
use hourhand_util::units;

pub(crate) use self::answers::Made;
use self::driver::{Order, drive};
use self::steps::Steps;

mod answers;
mod driver;
mod key;
mod screen;
mod steps;

/// How long a change may take by default, in milliseconds.
const WITHIN_DEFAULT_MS: u64 = 600_000;

/// Arguments of `deploy`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
#[command(override_usage = "hourhand deploy [OPTIONS] <DIR>\n       hourhand deploy <COMMAND>")]
#[command(after_help = "Only runners with `handlers_from = \"store\"` serve releases.")]
pub struct DeployArgs {
    #[command(flatten)]
    set: SetArgs,
    #[command(subcommand)]
    command: Option<DeployCommand>,
}

/// Arguments of `deploy DIR`.
#[derive(Debug, Default, PartialEq, Eq, Args)]
struct SetArgs {
    /// Directory with all modules, their manifests and schedules.toml. Modules that it lacks stop serving
    #[arg(required = true)]
    dir: Option<PathBuf>,
    /// Deploy the modules that differ as candidates, beside the versions that serve
    #[arg(long)]
    candidate: bool,
    /// Sign the release with the private key in this file
    #[arg(long, value_name = "KEYFILE", allow_hyphen_values = true)]
    sign: Option<PathBuf>,
    /// Deploy although runners with a handlers directory serve other versions
    #[arg(long, conflicts_with = "candidate")]
    beside_directories: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct Target {
    /// Use the HTTP API at this URL instead of the store, with the token in HOURHAND_TOKEN
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct Wait {
    /// How long to wait until every live runner serves the release [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = within_ms)]
    within: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum DeployCommand {
    /// List the releases, and the modules of the current one
    List(Target),
    /// Roll all runners back to the last release with other versions. If there are candidates, only end those
    Rollback {
        /// Go to the release with this number instead
        #[arg(long, value_name = "N")]
        to: Option<u64>,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        wait: Wait,
    },
    /// Write a new private key for --sign, and print its public key for deploy_keys
    Key {
        /// File for the private key. It must not exist
        file: PathBuf,
    },
}

fn within_ms(text: &str) -> Result<u64, String> {
    match units::duration_ms(text)? {
        0 => Err("expected a duration above 0, such as 10m".to_owned()),
        ms => Ok(ms),
    }
}

/// Runs `deploy`.
pub async fn run(context: &mut Context, args: &DeployArgs) -> Result<ExitCode, CliError> {
    match (&args.command, &args.set.dir) {
        (None, Some(dir)) => deploy(context, dir, &args.set).await?.print(&mut context.out),
        (Some(command), _) if args.set == SetArgs::default() => run_command(context, command).await?,
        _ => {
            return Err(CliError::usage(
                "expected list, rollback or key before its options: for a directory with such a name, write ./NAME",
            ));
        }
    }
    Ok(ExitCode::Done)
}

async fn run_command(context: &mut Context, command: &DeployCommand) -> Result<(), CliError> {
    match command {
        DeployCommand::List(target) => {
            let listing = Steps::new(context, target.url.as_deref(), false)?.list().await?;
            answers::print_list(&mut context.out, &listing);
        }
        DeployCommand::Rollback { to, target, wait } => {
            let steps = Steps::new(context, target.url.as_deref(), false)?;
            drive(context, &steps, order(Change::Rollback { to: *to }, wait)).await?.print(&mut context.out);
        }
        DeployCommand::Key { file } => key::create(&mut context.out, file)?,
    }
    Ok(())
}

async fn deploy(context: &Context, dir: &Path, args: &SetArgs) -> Result<Made, CliError> {
    let key = args.sign.as_deref().map(key::read).transpose()?;
    let upload = Upload::read(dir)?;
    let mut alone = upload.contents();
    // Such a candidate gets its database from the manifest of the stable version.
    alone.modules.retain(|it| !(args.candidate && it.format == Format::Sql && it.manifest.is_none()));
    let problems = release::check(&alone);
    if !problems.is_empty() {
        return Err(CliError::usage(problems.join("\n")));
    }
    let (index, signature) = (upload.index.clone(), key.map(|key| key.sign(&upload.id)));
    let change = if args.candidate {
        Change::Candidate { index, signature }
    } else {
        Change::Deploy { index, signature }
    };
    // A missing default store most likely means that --url or --store was forgotten.
    let may_create = !args.candidate && context.layers.find("store").is_some();
    let steps = Steps::new(context, args.target.url.as_deref(), may_create)?;
    let beside_directories = args.beside_directories;
    let order = Order { upload: Some(&upload), beside_directories, ..order(change, &args.wait) };
    let mut made = drive(context, &steps, order).await?;
    if made.runners.is_empty() {
        // The runners may have secrets and databases that this machine lacks.
        let operator =
            Operator { stands_in: true, ..setup::operator_without_secrets(context.layers.operator()) };
        let notes = upload.notes(&operator.for_releases()).into_iter();
        made.warnings =
            notes.map(|note| format!("on a runner with the settings of this machine: {note}")).collect();
    }
    Ok(made)
}

/// Makes a change that needs no upload, on the store. Shows its progress on stderr.
///
/// # Errors
/// Why not every live runner serves it.
pub(crate) async fn on_store(context: &Context, change: Change) -> Result<Made, CliError> {
    drive(context, &Steps::new(context, None, false)?, order(change, &Wait::default())).await
}

fn order(change: Change, wait: &Wait) -> Order<'static> {
    Order {
        change,
        upload: None,
        beside_directories: false,
        within_ms: wait.within.unwrap_or(WITHIN_DEFAULT_MS),
    }
}
