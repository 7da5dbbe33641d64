//! The earlier steps of a run, as a journal has them.

use std::collections::BTreeMap;

use hourhand_core::steps::{RawJson, Step, StepKind};
use serde::{Deserialize, Serialize};

use super::RecordedBytes;

/// A step whose value is apart from it, because marks can make JSON invalid.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordedStep {
    pub(super) step: Step,
    /// Its `value`, or the `result` or `error` of each child. The pointers of `record_without` apply to each.
    pub(crate) parts: Vec<(String, RecordedBytes)>,
}

impl RecordedStep {
    pub(crate) fn from_step(step: &Step) -> Self {
        let mut step = step.clone();
        let parts: Vec<BTreeMap<String, RawJson>> = match (step.kind, step.value.take()) {
            (StepKind::Call, Some(answers)) => {
                serde_json::from_str(answers.as_str()).unwrap_or_default()
            }
            (_, Some(value)) => vec![BTreeMap::from([("value".to_owned(), value)])],
            (_, None) => Vec::new(),
        };

        let parts = parts
            .into_iter()
            .flatten()
            .map(|(key, json)| (key, RecordedBytes::from_bytes(json.as_str().as_bytes())));
        Self {
            step,
            parts: parts.collect(),
        }
    }

    pub(super) fn into_step(self) -> Step {
        let mut parts = self
            .parts
            .into_iter()
            .map(|(key, blob)| (key, RawJson::of_text(&blob.bytes())));

        let value = match self.step.kind {
            StepKind::Call => {
                let children: Vec<_> = parts.map(|part| BTreeMap::from([part])).collect();
                Some(RawJson::of(&children))
            }
            _ => parts.next().and_then(|(_, value)| value),
        };
        Step { value, ..self.step }
    }
}
