//! Applies an operator's decision about a canary: share, shadow, promote, abort or restart.

use hourhand_core::names::Name;
use hourhand_fleet::release_event::record_release_switch;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::ModuleOnCanaryTrial;
use hourhand_handlers::canary::{
    CanariesRecord, Canary, CanaryEventType, CanaryRamp, CanaryState, CanaryVersions,
    PromotionStatus,
};
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_store::{QueueSelection, Store};

use crate::operate::actions;
use crate::operate::exit::ActionError;

mod runners;
mod show;

pub use runners::wait_until_runners_follow;
pub use show::{CanaryOut, find_canary, list_canaries};

/// How often a change is tried when runners change the record too.
const MAX_WRITE_ATTEMPTS: usize = 10;

/// An operator's decision about a canary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CanaryDecision {
    /// The candidate runs this share of the jobs, in percent, until an operator changes it.
    Share(u8),
    /// The candidate reruns finished jobs, without side effects.
    Shadow,
    /// The candidate runs all jobs.
    Promote,
    /// The candidate runs no jobs.
    Abort,
    /// Clears earlier decisions. If the manifest has a ramp, the ramp begins again.
    Restart,
}

/// A decision that was written to the store.
pub struct StoredCanaryDecision {
    /// The kind or module that the operator has named.
    kind: Name,
    kinds: Vec<Name>,
    versions: CanaryVersions,
    /// `None` after a restart.
    state: Option<CanaryState>,
    /// The version of the canaries record that contains the decision.
    record_version: u64,
}

/// One module's stored canary, and the candidates that the live runners report for it.
struct ModuleCanaryAndCandidates<'a> {
    name: &'a Name,
    kinds: Vec<Name>,
    /// Its latest canary.
    canary: Option<Canary>,
    /// The different candidates of the runners, without those that are promoted already.
    trials: Vec<ModuleOnCanaryTrial>,
    live: &'a [LiveRunner],
}

/// Stores a decision about the canary of a kind or a module. `by` names the operator. Returns `None`
/// if there is nothing to restart.
///
/// With `may_wait`, the caller retries while the error is "not found". The promoted version then
/// doesn't count as the candidate, because the runners may be loading the next one. With
/// `expected_mark`, the canary must still have that mark, and the decision must be about its
/// versions.
///
/// # Errors
/// When no live runner has a candidate, the runners differ, or the store is unavailable.
pub async fn apply_decision(
    store: &dyn Store,
    name: &Name,
    decision: &CanaryDecision,
    by: &str,
    may_wait: bool,
    expected_mark: Option<&str>,
) -> Result<Option<StoredCanaryDecision>, ActionError> {
    let (state, percent) = match decision {
        CanaryDecision::Share(percent) => (Some(CanaryState::Running), *percent),
        CanaryDecision::Shadow => (Some(CanaryState::Shadow), 0),
        CanaryDecision::Promote => (Some(CanaryState::Promoted), 0),
        CanaryDecision::Abort => (Some(CanaryState::Aborted), 0),
        CanaryDecision::Restart => (None, 0),
    };
    let awaits_next_candidate =
        may_wait && !matches!(decision, CanaryDecision::Abort | CanaryDecision::Restart);

    for _ in 0..MAX_WRITE_ATTEMPTS {
        let stored = store.canaries().await?;
        let mut canaries = CanariesRecord::parse(&stored.record)?;
        let live = hourhand_fleet::runners::read_live(store).await?;
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;

        let record_version = (!awaits_next_candidate).then_some(stored.version);
        let status = ModuleCanaryAndCandidates::find(name, &canaries, &live, record_version);
        let expected_canary = expected_mark
            .map(|mark| status.canary_with_mark(mark))
            .transpose()?;
        let Some(ModuleOnCanaryTrial {
            module,
            kinds,
            versions,
            drops_steps,
            ..
        }) = status.select_trial(decision, may_wait)?
        else {
            return Ok(None);
        };

        if expected_canary.is_some_and(|canary| !canary.versions.matches(&versions)) {
            return Err(ActionError::conflict(format!(
                "the runners have other versions of {name} by now, {} beside {}: nothing was done",
                versions.candidate_name(),
                versions.stable_name()
            )));
        }
        if *decision == CanaryDecision::Promote {
            super::open_runs::ensure_not_stranded(store, &drops_steps, &[]).await?;
        }

        if let Some(state) = state {
            // A new share always begins a new canary.
            let has_updated_canary = state != CanaryState::Running
                && canaries.decide(&kinds, &versions, state, now_ms, by);
            if !has_updated_canary {
                let ramp = CanaryRamp::fixed(percent);
                let canary = Canary::new(versions.clone(), ramp, now_ms, stored.version + 1);
                let module = (!module.is_empty()).then_some(module);
                canaries.begin(&kinds, canary.with_module(module).with_state(state), by);
            }
        } else {
            canaries.forget(&kinds, &versions);
        }

        let previous_release = canaries.releases.current().cloned();
        let has_switched = canaries.release_promoted(by, now_ms);
        let written = store
            .change_canaries(stored.version, &canaries.to_json())
            .await?;
        let Some(record_version) = written else {
            continue;
        };

        if has_switched {
            let current_release = canaries.releases.current();
            record_release_switch(store, previous_release.as_ref(), current_release, Some(by))
                .await;
        } else {
            let new_state = state.map_or("restarted", CanaryState::as_str);
            actions::report(format!("canary of {name}: {new_state}"));
        }
        return Ok(Some(StoredCanaryDecision {
            kind: name.clone(),
            kinds,
            versions,
            state,
            record_version,
        }));
    }

    Err(ActionError::conflict(
        "the canaries keep changing: try again".to_owned(),
    ))
}

/// A token that identifies a canary's state, its versions and when that state began. A later
/// decision sends it back. A step of the ramp doesn't change it, so that an abort still succeeds.
fn state_mark(canary: &Canary) -> String {
    let last_state_change = canary.events.iter().rfind(|event| {
        !matches!(
            event.what,
            CanaryEventType::Raised | CanaryEventType::Waiting
        )
    });
    let begun_ms = last_state_change.map_or(canary.since_ms, |event| event.at_ms);

    format!(
        "{}:{}:{}:{begun_ms}",
        canary.state.as_str(),
        canary.versions.candidate_name(),
        canary.versions.stable_name()
    )
}

/// Whether this is the mark of a promoted canary.
pub fn is_promoted_mark(mark: &str) -> bool {
    mark.split(':').next() == Some(CanaryState::Promoted.as_str())
}

/// Whether a live runner serves the candidate only because of this promotion.
fn can_undo_promotion(
    live: &[LiveRunner],
    kinds: &[Name],
    Canary { versions, .. }: &Canary,
) -> bool {
    live.iter()
        .filter(|runner| !runner.has_releases())
        .any(|runner| {
            let serves_by_promotion = runner.stable_version(kinds).is_some_and(|serving| {
                serving.source == ServingVersionSource::Promoted
                    && versions.is_candidate(&serving.version)
            });
            serves_by_promotion || runner.has_trial(kinds, versions)
        })
}

/// The latest canary of a kind, or else of the module with that name.
fn latest_canary<'a>(canaries: &'a CanariesRecord, name: &Name) -> Option<(&'a Name, &'a Canary)> {
    if let Some(of_kind) = canaries.latest(std::slice::from_ref(name)) {
        return Some(of_kind);
    }

    canaries
        .kinds
        .iter()
        .find(|(_, canary)| canary.module.as_deref() == Some(name.as_str()))
}

/// The kinds that share a canary with `name`, which is a kind or else a module. The reports of the
/// runners take precedence over the stored record.
fn canary_kinds(name: &Name, canaries: &CanariesRecord, live: &[LiveRunner]) -> Vec<Name> {
    let is_kind = live.iter().any(|runner| runner.info.kinds.contains(name));

    let reported_trial = live
        .iter()
        .filter_map(|runner| runner.report.as_ref())
        .flat_map(|report| &report.trials)
        .find(|trial| trial.kinds.contains(name) || !is_kind && trial.module == name.as_str());
    if let Some(trial) = reported_trial {
        return trial.kinds.clone();
    }

    match latest_canary(canaries, name) {
        Some((_, canary)) if !is_kind || canary.kinds.contains(name) => canary.kinds.clone(),
        _ => vec![name.clone()],
    }
}

impl<'a> ModuleCanaryAndCandidates<'a> {
    /// Collects the canary and the candidates of a kind or a module. With `record_version`, a promoted
    /// candidate counts too if a handlers directory has ended its promotion.
    fn find(
        name: &'a Name,
        canaries: &CanariesRecord,
        live: &'a [LiveRunner],
        record_version: Option<u64>,
    ) -> Self {
        let kinds = canary_kinds(name, canaries, live);

        let open_trial = |runner: &LiveRunner| {
            let trial = runner.trial(&kinds)?;
            let is_promoted =
                canaries.promotion(&kinds, &trial.versions) == PromotionStatus::InEffect;
            let is_open = !is_promoted
                || record_version.is_some_and(|version| runner.has_taken_promotions(version));
            is_open.then_some(trial)
        };
        let mut trials: Vec<ModuleOnCanaryTrial> = live.iter().filter_map(open_trial).collect();

        trials.sort_by(|a, b| b.versions.cmp(&a.versions));
        trials.dedup_by(|next, kept| next.versions == kept.versions);

        let canary = canaries.latest(&kinds).map(|(_, canary)| canary.clone());
        Self {
            name,
            kinds,
            canary,
            trials,
            live,
        }
    }

    /// Its canary, if that still has this mark.
    fn canary_with_mark(&self, mark: &str) -> Result<&Canary, ActionError> {
        let name = self.name;
        let canary = self
            .canary
            .as_ref()
            .ok_or_else(|| ActionError::not_found(format!("{name} has no canary")))?;

        let current_mark = state_mark(canary);
        if current_mark != mark {
            return Err(ActionError::conflict(format!(
                "the canary of {name} has changed from {mark} to {current_mark}: nothing was done. Look at it again"
            )));
        }
        Ok(canary)
    }

    /// The versions that a decision is about; `None` if there is nothing to restart.
    fn select_trial(
        &self,
        decision: &CanaryDecision,
        may_wait: bool,
    ) -> Result<Option<ModuleOnCanaryTrial>, ActionError> {
        let recorded = self.canary.as_ref().map(|canary| ModuleOnCanaryTrial {
            module: canary.module.clone().unwrap_or_default(),
            kinds: self.kinds.clone(),
            versions: canary.versions.clone(),
            changes_sql: false,
            drops_steps: Vec::new(),
        });
        let promoted = self
            .canary
            .as_ref()
            .filter(|canary| canary.state == CanaryState::Promoted);

        let mut trials = self.trials.clone();
        if let Some(promoted) = promoted {
            let follows_promoted =
                |trial: &ModuleOnCanaryTrial| trial.versions.stable == promoted.versions.candidate;

            // A candidate beside another version than the promoted one is not the next candidate:
            // its runner differs from the others.
            let is_stray = |trial: &ModuleOnCanaryTrial| {
                !follows_promoted(trial) && !promoted.versions.matches(&trial.versions)
            };
            let has_only_strays = !trials.is_empty() && trials.iter().all(is_stray);
            if has_only_strays && can_undo_promotion(self.live, &self.kinds, promoted) {
                trials.extend(recorded.clone());
            }

            // Once a runner has the next candidate, an abort is about that one, whatever other
            // runners have.
            if *decision == CanaryDecision::Abort && self.trials.iter().any(follows_promoted) {
                trials.retain(follows_promoted);
                if trials.len() > 1 {
                    return Err(self.versions_differ_error(&trials));
                }
            }
        }

        let trial = match (&trials[..], decision, recorded, promoted) {
            ([trial], ..) => trial.clone(),
            (trials, CanaryDecision::Restart, recorded, _) => {
                return Ok(recorded.or(trials.first().cloned()));
            }
            (_, CanaryDecision::Abort, _, Some(promoted))
                if !can_undo_promotion(self.live, &self.kinds, promoted) =>
            {
                return Err(ActionError::conflict(format!(
                    "{} was promoted, and no live runner can go back from it by an abort: it is their stable version by now, or \
                     has been replaced. To go back to the version before, run: hourhand handler rollback {}",
                    promoted.versions.candidate_name(),
                    self.name
                )));
            }
            (_, CanaryDecision::Abort, Some(recorded), _) => recorded,
            ([], _, Some(recorded), Some(promoted))
                if !may_wait && can_undo_promotion(self.live, &self.kinds, promoted) =>
            {
                recorded
            }
            ([], ..) => return Err(self.no_candidate_error()),
            _ => return Err(self.versions_differ_error(&trials)),
        };

        self.ensure_undecided(&trial.versions, decision)?;
        Ok(Some(trial))
    }

    /// Rejects a decision about a candidate that is already promoted or given up. Most probably the
    /// runners have not loaded the next candidate yet.
    fn ensure_undecided(
        &self,
        versions: &CanaryVersions,
        decision: &CanaryDecision,
    ) -> Result<(), ActionError> {
        let Some(canary) = &self.canary else {
            return Ok(());
        };

        let is_decided = match decision {
            CanaryDecision::Share(_) | CanaryDecision::Shadow => {
                canary.state == CanaryState::Promoted || canary.was_aborted_after_running()
            }
            CanaryDecision::Promote => canary.was_aborted_after_running(),
            CanaryDecision::Abort | CanaryDecision::Restart => false,
        };
        if !is_decided || !canary.versions.has_same_candidate(versions) {
            return Ok(());
        }

        Err(ActionError::conflict(format!(
            "{} was {}. If you have just replaced it, try again in 10 s. To decide about the same version again, first run: \
             hourhand handler canary {} restart",
            canary.versions.candidate_name(),
            canary.state.as_str(),
            self.name
        )))
    }

    fn no_candidate_error(&self) -> ActionError {
        let name = self.name;
        let module = self
            .canary
            .as_ref()
            .and_then(|canary| canary.module.as_deref())
            .unwrap_or(name.as_str());
        let advice = match self.live.iter().any(LiveRunner::has_releases) {
            true => "deploy the new version with `hourhand deploy DIR --canary 10`".to_owned(),
            false => format!(
                "put the new version beside the stable one, as {module}.next.wasm, {module}.next.sql or, for a webhook, \
                 {module}.next.toml"
            ),
        };

        ActionError::not_found(format!(
            "no live runner has a candidate for {name}: {advice}, and try again in a moment. If it is there already, \
             `hourhand handler list` shows its errors. A copy of the stable version is no candidate, and a pinned module has none"
        ))
    }

    fn versions_differ_error(&self, trials: &[ModuleOnCanaryTrial]) -> ActionError {
        let describe_versions = |trial: &ModuleOnCanaryTrial| {
            format!(
                "{} beside {}",
                trial.versions.candidate_name(),
                trial.versions.stable_name()
            )
        };

        ActionError::conflict(format!(
            "the runners have different versions of {}, expected the same on all: {}. Put the version that is to be \
             stable, and the candidate, into every handlers directory",
            self.name,
            Vec::from_iter(trials.iter().map(describe_versions)).join(", ")
        ))
    }
}
