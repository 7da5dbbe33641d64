//! Takes a change from its upload to the moment when every live runner serves it.

use std::collections::BTreeMap;

use hourhand_fleet::liveness::LIVENESS_TIMEOUT_MS;
use hourhand_fleet::release_event::record_release_switch;
use hourhand_fleet::report::{self, ReleaseLoadProgress, ReportedReleaseProgress};
use hourhand_handlers::canary::{Canary, CanaryRamp};
use hourhand_handlers::release::{FileHash, HandlerSetsById, Release, ReleaseAction, files};
use hourhand_store::{QueueSelection, Store};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    VersionedReleasesRecord, own_pending_change, renew_lease, update_record, verify, warnings,
};
use crate::json::deploy_bodies::ReleaseSwitchOptions;
use crate::operate::exit::ActionError;

const UNCHECKED_WARNING: &str =
    "this version of Hourhand checks no statements or grants before a switch: upgrade it";

/// How far a deploy has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployProgress")]
pub struct DeployProgress {
    /// At `uploading`, upload the missing files. At `no_runner`, advance with `checked`. At `failed`, end the deploy.
    /// At `ready`, advance without `hold`, or end the deploy. Otherwise, advance again until `done`.
    pub stage: DeployStage,
    /// The number of the release, once it has become current.
    pub release: Option<u64>,
    /// The files to upload.
    pub missing: Vec<MissingDeployFile>,
    /// The live runners that take their handlers from the store.
    pub runners: Vec<RunnerDeployProgress>,
    /// What may not work as intended, beside the `notes` of the runners. Only at `ready`, and from the step that switches.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl DeployProgress {
    fn new(stage: DeployStage, runners: Vec<RunnerDeployProgress>) -> Self {
        Self {
            stage,
            release: None,
            missing: Vec::new(),
            runners,
            warnings: Vec::new(),
        }
    }
}

/// How far a change is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum DeployStage {
    /// Files are being removed or checked. Advance again at once.
    Verifying,
    /// Put the missing files, and advance again. A file that arrives damaged is missing again.
    Uploading,
    /// No live runner can check the release. Advance with `checked` to switch.
    NoRunner,
    /// Runners load the release beside the current one.
    Loading,
    /// A runner cannot load the release. Before the switch, give up.
    Failed,
    /// Only `hold` prevents the switch.
    Ready,
    /// The release is current, and some runners don't serve it yet.
    Switched,
    /// Every live runner serves it, or a later one.
    Done,
}

/// A file that the store lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct MissingDeployFile {
    /// Its name, for people.
    pub name: String,
    pub hash: FileHash,
    pub bytes: u64,
}

/// How far one runner is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RunnerDeployProgress {
    pub name: String,
    pub state: RunnerDeployState,
    /// Whether it serves all of the release. After a rollback, a runner that is `serving` may not.
    pub whole: bool,
    /// Why it has failed.
    pub reason: Option<String>,
    /// Why jobs of the release may fail on this runner. Warnings about statements come only up to the step that switches.
    pub notes: Vec<String>,
}

/// What a runner does with a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum RunnerDeployState {
    Loading,
    Ready,
    Failed,
    Serving,
}

/// Does the next part of a change, and reports how far it is.
///
/// # Errors
/// When the change has lost the deploy lock, or another release has come meanwhile.
pub async fn advance(
    store: &dyn Store,
    id: u64,
    options: &ReleaseSwitchOptions,
) -> Result<DeployProgress, ActionError> {
    let mut percents = options.canaries.values();
    if let Some(percent) = percents.find(|percent| !(1..=100).contains(*percent)) {
        return Err(ActionError::usage(format!(
            "canaries: expected a percentage from 1 to 100, got {percent}"
        )));
    }

    let releases = VersionedReleasesRecord::read(store)
        .await?
        .canaries
        .releases;
    if let Some(own) = releases.list.iter().find(|release| release.id == id)
        && let Some(current) = releases.current()
    {
        return progress_after_switch(store, own, current).await;
    }

    let mut releases = renew_lease(store, id, |_| ()).await?;
    let pending = own_pending_change(&mut releases, id)?.clone();
    let mut reports = read_release_reports(store, Some(pending.since_ms)).await?;
    let progress_of =
        |reported: &RunnerReleaseReport| runner_progress(reported, &pending.release.what, id, None);

    // Each unpin may be one of several that a runner needs before it can load any release.
    if matches!(pending.release.what, ReleaseAction::Unpin(_)) {
        let current = releases.current().map(|current| current.number);
        reports.retain(|reported| {
            reported.report.serves == current
                || progress_of(reported).state != RunnerDeployState::Failed
        });
    }
    let runners = Vec::from_iter(reports.iter().map(progress_of));

    if !pending.loading {
        let missing = verify::check_next_files(store, &releases, &pending).await?;
        let stage = if missing.is_empty() {
            DeployStage::Verifying
        } else {
            DeployStage::Uploading
        };
        return Ok(DeployProgress {
            missing,
            ..DeployProgress::new(stage, runners)
        });
    }

    let stage = match overall_stage(&runners, RunnerDeployState::Ready, DeployStage::Loading) {
        DeployStage::Done if runners.is_empty() && !options.checked => DeployStage::NoRunner,
        stage => stage,
    };
    if stage != DeployStage::Done {
        return Ok(DeployProgress::new(stage, runners));
    }

    let sets = files::read_sets(store, &Vec::from_iter(releases.all())).await?;
    let warnings = warnings::for_deploy(store, &releases, &pending.release, &sets).await?;
    if options.hold || pending.dry_run {
        return Ok(DeployProgress {
            warnings,
            ..DeployProgress::new(DeployStage::Ready, runners)
        });
    }

    // After a data loss, runners serve numbers that the store no longer has.
    let highest_served_number = reports
        .iter()
        .filter_map(|reported| reported.report.serves.or(reported.report.part))
        .max()
        .unwrap_or(0);
    let number = make_current(
        store,
        &pending.release,
        &sets,
        highest_served_number,
        options,
    )
    .await?;

    let stage = overall_stage(&runners, RunnerDeployState::Serving, DeployStage::Switched);
    Ok(DeployProgress {
        release: Some(number),
        warnings,
        ..DeployProgress::new(stage, runners)
    })
}

/// Switches to the pending release, starts its canaries, and records the event. Returns the number
/// of the release, which is above `highest_served_number`.
async fn make_current(
    store: &dyn Store,
    pending: &Release,
    sets: &HandlerSetsById,
    highest_served_number: u64,
    options: &ReleaseSwitchOptions,
) -> Result<u64, ActionError> {
    let (previous, current) = update_record(store, |record| {
        let previous = record.canaries.releases.current().cloned();

        // A repeat of this step may have switched already.
        if previous
            .as_ref()
            .is_none_or(|previous| previous.id != pending.id)
        {
            own_pending_change(&mut record.canaries.releases, pending.id)?;
            record
                .canaries
                .switch_to_pending(sets, record.now_ms, highest_served_number)?;
            start_canaries(record, pending, &options.canaries);
        }

        let current = record.canaries.releases.current().unwrap_or(pending);
        Ok((previous, current.clone()))
    })
    .await?;

    record_release_switch(store, previous.as_ref(), Some(&current), Some(&current.by)).await;
    Ok(current.number)
}

fn start_canaries(
    record: &mut VersionedReleasesRecord,
    release: &Release,
    percents: &BTreeMap<String, u8>,
) {
    for (name, candidate) in &release.candidates {
        let Some(ramp) = percents.get(name).copied().map(CanaryRamp::fixed) else {
            continue;
        };

        let canary = Canary::new(
            candidate.versions.clone(),
            ramp,
            record.now_ms,
            record.version + 1,
        );
        record.canaries.begin(
            &candidate.kinds,
            canary.with_module(Some(name.clone())),
            &release.by,
        );
    }
}

async fn progress_after_switch(
    store: &dyn Store,
    own: &Release,
    current: &Release,
) -> Result<DeployProgress, ActionError> {
    let runners: Vec<_> = read_release_reports(store, None)
        .await?
        .iter()
        .map(|reported| runner_progress(reported, &own.what, current.id, Some(current.number)))
        .collect();

    let stage = overall_stage(&runners, RunnerDeployState::Serving, DeployStage::Switched);
    Ok(DeployProgress {
        release: Some(own.number),
        ..DeployProgress::new(stage, runners)
    })
}

/// The part of a runner's heartbeat that concerns releases.
struct RunnerReleaseReport {
    name: String,
    report: ReportedReleaseProgress,
    notes: Vec<String>,
}

/// The reports of the live runners that take their handlers from the store. Silence before `since_ms` doesn't count
/// against a runner, because the store may have been unavailable.
async fn read_release_reports(
    store: &dyn Store,
    since_ms: Option<u64>,
) -> Result<Vec<RunnerReleaseReport>, ActionError> {
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let mut registered = store.registered().await?;

    let is_in_grace_period =
        since_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms) < LIVENESS_TIMEOUT_MS);
    if is_in_grace_period {
        for session in &mut registered.sessions {
            session.beat_ms = now_ms;
        }
    }

    let live = report::live_runners(&registered.sessions, &registered.reports, now_ms);
    let statuses = live.into_iter().filter_map(|runner| {
        let report = runner.report?;
        Some(RunnerReleaseReport {
            name: runner.info.name,
            report: report.release?,
            notes: report.notes,
        })
    });
    Ok(statuses.collect())
}

/// How far a runner is with the release that has this `id`, and this `number` once it is current.
/// A runner's existing failure stops a deploy, but not a return to an earlier version.
fn runner_progress(
    status: &RunnerReleaseReport,
    change: &ReleaseAction,
    id: u64,
    number: Option<u64>,
) -> RunnerDeployProgress {
    let report = &status.report;
    let next = report
        .next
        .as_ref()
        .filter(|(next, _)| *next == id || Some(*next) == number);
    let goes_back = !change.is_deploy();
    let serves_none = report.serves.or(report.part).is_none();
    let has_switched = number.is_some();
    let serves_all = has_switched && report.serves == number;
    let serves_part = has_switched && report.part == number;

    let mut notes = status.notes.clone();
    let (state, reason) = match next.map(|(_, progress)| progress) {
        Some(ReleaseLoadProgress::Part(_)) if goes_back => (RunnerDeployState::Ready, None),
        Some(ReleaseLoadProgress::Failed(_)) if goes_back && serves_none && !has_switched => {
            (RunnerDeployState::Ready, None)
        }
        Some(ReleaseLoadProgress::Failed(error)) if goes_back && (serves_none || serves_part) => {
            let how_much = if serves_none {
                "nothing"
            } else {
                "only a part"
            };
            notes.push(format!("it serves {how_much} of the release: {error}"));
            notes.push("schedules may stay as they were until a runner serves the whole release: see `hourhand cron list`".into());
            (RunnerDeployState::Serving, None)
        }
        Some(ReleaseLoadProgress::Failed(error) | ReleaseLoadProgress::Part(error)) => {
            (RunnerDeployState::Failed, Some(error.clone()))
        }
        _ if serves_all => (RunnerDeployState::Serving, None),
        Some(ReleaseLoadProgress::Ready) => (RunnerDeployState::Ready, None),
        Some(ReleaseLoadProgress::Loading) | None => (RunnerDeployState::Loading, None),
    };

    let notes = match state {
        RunnerDeployState::Serving => notes,
        RunnerDeployState::Ready if !goes_back && !has_switched => report
            .warnings
            .clone()
            .unwrap_or_else(|| vec![UNCHECKED_WARNING.to_owned()]),
        _ => Vec::new(),
    };

    RunnerDeployProgress {
        name: status.name.clone(),
        state,
        whole: serves_all,
        reason,
        notes,
    }
}

/// `Failed` if any runner has failed, `Done` if all have reached `goal`, and `meanwhile` otherwise.
fn overall_stage(
    runners: &[RunnerDeployProgress],
    goal: RunnerDeployState,
    meanwhile: DeployStage,
) -> DeployStage {
    let has_failed = runners
        .iter()
        .any(|runner| runner.state == RunnerDeployState::Failed);
    if has_failed {
        DeployStage::Failed
    } else if runners.iter().all(|runner| runner.state == goal) {
        DeployStage::Done
    } else {
        meanwhile
    }
}
