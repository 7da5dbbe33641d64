//! The events that a canary keeps, for its log, its alerts and its metrics.

use hourhand_core::spelled;
use serde::{Deserialize, Serialize};

/// An entry in a canary's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryEvent {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// The candidate's module.
    pub candidate: String,
    /// The candidate's own manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate_manifest: Option<String>,
    /// The type of event.
    pub what: CanaryEventType,
    /// The share from then on, in percent.
    pub percent: u8,
    /// The reason, with the counts behind it.
    pub why: String,
}

impl CanaryEvent {
    /// The candidate's display name, as
    /// [`CanaryVersions::candidate_name`](super::CanaryVersions::candidate_name).
    pub fn candidate_name(&self) -> String {
        super::versions::display_name(&self.candidate, self.candidate_manifest.as_deref())
    }
}

spelled! {
    /// The type of a canary's event.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum CanaryEventType: Serialize, Deserialize {
        /// The candidate got its first share, or a new one from an operator.
        Started = "started",
        /// The candidate runs finished jobs again.
        Shadowed = "shadowed",
        /// The next step of the ramp began.
        Raised = "raised",
        /// The step has lasted long enough, but the candidate is not known to be no worse.
        Waiting = "waiting",
        /// The candidate runs no more jobs.
        Aborted = "aborted",
        /// The canary is over without a verdict: a shadow was ended, or the candidate is gone.
        Ended = "ended",
        /// The candidate runs all jobs.
        Promoted = "promoted",
    }
}
