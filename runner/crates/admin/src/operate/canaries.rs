//! What operators decide about canaries.

use hourhand_core::names::Name;
use hourhand_fleet::release_event::note_switch;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::Trial;
use hourhand_handlers::canary::{Canaries, Canary, Promotion, Ramp, State, Versions, What};
use hourhand_handlers::which_serves::Source;
use hourhand_store::{Counted, Store};

use crate::operate::actions;
use crate::operate::exit::ActionError;

mod runners;
mod show;

pub use runners::followed;
pub use show::{CanaryOut, all, show};

/// How often a change is tried when runners change the record too.
const TRIES: usize = 10;

/// What an operator decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The candidate runs this share of the jobs, in percent, until an operator changes it.
    Share(u8),
    /// It runs finished jobs again, without any effect.
    Shadow,
    /// It runs all jobs.
    Promote,
    /// It runs none.
    Abort,
    /// What was decided is forgotten. If the manifest has a ramp, that begins again.
    Restart,
}

/// A decision that the store has.
pub struct Decided {
    /// The kind or module that the operator has named.
    kind: Name,
    kinds: Vec<Name>,
    versions: Versions,
    /// `None` after a restart.
    state: Option<State>,
    /// The version of the record.
    record: u64,
}

/// What the record and the live runners have of one module.
struct Module<'a> {
    name: &'a Name,
    kinds: Vec<Name>,
    /// Its latest canary.
    canary: Option<Canary>,
    /// The different candidates of the runners, without those that are promoted already.
    trials: Vec<Trial>,
    live: &'a [LiveRunner],
}

/// Makes a decision about the canary of a kind or a module. `by` is who makes it. Returns `None` if there is nothing to restart.
///
/// With `may_wait`, the caller tries again while the error is "not found". The promoted version then doesn't count as the
/// candidate, because the runners may be loading the next one. With `seen`, the canary must still have that mark, and the
/// decision must be about its versions.
///
/// # Errors
/// When no live runner has a candidate, the runners differ, or the store is unavailable.
pub async fn decide(
    store: &dyn Store,
    name: &Name,
    decision: &Decision,
    (by, may_wait): (&str, bool),
    seen: Option<&str>,
) -> Result<Option<Decided>, ActionError> {
    let (state, percent) = match decision {
        Decision::Share(percent) => (Some(State::Running), *percent),
        Decision::Shadow => (Some(State::Shadow), 0),
        Decision::Promote => (Some(State::Promoted), 0),
        Decision::Abort => (Some(State::Aborted), 0),
        Decision::Restart => (None, 0),
    };
    for _ in 0..TRIES {
        let stored = store.canaries().await?;
        let mut canaries = Canaries::read(&stored.record)?;
        let (live, now_ms) = (
            hourhand_fleet::runners::live(store).await?,
            store.counts_of(Counted::None).await?.now_ms,
        );
        let waits = may_wait && !matches!(decision, Decision::Abort | Decision::Restart);
        let found = Module::find(name, &canaries, &live, (!waits).then_some(stored.version));
        let seen = seen.map(|mark| found.marked(mark)).transpose()?;
        let Some(Trial {
            module,
            kinds,
            versions,
            drops_steps,
            ..
        }) = found.subject(decision, may_wait)?
        else {
            return Ok(None);
        };
        if seen.is_some_and(|seen| !seen.versions.matches(&versions)) {
            return Err(ActionError::conflict(format!(
                "the runners have other versions of {name} by now, {} beside {}: nothing was done",
                versions.candidate_name(),
                versions.stable_name()
            )));
        }
        if *decision == Decision::Promote {
            super::open_runs::check(store, &drops_steps, &[]).await?;
        }
        match state {
            None => canaries.forget(&kinds, &versions),
            Some(state)
                if state != State::Running
                    && canaries.decide(&kinds, &versions, state, now_ms, by) => {}
            Some(state) => {
                let new = Canary::new(
                    versions.clone(),
                    Ramp::fixed(percent),
                    now_ms,
                    stored.version + 1,
                );
                let module = Some(module).filter(|module| !module.is_empty());
                canaries.begin(&kinds, new.of_module(module).in_state(state), by);
            }
        }
        let before = canaries.releases.current().cloned();
        let has_switched = canaries.release_promoted(now_ms);
        if let Some(record) = store
            .change_canaries(stored.version, &canaries.record())
            .await?
        {
            if has_switched {
                note_switch(
                    store,
                    before.as_ref(),
                    canaries.releases.current(),
                    Some(by),
                )
                .await;
            } else {
                let now = state.map_or("restarted", State::as_str);
                actions::report(format!("canary of {name}: {now}"));
            }
            return Ok(Some(Decided {
                kind: name.clone(),
                kinds,
                versions,
                state,
                record,
            }));
        }
    }
    Err(ActionError::conflict(
        "the canaries keep changing: try again".to_owned(),
    ))
}

/// Names the state of a canary, its versions and when that state began, for a decision that is made later. A step of the ramp
/// keeps it, so that an abort gets through.
fn mark_of(
    Canary {
        state,
        versions,
        events,
        since_ms,
        ..
    }: &Canary,
) -> String {
    let begun = events
        .iter()
        .rfind(|event| !matches!(event.what, What::Raised | What::Waiting));
    let begun_ms = begun.map_or(*since_ms, |event| event.at_ms);
    format!(
        "{}:{}:{}:{begun_ms}",
        state.as_str(),
        versions.candidate_name(),
        versions.stable_name()
    )
}

/// Whether this is the mark of a promoted canary.
pub fn is_promoted(mark: &str) -> bool {
    mark.split(':').next() == Some(State::Promoted.as_str())
}

/// Whether a live runner serves the candidate only because of this promotion.
fn can_withdraw(live: &[LiveRunner], kinds: &[Name], Canary { versions, .. }: &Canary) -> bool {
    live.iter()
        .filter(|runner| !runner.has_releases())
        .any(|runner| {
            let serving = runner.serving(kinds);
            serving.is_some_and(|own| {
                own.source == Source::Promoted && versions.is_candidate(&own.version)
            }) || runner.has_trial(kinds, versions)
        })
}

/// The latest canary of a kind, or else of the module with that name.
fn known<'a>(canaries: &'a Canaries, name: &Name) -> Option<(&'a Name, &'a Canary)> {
    let of_module = || {
        canaries
            .kinds
            .iter()
            .find(|(_, canary)| canary.module.as_deref() == Some(name.as_str()))
    };
    canaries
        .latest(std::slice::from_ref(name))
        .or_else(of_module)
}

impl<'a> Module<'a> {
    /// With the version of the `record`, a candidate whose promotion a directory has ended counts too.
    fn find(
        name: &'a Name,
        canaries: &Canaries,
        live: &'a [LiveRunner],
        record: Option<u64>,
    ) -> Self {
        let reported = || {
            live.iter()
                .filter_map(|runner| runner.report.as_ref())
                .flat_map(|it| &it.trials)
        };
        let is_kind = live.iter().any(|runner| runner.info.kinds.contains(name));
        let is_it = |trial: &&Trial| {
            trial.kinds.contains(name) || !is_kind && trial.module == name.as_str()
        };
        let recorded = known(canaries, name).map(|(_, canary)| &canary.kinds);
        let kinds = reported().find(is_it).map(|trial| &trial.kinds);
        let kinds = kinds.or(recorded.filter(|kinds| !is_kind || kinds.contains(name)));
        let kinds = kinds.cloned().unwrap_or_else(|| vec![name.clone()]);

        let trial = |runner: &LiveRunner| {
            let trial = runner.trial(&kinds)?;
            let is_promoted = canaries.promotion(&kinds, &trial.versions) == Promotion::Stands;
            (!is_promoted || record.is_some_and(|it| runner.has_taken_promotions(it)))
                .then_some(trial)
        };
        let mut trials: Vec<Trial> = live.iter().filter_map(trial).collect();
        // Runners of 0.2 come last, and match the runner before them.
        trials.sort_by(|a, b| b.versions.cmp(&a.versions));
        trials.dedup_by(|next, kept| {
            next.versions == kept.versions
                || next.versions.candidate_manifest.is_none()
                    && kept.versions.matches(&next.versions)
        });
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
    fn marked(&self, mark: &str) -> Result<&Canary, ActionError> {
        let name = self.name;
        let canary = self
            .canary
            .as_ref()
            .ok_or_else(|| ActionError::not_found(format!("{name} has no canary")))?;
        match mark_of(canary) {
            now if now == mark => Ok(canary),
            now => Err(ActionError::conflict(format!(
                "the canary of {name} has changed from {mark} to {now}: nothing was done. Look at it again"
            ))),
        }
    }

    /// The versions that a decision is about; `None` if there is nothing to restart.
    fn subject(&self, decision: &Decision, may_wait: bool) -> Result<Option<Trial>, ActionError> {
        let recorded = self.canary.as_ref().map(|canary| Trial {
            module: canary.module.clone().unwrap_or_default(),
            kinds: self.kinds.clone(),
            versions: canary.versions.clone(),
            changes_sql: false,
            drops_steps: Vec::new(),
        });
        let promoted = self
            .canary
            .as_ref()
            .filter(|canary| canary.state == State::Promoted);
        let mut trials = self.trials.clone();
        // A candidate beside another version than the promoted one is not the next one: its runner differs from the others.
        let is_stray = |promoted: &Canary| {
            let is_stray = |it: &Trial| {
                it.versions.stable != promoted.versions.candidate
                    && !promoted.versions.matches(&it.versions)
            };
            !trials.is_empty() && trials.iter().all(is_stray)
        };
        if promoted.is_some_and(|promoted| {
            is_stray(promoted) && can_withdraw(self.live, &self.kinds, promoted)
        }) {
            trials.extend(recorded.clone());
        }
        // Once a runner has the next candidate, an abort is about that one, whatever other runners have.
        let is_next = |it: &Trial| {
            promoted.is_some_and(|promoted| it.versions.stable == promoted.versions.candidate)
        };
        if *decision == Decision::Abort && self.trials.iter().any(is_next) {
            trials.retain(is_next);
            if trials.len() > 1 {
                return Err(self.differs(&trials));
            }
        }
        let trial = match (&trials[..], decision, recorded, promoted) {
            ([trial], ..) => trial.clone(),
            (trials, Decision::Restart, recorded, _) => {
                return Ok(recorded.or(trials.first().cloned()));
            }
            (_, Decision::Abort, _, Some(promoted))
                if !can_withdraw(self.live, &self.kinds, promoted) =>
            {
                return Err(ActionError::conflict(format!(
                    "{} was promoted, and no live runner can go back from it by an abort: it is their stable version by now, or \
                     has been replaced. To go back to the version before, run: hourhand handler rollback {}",
                    promoted.versions.candidate_name(),
                    self.name
                )));
            }
            (_, Decision::Abort, Some(recorded), _) => recorded,
            ([], _, Some(recorded), Some(promoted))
                if !may_wait && can_withdraw(self.live, &self.kinds, promoted) =>
            {
                recorded
            }
            ([], ..) => return Err(self.has_no_candidate()),
            _ => return Err(self.differs(&trials)),
        };
        self.check_open(&trial.versions, decision)?;
        Ok(Some(trial))
    }

    /// Refuses to start again what was decided: most probably the runners have not loaded the next candidate yet.
    fn check_open(&self, versions: &Versions, decision: &Decision) -> Result<(), ActionError> {
        let is_over = |canary: &&Canary| match decision {
            Decision::Share(_) | Decision::Shadow => {
                canary.state == State::Promoted || canary.is_given_up()
            }
            Decision::Promote => canary.is_given_up(),
            Decision::Abort | Decision::Restart => false,
        };
        let same = self
            .canary
            .as_ref()
            .filter(|canary| canary.versions.has_candidate_of(versions));
        let Some(canary) = same.filter(is_over) else {
            return Ok(());
        };
        Err(ActionError::conflict(format!(
            "{} was {}. If you have just replaced it, try again in 10 s. To decide about the same version again, first run: \
             hourhand handler canary {} restart",
            canary.versions.candidate_name(),
            canary.state.as_str(),
            self.name
        )))
    }

    fn has_no_candidate(&self) -> ActionError {
        let name = self.name;
        let module = self
            .canary
            .as_ref()
            .and_then(|it| it.module.as_deref())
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

    fn differs(&self, trials: &[Trial]) -> ActionError {
        let both = |it: &Trial| {
            format!(
                "{} beside {}",
                it.versions.candidate_name(),
                it.versions.stable_name()
            )
        };
        ActionError::conflict(format!(
            "the runners have different versions of {}, expected the same on all: {}. Put the version that is to be \
             stable, and the candidate, into every handlers directory",
            self.name,
            Vec::from_iter(trials.iter().map(both)).join(", ")
        ))
    }
}
