//! The problems of a verdict, as a bounded number of series.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::records::minutes::OTHERS;

use super::writer::PrometheusWriter;
use crate::verdict::{FleetProblem, FleetProblemCategory};

/// Most kinds, modules, schedules and databases with series of their own, in each state.
pub(super) const NAMES_MAX: usize = 20;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProblemMetricLabels {
    pub(super) state: FleetProblemCategory,
    pub(super) cause: &'static str,
    /// Empty if the problem has no queue.
    pub(super) queue: String,
    /// Empty if the problem has no name.
    pub(super) name: String,
}

impl ProblemMetricLabels {
    fn pairs(&self) -> [(&'static str, &str); 4] {
        [
            ("state", self.state.as_str()),
            ("cause", self.cause),
            ("queue", &self.queue),
            ("name", &self.name),
        ]
    }
}

/// The problems at one moment.
#[derive(Debug, Default)]
pub(super) struct ProblemMetrics {
    counts: BTreeMap<FleetProblemCategory, u64>,
    /// The sum of the sizes, and the highest age.
    pub(super) series: BTreeMap<ProblemMetricLabels, (u64, Option<Duration>)>,
}

impl ProblemMetrics {
    /// Sums the problems by their labels. `is_shown` returns whether a queue has series of its own.
    pub(super) fn new(problems: &[FleetProblem], is_shown: impl Fn(&Name) -> bool) -> Self {
        let mut sample = Self::default();
        let mut shown_names: BTreeMap<FleetProblemCategory, BTreeSet<&str>> = BTreeMap::new();

        for problem in problems {
            *sample.counts.entry(problem.state).or_default() += 1;

            let queue = match &problem.queue {
                Some(queue) if is_shown(queue) => queue.as_str(),
                Some(_) => OTHERS,
                None => "",
            };
            let name = match problem.name.as_deref() {
                Some(name) => {
                    let shown = shown_names.entry(problem.state).or_default();
                    if shown.len() < NAMES_MAX {
                        shown.insert(name);
                    }
                    if shown.contains(name) { name } else { OTHERS }
                }
                None => "",
            };
            let labels = ProblemMetricLabels {
                state: problem.state,
                cause: problem.cause.as_str(),
                queue: queue.to_owned(),
                name: name.to_owned(),
            };

            let (size, max_age) = sample.series.entry(labels).or_default();
            *size += problem.size;
            *max_age = problem.age.max(*max_age);
        }
        sample
    }

    /// For a store that answers, but has not been read yet.
    pub(super) fn unknown() -> Self {
        Self {
            counts: [(FleetProblemCategory::Unknown, 1)].into(),
            ..Self::default()
        }
    }

    pub(super) fn encode(&self, metrics: &mut PrometheusWriter<'_>) -> fmt::Result {
        let count = |state| self.counts.get(&state).copied().unwrap_or(0);
        metrics.gauges(
            "hourhand_problems",
            "Problems on the dashboard's overview. Every state always has a series. If the store can't be \
             read, `unknown` is 1 and the others are 0",
            FleetProblemCategory::ALL.map(|state| ([("state", state.as_str())], count(state))),
        )?;

        let all = || {
            self.series
                .iter()
                .map(|(labels, values)| (labels.pairs(), *values))
        };
        metrics.gauges(
            "hourhand_problem_size",
            "Jobs, attempts, rows or runners that a problem affects",
            all().map(|(labels, (size, _))| (labels, size)),
        )?;
        metrics.gauges(
            "hourhand_problem_age_seconds",
            "Minimum time that a problem has lasted. It is missing if unknown, as for a module that doesn't \
             load",
            all().filter_map(|(labels, (_, age))| Some((labels, age?.as_secs_f64()))),
        )
    }
}
