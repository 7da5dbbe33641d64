//! `job replay`: reruns an attempt on this machine with its recorded inputs, and compares the two runs. A replay has no
//! side effects.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_admin::operate::find::find_job;
use hourhand_config::{DeploySettings, HandlerDirs};
use hourhand_core::clock::monotonic;
use hourhand_core::effects::{JobProgress, StateSnapshot};
use hourhand_core::job::Mark;
use hourhand_core::names::Name;
use hourhand_handlers::survey::{ModuleWithManifest, find_module};
use hourhand_handlers::{Handler, HandlerVersionCache};
use hourhand_sandbox::grants::{Grants, SecretText};
use hourhand_sandbox::{
    AttemptGrantsAndServices, HandlerFileFormat, HostServiceError, HostServices, JobLog, Journal,
    JournalRecorder, RecordedOutputs, SecretScrubber, StopSignal,
};
use hourhand_store::{JobRef, Store, StoredJournal};
use hourhand_util::private_dir;
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::SingleJobArgs;
use crate::context::CommandContext;
use crate::local::load::{LoadedHandlers, ModuleAndManifestPaths, check_module};
use crate::local::modules::with_its_manifests;
use crate::local::project::HandlerProject;
use crate::local::released;
use crate::print::output::{StdoutPrinter, escape_line, print_note};
use crate::print::show::stack_fields;

/// Arguments of `job replay`.
#[derive(Debug, Args)]
#[command(
    after_help = "Attempts are recorded if the manifest has `record = \"failures\"` or `record = \
                  \"all\"`.\nExit codes: 0 if the outcome is the same, or with --handler a good one; otherwise 1."
)]
pub struct JobReplayArgs {
    #[command(flatten)]
    job: SingleJobArgs,
    /// Number of the attempt; in a workflow, of the last step that recorded such an attempt [default: the last one with a recording]
    #[arg(long, value_name = "N")]
    attempt: Option<u32>,
    /// Run the attempt on this module, to see whether a fix would have worked [default: the version that ran it]
    #[arg(long, value_name = "FILE")]
    handler: Option<PathBuf>,
}

/// The JSON answer of `job replay`.
#[derive(Debug, Serialize)]
struct ReplayOut<'a> {
    id: &'a str,
    queue: &'a str,
    kind: &'a str,
    attempt: u32,
    /// The number of its step in a run.
    step: Option<usize>,
    recorded_at: String,
    /// The hashes of the recorded and the replayed module.
    recorded_on: &'a str,
    replayed_on: &'a str,
    same: bool,
    /// The first difference.
    difference: Option<String>,
    recorded: ReplayAttemptSummaryOut<'a>,
    replayed: ReplayAttemptSummaryOut<'a>,
    /// Data that was deliberately left out of the journal.
    left_out: &'a [String],
    /// Inputs that the replay asked for and the journal does not have.
    missing: Vec<String>,
    /// The environment variables whose values differ from the recorded ones.
    changed_variables: BTreeSet<&'a str>,
    log: String,
}

#[derive(Debug, Serialize)]
struct ReplayAttemptSummaryOut<'a> {
    outcome: &'a str,
    step: Option<&'a str>,
    reason: Option<&'a str>,
    message: Option<&'a str>,
    requests: usize,
    statements: usize,
    jobs: usize,
}

/// Runs `job replay`.
pub(super) async fn run(
    context: &mut CommandContext,
    args: &JobReplayArgs,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let job = args.job.resolve(&*store).await?;
    let view = find_job(&*store, job.queue.as_ref(), &job.id).await?;
    let job_ref = JobRef {
        queue: view.job.queue.clone(),
        id: args.job.id.clone(),
    };
    let Some(stored) = store.journal(&job_ref, args.attempt).await? else {
        let which = match args.attempt {
            Some(attempt) => format!("attempt {attempt}"),
            None => "any attempt".to_owned(),
        };
        return Err(ActionError::not_found(format!(
            "there is no recording of {which} of {}. The manifest of {} must have `record = \"failures\"` or \"all\" while the job \
             runs, and a recording is kept for 7 days at most. One that is too large is named in the job's log",
            args.job.id, view.job.kind
        )));
    };

    let journal = Journal::read(&stored.journal).map_err(ActionError::failed)?;
    let loaded = load_module(context, args, &journal, stored.at_ms).await?;
    let kind =
        Name::new(&journal.job.kind).map_err(|error| ActionError::failed(error.to_string()))?;
    let handler = &loaded
        .handler(Some(&kind))
        .map_err(|message| flag_error("--handler", message))?;

    let grants = grants_for_replay(handler, &journal);
    let scrubber = SecretScrubber::new(&[&grants]);

    // After an edit, the job's hidden values may not be those of the attempt.
    let is_edited = view.marks.get(Mark::EditedAt) / 1_000 >= stored.at_ms;
    let mut inputs = scrubber.prepare_replay(&journal, &view.job.payload);
    if is_edited {
        // The handler doesn't get the hidden values. The call above has still registered them with
        // `scrubber`, because an old journal may have copies.
        inputs = scrubber.prepare_replay(&journal, &[]);
    }
    inputs.replay_with_steps(handler.has_steps);

    let recorder = JournalRecorder::replay(&inputs, scrubber.clone());
    let log = Arc::new(JobLog::new(handler.limits.log_bytes));
    let hides_payload_values = journal
        .left_out
        .iter()
        .any(|description| description.ends_with(" of the payload"));
    if is_edited && hides_payload_values {
        recorder.note_missing(
            "the hidden values of the payload, which was edited since: they have stand-ins"
                .to_owned(),
        );
    }

    let access = AttemptGrantsAndServices {
        grants: Arc::new(grants),
        services: Some(Arc::new(ReadOnlyStateServices(store))),
        http_mock: None,
        sql: None,
        recorder: Some(Arc::clone(&recorder)),
    };
    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = view.job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }

    let stop = StopSignal::new();
    let started = monotonic();
    let attempt = loaded.sandbox.run_with(
        &handler.module,
        inputs.guest_job(),
        &limits,
        access,
        stop,
        Arc::clone(&log),
    );
    let report = attempt.await;
    let duration = monotonic().saturating_duration_since(started);

    let replayed = recorder
        .journal(&report, duration)
        .map_err(ActionError::failed)?;
    // The recorded run is scrubbed again: an earlier version or manifest may have marked less.
    let [journal, replayed] = scrubber.redact_journals([journal, replayed]);

    let replay = ReplayComparison {
        recorded: &journal,
        stored: &stored,
        replayed: &replayed,
        handler,
        recorder: &recorder,
        log: &log,
    };
    if context.out.is_json() {
        context.out.json_line(&replay.to_json());
    } else {
        replay.print(&mut context.out);
    }

    let is_good = if args.handler.is_some() {
        replayed.outputs.is_success()
    } else {
        replay.difference().is_none()
    };
    Ok(if is_good {
        ExitCode::Done
    } else {
        ExitCode::Failed
    })
}

/// The handler's grants. Values that the journal hides stay hidden, even if this manifest has no
/// `record_without`.
fn grants_for_replay(handler: &Handler, journal: &Journal) -> Grants {
    let mut hidden: BTreeSet<&str> = journal.hidden_pointers().collect();
    hidden.extend(handler.grants.hidden_pointers.iter().map(String::as_str));

    let mut grants = Grants::clone(&handler.grants);
    grants.hidden_pointers = hidden.into_iter().map(str::to_owned).collect();
    grants
}

/// Loads the module of `--handler`, or else the module that ran the attempt.
async fn load_module(
    context: &CommandContext,
    args: &JobReplayArgs,
    journal: &Journal,
    at_ms: u64,
) -> Result<LoadedHandlers, ActionError> {
    let failed = |error: std::io::Error| {
        ActionError::failed(format!("cannot write the module to run: {error}"))
    };
    let dir = private_dir::temporary().map_err(failed)?;
    let write = |name: &str, bytes: &[u8]| {
        let file = dir.path().join(name);
        fs::write(&file, bytes).map(|()| file).map_err(failed)
    };

    let (module, manifest) = if let Some(file) = &args.handler {
        check_module(file)?;
        if let Some(artifacts) = find_manifests(context, file)? {
            for manifest in artifacts.iter().flat_map(|artifact| &artifact.manifest) {
                print_note(&format!("using the manifest {}", manifest.display()));
            }
            return LoadedHandlers::load_for_replay(context, &artifacts).await;
        }

        let recorded = recorded_version(context, journal, at_ms).await?;
        let manifest = recorded.and_then(|version| version.manifest);
        print_note(match manifest {
            Some(_) => "using the manifest of the version that ran the attempt",
            None => "no manifest found, so nothing is granted: put one beside the module",
        });
        (file.clone(), manifest)
    } else {
        let Some(version) = recorded_version(context, journal, at_ms).await? else {
            let place = if DeploySettings::resolve(&context.layers)?.is_from_store() {
                "in no release that is kept: name a module with --handler"
            } else {
                "not on this machine: name a module with --handler, or the handlers directory of a runner with \
                     HOURHAND_HANDLERS, or set HOURHAND_HANDLERS_FROM=store"
            };
            return Err(ActionError::not_found(format!(
                "the version {} that ran this attempt is {place}",
                journal.version()
            )));
        };

        let file_name = HandlerFileFormat::from_contents(&version.bytes).file_name(&version.name);
        (write(&file_name, &version.bytes)?, version.manifest)
    };

    let manifest = manifest
        .map(|text| write(".manifest", text.as_bytes()))
        .transpose()?;
    LoadedHandlers::load_for_replay(context, &[ModuleAndManifestPaths::new(module, manifest)]).await
}

/// The module with its own manifests, or else with the first of its name in a project around it or in the handlers directory.
fn find_manifests(
    context: &CommandContext,
    module: &Path,
) -> Result<Option<Vec<ModuleAndManifestPaths>>, ActionError> {
    let own = with_its_manifests(module)?;
    if own.iter().any(|artifact| artifact.manifest.is_some()) {
        return Ok(Some(own));
    }

    let handlers =
        hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.handlers;
    let absolute = std::path::absolute(module).unwrap_or_else(|_| module.to_owned());
    let projects = absolute
        .ancestors()
        .skip(2)
        .filter(|dir| HandlerProject::find(dir).is_some());
    let dirs = projects.chain([handlers.as_path()]);

    Ok(dirs
        .map(|dir| ModuleAndManifestPaths::with_manifest_in(module.to_owned(), dir))
        .find(|artifact| artifact.manifest.is_some())
        .map(|artifact| vec![artifact]))
}

/// Finds the version that ran the attempt, in the store's releases or on this machine.
async fn recorded_version(
    context: &CommandContext,
    journal: &Journal,
    at_ms: u64,
) -> Result<Option<ModuleWithManifest>, ActionError> {
    let deploy = DeploySettings::resolve(&context.layers)?;
    let kind = &*journal.job.kind;
    let sha256 = &*journal.module;

    if deploy.is_from_store() {
        let found =
            released::version_at(&*context.open_store()?, &deploy, kind, sha256, at_ms).await?;
        return Ok(found.map(|files| ModuleWithManifest {
            name: files.name,
            bytes: files.bytes.into(),
            manifest: files.manifest,
        }));
    }

    let HandlerDirs {
        handlers,
        cache_dir,
    } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
    let versions = cache_dir
        .as_deref()
        .map(|cache| HandlerVersionCache::for_directory(cache, &handlers).read_only());
    Ok(find_module(&handlers, versions.as_ref(), kind, sha256))
}

/// Read-only access to the store's state, for a version that reads entries which the recorded run did not read.
struct ReadOnlyStateServices(Arc<dyn Store>);

#[async_trait]
impl HostServices for ReadOnlyStateServices {
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        self.0
            .read_state(bucket, keys)
            .await
            .map_err(|error| HostServiceError(error.to_string()))
    }

    fn progress(&self, _: JobProgress) {}
}

/// The recorded run and its replay.
struct ReplayComparison<'a> {
    recorded: &'a Journal,
    stored: &'a StoredJournal,
    replayed: &'a Journal,
    handler: &'a Handler,
    recorder: &'a JournalRecorder,
    log: &'a JobLog,
}

impl ReplayComparison<'_> {
    fn difference(&self) -> Option<String> {
        self.recorded.outputs.difference(&self.replayed.outputs)
    }

    /// The secrets and journal entries that the replay lacked.
    fn missing_inputs(&self) -> Vec<String> {
        let secrets = self.handler.grants.secrets.iter();
        let unknown =
            secrets.filter(|secret| secret.value == SecretText::placeholder(&secret.name));
        let named = unknown.map(|secret| {
            format!(
                "the secret {}, which this machine does not have",
                secret.name
            )
        });
        named.chain(self.recorder.missing_inputs()).collect()
    }

    fn to_json(&self) -> ReplayOut<'_> {
        ReplayOut {
            id: &self.recorded.job.id,
            queue: &self.recorded.job.queue,
            kind: &self.recorded.job.kind,
            attempt: self.stored.attempt,
            step: self.recorded.step_number(),
            recorded_at: rfc3339(self.stored.at_ms),
            recorded_on: &self.recorded.module,
            replayed_on: &self.handler.sha256,
            same: self.difference().is_none(),
            difference: self.difference(),
            recorded: ReplayAttemptSummaryOut::from(&self.recorded.outputs),
            replayed: ReplayAttemptSummaryOut::from(&self.replayed.outputs),
            left_out: &self.recorded.left_out,
            missing: self.missing_inputs(),
            changed_variables: self.recorded.changed_variables(self.replayed),
            log: self.log.text(),
        }
    }

    fn print(&self, out: &mut StdoutPrinter) {
        let Journal { job, module, .. } = self.recorded;
        out.line(&format!(
            "attempt {} of {}, recorded {} on {} {}",
            self.stored.attempt,
            escape_line(&job.id),
            rfc3339(self.stored.at_ms),
            job.kind,
            self.recorded.version()
        ));
        if let Some(number) = self.recorded.step_number() {
            let step = self
                .recorded
                .outputs
                .step
                .as_deref()
                .unwrap_or("outside a step");
            out.line(&format!("step {number:<4} {}", escape_line(step)));
        }

        out.line(&format!(
            "recorded  {}",
            escape_line(&self.recorded.outputs.summary())
        ));
        let other_version = if self.handler.sha256 == *module {
            ""
        } else {
            &*format!(" (on {})", self.handler.hash)
        };
        out.line(&format!(
            "replayed  {}{other_version}",
            escape_line(&self.replayed.outputs.summary())
        ));
        let message = self.replayed.outputs.message.as_deref();
        out.fields(9, stack_fields(message.unwrap_or_default()));
        for name in self.recorded.changed_variables(self.replayed) {
            out.line(&format!(
                "warning: {} differs from the recorded attempt: it needs the runner's value, and an entry in [ceiling] env",
                escape_line(name)
            ));
        }

        match self.difference() {
            None => out.line("both did the same"),
            Some(difference) => {
                out.line(&format!("first difference: {}", escape_line(&difference)))
            }
        }

        for line in self.log.text().lines() {
            out.line(&format!("  log: {}", escape_line(line)));
        }

        if !self.recorded.left_out.is_empty() {
            print_note(&format!(
                "the recording leaves out: {}",
                escape_line(&self.recorded.left_out.join("; "))
            ));
        }
        for missing in self.missing_inputs() {
            print_note(&format!("not in the recording: {}", escape_line(&missing)));
        }
    }
}

impl<'a> From<&'a RecordedOutputs> for ReplayAttemptSummaryOut<'a> {
    fn from(outputs: &'a RecordedOutputs) -> Self {
        Self {
            outcome: &outputs.end,
            step: outputs.step.as_deref(),
            reason: outputs.reason.as_deref(),
            message: outputs.message.as_deref(),
            requests: outputs.requests.len(),
            statements: outputs.executed_statements().len(),
            jobs: outputs.jobs.len(),
        }
    }
}
