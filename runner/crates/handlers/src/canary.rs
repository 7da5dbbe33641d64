//! Canaries: a new version of a handler runs a share of the jobs first, and is judged by them. Decisions need no IO.
//!
//! The new version is the *candidate*: `order_close.next.wasm` beside `order_close.wasm`, the *stable* version. A store keeps
//! one record of all canaries ([`CanariesRecord`]), and every runner follows it. One runner judges ([`judge`]).
//!
//! Only first attempts run on a candidate. A job that fails there is retried on the stable version.

use hourhand_core::names::{JobId, Name};
use hourhand_core::spelled;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

mod criteria;
mod event;
mod evidence;
mod examples;
mod judge;
mod promotions;
mod record;
mod shadow;
mod tally;
mod versions;

pub use criteria::{BadAndTotalAttempts, CanaryCriterion};
pub use event::{CanaryEvent, CanaryEventType};
pub use examples::ShadowDifferenceExample;
pub use judge::CanaryChangeAfterJudging;
pub use promotions::PromotionStatus;
pub use record::CanariesRecord;
pub use shadow::ShadowRunStats;
pub use tally::{CanaryAttemptTally, StableAndCandidateTallies};
pub use versions::CanaryVersions;

/// The maximum number of steps in a ramp.
pub const RAMP_STEPS_MAX: usize = 20;
/// How many of its latest events a canary keeps.
const EVENTS_KEPT: usize = 12;

/// The growing shares of jobs that a candidate gets, step by step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryRamp {
    /// Percent of the jobs in each step.
    pub steps: Vec<u8>,
    /// How long each step lasts at least, in milliseconds. `None` if an operator changes the share.
    pub dwell_ms: Option<u64>,
}

impl CanaryRamp {
    /// A ramp with one share, which only an operator changes.
    pub fn fixed(percent: u8) -> Self {
        Self {
            steps: vec![percent],
            dwell_ms: None,
        }
    }
}

spelled! {
    /// The state of a candidate.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum CanaryState: Serialize, Deserialize {
        /// It runs a share of the jobs.
        Running = "running",
        /// It runs finished jobs again, without any effect.
        Shadow = "shadow",
        /// It runs no job.
        Aborted = "aborted",
        /// It runs all jobs.
        Promoted = "promoted",
    }
}

impl CanaryState {
    /// The event that marks entering this state.
    fn entry_event(self) -> CanaryEventType {
        match self {
            Self::Running => CanaryEventType::Started,
            Self::Shadow => CanaryEventType::Shadowed,
            Self::Aborted => CanaryEventType::Aborted,
            Self::Promoted => CanaryEventType::Promoted,
        }
    }
}

/// One of the two versions that a canary compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanarySide {
    Stable,
    Candidate,
}

/// The canary of one module, for all of its kinds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Canary {
    /// Its versions. The canary has no effect on a runner with different versions.
    #[serde(flatten)]
    pub versions: CanaryVersions,
    /// The name of the module. Hourhand 0.2 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub module: Option<String>,
    /// The kinds that both versions have, in order. Their runs are judged together.
    #[serde(default)]
    pub kinds: Vec<Name>,
    /// It has ended because no runner had its candidate. The ramp begins again if the candidate comes back.
    #[serde(default)]
    is_gone: bool,
    /// The state of the candidate.
    pub state: CanaryState,
    /// The shares.
    pub ramp: CanaryRamp,
    /// The current step, from 0.
    pub step: usize,
    /// Since when it is in this state and step, in milliseconds since 1970.
    pub since_ms: u64,
    /// The counts of its runs.
    count: judge::CanaryRampCounts,
    /// How the candidate compares as a shadow.
    #[serde(default)]
    pub shadow: ShadowRunStats,
    /// The latest events, oldest first.
    pub events: Vec<CanaryEvent>,
}

impl Canary {
    /// A canary at the first step of its ramp. `record_version` is the version of the canaries' record
    /// once this canary is written.
    pub fn new(
        versions: CanaryVersions,
        ramp: CanaryRamp,
        now_ms: u64,
        record_version: u64,
    ) -> Self {
        Self {
            versions,
            module: None,
            kinds: Vec::new(),
            is_gone: false,
            state: CanaryState::Running,
            ramp,
            step: 0,
            since_ms: now_ms,
            count: judge::CanaryRampCounts::new(record_version, now_ms),
            shadow: ShadowRunStats::default(),
            events: Vec::new(),
        }
    }

    /// Sets the state, without an event.
    #[must_use]
    pub fn with_state(self, state: CanaryState) -> Self {
        Self { state, ..self }
    }

    /// Sets the name of the module.
    #[must_use]
    pub fn with_module(self, module: Option<String>) -> Self {
        Self { module, ..self }
    }

    /// Whether it has one of these kinds.
    pub fn has_any_kind(&self, kinds: &[Name]) -> bool {
        self.kinds.iter().any(|kind| kinds.contains(kind))
    }

    /// Adds kinds of its module.
    pub fn add_kinds(&mut self, kinds: &[Name]) {
        self.kinds.extend_from_slice(kinds);
        self.kinds.sort();
        self.kinds.dedup();
    }

    /// Whether the candidate is on trial, with a share of the jobs or as a shadow.
    pub fn is_undecided(&self) -> bool {
        matches!(self.state, CanaryState::Running | CanaryState::Shadow)
    }

    /// Ends the canary without a verdict, because no runner has its candidate.
    pub fn end_without_verdict(&mut self, now_ms: u64) {
        self.state = CanaryState::Aborted;
        self.since_ms = now_ms;
        self.is_gone = true;

        self.record_event(
            CanaryEventType::Ended,
            now_ms,
            "no live runner has it as a candidate any more".to_owned(),
        );
    }

    /// Whether the candidate has run jobs and was aborted.
    pub fn was_aborted_after_running(&self) -> bool {
        let last = self.events.iter().rfind(|event| {
            matches!(
                event.what,
                CanaryEventType::Aborted | CanaryEventType::Ended
            )
        });
        self.state == CanaryState::Aborted
            && last.is_none_or(|last| last.what == CanaryEventType::Aborted)
    }

    /// Applies an operator's decision.
    pub fn decide(&mut self, state: CanaryState, now_ms: u64, reason: &str) {
        let was_shadow = self.state == CanaryState::Shadow;
        self.state = state;
        self.since_ms = now_ms;
        self.is_gone = false;

        let event_type = if was_shadow && state == CanaryState::Aborted {
            CanaryEventType::Ended
        } else {
            state.entry_event()
        };
        self.record_event(event_type, now_ms, reason.to_owned());
    }

    /// The share of jobs that the candidate runs, in percent.
    pub fn percent(&self) -> u8 {
        match self.state {
            CanaryState::Running => {
                let percent = self.ramp.steps.get(self.step).copied().unwrap_or(0);
                percent.min(100)
            }
            CanaryState::Shadow | CanaryState::Aborted => 0,
            CanaryState::Promoted => 100,
        }
    }

    /// Whether a job belongs to the share of the candidate. The answer is the same on every runner, and stays the same
    /// while the share grows. Each candidate gets other jobs.
    pub fn is_job_in_share(&self, id: &JobId) -> bool {
        let hash = Sha256::new()
            .chain_update(&self.versions.candidate)
            .chain_update(id.as_str())
            .finalize();
        let number = hash
            .iter()
            .take(8)
            .fold(0_u64, |number, byte| number << 8 | u64::from(*byte));

        // Scales the 64 bits to 0..100.
        let percentile = (u128::from(number) * 100) >> 64;
        percentile < u128::from(self.percent())
    }

    /// The name under which the store counts the runs of the candidate, or of the stable version.
    pub fn counter_name(&self, side: CanarySide) -> String {
        let number = self.count.number();
        match side {
            CanarySide::Stable => tally::stable_counter(number),
            CanarySide::Candidate => tally::candidate_counter(number),
        }
    }

    /// Adds the results of shadow runs. They may arrive after the shadow has ended.
    pub fn add_shadow(&mut self, more: ShadowRunStats) {
        self.shadow.add(more);
        self.drop_examples_after_shadow();
    }

    fn drop_examples_after_shadow(&mut self) {
        if self.state != CanaryState::Shadow {
            self.shadow.examples.clear();
        }
    }

    fn record_event(&mut self, event_type: CanaryEventType, at_ms: u64, reason: String) {
        self.drop_examples_after_shadow();
        if self.events.len() == EVENTS_KEPT {
            self.events.remove(0);
        }

        let candidate = self.versions.candidate.clone();
        let candidate_manifest = self.versions.own_manifest().map(str::to_owned);
        self.events.push(CanaryEvent {
            at_ms,
            candidate,
            candidate_manifest,
            what: event_type,
            percent: self.percent(),
            why: reason,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn canary(percent: u8) -> Canary {
        let versions = CanaryVersions::from_modules("0".repeat(12), "1".repeat(12));
        Canary::new(versions, CanaryRamp::fixed(percent), 1_000, 1)
    }

    #[test]
    fn share_matches_its_percent_and_keeps_its_jobs_as_it_grows() {
        let ids: Vec<JobId> = (0..20_000)
            .map(|n| JobId::new(&format!("order-{n}")).unwrap())
            .collect();
        let ten = canary(10);
        let eleven = canary(11);
        let share = |canary: &Canary| ids.iter().filter(|id| canary.is_job_in_share(id)).count();

        assert!((1_940..2_060).contains(&share(&ten)), "{}", share(&ten));
        assert!(
            ids.iter()
                .all(|id| !ten.is_job_in_share(id) || eleven.is_job_in_share(id))
        );
        assert_eq!((share(&canary(0)), share(&canary(100))), (0, ids.len()));

        let mut aborted = canary(100);
        aborted.decide(CanaryState::Aborted, 2_000, "test");
        assert_eq!(share(&aborted), 0);
    }

    #[test]
    fn examples_end_with_the_shadow_and_its_counts_stay() {
        let example = ShadowDifferenceExample {
            job: "q/1".to_owned(),
            enqueued_ms: 1,
            difference: "result".to_owned(),
        };
        let run = || ShadowRunStats::from_run(Some(example.clone()), [1, 1], [1, 1]);
        let mut shadow = canary(0).with_state(CanaryState::Shadow);
        shadow.add_shadow(run());
        assert_eq!(shadow.shadow.examples.len(), 1);

        for state in [CanaryState::Aborted, CanaryState::Promoted] {
            let mut ended = shadow.clone();
            ended.decide(state, 2_000, "test");
            assert_eq!(ended.shadow.examples, []);
            ended.add_shadow(run());
            assert_eq!(
                (ended.shadow.different, ended.shadow.examples.len()),
                (2, 0)
            );
        }

        let kind = Name::new("mail").unwrap();
        let mut all = CanariesRecord::default();
        all.begin(std::slice::from_ref(&kind), shadow, "test");
        all.begin(std::slice::from_ref(&kind), canary(10), "test");
        assert_eq!(
            (
                all.kinds[&kind].shadow.different,
                all.kinds[&kind].shadow.examples.len()
            ),
            (1, 0)
        );

        let written_by_0_2 =
            serde_json::from_str(r#"{"job":"q/1","difference":"result"}"#).unwrap();
        assert_eq!(
            ShadowDifferenceExample {
                enqueued_ms: 0,
                ..example
            },
            written_by_0_2
        );
    }
}
