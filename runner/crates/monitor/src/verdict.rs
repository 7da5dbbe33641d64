//! The verdict: the list of problems that the overview, `stats`, the doctor, metrics and alerts all show. No IO and no clock.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::differences::{Difference, differences};
use hourhand_fleet::events::Event;
use hourhand_fleet::report::LiveRunner;
use hourhand_store::StoreError;
use hourhand_store::store_view::{LastHour, Seen};

use crate::snapshot::Snapshot;
use crate::snapshot::retries::Retries;

mod events;
pub(crate) mod failures;
mod kind_history;
mod problem;
mod queues;
pub(crate) mod runners;
mod since_change;
#[cfg(test)]
mod situations;
mod store;
#[cfg(test)]
mod tests;
mod troubles;
pub(crate) mod unserved;

pub use failures::EXPIRED_MIN;
pub use problem::{Problem, State};
pub use store::unknown;

/// Most problems that a command prints.
const SHOWN_MAX: usize = 100;

/// The problems at one moment, and the parts of their snapshot that views show beside them.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The worst come first.
    pub problems: Vec<Problem>,
    /// `None` if the store doesn't answer, which is then the only problem.
    pub seen: Option<Arc<Seen>>,
    pub runners: Vec<LiveRunner>,
    pub hour: Arc<LastHour>,
    /// Where the live runners differ, also on purpose.
    pub differences: Vec<Difference>,
    /// The latest comes first.
    pub events: Vec<Event>,
    pub retries: Arc<Retries>,
    /// The causes whose problems may be missing, because their data is unavailable at the moment.
    pub(crate) unjudged: Vec<Delay>,
}

/// Finds all problems in a snapshot, including jobs that wait on purpose.
pub(crate) fn judge(snapshot: Snapshot) -> Verdict {
    let histories = kind_history::of(&snapshot);
    let differences = differences(&snapshot.runners);

    let mut problems = queues::problems(&snapshot, &histories);
    problems.extend(unserved::problems(&snapshot, &problems));
    problems.extend(failures::problems(&snapshot, &histories, &problems));
    problems.extend(runners::problems(&snapshot, &differences));
    problems.extend(store::problems(&snapshot));
    problems.extend(events::problems(&snapshot));

    for problem in &mut problems {
        since_change::name_change(problem, &snapshot, &histories);
    }
    problems.sort_by_key(rank);

    let mut unjudged = Vec::new();
    for part in &snapshot.unreadable {
        unjudged.extend(part.causes);
    }
    if !unserved::are_handlers_known(&snapshot) {
        unjudged.extend([Delay::NoHandler, Delay::UnservedSchedule]);
    }

    Verdict {
        problems,
        seen: Some(snapshot.seen),
        runners: snapshot.runners,
        hour: snapshot.hour,
        differences,
        events: snapshot.events,
        retries: snapshot.retries,
        unjudged,
    }
}

/// The worst problem has the lowest rank.
fn rank(problem: &Problem) -> impl Ord + use<> {
    let severity = match (problem.state, problem.cause) {
        // A store that refuses or loses jobs is the cause of much else.
        (_, Delay::RefusingStore | Delay::DataLost) => State::Unknown,
        // These jobs aren't due yet.
        (State::Held, Delay::NoHandler) => State::Broken,
        (state, _) => state,
    };
    let is_past = problem.cause == Delay::DeadLetters;

    (
        severity,
        problem.state,
        is_past,
        Reverse((problem.age, problem.size)),
    )
}

impl Verdict {
    /// The verdict of a store that has not answered for this long.
    pub(crate) fn without_store(error: &StoreError, age: Duration) -> Self {
        Self {
            problems: vec![unknown(error).aged(Some(age))],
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
    pub fn shown(&self) -> &[Problem] {
        &self.problems[..self.problems.len().min(SHOWN_MAX)]
    }
}
