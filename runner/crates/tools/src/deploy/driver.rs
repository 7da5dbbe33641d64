//! Takes one change of the releases through its steps, until every live runner serves it.
//!
//! A change holds the *slot*, which is the store's lock against concurrent deploys. After a failure
//! the driver frees the slot, and reports whether the switch to the new release was made.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_admin::json::deploy_bodies::Advance;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::releases::{
    Begin, Begun, MissingFile, Progress, RESTORED_WITHIN, RunnerProgress, RunnerState, Stage,
};
use hourhand_commands::context::Context;
use hourhand_commands::jobs::outage::Outage;
use hourhand_commands::local::load;
use hourhand_commands::print::output::{note, plain};
use hourhand_commands::stop::Stop;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_handlers::release::files::PUT_BYTES_MAX;
use hourhand_handlers::release::{Change, Changes, FileHash, SLOT_LEASE_MS, Upload};
use hourhand_util::document::units_of_ms;
use indicatif::HumanBytes;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::answers::Made;
use super::review::{self, Review};
use super::screen::Screen;
use super::steps::Steps;

/// The interval for polling the runners or the slot, and for retrying a step.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the first step is tried. A store or an API that has never answered is most likely the wrong one.
const FIRST_ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// After a step that took this long, heartbeats may be stale. Runners then get as much time to send
/// a new one.
const RECOVERY: Duration = Duration::from_secs(5);
/// How long freeing the slot and removing an unfinished upload may take. By then the lease has ended.
const GIVE_UP_WITHIN: Duration = Duration::from_millis(SLOT_LEASE_MS);
const UPLOADS_MAX: usize = 2;
/// The most runners that one line names.
const NAMES_MAX: usize = 10;

/// A change of the releases, with the options of its command.
pub(super) struct Order<'a> {
    pub(super) request: Begin,
    /// The number of the release that must be current.
    pub(super) from: Option<u64>,
    /// The files of a deploy.
    pub(super) upload: Option<&'a Upload>,
    pub(super) review: Review,
    /// The percentage of jobs for the candidate of each module.
    pub(super) canaries: BTreeMap<String, u8>,
    pub(super) within_ms: u64,
}

/// Applies a change, and waits until every live runner serves it.
///
/// # Errors
/// When not every live runner serves the change. The error's last line names what serves instead.
pub(super) async fn drive(
    context: &Context,
    backend: &Steps,
    deploy: Order<'_>,
) -> Result<Made, ActionError> {
    let Order {
        request,
        from: expected_release,
        upload,
        review,
        canaries,
        within_ms: timeout_ms,
    } = deploy;
    let options = Advance {
        checked: false,
        hold: review.dry_run || review.strict,
        canaries,
    };

    let mut stop = Stop::new()?;
    let mut driver = Driver {
        context,
        steps: backend,
        id: request.id,
        from: expected_release,
        upload,
        review,
        warnings: BTreeSet::new(),
        uploaded: Vec::new(),
        screen: Screen::new(),
        outage: Outage::default(),
        started: monotonic(),
        has_answered: false,
        unavailable: None,
        recovered: None,
        reached: Reached::Start,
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
enum Reached {
    Start,
    Slot,
    /// Each further step may make the switch.
    Loading,
    /// The release with this number is current.
    Switch(u64),
}

struct Driver<'a> {
    context: &'a Context,
    steps: &'a Steps,
    id: u64,
    from: Option<u64>,
    upload: Option<&'a Upload>,
    review: Review,
    warnings: BTreeSet<String>,
    /// An entry for each upload of a file.
    uploaded: Vec<FileHash>,
    screen: Screen,
    outage: Outage,
    started: Monotonic,
    has_answered: bool,
    /// The error of the step that is being retried.
    unavailable: Option<ActionError>,
    /// The end of the last step that took longer than [`RECOVERY`].
    recovered: Option<Monotonic>,
    reached: Reached,
}

impl Driver<'_> {
    /// Takes the slot, once any removals are confirmed.
    async fn begin(&mut self, mut request: Begin) -> Result<Changes, ActionError> {
        let backend = self.steps;
        let needs_confirmation = self.upload.is_some() && self.review.asks();
        let mut confirmed_removals = None;

        // An outdated rollback must not take the slot from a deploy.
        self.check_current().await?;

        let changes = loop {
            match self.retried(async || backend.begin(&request).await).await? {
                Begun::Taken(changes) => {
                    let Some(removals) = review::removals(&changes) else {
                        break changes;
                    };
                    if !needs_confirmation || confirmed_removals.as_ref() == Some(&removals) {
                        break changes;
                    }

                    // An open question must not block other deploys.
                    self.free_slot().await?;
                    self.screen.clear();
                    review::confirm(&removals).await?;
                    confirmed_removals = Some(removals);
                    self.review.yes = true;
                }
                Begun::Busy(holder) => {
                    let other_deploy = format!("{} by {}", holder.what, holder.by);
                    self.screen.show("waiting for the", &other_deploy);
                    request.waited_for = Some(holder);
                    sleep(PAUSE).await;
                }
            }
        };
        self.reached = Reached::Slot;

        // A release that comes after this check makes the switch fail.
        self.check_current().await?;

        if !changes.unchanged {
            self.screen
                .above(|| note(&plain(&format!("plan: {}", changes.in_short()))));
        }
        if matches!(
            request.change,
            Change::Deploy { .. } | Change::Rollback { .. }
        ) {
            self.warnings.extend(self.review.warnings(&changes));
        }
        Ok(changes)
    }

    async fn free_slot(&mut self) -> Result<(), ActionError> {
        let backend = self.steps;
        let id = self.id;
        self.retried(async || backend.give_up(id).await).await?;
        Ok(())
    }

    /// Fails if `--from` names another release than the current one.
    async fn check_current(&mut self) -> Result<(), ActionError> {
        let Some(expected) = self.from else {
            return Ok(());
        };
        let backend = self.steps;
        let listing = self.retried(async || backend.list().await).await?;

        match listing.releases.first() {
            Some(current) if current.number != expected => {
                Err(ActionError::conflict(plain(&format!(
                    "the current release is {} ({}), not {expected}: nothing was done",
                    current.number, current.what
                ))))
            }
            _ => Ok(()),
        }
    }

    /// Makes one step, and collects its warnings.
    async fn advance(&mut self, options: &Advance) -> Result<Progress, ActionError> {
        let backend = self.steps;
        let id = self.id;
        let progress = self
            .retried(async || backend.advance(id, options).await)
            .await?;

        // Warnings are collected only at these stages: in between, only some runners have reported.
        let has_just_switched =
            progress.release.is_some() && !matches!(self.reached, Reached::Switch(_));
        if has_just_switched || matches!(progress.stage, Stage::Ready | Stage::Done) {
            self.warnings
                .extend(by_text(&progress.runners, |runner| &runner.notes, ":"));
            self.warnings.extend(progress.warnings.clone());
            if options.checked && progress.runners.is_empty() {
                self.warnings
                    .extend(review::without_runners(self.context, self.upload));
            }
        }

        self.reached = match progress.release {
            Some(number) => Reached::Switch(number),
            None if progress.stage == Stage::Uploading || self.review.dry_run => Reached::Slot,
            None => Reached::Loading,
        };
        Ok(progress)
    }

    fn made(&self, changes: Changes, progress: Progress) -> Made {
        let runners = progress.runners;
        let fully_serving = runners.iter().filter(|runner| runner.whole).count();

        Made {
            release: progress.release,
            changes,
            runners: runners.into_iter().map(|runner| runner.name).collect(),
            whole: fully_serving,
            warnings: self.warnings.iter().cloned().collect(),
        }
    }

    /// Takes the slot, and advances the change until it is done or has failed.
    async fn run(&mut self, request: Begin, mut options: Advance) -> Result<Made, ActionError> {
        let changes = self.begin(request).await?;

        // Only a new upload needs a check. Other changes go back to modules that were checked when
        // they were deployed.
        let mut unchecked_upload = if changes.unchanged { None } else { self.upload };
        let mut compile_task = None;
        let mut restore_deadline = None;

        loop {
            let progress = self.advance(&options).await?;
            let heartbeats_are_fresh = self
                .recovered
                .is_none_or(|ended| monotonic().duration_since(ended) > RECOVERY);
            let runners = &progress.runners;

            match progress.stage {
                Stage::Verifying => continue,
                Stage::Uploading => {
                    let lacking = self.put_all(&progress.missing).await?;
                    if lacking.is_empty() {
                        continue;
                    }

                    let lacking = lacking.join(", ");
                    let deadline = *restore_deadline.get_or_insert(monotonic() + RESTORED_WITHIN);
                    if runners.is_empty() || monotonic() > deadline {
                        return Err(unrestored_files_error(&lacking));
                    }
                    self.screen
                        .show("waiting for", &format!("a runner to restore {lacking}"));
                }
                Stage::Failed => return Err(failures(runners)),
                Stage::Loading => {
                    let pending = lagging(runners, RunnerState::Ready);
                    self.screen.show("loading on", &pending);
                }
                Stage::Switched => {
                    let pending = lagging(runners, RunnerState::Serving);
                    self.screen.show("switching on", &pending);
                }
                Stage::Ready if self.review.strict && !self.warnings.is_empty() => {
                    return Err(self.strict_mode_error());
                }
                Stage::Ready if self.review.dry_run => {
                    self.free_slot().await?;
                    return Ok(self.made(changes, progress));
                }
                Stage::Ready => options.hold = false,
                Stage::Done if heartbeats_are_fresh => return Ok(self.made(changes, progress)),
                Stage::NoRunner if heartbeats_are_fresh => {
                    if let Some(upload) = unchecked_upload.take() {
                        compile_task = Some(compile(self.context, upload)?);
                    }

                    // Polling continues during the compilation, to renew the slot and to find a
                    // runner that starts.
                    if let Some(task) = &mut compile_task {
                        self.screen.show(
                            "compiling here,",
                            "because no live runner takes its handlers from the store",
                        );
                        let Ok(joined) = timeout(PAUSE, task).await else {
                            continue;
                        };
                        joined.map_err(|error| ActionError::failed(error.to_string()))??;
                    }

                    compile_task = None;
                    options.checked = true;
                    continue;
                }
                Stage::Done | Stage::NoRunner => {
                    self.screen.show("waiting for", "runners to reconnect")
                }
            }

            sleep(PAUSE).await;
        }
    }

    /// Uploads the files that the store lacks. Returns the names of those that this command doesn't
    /// have either.
    async fn put_all(&mut self, missing: &[MissingFile]) -> Result<Vec<String>, ActionError> {
        let backend = self.steps;
        let id = self.id;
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
            if earlier_uploads.count() == UPLOADS_MAX {
                let name = &file.name;
                return Err(ActionError::failed(format!(
                    "the store keeps losing {name}: run `hourhand doctor`"
                )));
            }
            self.uploaded.push(file.hash.clone());

            let offsets = (0..).step_by(PUT_BYTES_MAX);
            for (offset, part) in offsets.zip(bytes.chunks(PUT_BYTES_MAX)) {
                let details = format!("{}, {} of {total} in all", file.name, HumanBytes(sent));
                self.screen.show("uploading", &details);
                self.retried(async || backend.put(id, &file.hash, offset, part).await)
                    .await?;
                sent += part.len() as u64;
            }
        }
        Ok(lacking)
    }

    /// Makes a step, and repeats it during a short outage.
    async fn retried<T>(
        &mut self,
        step: impl AsyncFn() -> Result<T, ActionError>,
    ) -> Result<T, ActionError> {
        let step_started = monotonic();
        loop {
            let result = step().await;
            let now = monotonic();
            self.unavailable = result.as_ref().err().cloned();

            let may_retry =
                self.has_answered || now.duration_since(self.started) < FIRST_ANSWER_WITHIN;
            let is_transient =
                |error: &ActionError| may_retry && error.code == ExitCode::Unavailable;
            let reply = self
                .screen
                .above(|| self.outage.bridge_if(result, is_transient))?;

            if let Some(reply) = reply {
                self.has_answered = true;
                if now.duration_since(step_started) > RECOVERY {
                    self.recovered = Some(now);
                }
                return Ok(reply);
            }
            sleep(PAUSE).await;
        }
    }

    /// The error of `--strict`, which lists all warnings.
    fn strict_mode_error(&self) -> ActionError {
        let mut error = ActionError::failed("--strict allows no warnings:");
        for warning in &self.warnings {
            error = error.and(&plain(warning));
        }
        error
    }

    /// The error for a change that ran out of time. It names the activity that was under way.
    fn timeout_error(&mut self, timeout_ms: u64) -> ActionError {
        // A runner that has died counts until its heartbeat is stale.
        let activity = match self.screen.doing().split_once(" on ") {
            Some((verb @ ("loading" | "switching"), runners)) => {
                format!("{verb} or silent on {runners}")
            }
            _ => self.screen.doing().to_owned(),
        };
        let message = format!(
            "not done within {}: still {activity}",
            units_of_ms(timeout_ms)
        );

        match self.unavailable.take() {
            Some(error) => error.and(&message),
            None => ActionError::failed(&message),
        }
    }

    /// Frees the slot, and adds to `error` which release serves now.
    async fn give_up(self, error: ActionError, change: &Change) -> ActionError {
        const MAYBE_SWITCHED: &str = "the switch may or may not have been made: `hourhand deploy list` shows the current release";
        const NOT_SWITCHED: &str = "no switch was made: the runners keep their handlers";

        let is_refusal = matches!(
            error.code,
            ExitCode::Usage | ExitCode::NotFound | ExitCode::Conflict
        );
        if self.reached == Reached::Start && is_refusal {
            return error;
        }
        if let Reached::Switch(number) = self.reached {
            return error.and(&unconfirmed_switch_advice(number, change));
        }

        match timeout(GIVE_UP_WITHIN, self.steps.give_up(self.id)).await {
            Ok(Ok(Some(number))) => error.and(&unconfirmed_switch_advice(number, change)),
            Ok(Err(_)) | Err(_) if self.reached == Reached::Loading => error.and(MAYBE_SWITCHED),
            _ => error.and(NOT_SWITCHED),
        }
    }
}

/// What the operator can do when release `number` is current, but some runners haven't confirmed it.
fn unconfirmed_switch_advice(number: u64, change: &Change) -> String {
    let next_step = match change {
        Change::Deploy { .. } | Change::Candidate { .. } | Change::Promote {} => {
            format!(", and `hourhand deploy rollback --from {number}` goes back")
        }
        Change::Rollback { .. } => format!(
            ", and `hourhand deploy rollback --to {number}` waits for them. Without --to, it goes \
             further back"
        ),
        Change::ModuleRollback { .. } => ". Another rollback would go further back".into(),
        Change::Pin { .. } | Change::Unpin { .. } | Change::Abort {} => String::new(),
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
fn compile(
    context: &Context,
    upload: &Upload,
) -> Result<JoinHandle<Result<(), ActionError>>, ActionError> {
    let (_, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let sandbox = load::sandbox(cache_dir, context.layers.operator(), None)?;
    let modules = upload.contents().modules;

    Ok(tokio::task::spawn_blocking(move || {
        let mut problems = Vec::new();
        for module in &modules {
            if let Err(error) = sandbox.load_as(module.format, &module.name, &module.bytes) {
                problems.push(format!("{}: {error}", module.file()));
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
fn lagging(runners: &[RunnerProgress], goal: RunnerState) -> String {
    let lagging: Vec<&str> = runners
        .iter()
        .filter(|runner| runner.state != goal)
        .map(|runner| runner.name.as_str())
        .collect();

    format!(
        "{} of {} runners: {}",
        lagging.len(),
        runners.len(),
        named(&lagging)
    )
}

fn failures(runners: &[RunnerProgress]) -> ActionError {
    let lines = by_text(
        runners,
        |runner| runner.reason.as_slice(),
        " cannot load the release:",
    );
    ActionError::failed(lines.join("\n"))
}

/// One line for each distinct message: the runners that report it, `separator`, and the message.
fn by_text(
    runners: &[RunnerProgress],
    messages_of: fn(&RunnerProgress) -> &[String],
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
        let names = named(&names);
        lines.push(plain(&format!("{noun} {names}{separator} {message}")));
    }
    lines
}

/// Joins the first [`NAMES_MAX`] names with commas, and counts the rest.
fn named(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}
