//! `handler run`: runs one job in the sandbox, without a store, and prints the outcome.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_commands::context::CommandContext;
use hourhand_commands::input::args::parse_meta;
use hourhand_commands::input::payload;
use hourhand_commands::local::cargo::BuildPurpose;
use hourhand_commands::local::databases::TrialDatabaseArgs;
use hourhand_commands::local::load::{LoadedHandlers, ModuleAndManifestPaths, check_module};
use hourhand_commands::local::modules::build_or_find;
use hourhand_commands::local::state::{self, HandlerStateMap};
use hourhand_commands::local::steps::MockStepInputs;
use hourhand_commands::local::trial::{self, LocalTrialJob};
use hourhand_commands::local::{http_answers, report};
use hourhand_commands::print::output::print_note;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_util::{text, units};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Flags of `handler run`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 the job completed, 1 it did not, 2 wrong use, or the module does not load."
)]
pub struct RunHandlerArgs {
    /// File of the module, or directory of a project, which is built first
    #[arg(default_value = ".")]
    file: PathBuf,
    /// Payload: text, @FILE for the bytes of a file, or - for stdin [default: empty]
    #[arg(long, allow_hyphen_values = true, conflicts_with = "payload_file")]
    payload: Option<OsString>,
    /// Use the bytes of this file as payload
    #[arg(long, value_name = "FILE")]
    payload_file: Option<PathBuf>,
    /// Kind of the job [default: the only one that the module serves]
    #[arg(long)]
    kind: Option<Name>,
    /// Id of the job
    #[arg(long, default_value = "try-1")]
    id: JobId,
    /// Queue that the job reports [default: the name of its kind]
    #[arg(long)]
    queue: Option<Name>,
    /// Number of the attempt, from 1
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    attempt: u32,
    /// Maximum number of attempts [default: the handler's value, else 5]
    #[arg(long, value_name = "N")]
    max_attempts: Option<u32>,
    /// Timeout of the attempt, at most that of the handler [default: the handler's value, else 30s]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    timeout: Option<String>,
    /// Due time that the job reports, in RFC 3339 [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    due: Option<String>,
    /// Metadata for the handler; may be given several times
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    /// File of the manifest [default: the one next to the module, or that of its project]
    #[arg(long, value_name = "FILE")]
    manifest: Option<PathBuf>,
    /// File with answers to the HTTP requests, in TOML or JSON. No request is sent then [default: requests are sent]
    #[arg(long, value_name = "FILE")]
    http: Option<PathBuf>,
    /// File with the state before the attempt, a JSON object [default: empty]
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Event for a wait; give several in the order of their arrival [default: waits time out]
    #[arg(long, value_name = "NAME=JSON", value_parser = parse_meta)]
    event: Vec<(String, String)>,
    /// Answers for the children of this call, such as labels=[{"result":7},{"error":"no"}]; may be given several times
    #[arg(long, value_name = "NAME=JSON", value_parser = parse_meta)]
    call: Vec<(String, String)>,
    /// Build Rust handlers exactly as `handler build` ships them [default: an incremental build, with files and lines in call stacks]
    #[arg(long)]
    release: bool,
    #[command(flatten)]
    databases: TrialDatabaseArgs,
}

/// Runs `handler run`.
pub(super) async fn run(
    context: &mut CommandContext,
    args: &RunHandlerArgs,
) -> Result<ExitCode, ActionError> {
    let databases = args.databases.read(context, &args.file)?;
    let mut job = job_from_args(args)?;

    let loaded = LoadedHandlers::load(context, &find_artifacts(args)?).await?;
    let handler = &loaded
        .handler(args.kind.as_ref())
        .map_err(|message| flag_error("--kind", message))?;
    job.validate(&handler.kind).map_err(ActionError::usage)?;
    databases.check(std::slice::from_ref(&loaded)).await?;

    // Last, so that stdin is read only if the module loads.
    job.payload = payload::read(args.payload.as_deref(), args.payload_file.as_deref())?;
    let trial = trial::run(&loaded.sandbox, handler, job, &databases)
        .await
        .map_err(ActionError::usage)?;

    if context.out.is_json() {
        context.out.json_line(&report::trial_to_json(&trial));
    } else {
        report::print_trial(&mut context.out, &trial);
    }

    match trial.outcome {
        Outcome::Completed { .. } => Ok(ExitCode::Done),
        _ => Ok(ExitCode::Failed),
    }
}

/// The module with the manifest of `--manifest`, or else each module with its own manifests.
fn find_artifacts(args: &RunHandlerArgs) -> Result<Vec<ModuleAndManifestPaths>, ActionError> {
    let artifacts = match &args.manifest {
        None => build_or_find(&args.file, BuildPurpose::from_flag(args.release))?,
        Some(_) if args.file.is_dir() => {
            return Err(flag_error(
                "--manifest",
                "expected the file of a module with it, got a directory",
            ));
        }
        Some(manifest) if !manifest.is_file() => {
            return Err(flag_error(
                "--manifest",
                format!("no such file: {}", manifest.display()),
            ));
        }
        Some(manifest) => vec![ModuleAndManifestPaths::new(
            args.file.clone(),
            Some(manifest.clone()),
        )],
    };

    if let [only] = artifacts.as_slice() {
        check_module(&only.module)?;
        if let Some(manifest) = &only.manifest {
            print_note(&format!("using the manifest {}", manifest.display()));
        }
    }
    Ok(artifacts)
}

/// The job that the flags describe, without its payload.
fn job_from_args(args: &RunHandlerArgs) -> Result<LocalTrialJob, ActionError> {
    let timeout_ms = args
        .timeout
        .as_deref()
        .map(units::parse_duration_ms)
        .transpose();
    let timeout_ms = timeout_ms.map_err(|error| flag_error("--timeout", error))?;
    let due_ms = args
        .due
        .as_deref()
        .map(units::parse_timestamp_ms)
        .transpose();
    let due_ms = due_ms.map_err(|error| flag_error("--due", error))?;

    let state = args.state.as_deref().map(read_state).transpose()?;
    let http = args.http.as_deref().map(http_answers::read).transpose();
    let http = http.map_err(|error| flag_error("--http", error))?;

    Ok(LocalTrialJob {
        id: args.id.clone(),
        queue: args.queue.clone(),
        attempt: args.attempt,
        max_attempts: args.max_attempts,
        timeout_ms,
        due_ms,
        meta: args.meta.clone(),
        payload: bytes::Bytes::new(),
        state: state.unwrap_or_default(),
        http_mocks: http,
        sql_mocks: None,
        step_inputs: MockStepInputs {
            events: parse_json_values("--event", &args.event)?,
            calls: parse_unique_json_values("--call", &args.call)?,
        },
    })
}

/// Parses the values of a repeated `NAME=JSON` flag.
fn parse_json_values<T: DeserializeOwned>(
    flag_name: &str,
    pairs: &[(String, String)],
) -> Result<Vec<(String, T)>, ActionError> {
    let parse = |(name, json): &(String, String)| match serde_json::from_str(json) {
        Ok(value) => Ok((name.clone(), value)),
        Err(error) => Err(flag_error(flag_name, format!("JSON of {name:?}: {error}"))),
    };
    pairs.iter().map(parse).collect()
}

/// Parses the values of a repeated `NAME=JSON` flag, and rejects a repeated name.
fn parse_unique_json_values<T: DeserializeOwned>(
    flag_name: &str,
    pairs: &[(String, String)],
) -> Result<BTreeMap<String, T>, ActionError> {
    let mut values = BTreeMap::new();
    for (name, value) in parse_json_values(flag_name, pairs)? {
        if values.insert(name.clone(), value).is_some() {
            return Err(flag_error(
                flag_name,
                format!("expected each name once, got {name:?} twice"),
            ));
        }
    }
    Ok(values)
}

/// Largest file of state, in bytes.
const STATE_FILE_BYTES_MAX: u64 = 64 << 20;

fn read_state(path: &Path) -> Result<HandlerStateMap, ActionError> {
    let invalid = |message: String| flag_error("--state", format!("{}: {message}", path.display()));

    let metadata = std::fs::metadata(path).map_err(|error| invalid(error.to_string()))?;
    if !metadata.is_file() || metadata.len() > STATE_FILE_BYTES_MAX {
        return Err(invalid(format!(
            "expected a file of at most {STATE_FILE_BYTES_MAX} bytes"
        )));
    }

    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let text = text::decode_text(&bytes).map_err(|error| invalid(error.to_string()))?;
    let value: Value =
        serde_json::from_str(&text).map_err(|error| invalid(format!("expected JSON: {error}")))?;
    let Value::Object(values) = value else {
        return Err(invalid(
            "expected a JSON object with the entries of the state".to_owned(),
        ));
    };
    state::entries_from_json(&values).map_err(|error| invalid(error.to_string()))
}
