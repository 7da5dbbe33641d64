//! The performance budget: a minimum and a target for each figure.
//!
//! It assumes two cores, the Redis server on the same machine, a no-op SDK handler, 150-byte payloads and `appendfsync everysec`.

use hourhand_sqlite::Durability;
use serde::{Serialize, Serializer};

use super::figures::{BenchmarkPartSummary, rounded_json_number, serialize_rounded};
use crate::bench::args::BenchmarkPart;

/// The type of store to which a line of the budget applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BenchmarkedStoreBackend {
    Any,
    Redis,
    Sqlite(Durability),
}

/// Whether a bound is a lower or an upper limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BoundDirection {
    AtLeast,
    AtMost,
}
use BoundDirection::{AtLeast, AtMost};

/// The budget for one figure on one type of store.
struct BenchmarkFigureTarget {
    part: BenchmarkPart,
    figure: &'static str,
    store: BenchmarkedStoreBackend,
    direction: BoundDirection,
    /// The worst acceptable value.
    required: f64,
    target: Option<f64>,
}

const MIB: f64 = 1_048_576.0;

const BUDGET: [BenchmarkFigureTarget; 16] = [
    BenchmarkFigureTarget {
        part: BenchmarkPart::Throughput,
        figure: "jobs_per_second",
        store: BenchmarkedStoreBackend::Redis,
        direction: AtLeast,
        required: 45_000.0,
        target: Some(60_000.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Throughput,
        figure: "jobs_per_second",
        store: BenchmarkedStoreBackend::Sqlite(Durability::Normal),
        direction: AtLeast,
        required: 20_000.0,
        target: Some(30_000.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Throughput,
        figure: "jobs_per_second",
        store: BenchmarkedStoreBackend::Sqlite(Durability::Full),
        direction: AtLeast,
        required: 15_000.0,
        target: Some(25_000.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Throughput,
        figure: "enqueue_single_per_second",
        store: BenchmarkedStoreBackend::Redis,
        direction: AtLeast,
        required: 8_000.0,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Throughput,
        figure: "enqueue_bulk_per_second",
        store: BenchmarkedStoreBackend::Redis,
        direction: AtLeast,
        required: 100_000.0,
        target: Some(150_000.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Lateness,
        figure: "idle_p50_ms",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 1.0,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Lateness,
        figure: "idle_p99_ms",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 2.5,
        target: Some(1.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Lateness,
        figure: "loaded_p99_ms",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 20.0,
        target: Some(5.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Backlog,
        figure: "ratio",
        store: BenchmarkedStoreBackend::Any,
        direction: AtLeast,
        required: 0.95,
        target: Some(1.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Memory,
        figure: "scheduled_job_bytes",
        store: BenchmarkedStoreBackend::Redis,
        direction: AtMost,
        required: 400.0,
        target: Some(370.0),
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Memory,
        figure: "runner_idle_bytes",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 60.0 * MIB,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Memory,
        figure: "runner_crowded_bytes",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 400.0 * MIB,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Duplicates,
        figure: "duplicate_jobs",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 0.0,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Duplicates,
        figure: "duplicate_nonces",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 0.0,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Duplicates,
        figure: "missing_jobs",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 0.0,
        target: None,
    },
    BenchmarkFigureTarget {
        part: BenchmarkPart::Reload,
        figure: "drop_to_first_job_ms",
        store: BenchmarkedStoreBackend::Any,
        direction: AtMost,
        required: 500.0,
        target: Some(250.0),
    },
];

/// A measured figure with its minimum, target and verdict.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct BenchmarkTargetVerdict {
    pub(super) part: &'static str,
    pub(super) figure: &'static str,
    /// The median that was measured.
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) seen: f64,
    /// The worst acceptable value.
    #[serde(serialize_with = "serialize_rounded")]
    pub(super) must: f64,
    /// The target.
    #[serde(serialize_with = "serialize_rounded_or_null")]
    pub(super) aim: Option<f64>,
    /// `ok`, or `below` if the figure misses the minimum.
    pub(super) verdict: &'static str,
    /// Whether the figure reaches the target; `None` if it has no target.
    pub(super) aim_reached: Option<bool>,
    /// `≥` or `≤`, printed before the bounds in the table.
    #[serde(skip)]
    pub(super) sign: &'static str,
}

fn serialize_rounded_or_null<S: Serializer>(
    value: &Option<f64>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    value.map(rounded_json_number).serialize(serializer)
}

/// Compares the measured figures with the budget for this type of store.
pub(super) fn compare_with_budget(
    measurements: &[BenchmarkPartSummary],
    store: BenchmarkedStoreBackend,
) -> Vec<BenchmarkTargetVerdict> {
    BUDGET
        .iter()
        .filter(|budget| budget.store == BenchmarkedStoreBackend::Any || budget.store == store)
        .filter_map(|budget| budget.verdict(measurements))
        .collect()
}

impl BenchmarkFigureTarget {
    /// Compares the figure's median with this budget. `None` if the figure was not measured.
    fn verdict(&self, measurements: &[BenchmarkPartSummary]) -> Option<BenchmarkTargetVerdict> {
        let measurement = measurements
            .iter()
            .find(|measurement| measurement.part == self.part)?;
        let median = measurement.median(self.figure)?;

        let reaches = |bound: f64| match self.direction {
            AtLeast => median >= bound,
            AtMost => median <= bound,
        };
        let verdict = if reaches(self.required) {
            "ok"
        } else {
            "below"
        };
        let sign = match self.direction {
            AtLeast => "≥",
            AtMost => "≤",
        };

        Some(BenchmarkTargetVerdict {
            part: self.part.name(),
            figure: self.figure,
            seen: median,
            must: self.required,
            aim: self.target,
            verdict,
            aim_reached: self.target.map(reaches),
            sign,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts_follow_the_bound_direction_and_the_store_type() {
        let measurement =
            |part, name, value| BenchmarkPartSummary::new(part, &[vec![(name, value)]]);
        let measured = [
            measurement(BenchmarkPart::Throughput, "jobs_per_second", 21_000.0),
            measurement(BenchmarkPart::Lateness, "idle_p99_ms", 0.9),
            measurement(BenchmarkPart::Reload, "drop_to_first_job_ms", 501.0),
        ];
        let verdicts = |store| {
            let judged = compare_with_budget(&measured, store);
            judged
                .iter()
                .map(|line| (line.figure, line.verdict, line.aim_reached))
                .collect::<Vec<_>>()
        };

        let on_any_store = [
            ("idle_p99_ms", "ok", Some(true)),
            ("drop_to_first_job_ms", "below", Some(false)),
        ];
        for (store, verdict) in [
            (BenchmarkedStoreBackend::Redis, "below"),
            (BenchmarkedStoreBackend::Sqlite(Durability::Full), "ok"),
            (BenchmarkedStoreBackend::Sqlite(Durability::Normal), "ok"),
        ] {
            let expected = [
                &[("jobs_per_second", verdict, Some(false))],
                &on_any_store[..],
            ]
            .concat();
            assert_eq!(verdicts(store), expected, "{store:?}");
        }
    }
}
