//! A page with a series of every metric. docs/reference/metrics.md is generated from it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::differences::VersionDifferenceType;

use super::problems::ProblemMetricLabels;
use super::{
    DatabaseMetricsSample, MetricsPageRenderer, MetricsSnapshot, OutboxTableHealthReport,
    OutboxTableMetrics, ProblemMetrics, RecordedRunnerMetrics, RunnerSlotCounts, StoreMetrics,
    VerdictMetrics,
};
use crate::verdict::FleetProblemCategory;

impl MetricsPageRenderer {
    /// The text of a runner that uses every feature. `placeholder` stands for each name, and for the cause of a problem.
    ///
    /// # Panics
    /// If `placeholder` is not a valid name.
    #[doc(hidden)]
    pub fn specimen(placeholder: &'static str) -> String {
        let name = || Name::new(placeholder).expect("a valid name");

        let mut recorded = RecordedRunnerMetrics::default();
        recorded.kinds.others.run_duration.observe(Duration::ZERO);
        recorded.kinds.others.outcomes.fill(1);
        recorded.canary_shares.push((name(), 0.0));

        let mut problems = ProblemMetrics::default();
        for state in FleetProblemCategory::ALL {
            let labels = ProblemMetricLabels {
                state,
                cause: placeholder,
                queue: placeholder.to_owned(),
                name: placeholder.to_owned(),
            };
            problems.series.insert(labels, (0, Some(Duration::ZERO)));
        }

        let store = StoreMetrics {
            queues: vec![(name(), Default::default())],
            others: None,
            runners: 0,
            differences: VersionDifferenceType::ALL.map(|what| (what, 0)),
            quarantined: 0,
        };
        let outbox = OutboxTableHealthReport {
            is_readable: true,
            waited_ms: 0,
            refused: Some(0),
            obstacle: None,
        };

        let page = MetricsSnapshot {
            recorded,
            slots: Some(RunnerSlotCounts {
                total: 0,
                running: 0,
                prefetched: 0,
            }),
            connections: Some(Default::default()),
            databases: vec![DatabaseMetricsSample {
                name: name(),
                is_up: true,
                usage: Default::default(),
            }],
            outboxes: vec![OutboxTableMetrics {
                database: name(),
                report: outbox,
                rows: Default::default(),
            }],
            spans: Some(Default::default()),
            since_claim: Duration::ZERO,
            verdict: Arc::new(VerdictMetrics {
                problems,
                is_store_up: true,
                store: Some(store),
            }),
        };
        page.render()
    }
}
