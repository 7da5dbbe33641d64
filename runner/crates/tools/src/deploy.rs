//! `deploy`: puts a directory of handlers into the store as a release, decides about its canary, and rolls back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::BeginDeployRequest;
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::print_note;
use hourhand_handlers::release::{self, HandlerSetUpload, ReleaseChangeRequest};
use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::units;

use self::backend::{DeployBackend, MissingStorePolicy};
use self::driver::{DeployRequest, drive_deploy};
pub(crate) use self::output::DeployOutcome;
use self::review::DeployReviewArgs;

mod backend;
mod driver;
mod key;
mod output;
mod progress;
mod review;

/// How long a change may take by default, in milliseconds.
const DEFAULT_TIMEOUT_MS: u64 = 600_000;

/// Arguments of `deploy`.
#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
#[command(override_usage = "hourhand deploy [OPTIONS] <DIR>\n       hourhand deploy <COMMAND>")]
#[command(after_help = "Only runners with `handlers_from = \"store\"` serve releases.")]
pub struct DeployArgs {
    #[command(flatten)]
    directory: DeployDirectoryArgs,
    #[command(subcommand)]
    command: Option<DeployCommand>,
}

/// Arguments of `deploy DIR`.
#[derive(Debug, Default, PartialEq, Eq, Args)]
struct DeployDirectoryArgs {
    /// Directory with all modules, their manifests and schedules.toml. Modules that it lacks stop serving
    #[arg(required = true)]
    dir: Option<PathBuf>,
    /// Give the changed modules only this percentage of their jobs, until `promote` or `abort`. Other modules stay
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    canary: Option<u8>,
    /// Describe the release in one line, such as its commit
    #[arg(long, short, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    review: DeployReviewArgs,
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
    switch: DeployUrlAndTimeoutArgs,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct DeployTargetArgs {
    /// Use the HTTP API at this URL instead of the store, with the token in HOURHAND_TOKEN
    #[arg(long, value_name = "URL")]
    url: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
struct DeployUrlAndTimeoutArgs {
    #[command(flatten)]
    target: DeployTargetArgs,
    /// How long to wait until every live runner serves the release [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout_ms)]
    within: Option<u64>,
}

#[derive(Debug, Subcommand)]
enum DeployCommand {
    /// List the releases, and the modules of the current one
    List(DeployTargetArgs),
    /// Let the versions of the canary run all jobs
    Promote(DeployUrlAndTimeoutArgs),
    /// End the canary, so that the stable versions run all jobs
    Abort(DeployUrlAndTimeoutArgs),
    /// Roll all runners back to the last release with other versions. If there is a canary, only end that
    Rollback {
        /// Go to the release with this number instead
        #[arg(long, value_name = "N")]
        to: Option<u64>,
        /// Roll back only if the release with this number is current. Needed after another rollback
        #[arg(long, value_name = "N")]
        from: Option<u64>,
        #[command(flatten)]
        switch: DeployUrlAndTimeoutArgs,
    },
    /// Write a new private key for --sign, and print its public key for deploy_keys
    Key {
        /// File for the private key. It must not exist
        file: PathBuf,
    },
}

fn parse_timeout_ms(text: &str) -> Result<u64, String> {
    match units::parse_duration_ms(text)? {
        0 => Err("expected a duration above 0, such as 10m".to_owned()),
        ms => Ok(ms),
    }
}

/// Runs `deploy`.
pub async fn run(context: &mut CommandContext, args: &DeployArgs) -> Result<ExitCode, ActionError> {
    match (&args.command, &args.directory.dir) {
        (None, Some(dir)) => deploy_directory(context, dir, &args.directory).await?,
        (Some(command), _) if args.directory == DeployDirectoryArgs::default() => {
            run_subcommand(context, command).await?
        }
        _ => {
            return Err(ActionError::usage(
                "expected list, promote, abort, rollback or key before its options: for a directory with such a name, write ./NAME",
            ));
        }
    }
    Ok(ExitCode::Done)
}

async fn run_subcommand(
    context: &mut CommandContext,
    command: &DeployCommand,
) -> Result<(), ActionError> {
    match command {
        DeployCommand::List(target) => {
            let backend = target.connect(context, MissingStorePolicy::Fail)?;
            let listing = backend.list_releases().await?;
            output::print_releases(&mut context.out, &listing);
        }
        DeployCommand::Promote(switch) => {
            let outcome = switch
                .apply_change(context, ReleaseChangeRequest::Promote {})
                .await?;
            outcome.print(&mut context.out);
        }
        DeployCommand::Abort(switch) => {
            let outcome = switch
                .apply_change(context, ReleaseChangeRequest::Abort {})
                .await?;
            outcome.print(&mut context.out);
        }
        DeployCommand::Rollback { to, from, switch } => {
            let backend = switch.target.connect(context, MissingStorePolicy::Fail)?;
            let begin = BeginDeployRequest {
                from: *from,
                ..BeginDeployRequest::new(ReleaseChangeRequest::Rollback { to: *to })?
            };

            let outcome = drive_deploy(context, &backend, switch.deploy_request(begin)).await?;
            outcome.print(&mut context.out);
        }
        DeployCommand::Key { file } => key::create(&mut context.out, file)?,
    }
    Ok(())
}

async fn deploy_directory(
    context: &mut CommandContext,
    dir: &Path,
    args: &DeployDirectoryArgs,
) -> Result<(), ActionError> {
    let is_candidate = args.candidate || args.canary.is_some();
    let key = args.sign.as_deref().map(key::read).transpose()?;
    let upload = HandlerSetUpload::read(dir)?;

    let mut contents = upload.contents();
    if is_candidate {
        // A SQL candidate without a manifest can't be checked here: it gets its database from the
        // manifest of the stable version.
        contents
            .modules
            .retain(|module| module.format != HandlerFileFormat::Sql || module.manifest.is_some());
    }
    let mut problems = release::check_contents(&contents);
    problems.extend(upload.refused_schedules());
    if !problems.is_empty() {
        return Err(ActionError::usage(problems.join("\n")));
    }
    for warning in upload.module_warnings() {
        print_note(&format!("warning: {warning}"));
    }

    let index = upload.index.clone();
    let signature = key.map(|key| key.sign(&upload.id));
    let change = if is_candidate {
        ReleaseChangeRequest::Candidate { index, signature }
    } else {
        ReleaseChangeRequest::Deploy { index, signature }
    };

    // A missing default store most likely means that --url or --store was forgotten.
    let may_create =
        !is_candidate && !args.review.dry_run && context.layers.find("store").is_some();
    let if_missing = if may_create {
        MissingStorePolicy::Create
    } else {
        MissingStorePolicy::Fail
    };
    let backend = args.switch.target.connect(context, if_missing)?;

    let begin = BeginDeployRequest {
        beside_directories: args.beside_directories,
        message: args.message.clone().filter(|text| !text.trim().is_empty()),
        dry_run: args.review.dry_run,
        ..BeginDeployRequest::new(change)?
    };
    let mut canary_percents = BTreeMap::new();
    if let Some(percent) = args.canary {
        for name in upload.set.modules.keys() {
            canary_percents.insert(name.clone(), percent);
        }
    }
    let request = DeployRequest {
        upload: Some(&upload),
        review: args.review,
        canary_percents,
        ..args.switch.deploy_request(begin)
    };

    let outcome = drive_deploy(context, &backend, request).await?;
    outcome.print(&mut context.out);
    if is_candidate && !args.review.dry_run {
        print_candidate_hint(args.canary);
    }
    Ok(())
}

/// Prints which jobs the new candidates get, and how to end their trial.
fn print_candidate_hint(canary_percent: Option<u8>) {
    let jobs = match canary_percent {
        Some(percent) => format!("{percent} % of their jobs"),
        None => {
            "jobs from the ramp in their manifest, or from `hourhand handler canary`".to_owned()
        }
    };
    print_note(&format!(
        "note: the changed modules get {jobs}. Next: `hourhand deploy promote` or `abort`"
    ));
}

/// Makes a change that needs no upload, on the store. Shows its progress on stderr.
///
/// # Errors
/// When not every live runner serves the change.
pub(crate) async fn apply_on_store(
    context: &CommandContext,
    change: ReleaseChangeRequest,
) -> Result<DeployOutcome, ActionError> {
    DeployUrlAndTimeoutArgs::default()
        .apply_change(context, change)
        .await
}

impl DeployTargetArgs {
    fn connect(
        &self,
        context: &CommandContext,
        if_missing: MissingStorePolicy,
    ) -> Result<DeployBackend, ActionError> {
        DeployBackend::new(context, self.url.as_deref(), if_missing)
    }
}

impl DeployUrlAndTimeoutArgs {
    /// Applies a change that needs no upload, and waits until every live runner serves it.
    async fn apply_change(
        &self,
        context: &CommandContext,
        change: ReleaseChangeRequest,
    ) -> Result<DeployOutcome, ActionError> {
        let backend = self.target.connect(context, MissingStorePolicy::Fail)?;
        let request = self.deploy_request(BeginDeployRequest::new(change)?);
        drive_deploy(context, &backend, request).await
    }

    fn deploy_request(&self, begin: BeginDeployRequest) -> DeployRequest<'static> {
        let timeout_ms = self.within.unwrap_or(DEFAULT_TIMEOUT_MS);
        DeployRequest {
            begin,
            upload: None,
            review: DeployReviewArgs::default(),
            canary_percents: BTreeMap::new(),
            timeout_ms,
        }
    }
}
