//! The problems of a verdict, as a bounded number of series.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::records::minutes::OTHERS;

use super::writer::Writer;
use crate::verdict::{Problem, State};

/// Most kinds, modules, schedules and databases with series of their own, in each state.
pub(super) const NAMES_MAX: usize = 20;

/// State, cause, queue and name. The last two can be empty.
type Labels = (State, &'static str, String, String);

/// The problems at one moment.
#[derive(Debug, Default)]
pub(super) struct ProblemSample {
    counts: BTreeMap<State, u64>,
    /// The sum of the sizes, and the highest age.
    pub(super) series: BTreeMap<Labels, (u64, Option<Duration>)>,
}

impl ProblemSample {
    /// `is_shown` says whether a queue has series of its own.
    pub(super) fn new(problems: &[Problem], is_shown: impl Fn(&Name) -> bool) -> Self {
        let (mut sample, mut names) = (Self::default(), BTreeMap::<State, BTreeSet<&str>>::new());
        for problem in problems {
            *sample.counts.entry(problem.state).or_default() += 1;
            let queue = problem.queue.as_ref().map(|queue| {
                if is_shown(queue) {
                    queue.as_str()
                } else {
                    OTHERS
                }
            });
            let name = problem.name.as_deref().map(|name| {
                let shown = names.entry(problem.state).or_default();
                if shown.len() < NAMES_MAX {
                    shown.insert(name);
                }
                if shown.contains(name) { name } else { OTHERS }
            });
            let [queue, name] = [queue, name].map(|label| label.unwrap_or_default().to_owned());
            let (size, age) = sample
                .series
                .entry((problem.state, problem.cause.as_str(), queue, name))
                .or_default();
            (*size, *age) = (*size + problem.size, problem.age.max(*age));
        }
        sample
    }

    /// For a store that answers, but has not been read yet.
    pub(super) fn unknown() -> Self {
        Self {
            counts: [(State::Unknown, 1)].into(),
            ..Self::default()
        }
    }

    pub(super) fn encode(&self, metrics: &mut Writer<'_>) -> fmt::Result {
        let count = |state| self.counts.get(&state).copied().unwrap_or(0);
        metrics.gauges(
            "hourhand_problems",
            "Problems on the dashboard's overview. Every state always has a series. If the store can't be \
             read, `unknown` is 1 and the others are 0",
            State::ALL.map(|state| ([("state", state.as_str())], count(state))),
        )?;
        let all = || {
            self.series
                .iter()
                .map(|((state, cause, queue, name), values)| {
                    (
                        [
                            ("state", state.as_str()),
                            ("cause", *cause),
                            ("queue", &**queue),
                            ("name", &**name),
                        ],
                        *values,
                    )
                })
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
