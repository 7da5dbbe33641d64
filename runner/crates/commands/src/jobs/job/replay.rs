//! `job replay`: reruns an attempt on this machine with its recorded inputs, and compares the two runs. A replay has no
//! side effects.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag};
use hourhand_admin::operate::find::find;
use hourhand_config::DeploySettings;
use hourhand_core::clock::monotonic;
use hourhand_core::effects::{Progress, StateFound};
use hourhand_core::names::Name;
use hourhand_handlers::survey::find_module;
use hourhand_handlers::{Handler, Versions};
use hourhand_sandbox::grants::{Grants, SecretText};
use hourhand_sandbox::{
    Format, HostAccess, HostServices, JobLog, Journal, Outputs, Recorder, Scrub, StopSignal,
};
use hourhand_store::operate::edit::EDITED;
use hourhand_store::{JobRef, Store, StoredJournal};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::OneJob;
use crate::context::Context;
use crate::local::load::{Artifact, LoadedHandlers, check_module};
use crate::local::project::Project;
use crate::local::released;
use crate::print::output::{Out, note, plain};

/// Arguments of `job replay`.
#[derive(Debug, Args)]
#[command(
    after_help = "Attempts are recorded if the manifest has `record = \"failures\"` or `record = \
                  \"all\"`.\nExit codes: 0 if the outcome is the same, or with --handler a good one; otherwise 1."
)]
pub struct ReplayArgs {
    #[command(flatten)]
    job: OneJob,
    /// Number of the attempt; in a run, of the last step that recorded such an attempt [default: the last one with a journal]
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
    recorded: OutputsOut<'a>,
    replayed: OutputsOut<'a>,
    /// Data that was deliberately left out of the journal.
    left_out: &'a [String],
    /// Inputs that the replay asked for and the journal does not have.
    missing: Vec<String>,
    log: String,
}

#[derive(Debug, Serialize)]
struct OutputsOut<'a> {
    outcome: &'a str,
    step: Option<&'a str>,
    reason: Option<&'a str>,
    message: Option<&'a str>,
    requests: usize,
    statements: usize,
    jobs: usize,
}

/// Runs `job replay`.
pub(super) async fn run(context: &mut Context, args: &ReplayArgs) -> Result<ExitCode, ActionError> {
    let store = context.store()?;
    let view = find(&*store, args.job.queue.as_ref(), &args.job.id).await?;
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
            "there is no journal of {which} of {}. The manifest of {} must have `record = \"failures\"` or \"all\" while the job \
             runs, and a journal is kept for 7 days at most. One that is too large is named in the job's log",
            args.job.id, view.job.kind
        )));
    };

    let journal = Journal::read(&stored.journal).map_err(ActionError::failed)?;
    let loaded = load(context, args, &journal, stored.at_ms).await?;
    let kind =
        Name::new(&journal.job.kind).map_err(|error| ActionError::failed(error.to_string()))?;
    let handler = &loaded
        .handler(Some(&kind))
        .map_err(|message| flag("--handler", &message))?;

    let grants = grants_for_replay(handler, &journal);
    let scrub = Scrub::new(&[&grants]);

    // After an edit, the job's hidden values may not be those of the attempt.
    let is_edited = view
        .history
        .iter()
        .any(|entry| entry.event == EDITED && entry.at_us / 1_000 >= stored.at_ms);
    let mut inputs = scrub.fill_in(&journal, &view.job.payload);
    if is_edited {
        // The handler doesn't get the hidden values. The call above has still registered them with
        // `scrub`, because an old journal may have copies.
        inputs = scrub.fill_in(&journal, &[]);
    }
    inputs.replay_with_steps(handler.steps);

    let recorder = Recorder::replay(&inputs, scrub.clone());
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

    let access = HostAccess {
        grants: Arc::new(grants),
        services: Some(Arc::new(ReadOnly(store))),
        http_answers: None,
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
    let [journal, replayed] = scrub.clean([journal, replayed]);

    let replay = Replay {
        journal: &journal,
        stored: &stored,
        again: &replayed,
        handler,
        recorder: &recorder,
        log: &log,
    };
    if context.out.json() {
        context.out.value(&replay.out());
    } else {
        replay.print(&mut context.out);
    }

    let is_good = if args.handler.is_some() {
        replayed.outputs.is_good()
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
    hidden.extend(handler.grants.hidden.iter().map(String::as_str));

    let mut grants = Grants::clone(&handler.grants);
    grants.hidden = hidden.into_iter().map(str::to_owned).collect();
    grants
}

/// Loads the module of `--handler`, or else the module that ran the attempt.
async fn load(
    context: &Context,
    args: &ReplayArgs,
    journal: &Journal,
    at_ms: u64,
) -> Result<LoadedHandlers, ActionError> {
    let failed = |error: std::io::Error| {
        ActionError::failed(format!("cannot write the module to run: {error}"))
    };
    let dir = tempfile::tempdir().map_err(failed)?;
    let write = |name: &str, bytes: &[u8]| {
        let file = dir.path().join(name);
        fs::write(&file, bytes).map(|()| file).map_err(failed)
    };

    let (module, manifest) = if let Some(file) = &args.handler {
        check_module(file)?;
        if let Some(artifact) = with_its_manifest(context, file)? {
            if let Some(manifest) = &artifact.manifest {
                note(&format!("using the manifest {}", manifest.display()));
            }
            return LoadedHandlers::load_for_replay(context, &artifact).await;
        }

        let recorded = recorded_version(context, journal, at_ms).await?;
        let manifest = recorded.and_then(|version| version.manifest);
        note(match manifest {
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

        let file_name = Format::of_stored(&version.bytes).file_name(&version.name);
        (write(&file_name, &version.bytes)?, version.manifest)
    };

    let manifest = manifest
        .map(|text| write(".manifest", text.as_bytes()))
        .transpose()?;
    LoadedHandlers::load_for_replay(context, &Artifact { module, manifest }).await
}

/// The module with the first manifest of its name: beside it, in a project around it, or in the handlers directory.
fn with_its_manifest(context: &Context, module: &Path) -> Result<Option<Artifact>, ActionError> {
    let (handlers, _) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let absolute = std::path::absolute(module).unwrap_or_else(|_| module.to_owned());
    let projects = absolute
        .ancestors()
        .skip(2)
        .filter(|dir| Project::find(dir).is_some());
    let dirs = module
        .parent()
        .into_iter()
        .chain(projects)
        .chain([handlers.as_path()]);

    Ok(dirs
        .map(|dir| Artifact::with_manifest_in(module.to_owned(), dir))
        .find(|artifact| artifact.manifest.is_some()))
}

/// The module that ran a recorded attempt, with the text of its manifest.
struct RecordedHandlerVersion {
    name: String,
    bytes: Vec<u8>,
    manifest: Option<String>,
}

/// Finds the version that ran the attempt, in the store's releases or on this machine.
async fn recorded_version(
    context: &Context,
    journal: &Journal,
    at_ms: u64,
) -> Result<Option<RecordedHandlerVersion>, ActionError> {
    let deploy = DeploySettings::resolve(&context.layers)?;
    let kind = &*journal.job.kind;
    let sha256 = &*journal.module;

    if deploy.is_from_store() {
        let found = released::version_at(&*context.store()?, &deploy, kind, sha256, at_ms).await?;
        return Ok(found.map(|files| RecordedHandlerVersion {
            name: files.name,
            bytes: files.bytes.into(),
            manifest: files.manifest,
        }));
    }

    let (handlers, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let versions = cache_dir
        .as_deref()
        .map(|cache| Versions::of_folder(cache, &handlers).read_only());
    let found = find_module(&handlers, versions.as_ref(), (kind, sha256));
    Ok(found.map(|(name, bytes, manifest)| RecordedHandlerVersion {
        name,
        bytes,
        manifest,
    }))
}

/// Read-only access to the store's state, for a version that reads entries which the recorded run did not read.
struct ReadOnly(Arc<dyn Store>);

#[async_trait]
impl HostServices for ReadOnly {
    async fn read_state(&self, bucket: &Name, keys: &[String]) -> Result<StateFound, String> {
        self.0
            .read_state(bucket, keys)
            .await
            .map_err(|error| error.to_string())
    }

    fn progress(&self, _: Progress) {}
}

/// The recorded run and its replay.
struct Replay<'a> {
    journal: &'a Journal,
    stored: &'a StoredJournal,
    again: &'a Journal,
    handler: &'a Handler,
    recorder: &'a Recorder,
    log: &'a JobLog,
}

impl Replay<'_> {
    fn difference(&self) -> Option<String> {
        self.journal.outputs.difference(&self.again.outputs)
    }

    /// The secrets and journal entries that the replay lacked.
    fn missing(&self) -> Vec<String> {
        let secrets = self.handler.grants.secrets.iter();
        let unknown = secrets.filter(|secret| secret.value == SecretText::stand_in(&secret.name));
        let named = unknown.map(|secret| {
            format!(
                "the secret {}, which this machine does not have",
                secret.name
            )
        });
        named.chain(self.recorder.missing()).collect()
    }

    fn out(&self) -> ReplayOut<'_> {
        ReplayOut {
            id: &self.journal.job.id,
            queue: &self.journal.job.queue,
            kind: &self.journal.job.kind,
            attempt: self.stored.attempt,
            step: self.journal.step_number(),
            recorded_at: rfc3339(self.stored.at_ms),
            recorded_on: &self.journal.module,
            replayed_on: &self.handler.sha256,
            same: self.difference().is_none(),
            difference: self.difference(),
            recorded: OutputsOut::from(&self.journal.outputs),
            replayed: OutputsOut::from(&self.again.outputs),
            left_out: &self.journal.left_out,
            missing: self.missing(),
            log: self.log.text(),
        }
    }

    fn print(&self, out: &mut Out) {
        let Journal { job, module, .. } = self.journal;
        out.line(&format!(
            "attempt {} of {}, recorded {} on {} {}",
            self.stored.attempt,
            plain(&job.id),
            rfc3339(self.stored.at_ms),
            job.kind,
            self.journal.version()
        ));
        if let Some(number) = self.journal.step_number() {
            let step = self
                .journal
                .outputs
                .step
                .as_deref()
                .unwrap_or("outside a step");
            out.line(&format!("step {number:<4} {}", plain(step)));
        }

        out.line(&format!(
            "recorded  {}",
            plain(&self.journal.outputs.line())
        ));
        let other_version = if self.handler.sha256 == *module {
            ""
        } else {
            &*format!(" (on {})", self.handler.hash)
        };
        out.line(&format!(
            "replayed  {}{other_version}",
            plain(&self.again.outputs.line())
        ));
        match self.difference() {
            None => out.line("both did the same"),
            Some(difference) => out.line(&format!("first difference: {}", plain(&difference))),
        }

        for line in self.log.text().lines() {
            out.line(&format!("  log: {}", plain(line)));
        }

        if !self.journal.left_out.is_empty() {
            note(&format!(
                "the journal leaves out: {}",
                plain(&self.journal.left_out.join("; "))
            ));
        }
        for missing in self.missing() {
            note(&format!("not in the journal: {}", plain(&missing)));
        }
    }
}

impl<'a> From<&'a Outputs> for OutputsOut<'a> {
    fn from(outputs: &'a Outputs) -> Self {
        Self {
            outcome: &outputs.end,
            step: outputs.step.as_deref(),
            reason: outputs.reason.as_deref(),
            message: outputs.message.as_deref(),
            requests: outputs.requests.len(),
            statements: outputs.statements.len(),
            jobs: outputs.jobs.len(),
        }
    }
}
