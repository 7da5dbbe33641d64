//! Takes a change from its upload to the moment when every live runner serves it.

use std::collections::BTreeMap;

use hourhand_fleet::liveness::FRESH_MS;
use hourhand_fleet::release_event::note_switch;
use hourhand_fleet::report::{self, ReleaseReport};
use hourhand_handlers::canary::{Canary, Ramp};
use hourhand_handlers::release::{FileHash, Release, What, files};
use hourhand_store::{Counted, Store};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Record, renew, slot, update, verify, warnings};
use crate::json::deploy_bodies::Advance;
use crate::operate::exit::ActionError;

const UNCHECKED: &str =
    "this version of Hourhand checks no statements or grants before a switch: upgrade it";

/// How far a deploy has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeployProgress")]
pub struct Progress {
    /// At `uploading`, upload the missing files. At `no_runner`, advance with `checked`. At `failed`, end the deploy.
    /// At `ready`, advance without `hold`, or end the deploy. Otherwise, advance again until `done`.
    pub stage: Stage,
    /// The number of the release, once it has become current.
    pub release: Option<u64>,
    /// The files to upload.
    pub missing: Vec<MissingFile>,
    /// The live runners that take their handlers from the store.
    pub runners: Vec<RunnerProgress>,
    /// What may not work as intended, beside the `notes` of the runners. Only at `ready`, and from the step that switches.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// How far a change is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Stage {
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
pub struct MissingFile {
    /// Its name, for people.
    pub name: String,
    pub hash: FileHash,
    pub bytes: u64,
}

/// How far one runner is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RunnerProgress {
    pub name: String,
    pub state: RunnerState,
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
pub enum RunnerState {
    Loading,
    Ready,
    Failed,
    Serving,
}

/// Does the next part of a change, and reports how far it is.
///
/// # Errors
/// When the change has lost the slot, or another release has come meanwhile.
pub async fn advance(store: &dyn Store, id: u64, terms: &Advance) -> Result<Progress, ActionError> {
    if let Some(percent) = terms
        .canaries
        .values()
        .find(|percent| !(1..=100).contains(*percent))
    {
        return Err(ActionError::usage(format!(
            "canaries: expected a percentage from 1 to 100, got {percent}"
        )));
    }
    let releases = Record::read(store).await?.canaries.releases;
    if let Some((own, current)) = releases
        .list
        .iter()
        .find(|release| release.id == id)
        .zip(releases.current())
    {
        return after_switch(store, own, current).await;
    }
    let mut releases = renew(store, id, |_| ()).await?;
    let pending = slot(&mut releases, id)?.clone();
    let mut reports = reports(store, Some(pending.since_ms)).await?;
    let of = |reported: &Reported| runner(reported, &pending.release.what, id, None);
    // Each unpin may be one of several that a runner needs before it can load any release.
    if matches!(pending.release.what, What::Unpin(_)) {
        let current = releases.current().map(|current| current.number);
        reports.retain(|it| it.1.serves == current || of(it).state != RunnerState::Failed);
    }
    let runners = Vec::from_iter(reports.iter().map(of));
    if !pending.loading {
        let missing = verify::step(store, &releases, &pending).await?;
        let stage = if missing.is_empty() {
            Stage::Verifying
        } else {
            Stage::Uploading
        };
        return Ok(Progress {
            stage,
            release: None,
            missing,
            runners,
            warnings: Vec::new(),
        });
    }
    let stage = match stage_of(&runners, RunnerState::Ready, Stage::Loading) {
        Stage::Done if runners.is_empty() && !terms.checked => Stage::NoRunner,
        stage => stage,
    };
    if stage != Stage::Done {
        return Ok(Progress {
            stage,
            release: None,
            missing: Vec::new(),
            runners,
            warnings: Vec::new(),
        });
    }
    let sets = files::read_sets(store, &Vec::from_iter(releases.all())).await?;
    let warnings = warnings::of(store, &releases, &pending.release, &sets).await?;
    if terms.hold || pending.dry_run {
        return Ok(Progress {
            stage: Stage::Ready,
            release: None,
            missing: Vec::new(),
            runners,
            warnings,
        });
    }
    // After a loss of data, runners serve numbers that the store has forgotten.
    let above = reports
        .iter()
        .filter_map(|(_, report, _)| report.serves.or(report.part))
        .max()
        .unwrap_or(0);
    let switched = update(store, |record| {
        let before = record.canaries.releases.current().cloned();
        // A repeat of this step may have overtaken it.
        if before.as_ref().is_none_or(|before| before.id != id) {
            slot(&mut record.canaries.releases, id)?;
            record.canaries.switch(&sets, record.now_ms, above)?;
            start_canaries(record, &pending.release, &terms.canaries);
        }
        Ok((
            before,
            record
                .canaries
                .releases
                .current()
                .unwrap_or(&pending.release)
                .clone(),
        ))
    });
    let (before, current) = switched.await?;
    note_switch(store, before.as_ref(), Some(&current), Some(&current.by)).await;
    let stage = stage_of(&runners, RunnerState::Serving, Stage::Switched);
    Ok(Progress {
        stage,
        release: Some(current.number),
        missing: Vec::new(),
        runners,
        warnings,
    })
}

fn start_canaries(record: &mut Record, release: &Release, percents: &BTreeMap<String, u8>) {
    for (name, candidate) in &release.candidates {
        let Some(ramp) = percents.get(name).copied().map(Ramp::fixed) else {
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
            canary.of_module(Some(name.clone())),
            &release.by,
        );
    }
}

async fn after_switch(
    store: &dyn Store,
    own: &Release,
    current: &Release,
) -> Result<Progress, ActionError> {
    let of = |reported: &Reported| runner(reported, &own.what, current.id, Some(current.number));
    let runners = Vec::from_iter(reports(store, None).await?.iter().map(of));
    let stage = stage_of(&runners, RunnerState::Serving, Stage::Switched);
    Ok(Progress {
        stage,
        release: Some(own.number),
        missing: Vec::new(),
        runners,
        warnings: Vec::new(),
    })
}

/// The name, the report and the notes of a runner.
type Reported = (String, ReleaseReport, Vec<String>);

/// The reports of the live runners that take their handlers from the store. Silence before `since_ms` doesn't count
/// against a runner, because the store may have been unavailable.
async fn reports(store: &dyn Store, since_ms: Option<u64>) -> Result<Vec<Reported>, ActionError> {
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let mut all = store.registered().await?;
    if since_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms) < FRESH_MS) {
        all.sessions
            .iter_mut()
            .for_each(|seen| seen.beat_ms = now_ms);
    }
    let live = report::live(&all.sessions, &all.reports, now_ms).into_iter();
    Ok(live
        .filter_map(|it| {
            it.report
                .and_then(|report| Some((it.info.name, report.release?, report.notes)))
        })
        .collect())
}

/// How far a runner is with the release that has this id, and this number once it is current. A failure that a runner
/// has already stops a deploy, but no change that goes back.
fn runner(
    (name, report, notes): &Reported,
    what: &What,
    id: u64,
    number: Option<u64>,
) -> RunnerProgress {
    let next = report
        .next
        .as_ref()
        .filter(|(next, _)| *next == id || Some(*next) == number);
    let goes_back = !what.is_deploy();
    let serves_none = report.serves.or(report.part).is_none();
    let whole = number.is_some() && report.serves == number;
    let mut notes = notes.clone();
    let (state, reason) = match next.map(|(_, progress)| progress) {
        Some(report::Progress::Part(_)) if goes_back => (RunnerState::Ready, None),
        Some(report::Progress::Failed(_)) if goes_back && serves_none && number.is_none() => {
            (RunnerState::Ready, None)
        }
        Some(report::Progress::Failed(why))
            if goes_back && (serves_none || number.is_some() && report.part == number) =>
        {
            let how_much = if serves_none {
                "nothing"
            } else {
                "only a part"
            };
            notes.push(format!("it serves {how_much} of the release: {why}"));
            notes.push("schedules may stay as they were until a runner serves the whole release: see `hourhand cron list`".into());
            (RunnerState::Serving, None)
        }
        Some(report::Progress::Failed(why) | report::Progress::Part(why)) => {
            (RunnerState::Failed, Some(why.clone()))
        }
        _ if whole => (RunnerState::Serving, None),
        Some(report::Progress::Ready) => (RunnerState::Ready, None),
        Some(report::Progress::Loading) | None => (RunnerState::Loading, None),
    };
    let notes = match state {
        RunnerState::Serving => notes,
        RunnerState::Ready if !goes_back && number.is_none() => report
            .warnings
            .clone()
            .unwrap_or_else(|| vec![UNCHECKED.to_owned()]),
        _ => Vec::new(),
    };
    RunnerProgress {
        name: name.clone(),
        state,
        whole,
        reason,
        notes,
    }
}

fn stage_of(runners: &[RunnerProgress], goal: RunnerState, meanwhile: Stage) -> Stage {
    match runners {
        _ if runners
            .iter()
            .any(|runner| runner.state == RunnerState::Failed) =>
        {
            Stage::Failed
        }
        _ if runners.iter().all(|runner| runner.state == goal) => Stage::Done,
        _ => meanwhile,
    }
}
