//! How the runs of a shadow compare with those of the stable version.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ShadowDifferenceExample;

/// The maximum number of examples of differences.
const EXAMPLES_MAX: usize = 10;

/// The runs of a shadow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShadowRunStats {
    /// Jobs that ran again on the candidate.
    pub compared: u64,
    /// Jobs for which the candidate did something else.
    pub different: u64,
    /// Jobs that were skipped for lack of time, memory or a recording.
    pub left_out: u64,
    /// The total time of the compared attempts: first of the stable version, then of the candidate.
    pub duration_us: [u64; 2],
    /// The peak memory of the compared attempts: first of the stable version, then of the candidate.
    pub memory_bytes: [u64; 2],
    /// The latest differences, as long as they are kept. The list is always empty over HTTP.
    pub examples: Vec<ShadowDifferenceExample>,
}

impl ShadowRunStats {
    /// One compared run, with its example if the candidate did something else.
    pub fn from_run(
        example: Option<ShadowDifferenceExample>,
        duration_us: [u64; 2],
        memory_bytes: [u64; 2],
    ) -> Self {
        Self {
            compared: 1,
            different: u64::from(example.is_some()),
            left_out: 0,
            duration_us,
            memory_bytes,
            examples: example.into_iter().collect(),
        }
    }

    /// Adds the runs of another one.
    pub fn add(&mut self, more: Self) {
        self.compared += more.compared;
        self.different += more.different;
        self.left_out += more.left_out;

        for side in 0..2 {
            self.duration_us[side] += more.duration_us[side];
            self.memory_bytes[side] = self.memory_bytes[side].max(more.memory_bytes[side]);
        }

        self.examples.extend(more.examples);
        let extra = self.examples.len().saturating_sub(EXAMPLES_MAX);
        self.examples.drain(..extra);
    }
}
