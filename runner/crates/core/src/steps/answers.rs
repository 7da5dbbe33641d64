//! The outcomes of a call's children.

use serde::{Deserialize, Serialize};

use super::{RUN_BYTES_MAX, RawJson, Step, StepKind};

/// The room that [`drop_oversized_results`] leaves for later steps, in bytes.
const SPARE_BYTES: usize = 128 << 10;

/// How the child of a call has ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChildOutcome {
    Result(RawJson),
    Error(String),
}

impl ChildOutcome {
    /// The outcome of a child that has completed.
    pub fn of_result(result: &[u8]) -> Self {
        match RawJson::of_text(result) {
            Some(json) => Self::Result(json),
            None => Self::Error("completed, but its result is not text: return JSON".to_owned()),
        }
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }
}

impl Step {
    /// The outcomes of the children of a call that has ended. Empty for any other step.
    pub fn child_outcomes(&self) -> Vec<ChildOutcome> {
        match (self.kind, &self.value) {
            (StepKind::Call, Some(json)) => serde_json::from_str(json.as_str()).unwrap_or_default(),
            _ => Vec::new(),
        }
    }
}

/// Replaces the results that don't fit into a run of `run_bytes` with errors.
pub fn drop_oversized_results(outcomes: &mut [ChildOutcome], run_bytes: usize) {
    let mut free_bytes = RUN_BYTES_MAX.saturating_sub(run_bytes + SPARE_BYTES);

    for outcome in outcomes {
        let ChildOutcome::Result(result) = outcome else {
            continue;
        };
        let bytes = result.as_str().len();
        match free_bytes.checked_sub(bytes) {
            Some(remaining) => free_bytes = remaining,
            None => {
                let message = format!("completed, but the run has no room for its {bytes} bytes");
                *outcome = ChildOutcome::Error(message);
            }
        }
    }
}
