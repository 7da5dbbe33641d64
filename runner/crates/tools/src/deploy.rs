//! `deploy`: puts a directory of handlers into the store as a release, decides about its canary, and rolls back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::Begin;
use hourhand_commands::context::Context;
use hourhand_commands::print::output::note;
use hourhand_handlers::release::{self, Change, Upload};
use hourhand_sandbox::Format;
use hourhand_util::units;

pub(crate) use self::answers::Made;
use self::driver::{Order, drive};
use self::review::Review;
use self::steps::Steps;

mod answers;
mod driver;
mod key;
mod review;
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
    /// Give the changed modules only this percentage of their jobs, until `promote` or `abort`. Removes nothing
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    canary: Option<u8>,
    /// Describe the release in one line, such as its commit
    #[arg(long, short, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    review: Review,
    /// Like --canary, but only a ramp in the manifest or `handler canary` gives the changed modules jobs
    #[arg(long, hide_short_help = true)]
    candidate: bool,
    /// Sign the release with the private key in this file
    #[arg(long, value_name = "KEYFILE", allow_hyphen_values = true)]
    sign: Option<PathBuf>,
    /// Deploy although runners with a handlers directory serve other versions
    #[arg(long, conflicts_with_all = ["candidate", "canary"], hide_short_help = true)]
    beside_directories: bool,
    #[command(flatten)]
    switch: Switch,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct Target {
    /// Use the HTTP API at this URL instead of the store, with the token in HOURHAND_TOKEN
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct Switch {
    #[command(flatten)]
    target: Target,
    /// How long to wait until every live runner serves the release [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = within_ms)]
    within: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum DeployCommand {
    /// List the releases, and the modules of the current one
    List(Target),
    /// Let the versions of the canary run all jobs
    Promote(Switch),
    /// End the canary, so that the stable versions run all jobs
    Abort(Switch),
    /// Roll all runners back to the last release with other versions. If there is a canary, only end that
    Rollback {
        /// Go to the release with this number instead
        #[arg(long, value_name = "N")]
        to: Option<u64>,
        /// Roll back only if the release with this number is current, so that a repeat goes no further back
        #[arg(long, value_name = "N")]
        from: Option<u64>,
        #[command(flatten)]
        switch: Switch,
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
pub async fn run(context: &mut Context, args: &DeployArgs) -> Result<ExitCode, ActionError> {
    match (&args.command, &args.set.dir) {
        (None, Some(dir)) => deploy(context, dir, &args.set).await?,
        (Some(command), _) if args.set == SetArgs::default() => {
            run_command(context, command).await?
        }
        _ => {
            return Err(ActionError::usage(
                "expected list, promote, abort, rollback or key before its options: for a directory with such a name, write ./NAME",
            ));
        }
    }
    Ok(ExitCode::Done)
}

async fn run_command(context: &mut Context, command: &DeployCommand) -> Result<(), ActionError> {
    match command {
        DeployCommand::List(target) => {
            let listing = Steps::new(context, target.url.as_deref(), false)?
                .list()
                .await?;
            answers::print_list(&mut context.out, &listing);
        }
        DeployCommand::Promote(switch) => switch
            .make(context, Change::Promote {})
            .await?
            .print(&mut context.out),
        DeployCommand::Abort(switch) => switch
            .make(context, Change::Abort {})
            .await?
            .print(&mut context.out),
        DeployCommand::Rollback { to, from, switch } => {
            let steps = Steps::new(context, switch.target.url.as_deref(), false)?;
            let order = Order {
                from: *from,
                ..switch.order(Begin::new(Change::Rollback { to: *to })?)
            };
            drive(context, &steps, order).await?.print(&mut context.out);
        }
        DeployCommand::Key { file } => key::create(&mut context.out, file)?,
    }
    Ok(())
}

async fn deploy(context: &mut Context, dir: &Path, args: &SetArgs) -> Result<(), ActionError> {
    let is_trial = args.candidate || args.canary.is_some();
    let key = args.sign.as_deref().map(key::read).transpose()?;
    let upload = Upload::read(dir)?;
    let mut alone = upload.contents();
    // Such a candidate gets its database from the manifest of the stable version.
    alone
        .modules
        .retain(|it| !(is_trial && it.format == Format::Sql && it.manifest.is_none()));
    let problems = release::check(&alone);
    if !problems.is_empty() {
        return Err(ActionError::usage(problems.join("\n")));
    }
    let (index, signature) = (upload.index.clone(), key.map(|key| key.sign(&upload.id)));
    let change = if is_trial {
        Change::Candidate { index, signature }
    } else {
        Change::Deploy { index, signature }
    };
    // A missing default store most likely means that --url or --store was forgotten.
    let may_create = !is_trial && !args.review.dry_run && context.layers.find("store").is_some();
    let steps = Steps::new(context, args.switch.target.url.as_deref(), may_create)?;
    let request = Begin {
        beside_directories: args.beside_directories,
        message: args.message.clone().filter(|text| !text.trim().is_empty()),
        dry_run: args.review.dry_run,
        ..Begin::new(change)?
    };
    let canaries = upload
        .set
        .modules
        .keys()
        .filter_map(|name| Some((name.clone(), args.canary?)))
        .collect();
    let order = Order {
        upload: Some(&upload),
        review: args.review,
        canaries,
        ..args.switch.order(request)
    };
    drive(context, &steps, order).await?.print(&mut context.out);
    if is_trial && !args.review.dry_run {
        let jobs = match args.canary {
            Some(percent) => format!("{percent} % of their jobs"),
            None => {
                "jobs from the ramp in their manifest, or from `hourhand handler canary`".to_owned()
            }
        };
        note(&format!(
            "note: the changed modules get {jobs}. Next: `hourhand deploy promote` or `abort`"
        ));
    }
    Ok(())
}

/// Makes a change that needs no upload, on the store. Shows its progress on stderr.
///
/// # Errors
/// Why not every live runner serves it.
pub(crate) async fn on_store(context: &Context, change: Change) -> Result<Made, ActionError> {
    Switch::default().make(context, change).await
}

impl Switch {
    async fn make(&self, context: &Context, change: Change) -> Result<Made, ActionError> {
        let steps = Steps::new(context, self.target.url.as_deref(), false)?;
        drive(context, &steps, self.order(Begin::new(change)?)).await
    }

    fn order(&self, request: Begin) -> Order<'static> {
        let within_ms = self.within.unwrap_or(WITHIN_DEFAULT_MS);
        Order {
            request,
            from: None,
            upload: None,
            review: Review::default(),
            canaries: BTreeMap::new(),
            within_ms,
        }
    }
}
