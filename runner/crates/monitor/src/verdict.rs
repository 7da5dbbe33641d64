//! The verdict: the list of problems that the overview, `stats`, the doctor, metrics and alerts all show. No IO and no clock.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::differences::{VersionDifference, find_version_differences};
use hourhand_fleet::events::FleetEventRecord;
use hourhand_fleet::report::LiveRunner;
use hourhand_store::StoreError;
use hourhand_store::store_view::{LastHourCounts, StoreStatsSnapshot};

use crate::snapshot::FleetSnapshot;
use crate::snapshot::retries::RetryingJobs;

mod events;
pub(crate) mod failures;
mod kind_history;
mod problem;
mod queues;
pub(crate) mod runners;
#[cfg(test)]
mod situations;
mod store;
mod suspected_change;
#[cfg(test)]
mod tests;
mod troubles;
pub(crate) mod unserved;

pub use failures::EXPIRED_MIN;
pub use problem::{FleetProblem, FleetProblemCategory};
pub use store::unavailable_store_problem;

/// Most problems that a command prints.
const SHOWN_MAX: usize = 100;

/// The problems at one moment, and the parts of their snapshot that views show beside them.
#[derive(Debug, Default)]
pub struct FleetHealthVerdict {
    /// The worst come first.
    pub problems: Vec<FleetProblem>,
    /// `None` if the store doesn't answer, which is then the only problem.
    pub reading: Option<Arc<StoreStatsSnapshot>>,
    pub runners: Vec<LiveRunner>,
    pub last_hour: Arc<LastHourCounts>,
    /// Where the live runners differ, also on purpose.
    pub differences: Vec<VersionDifference>,
    /// The latest comes first.
    pub events: Vec<FleetEventRecord>,
    pub retries: Arc<RetryingJobs>,
    /// The causes whose problems may be missing, because their data is unavailable at the moment.
    pub(crate) unjudged_causes: Vec<ProblemCause>,
}

/// Finds all problems in a snapshot, including jobs that wait on purpose.
pub(crate) fn judge(snapshot: FleetSnapshot) -> FleetHealthVerdict {
    let histories = kind_history::group_by_kind(&snapshot);
    let differences = find_version_differences(&snapshot.runners);

    let mut problems = queues::problems(&snapshot, &histories);
    problems.extend(unserved::problems(&snapshot, &problems));
    problems.extend(failures::problems(&snapshot, &histories, &problems));
    problems.extend(runners::problems(&snapshot, &differences));
    problems.extend(store::problems(&snapshot));
    problems.extend(events::problems(&snapshot));

    for problem in &mut problems {
        suspected_change::add_rollback_advice(problem, &snapshot, &histories);
    }
    problems.sort_by_key(severity_rank);

    let mut unjudged_causes = Vec::new();
    for part in &snapshot.unreadable {
        unjudged_causes.extend(part.causes);
    }
    if !unserved::are_handlers_known(&snapshot) {
        unjudged_causes.extend([ProblemCause::NoHandler, ProblemCause::UnservedSchedule]);
    }

    FleetHealthVerdict {
        problems,
        reading: Some(snapshot.reading),
        runners: snapshot.runners,
        last_hour: snapshot.last_hour,
        differences,
        events: snapshot.events,
        retries: snapshot.retries,
        unjudged_causes,
    }
}

/// The worst problem has the lowest rank.
fn severity_rank(problem: &FleetProblem) -> impl Ord + use<> {
    let severity = match (problem.state, problem.cause) {
        // A store that refuses or loses jobs is the cause of much else.
        (_, ProblemCause::RefusingStore | ProblemCause::DataLost) => FleetProblemCategory::Unknown,
        // These jobs aren't due yet.
        (FleetProblemCategory::Held, ProblemCause::NoHandler) => FleetProblemCategory::Broken,
        (state, _) => state,
    };
    let is_past = problem.cause == ProblemCause::DeadLetters;

    (
        severity,
        problem.state,
        is_past,
        Reverse((problem.age, problem.size)),
    )
}

impl FleetHealthVerdict {
    /// The verdict of a store that has not answered for this long.
    pub(crate) fn without_store(error: &StoreError, age: Duration) -> Self {
        Self {
            problems: vec![unavailable_store_problem(error).with_age(Some(age))],
            ..Self::default()
        }
    }

    /// How long the oldest overdue job of each queue has been due. Jobs that keep to a limit over all runners don't count.
    pub(crate) fn overdue_ages(&self) -> HashMap<&Name, Duration> {
        let mut ages = HashMap::new();
        for problem in &self.problems {
            if let Some(queue) = &problem.queue
                && problem.is_overdue()
            {
                let oldest = ages.entry(queue).or_default();
                *oldest = problem.age.unwrap_or_default().max(*oldest);
            }
        }
        ages
    }

    /// The worst problems, as many as a command prints.
    pub fn worst_problems(&self) -> &[FleetProblem] {
        &self.problems[..self.problems.len().min(SHOWN_MAX)]
    }
}
