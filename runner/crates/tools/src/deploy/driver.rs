//! Takes one change of the releases through its steps, until every live runner serves it. Any other end frees the slot, and
//! says whether the switch was made.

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

/// The pause between two looks at the runners or the slot, and between two tries of a step.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the first step is tried. A store or an API that has never answered is most likely the wrong one.
const FIRST_ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// After a step that took so long, heartbeats may be stale. Runners then get as much time to show that they live.
const RECOVERY: Duration = Duration::from_secs(5);
/// How long freeing the slot and removing an unfinished upload may take. By then the lease has ended.
const GIVE_UP_WITHIN: Duration = Duration::from_millis(SLOT_LEASE_MS);
/// How often one file is uploaded.
const UPLOADS_MAX: usize = 2;
/// The most runners that one line names.
const NAMES_MAX: usize = 10;

/// What a command asks for.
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

/// Makes a change.
///
/// # Errors
/// Why not every live runner serves it. The last line says what serves instead.
pub(super) async fn drive(
    context: &Context,
    steps: &Steps,
    order: Order<'_>,
) -> Result<Made, ActionError> {
    let Order {
        request,
        from,
        upload,
        review,
        canaries,
        within_ms,
    } = order;
    let terms = Advance {
        checked: false,
        hold: review.dry_run || review.strict,
        canaries,
    };
    let mut stop = Stop::new()?;
    let mut driver = Driver {
        context,
        steps,
        id: request.id,
        from,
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
    let ended = tokio::select! {
        ended = timeout(Duration::from_millis(within_ms), driver.run(request.clone(), terms)) => ended.ok(),
        () = stop.requested() => Some(Err(ActionError::failed("interrupted"))),
    };
    let error = match ended {
        Some(Ok(made)) => return Ok(made),
        Some(Err(error)) => error,
        None => {
            // A runner that has died counts until its heartbeat is stale.
            let doing = match driver.screen.doing().split_once(" on ") {
                Some((verb @ ("loading" | "switching"), runners)) => {
                    format!("{verb} or silent on {runners}")
                }
                _ => driver.screen.doing().to_owned(),
            };
            let late = format!("not done within {}: still {doing}", units_of_ms(within_ms));
            driver
                .unavailable
                .take()
                .map_or_else(|| ActionError::failed(&late), |error| error.and(&late))
        }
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
    /// The error of the step that is being tried again.
    unavailable: Option<ActionError>,
    /// The end of the last step that took longer than [`RECOVERY`].
    recovered: Option<Monotonic>,
    reached: Reached,
}

impl Driver<'_> {
    /// Takes the slot, once any removals are confirmed.
    async fn begin(&mut self, mut request: Begin) -> Result<Changes, ActionError> {
        let (steps, mut confirmed) = (self.steps, None);
        let asks = self.upload.is_some() && self.review.asks();
        // An outdated rollback must not take the slot from a deploy.
        self.check_current().await?;
        let changes = loop {
            match self.retried(async || steps.begin(&request).await).await? {
                Begun::Taken(changes) => {
                    let removals = review::removals(&changes)
                        .filter(|it| asks && confirmed.as_ref() != Some(it));
                    let Some(removals) = removals else {
                        break changes;
                    };
                    // An open question must not block other deploys.
                    self.retried(async || steps.give_up(request.id).await)
                        .await?;
                    self.screen.clear();
                    review::confirm(&removals).await?;
                    (confirmed, self.review.yes) = (Some(removals), true);
                }
                Begun::Busy(holder) => {
                    self.screen.show(
                        "waiting for the",
                        &format!("{} by {}", holder.what, holder.by),
                    );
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

    /// Fails if `--from` names another release than the current one.
    async fn check_current(&mut self) -> Result<(), ActionError> {
        let Some(from) = self.from else { return Ok(()) };
        let steps = self.steps;
        let listing = self.retried(async || steps.list().await).await?;
        match listing.releases.first() {
            Some(current) if current.number != from => Err(ActionError::conflict(plain(&format!(
                "the current release is {} ({}), not {from}: nothing was done",
                current.number, current.what
            )))),
            _ => Ok(()),
        }
    }

    /// Makes one step, and collects its warnings.
    async fn advance(&mut self, terms: &Advance) -> Result<Progress, ActionError> {
        let (steps, id) = (self.steps, self.id);
        let progress = self
            .retried(async || steps.advance(id, terms).await)
            .await?;
        // Between these moments, only some runners have reported.
        let has_switched =
            progress.release.is_some() && !matches!(self.reached, Reached::Switch(_));
        if has_switched || matches!(progress.stage, Stage::Ready | Stage::Done) {
            self.warnings
                .extend(by_text(&progress.runners, |runner| &runner.notes, ":"));
            self.warnings.extend(progress.warnings.clone());
            if terms.checked && progress.runners.is_empty() {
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

    fn made(
        &self,
        changes: Changes,
        Progress {
            release, runners, ..
        }: Progress,
    ) -> Made {
        let whole = runners.iter().filter(|runner| runner.whole).count();
        let runners = runners.into_iter().map(|runner| runner.name).collect();
        Made {
            release,
            changes,
            runners,
            whole,
            warnings: self.warnings.iter().cloned().collect(),
        }
    }

    async fn run(&mut self, request: Begin, mut terms: Advance) -> Result<Made, ActionError> {
        let changes = self.begin(request).await?;
        // Other changes go back to modules that were checked when they were deployed.
        let (mut unchecked, mut compiling) = (self.upload.filter(|_| !changes.unchanged), None);
        let mut restored_by = None;
        loop {
            let progress = self.advance(&terms).await?;
            let are_all_known = self
                .recovered
                .is_none_or(|at| monotonic().duration_since(at) > RECOVERY);
            let runners = &progress.runners;
            match progress.stage {
                Stage::Verifying => continue,
                Stage::Uploading => {
                    let lacking = self.put_all(&progress.missing).await?;
                    if lacking.is_empty() {
                        continue;
                    }
                    let until = *restored_by.get_or_insert(monotonic() + RESTORED_WITHIN);
                    if runners.is_empty() || monotonic() > until {
                        return Err(ActionError::not_found(format!(
                            "{} is missing or damaged in the store, and no runner has restored it: deploy a directory \
                             that has it. Or do without it: `hourhand deploy rollback --to N` goes to another release, \
                             and `hourhand handler unpin KIND` ends a pin",
                            lacking.join(", ")
                        )));
                    }
                    self.screen.show(
                        "waiting for",
                        &format!("a runner to restore {}", lacking.join(", ")),
                    );
                }
                Stage::Failed => return Err(failures(runners)),
                Stage::Loading => self
                    .screen
                    .show("loading on", &lagging(runners, RunnerState::Ready)),
                Stage::Switched => self
                    .screen
                    .show("switching on", &lagging(runners, RunnerState::Serving)),
                Stage::Ready if self.review.strict && !self.warnings.is_empty() => {
                    let error = ActionError::failed("--strict allows no warnings:");
                    return Err(self
                        .warnings
                        .iter()
                        .fold(error, |error, warning| error.and(&plain(warning))));
                }
                Stage::Ready if self.review.dry_run => {
                    let (steps, id) = (self.steps, self.id);
                    self.retried(async || steps.give_up(id).await).await?;
                    return Ok(self.made(changes, progress));
                }
                Stage::Ready => terms.hold = false,
                Stage::Done if are_all_known => return Ok(self.made(changes, progress)),
                Stage::NoRunner if are_all_known => {
                    if let Some(upload) = unchecked.take() {
                        compiling = Some(compile(self.context, upload)?);
                    }
                    // The loop goes on meanwhile: that renews the slot, and finds a runner that starts.
                    if let Some(task) = &mut compiling {
                        self.screen.show(
                            "compiling here,",
                            "because no live runner takes its handlers from the store",
                        );
                        let Ok(done) = timeout(PAUSE, task).await else {
                            continue;
                        };
                        done.map_err(|error| ActionError::failed(error.to_string()))??;
                    }
                    (compiling, terms.checked) = (None, true);
                    continue;
                }
                Stage::Done | Stage::NoRunner => {
                    self.screen.show("waiting for", "runners to reconnect")
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns the names of the files that the command doesn't have.
    async fn put_all(&mut self, missing: &[MissingFile]) -> Result<Vec<String>, ActionError> {
        let (steps, id, upload) = (self.steps, self.id, self.upload);
        let (total, mut sent) = (HumanBytes(missing.iter().map(|file| file.bytes).sum()), 0);
        let mut lacking = Vec::new();
        for file in missing {
            let Some(bytes) = upload.and_then(|upload| upload.files.get(&file.hash)) else {
                lacking.push(format!("{} ({})", file.name, file.hash.short()));
                continue;
            };
            if self
                .uploaded
                .iter()
                .filter(|hash| **hash == file.hash)
                .count()
                == UPLOADS_MAX
            {
                let name = &file.name;
                return Err(ActionError::failed(format!(
                    "the store keeps losing {name}: run `hourhand doctor`"
                )));
            }
            self.uploaded.push(file.hash.clone());
            for (offset, part) in (0..)
                .step_by(PUT_BYTES_MAX)
                .zip(bytes.chunks(PUT_BYTES_MAX))
            {
                self.screen.show(
                    "uploading",
                    &format!("{}, {} of {total} in all", file.name, HumanBytes(sent)),
                );
                self.retried(async || steps.put(id, &file.hash, offset, part).await)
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
        let began = monotonic();
        loop {
            let answer = step().await;
            let (now, has_answered) = (monotonic(), self.has_answered);
            let may_wait = has_answered || now.duration_since(self.started) < FIRST_ANSWER_WITHIN;
            let is_passing = |error: &ActionError| may_wait && error.code == ExitCode::Unavailable;
            self.unavailable = answer.as_ref().err().cloned();
            if let Some(answer) = self
                .screen
                .above(|| self.outage.bridge_if(answer, is_passing))?
            {
                self.has_answered = true;
                self.recovered = if now.duration_since(began) > RECOVERY {
                    Some(now)
                } else {
                    self.recovered
                };
                return Ok(answer);
            }
            sleep(PAUSE).await;
        }
    }

    /// Frees the slot, and adds to `error` what serves now.
    async fn give_up(self, error: ActionError, change: &Change) -> ActionError {
        let (steps, id, reached) = (self.steps, self.id, self.reached);
        let is_refusal = matches!(
            error.code,
            ExitCode::Usage | ExitCode::NotFound | ExitCode::Conflict
        );
        if reached == Reached::Start && is_refusal {
            return error;
        }
        let answer = match reached {
            Reached::Switch(number) => Some(Some(number)),
            _ => timeout(GIVE_UP_WITHIN, steps.give_up(id))
                .await
                .ok()
                .and_then(Result::ok),
        };
        error.and(&match answer {
            Some(Some(number)) => format!(
                "release {number} is current, but not every live runner is known to serve it: `hourhand runner list` \
                 shows them{}",
                match change {
                    Change::Deploy { .. } | Change::Candidate { .. } | Change::Promote {} => format!(", and `hourhand deploy rollback --from {number}` goes back"),
                    Change::Rollback { .. } => format!(
                        ", and `hourhand deploy rollback --to {number}` waits for them. Without --to, it goes further back"
                    ),
                    Change::ModuleRollback { .. } => ". Another rollback would go further back".into(),
                    Change::Pin { .. } | Change::Unpin { .. } | Change::Abort {} => String::new(),
                }
            ),
            None if reached == Reached::Loading => {
                "the switch may or may not have been made: `hourhand deploy list` shows the current release".to_owned()
            }
            Some(None) | None => "no switch was made: the runners keep their handlers".to_owned(),
        })
    }
}

/// Compiles the modules of an upload on another thread. The runners' settings may differ from those here, so it checks no
/// grants and no limits.
fn compile(
    context: &Context,
    upload: &Upload,
) -> Result<JoinHandle<Result<(), ActionError>>, ActionError> {
    let (_, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
    let (sandbox, modules) = (
        load::sandbox(cache_dir, context.layers.operator(), None)?,
        upload.contents().modules,
    );
    Ok(tokio::task::spawn_blocking(move || {
        let problems = Vec::from_iter(modules.iter().filter_map(|module| {
            let error = sandbox
                .load_as(module.format, &module.name, &module.bytes)
                .err()?;
            Some(format!("{}: {error}", module.file()))
        }));
        if problems.is_empty() {
            Ok(())
        } else {
            Err(ActionError::usage(problems.join("\n")))
        }
    }))
}

/// `2 of 3 runners: a, b`
fn lagging(runners: &[RunnerProgress], goal: RunnerState) -> String {
    let lagging = Vec::from_iter(
        runners
            .iter()
            .filter(|runner| runner.state != goal)
            .map(|it| it.name.as_str()),
    );
    format!(
        "{} of {} runners: {}",
        lagging.len(),
        runners.len(),
        named(&lagging)
    )
}

fn failures(runners: &[RunnerProgress]) -> ActionError {
    ActionError::failed(
        by_text(
            runners,
            |runner| runner.reason.as_slice(),
            " cannot load the release:",
        )
        .join("\n"),
    )
}

/// A line for each text: the runners that report it, `between`, and the text.
fn by_text(
    runners: &[RunnerProgress],
    texts: fn(&RunnerProgress) -> &[String],
    between: &str,
) -> Vec<String> {
    let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for runner in runners {
        texts(runner)
            .iter()
            .for_each(|text| names.entry(text).or_default().push(&runner.name));
    }
    let line = |(text, names): (&str, Vec<&str>)| {
        let runners = if names.len() == 1 {
            "runner"
        } else {
            "runners"
        };
        plain(&format!("{runners} {}{between} {text}", named(&names)))
    };
    names.into_iter().map(line).collect()
}

fn named(names: &[&str]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}
