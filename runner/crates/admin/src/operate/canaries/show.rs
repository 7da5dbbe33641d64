//! The state of canaries, as JSON and as text.

use hourhand_core::names::Name;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners;
use hourhand_handlers::ModuleOnCanaryTrial;
use hourhand_handlers::canary::{
    BadAndTotalAttempts, CanariesRecord, Canary, CanaryCriterion, CanaryState, CanaryVersions,
    ShadowRunStats,
};
use hourhand_store::{KindMinuteCounts, QueueSelection, Store, StoreError};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

use super::{can_undo_promotion, latest_canary, state_mark};
use crate::operate::exit::ActionError;

/// The indexes of both versions in a canary's pairs of counts.
const STABLE: usize = 0;
const CANDIDATE: usize = 1;

/// The trial of a candidate beside the stable version.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Canary")]
pub struct CanaryOut {
    #[schemars(with = "schema::NameSchema")]
    pub kind: Name,
    /// `null` for a canary that version 0.2 started.
    module: Option<String>,
    /// The kinds that both versions have.
    #[schemars(with = "Vec<schema::NameSchema>")]
    kinds: Vec<Name>,
    /// The first 12 digits of this module's SHA-256.
    pub candidate: String,
    /// The first 12 digits of this module's SHA-256.
    stable: String,
    /// The short hash of the candidate's own manifest, or `none` if that is empty; `null` if it shares the stable version's
    /// manifest.
    candidate_manifest: Option<String>,
    /// The short hash of the stable version's manifest, if both versions have the same module.
    stable_manifest: Option<String>,
    #[serde(skip)]
    pub versions: CanaryVersions,
    #[schemars(with = "String", extend("enum" = CanaryState::ALL))]
    pub state: CanaryState,
    /// Identifies the state, its start and both versions. Send it with a decision.
    pub mark: String,
    /// The share of the jobs that the candidate runs.
    pub percent: u8,
    /// The step of the ramp, from 1.
    pub step: usize,
    /// The number of steps in the ramp.
    pub steps: usize,
    /// The start of this state or step.
    #[schemars(with = "schema::TimestampSchema")]
    since: String,
    #[serde(skip)]
    pub since_ms: u64,
    /// The counts of both versions in this step, the candidate first.
    pub runs: Vec<CanaryVersionCountsOut>,
    /// Live runners that have both versions, or serve the promoted one.
    pub runners_with_it: usize,
    /// Live runners that serve the module.
    pub runners: usize,
    /// Whether an abort would undo a promotion.
    #[serde(skip)]
    pub can_undo_promotion: bool,
    /// How the candidate compares as a shadow; `null` before the first comparison.
    shadow: Option<ShadowRunStats>,
    /// The latest decisions.
    pub events: Vec<CanaryEventOut>,
}

/// The counts of one version.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct CanaryVersionCountsOut {
    pub version: String,
    pub is_candidate: bool,
    /// First attempts that completed or failed.
    pub runs: u64,
    pub failed: u64,
    pub snoozed: u64,
    /// Attempts that still run, were released, or were lost with their runner.
    pub unfinished: u64,
    /// Completed attempts that took much longer than is usual on the stable version.
    pub slow: u64,
    /// Completed attempts that used much more memory than is usual on the stable version.
    pub fat: u64,
}

/// A decision about a canary.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct CanaryEventOut {
    #[schemars(with = "schema::TimestampSchema")]
    pub at: String,
    #[serde(skip)]
    pub at_ms: u64,
    /// `started`, `shadowed`, `raised`, `waiting`, `aborted`, `promoted` or `ended`. `ended` means that a shadow has ended, or
    /// that the candidate is gone.
    pub event: &'static str,
    candidate: String,
    candidate_manifest: Option<String>,
    pub percent: u8,
    pub why: String,
}

/// The latest canary of each module, without the examples of shadows, which contain job data.
///
/// # Errors
/// When the store is unavailable.
pub async fn list_canaries(store: &dyn Store) -> Result<Vec<CanaryOut>, StoreError> {
    let canaries = CanariesRecord::parse(&store.canaries().await?.record)?;
    let Some(since) = canaries.kinds.values().map(Canary::counts_since).min() else {
        return Ok(Vec::new());
    };
    let minutes = store.minute_counts_since(since).await?;
    let live = runners::read_live(store).await?;

    let mut listed = Vec::new();
    for (kind, canary) in &canaries.kinds {
        let is_latest = canaries
            .latest(&canary.kinds)
            .is_some_and(|(latest_kind, _)| latest_kind == kind);
        if !is_latest {
            continue;
        }

        let mut out = CanaryOut::new(kind, canary, &minutes, &live);
        if let Some(shadow) = &mut out.shadow {
            shadow.examples.clear();
        }
        listed.push(out);
    }
    Ok(listed)
}

/// The canary of a kind or a module as it is now.
///
/// # Errors
/// When there is none, or the store is unavailable.
pub async fn find_canary(store: &dyn Store, name: &Name) -> Result<CanaryOut, ActionError> {
    let canaries = CanariesRecord::parse(&store.canaries().await?.record)?;
    let Some((stored_kind, canary)) = latest_canary(&canaries, name) else {
        let message = format!("{name} has had no canary: `--percent 10` begins one");
        return Err(ActionError::not_found(message));
    };

    let minutes = store.minute_counts_since(canary.counts_since()).await?;
    let live = runners::read_live(store).await?;
    let kind = if canary.kinds.contains(name) {
        name
    } else {
        stored_kind
    };
    let mut canary = CanaryOut::new(kind, canary, &minutes, &live);

    if let Some(shadow) = &mut canary.shadow {
        // Runners remove expired examples from the store only some seconds later.
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        for example in std::mem::take(&mut shadow.examples) {
            if !example.has_expired(store, now_ms).await? {
                shadow.examples.push(example);
            }
        }
    }
    Ok(canary)
}

impl CanaryOut {
    /// The module, with its kinds if they have other names.
    pub fn name(&self) -> String {
        let Self { kind, kinds, .. } = self;
        let module = self.module.as_deref().unwrap_or(kind.as_str());
        if kinds.iter().all(|kind| kind.as_str() == module) {
            return module.to_owned();
        }

        let kinds = Vec::from_iter(kinds.iter().map(Name::as_str));
        format!("{module} ({})", kinds.join(", "))
    }

    /// Whether its candidate is that of this trial.
    pub fn has_candidate_of(&self, trial: &ModuleOnCanaryTrial) -> bool {
        self.kinds.iter().any(|kind| trial.kinds.contains(kind))
            && self.versions.has_same_candidate(&trial.versions)
    }

    /// The state in lines for people, without job data.
    pub fn status_lines(&self) -> Vec<String> {
        let Self {
            versions,
            percent,
            since,
            runners_with_it,
            runners,
            ..
        } = self;
        let candidate = versions.candidate_name();
        let stable = versions.stable_name();
        let name = self.name();
        let state = self.state.as_str();

        let is_unserved = *runners > 0 && *runners_with_it == 0;
        let share = if self.state == CanaryState::Promoted && is_unserved {
            "but no runner serves it now".to_owned()
        } else if self.steps <= 1 {
            format!("{percent} % of the jobs")
        } else {
            format!(
                "{percent} % of the jobs, step {} of {}",
                self.step, self.steps
            )
        };

        let mut lines = vec![
            format!("{name}: {state} since {since}, {share}"),
            format!(
                "candidate {candidate} beside {stable}, on {runners_with_it} of {runners} runners"
            ),
        ];
        lines.extend(self.shadow_line());
        lines
    }

    /// How the candidate compares as a shadow, once it was compared.
    pub fn shadow_line(&self) -> Option<String> {
        let ShadowRunStats {
            compared,
            different,
            left_out,
            duration_us,
            memory_bytes,
            ..
        } = self.shadow.as_ref()?;

        let plural = if *compared == 1 { "" } else { "s" };
        let slowdown = duration_us[CANDIDATE] as f64 / duration_us[STABLE].max(1) as f64;
        let candidate_mib = memory_bytes[CANDIDATE] as f64 / f64::from(1 << 20);
        let stable_mib = memory_bytes[STABLE] as f64 / f64::from(1 << 20);

        Some(format!(
            "shadow: {compared} job{plural} compared, {different} different, {left_out} left out; \
             {slowdown:.2} times as long; at most {candidate_mib:.1} MiB of memory, stable \
             {stable_mib:.1} MiB"
        ))
    }

    /// Jobs that a shadow did differently, a line each.
    pub fn shadow_difference_lines(&self) -> Vec<String> {
        let examples = self.shadow.iter().flat_map(|shadow| &shadow.examples);
        examples
            .map(|example| format!("  {}: {}", example.job, example.difference))
            .collect()
    }

    fn new(
        kind: &Name,
        canary: &Canary,
        minutes: &[KindMinuteCounts],
        live: &[LiveRunner],
    ) -> Self {
        let Canary {
            kinds, versions, ..
        } = canary;
        let CanaryVersions {
            stable,
            candidate,
            stable_manifest,
            ..
        } = versions.clone();

        let totals = canary.step_totals(minutes);
        let version_counts = |version_index: usize, version: &String| {
            let BadAndTotalAttempts {
                bad: failed,
                total: runs,
            } = totals.bad_and_total_runs(CanaryCriterion::Failed)[version_index];
            let snoozed = totals.bad_and_total_runs(CanaryCriterion::Snoozed)[version_index].bad;
            let unfinished =
                totals.bad_and_total_runs(CanaryCriterion::Unfinished)[version_index].bad;
            let slow = totals.bad_and_total_runs(CanaryCriterion::Slow)[version_index].bad;
            let fat = totals.bad_and_total_runs(CanaryCriterion::HighMemory)[version_index].bad;
            CanaryVersionCountsOut {
                version: version.clone(),
                is_candidate: version_index == CANDIDATE,
                runs,
                failed,
                snoozed,
                unfinished,
                slow,
                fat,
            }
        };

        let module_runners = || {
            live.iter()
                .filter(|runner| canary.has_any_kind(&runner.info.kinds))
        };
        let has_candidate = |runner: &&LiveRunner| {
            let serves_candidate = runner
                .stable_version(kinds)
                .is_some_and(|serving| versions.is_candidate(&serving.version));
            match canary.state {
                CanaryState::Promoted => serves_candidate,
                _ => runner.has_trial(kinds, versions),
            }
        };

        let event = |event: &hourhand_handlers::canary::CanaryEvent| CanaryEventOut {
            at: rfc3339(event.at_ms),
            at_ms: event.at_ms,
            event: event.what.as_str(),
            candidate: event.candidate.clone(),
            candidate_manifest: event.candidate_manifest.clone(),
            percent: event.percent,
            why: event.why.clone(),
        };

        Self {
            runs: vec![
                version_counts(CANDIDATE, &candidate),
                version_counts(STABLE, &stable),
            ],
            runners_with_it: module_runners().filter(has_candidate).count(),
            runners: module_runners().count(),
            events: canary.events.iter().map(event).collect(),
            shadow: (canary.shadow != ShadowRunStats::default()).then(|| canary.shadow.clone()),
            kind: kind.clone(),
            module: canary.module.clone(),
            kinds: kinds.clone(),
            versions: versions.clone(),
            candidate_manifest: versions.own_manifest().map(str::to_owned),
            stable_manifest,
            state: canary.state,
            mark: state_mark(canary),
            can_undo_promotion: can_undo_promotion(live, kinds, canary),
            since_ms: canary.since_ms,
            percent: canary.percent(),
            step: canary.step + 1,
            steps: canary.ramp.steps.len(),
            since: rfc3339(canary.since_ms),
            candidate,
            stable,
        }
    }
}
