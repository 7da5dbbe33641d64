//! Takes one change of the releases through its steps, until every live runner serves it.
//!
//! A change holds the *slot*, which is the store's lock against concurrent deploys. After a failure
//! the driver frees the slot, and reports whether the switch to the new release was made.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_admin::json::deploy_bodies::ReleaseSwitchOptions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::{
    BeginDeployRequest, BeginDeployResponse, DeployProgress, DeployStage, MissingDeployFile,
    RESTORE_TIMEOUT, RunnerDeployProgress, RunnerDeployState,
};
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::outage::StoreOutageTracker;
use hourhand_commands::local::load;
use hourhand_commands::print::output::{escape_line, print_note};
use hourhand_commands::stop::ShutdownSignals;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_handlers::release::files::PUT_BYTES_MAX;
use hourhand_handlers::release::{
    FileHash, HandlerSetUpload, PENDING_RELEASE_LEASE_MS, ReleaseChangeRequest, ReleaseDiff,
};
use hourhand_util::document::format_duration_ms;
use indicatif::HumanBytes;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::backend::DeployBackend;
use super::output::DeployOutcome;
use super::progress::DeployProgressDisplay;
use super::review::{self, DeployReviewArgs};

/// The interval for polling the runners or the slot, and for retrying a step.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the first step is tried. A store or an API that has never answered is most likely the wrong one.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// After a step that took this long, heartbeats may be stale. Runners then get as much time to send
/// a new one.
const HEARTBEAT_RECOVERY: Duration = Duration::from_secs(5);
/// How long freeing the slot and removing an unfinished upload may take. By then the lease has ended.
const GIVE_UP_TIMEOUT: Duration = Duration::from_millis(PENDING_RELEASE_LEASE_MS);
const UPLOADS_PER_FILE_MAX: usize = 2;
/// The most runners that one line names.
const NAMES_MAX: usize = 10;

/// A change of the releases, with the options of its command.
pub(super) struct DeployRequest<'a> {
    pub(super) begin: BeginDeployRequest,
    /// The files of a deploy.
    pub(super) upload: Option<&'a HandlerSetUpload>,
    pub(super) review: DeployReviewArgs,
    /// The percentage of jobs for the candidate of each module.
    pub(super) canary_percents: BTreeMap<String, u8>,
    pub(super) timeout_ms: u64,
}

/// Applies a change, and waits until every live runner serves it.
///
/// # Errors
/// When not every live runner serves the change. The error's last line names what serves instead.
pub(super) async fn drive_deploy(
    context: &CommandContext,
    backend: &DeployBackend,
    deploy: DeployRequest<'_>,
) -> Result<DeployOutcome, ActionError> {
    let DeployRequest {
        begin: request,
        upload,
        review,
        canary_percents,
        timeout_ms,
    } = deploy;
    let options = ReleaseSwitchOptions {
        checked: false,
        hold: review.dry_run || review.strict,
        canaries: canary_percents,
    };

    let mut stop = ShutdownSignals::new()?;
    let mut driver = DeployDriver {
        context,
        backend,
        deploy_id: request.id,
        upload,
        review,
        warnings: BTreeSet::new(),
        uploaded: Vec::new(),
        display: DeployProgressDisplay::new(),
        outage: StoreOutageTracker::default(),
        started: monotonic(),
        has_answered: false,
        retried_error: None,
        slow_step_ended: None,
        last_known_stage: LastKnownDeployStage::Start,
    };

    let time_limit = Duration::from_millis(timeout_ms);
    let result = tokio::select! {
        result = timeout(time_limit, driver.run(request.clone(), options)) => result.ok(),
        () = stop.requested() => Some(Err(ActionError::failed("interrupted"))),
    };

    let error = match result {
        Some(Ok(outcome)) => return Ok(outcome),
        Some(Err(error)) => error,
        None => driver.timeout_error(timeout_ms),
    };
    Err(driver.give_up(error, &request.change).await)
}

/// How far a change is known to have come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastKnownDeployStage {
    Start,
    SlotTaken,
    /// Each further step may make the switch.
    Loading,
    /// The release with this number is current.
    Switched(u64),
}

struct DeployDriver<'a> {
    context: &'a CommandContext,
    backend: &'a DeployBackend,
    deploy_id: u64,
    upload: Option<&'a HandlerSetUpload>,
    review: DeployReviewArgs,
    warnings: BTreeSet<String>,
    /// An entry for each upload of a file.
    uploaded: Vec<FileHash>,
    display: DeployProgressDisplay,
    outage: StoreOutageTracker,
    started: Monotonic,
    has_answered: bool,
    /// The error of the step that is being retried.
    retried_error: Option<ActionError>,
    /// The end of the last step that took longer than [`HEARTBEAT_RECOVERY`].
    slow_step_ended: Option<Monotonic>,
    last_known_stage: LastKnownDeployStage,
}

impl DeployDriver<'_> {
    /// Takes the slot, once any removals are confirmed.
    async fn take_slot(
        &mut self,
        mut request: BeginDeployRequest,
    ) -> Result<ReleaseDiff, ActionError> {
        let backend = self.backend;
        let will_ask = self.upload.is_some() && self.review.needs_confirmation();
        let mut confirmed_removals = None;
        // `begin` must not refuse, because the user is asked once it has returned the changes.
        request.yes = self.review.yes || will_ask;

        let changes = loop {
            match self
                .with_retries(async || backend.begin(&request).await)
                .await?
            {
                BeginDeployResponse::Taken(changes) => {
                    let Some(removals) = changes.describe_removals() else {
                        break changes;
                    };
                    // The numbers of waiting jobs may have changed since the answer.
                    let names = (
                        changes.kinds_removed.clone(),
                        changes.schedules_removed.clone(),
                    );
                    if !will_ask || confirmed_removals.as_ref() == Some(&names) {
                        break changes;
                    }

                    // An open question must not block other deploys.
                    self.free_slot().await?;
                    self.display.clear_for_prompt();
                    review::confirm_removals(&removals).await?;
                    confirmed_removals = Some(names);
                    self.review.yes = true;
                }
                BeginDeployResponse::Busy(holder) => {
                    let other_deploy = format!("{} by {}", holder.what, holder.by);
                    self.display.show("waiting for the", &other_deploy);
                    request.waited_for = Some(holder);
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        self.last_known_stage = LastKnownDeployStage::SlotTaken;

        if !changes.unchanged {
            self.display
                .print_above(|| print_note(&escape_line(&format!("plan: {}", changes.summary()))));
        }
        if matches!(
            request.change,
            ReleaseChangeRequest::Deploy { .. } | ReleaseChangeRequest::Rollback { .. }
        ) {
            self.warnings.extend(self.review.warnings(&changes));
        }
        Ok(changes)
    }

    async fn free_slot(&mut self) -> Result<(), ActionError> {
        let backend = self.backend;
        let id = self.deploy_id;
        self.with_retries(async || backend.abandon(id).await)
            .await?;
        Ok(())
    }

    /// Makes one step, and collects its warnings.
    async fn advance(
        &mut self,
        options: &ReleaseSwitchOptions,
    ) -> Result<DeployProgress, ActionError> {
        let backend = self.backend;
        let id = self.deploy_id;
        let progress = self
            .with_retries(async || backend.advance(id, options).await)
            .await?;

        // Warnings are collected only at these stages: in between, only some runners have reported.
        let has_just_switched = progress.release.is_some()
            && !matches!(self.last_known_stage, LastKnownDeployStage::Switched(_));
        if has_just_switched || matches!(progress.stage, DeployStage::Ready | DeployStage::Done) {
            self.warnings.extend(group_by_message(
                &progress.runners,
                |runner| &runner.notes,
                ":",
            ));
            self.warnings.extend(progress.warnings.clone());
            if options.checked && progress.runners.is_empty() {
                self.warnings
                    .extend(review::warnings_without_runners(self.context, self.upload));
            }
        }

        self.last_known_stage = match progress.release {
            Some(number) => LastKnownDeployStage::Switched(number),
            None if progress.stage == DeployStage::Uploading || self.review.dry_run => {
                LastKnownDeployStage::SlotTaken
            }
            None => LastKnownDeployStage::Loading,
        };
        Ok(progress)
    }

    fn outcome(&self, changes: ReleaseDiff, progress: DeployProgress) -> DeployOutcome {
        let runners = progress.runners;
        let fully_serving = runners.iter().filter(|runner| runner.whole).count();

        DeployOutcome {
            release: progress.release,
            changes,
            runners: runners.into_iter().map(|runner| runner.name).collect(),
            fully_serving,
            warnings: self.warnings.iter().cloned().collect(),
        }
    }

    /// Takes the slot, and advances the change until it is done or has failed.
    async fn run(
        &mut self,
        request: BeginDeployRequest,
        mut options: ReleaseSwitchOptions,
    ) -> Result<DeployOutcome, ActionError> {
        let changes = self.take_slot(request).await?;

        // Only a new upload needs a check. Other changes go back to modules that were checked when
        // they were deployed.
        let mut unchecked_upload = if changes.unchanged { None } else { self.upload };
        let mut compile_task = None;
        let mut restore_deadline = None;

        loop {
            let progress = self.advance(&options).await?;
            let heartbeats_are_fresh = self
                .slow_step_ended
                .is_none_or(|ended| monotonic().duration_since(ended) > HEARTBEAT_RECOVERY);
            let runners = &progress.runners;

            match progress.stage {
                DeployStage::Verifying => continue,
                DeployStage::Uploading => {
                    let lacking = self.upload_missing(&progress.missing).await?;
                    if lacking.is_empty() {
                        continue;
                    }

                    let lacking = lacking.join(", ");
                    let deadline = *restore_deadline.get_or_insert(monotonic() + RESTORE_TIMEOUT);
                    if runners.is_empty() || monotonic() > deadline {
                        return Err(unrestored_files_error(&lacking));
                    }
                    self.display
                        .show("waiting for", &format!("a runner to restore {lacking}"));
                }
                DeployStage::Failed => return Err(load_failure_error(runners)),
                DeployStage::Loading => {
                    let pending = describe_lagging_runners(runners, RunnerDeployState::Ready);
                    self.display.show("loading on", &pending);
                }
                DeployStage::Switched => {
                    let pending = describe_lagging_runners(runners, RunnerDeployState::Serving);
                    self.display.show("switching on", &pending);
                }
                DeployStage::Ready if self.review.strict && !self.warnings.is_empty() => {
                    return Err(self.strict_mode_error());
                }
                DeployStage::Ready if self.review.dry_run => {
                    self.free_slot().await?;
                    return Ok(self.outcome(changes, progress));
                }
                DeployStage::Ready => options.hold = false,
                DeployStage::Done if heartbeats_are_fresh => {
                    return Ok(self.outcome(changes, progress));
                }
                DeployStage::NoRunner if heartbeats_are_fresh => {
                    if let Some(upload) = unchecked_upload.take() {
                        compile_task = Some(spawn_compile_check(self.context, upload)?);
                    }

                    // Polling continues during the compilation, to renew the slot and to find a
                    // runner that starts.
                    if let Some(task) = &mut compile_task {
                        self.display.show(
                            "compiling here,",
                            "because no live runner takes its handlers from the store",
                        );
                        let Ok(joined) = timeout(POLL_INTERVAL, task).await else {
                            continue;
                        };
                        joined.map_err(|error| ActionError::failed(error.to_string()))??;
                    }

                    compile_task = None;
                    options.checked = true;
                    continue;
                }
                DeployStage::Done | DeployStage::NoRunner => {
                    self.display.show("waiting for", "runners to reconnect")
                }
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    /// Uploads the files that the store lacks. Returns the names of those that this command doesn't
    /// have either.
    async fn upload_missing(
        &mut self,
        missing: &[MissingDeployFile],
    ) -> Result<Vec<String>, ActionError> {
        let backend = self.backend;
        let id = self.deploy_id;
        let upload = self.upload;
        let total = HumanBytes(missing.iter().map(|file| file.bytes).sum());
        let mut sent = 0;
        let mut lacking = Vec::new();

        for file in missing {
            let Some(bytes) = upload.and_then(|upload| upload.files.get(&file.hash)) else {
                lacking.push(format!("{} ({})", file.name, file.hash.short()));
                continue;
            };

            let earlier_uploads = self.uploaded.iter().filter(|hash| **hash == file.hash);
            if earlier_uploads.count() == UPLOADS_PER_FILE_MAX {
                let name = &file.name;
                return Err(ActionError::failed(format!(
                    "the store keeps losing {name}: run `hourhand doctor`"
                )));
            }
            self.uploaded.push(file.hash.clone());

            let offsets = (0..).step_by(PUT_BYTES_MAX);
            for (offset, part) in offsets.zip(bytes.chunks(PUT_BYTES_MAX)) {
                let details = format!("{}, {} of {total} in all", file.name, HumanBytes(sent));
                self.display.show("uploading", &details);
                self.with_retries(async || backend.upload_part(id, &file.hash, offset, part).await)
                    .await?;
                sent += part.len() as u64;
            }
        }
        Ok(lacking)
    }

    /// Makes a step, and repeats it during a short outage.
    async fn with_retries<T>(
        &mut self,
        step: impl AsyncFn() -> Result<T, ActionError>,
    ) -> Result<T, ActionError> {
        let step_started = monotonic();
        loop {
            let result = step().await;
            let now = monotonic();
            self.retried_error = result.as_ref().err().cloned();

            let may_retry =
                self.has_answered || now.duration_since(self.started) < FIRST_REPLY_TIMEOUT;
            let is_transient =
                |error: &ActionError| may_retry && error.code == ExitCode::Unavailable;
            let reply = self
                .display
                .print_above(|| self.outage.tolerate_if(result, is_transient))?;

            if let Some(reply) = reply {
                self.has_answered = true;
                if now.duration_since(step_started) > HEARTBEAT_RECOVERY {
                    self.slow_step_ended = Some(now);
                }
                return Ok(reply);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The error of `--strict`, which lists all warnings.
    fn strict_mode_error(&self) -> ActionError {
        let mut error = ActionError::failed("--strict allows no warnings:");
        for warning in &self.warnings {
            error = error.with_appended_line(&escape_line(warning));
        }
        error
    }

    /// The error for a change that ran out of time. It names the activity that was under way.
    fn timeout_error(&mut self, timeout_ms: u64) -> ActionError {
        // A runner that has died counts until its heartbeat is stale.
        let activity = match self.display.activity().split_once(" on ") {
            Some((verb @ ("loading" | "switching"), runners)) => {
                format!("{verb} or silent on {runners}")
            }
            _ => self.display.activity().to_owned(),
        };
        let message = format!(
            "not done within {}: still {activity}",
            format_duration_ms(timeout_ms)
        );

        match self.retried_error.take() {
            Some(error) => error.with_appended_line(&message),
            None => ActionError::failed(&message),
        }
    }

    /// Frees the slot, and adds to `error` which release serves now.
    async fn give_up(self, error: ActionError, change: &ReleaseChangeRequest) -> ActionError {
        const MAYBE_SWITCHED: &str = "the switch may or may not have been made: `hourhand deploy list` shows the current release";
        const NOT_SWITCHED: &str = "no switch was made: the runners keep their handlers";

        let is_refusal = matches!(
            error.code,
            ExitCode::Usage | ExitCode::NotFound | ExitCode::Conflict
        );
        if self.last_known_stage == LastKnownDeployStage::Start && is_refusal {
            return error;
        }
        if let LastKnownDeployStage::Switched(number) = self.last_known_stage {
            return error.with_appended_line(&unconfirmed_switch_advice(number, change));
        }

        match timeout(GIVE_UP_TIMEOUT, self.backend.abandon(self.deploy_id)).await {
            Ok(Ok(Some(number))) => {
                error.with_appended_line(&unconfirmed_switch_advice(number, change))
            }
            Ok(Err(_)) | Err(_) if self.last_known_stage == LastKnownDeployStage::Loading => {
                error.with_appended_line(MAYBE_SWITCHED)
            }
            _ => error.with_appended_line(NOT_SWITCHED),
        }
    }
}

/// What the operator can do when release `number` is current, but some runners haven't confirmed it.
fn unconfirmed_switch_advice(number: u64, change: &ReleaseChangeRequest) -> String {
    let next_step = match change {
        ReleaseChangeRequest::Deploy { .. }
        | ReleaseChangeRequest::Candidate { .. }
        | ReleaseChangeRequest::Promote {} => {
            format!(", and `hourhand deploy rollback --from {number}` goes back")
        }
        ReleaseChangeRequest::Rollback { .. } => {
            format!(", and `hourhand deploy rollback --to {number}` waits for them")
        }
        ReleaseChangeRequest::ModuleRollback { .. } => {
            ". Another rollback would go further back".into()
        }
        ReleaseChangeRequest::Pin { .. }
        | ReleaseChangeRequest::Unpin { .. }
        | ReleaseChangeRequest::Abort {} => String::new(),
    };

    format!(
        "release {number} is current, but not every live runner is known to serve it: \
         `hourhand runner list` shows them{next_step}"
    )
}

fn unrestored_files_error(files: &str) -> ActionError {
    ActionError::not_found(format!(
        "{files} is missing or damaged in the store, and no runner has restored it: deploy a \
         directory that has it. Or do without it: `hourhand deploy rollback --to N` goes to \
         another release, and `hourhand handler unpin KIND` ends a pin"
    ))
}

/// Compiles the modules of an upload on another thread. The runners' settings may differ from those here, so it checks no
/// grants and no limits.
fn spawn_compile_check(
    context: &CommandContext,
    upload: &HandlerSetUpload,
) -> Result<JoinHandle<Result<(), ActionError>>, ActionError> {
    let cache_dir =
        hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.cache_dir;
    let sandbox = load::single_job_sandbox(cache_dir, context.layers.operator())?;
    let modules = upload.contents().modules;

    Ok(tokio::task::spawn_blocking(move || {
        let mut problems = Vec::new();
        for module in &modules {
            if let Err(error) = sandbox.load_as(module.format, &module.name, &module.bytes) {
                problems.push(format!("{}: {error}", module.file_name()));
            }
        }

        if problems.is_empty() {
            Ok(())
        } else {
            Err(ActionError::usage(problems.join("\n")))
        }
    }))
}

/// Names the runners that are not in the state `goal`, as in `2 of 3 runners: a, b`.
fn describe_lagging_runners(runners: &[RunnerDeployProgress], goal: RunnerDeployState) -> String {
    let lagging: Vec<&str> = runners
        .iter()
        .filter(|runner| runner.state != goal)
        .map(|runner| runner.name.as_str())
        .collect();

    format!(
        "{} of {} runners: {}",
        lagging.len(),
        runners.len(),
        join_names(&lagging)
    )
}

fn load_failure_error(runners: &[RunnerDeployProgress]) -> ActionError {
    let lines = group_by_message(
        runners,
        |runner| runner.reason.as_slice(),
        " cannot load the release:",
    );
    ActionError::failed(lines.join("\n"))
}

/// One line for each distinct message: the runners that report it, `separator`, and the message.
fn group_by_message(
    runners: &[RunnerDeployProgress],
    messages_of: fn(&RunnerDeployProgress) -> &[String],
    separator: &str,
) -> Vec<String> {
    let mut names_by_message: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for runner in runners {
        for message in messages_of(runner) {
            names_by_message
                .entry(message)
                .or_default()
                .push(&runner.name);
        }
    }

    let mut lines = Vec::new();
    for (message, names) in names_by_message {
        let noun = if names.len() == 1 {
            "runner"
        } else {
            "runners"
        };
        let names = join_names(&names);
        lines.push(escape_line(&format!("{noun} {names}{separator} {message}")));
    }
    lines
}

/// Joins the first [`NAMES_MAX`] names with commas, and counts the rest.
fn join_names(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}
