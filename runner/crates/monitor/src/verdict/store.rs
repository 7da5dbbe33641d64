//! The problems of the store itself: it can't be read, refuses jobs, or is near a limit.

use std::collections::BTreeSet;

use hourhand_fleet::delay::Delay;
use hourhand_store::{Severity, StoreError};

use super::{Problem, State};
use crate::snapshot::{Snapshot, UnreadablePart};

/// The doctor's checks whose warnings count. Its other warnings are about choices, such as a Redis without persistence.
const WORSENING: [&str; 5] = ["clients", "disk", "log-size", "memory", "replication"];

pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let mut problems = Vec::new();
    for UnreadablePart { name, error, .. } in &snapshot.unreadable {
        problems.push(Problem {
            summary: format!("the store’s {name} can’t be read"),
            ..unknown(error).about(name, 1)
        });
    }

    if let Some(error) = &snapshot.enqueue_error {
        let summary = "the store takes no new jobs";
        let problem = Problem::new(State::Failing, Delay::RefusingStore, summary)
            .about("store", 1)
            .because(error.to_string())
            .next("remove this cause; until then, enqueues fail and schedules don’t fire");
        problems.push(problem);

        // Warnings about risks add nothing once the store refuses jobs.
        return problems;
    }

    // All shards may have the same finding.
    let mut reported = BTreeSet::new();
    for finding in &snapshot.findings {
        let check = finding.check;
        let is_risk = finding.severity == Severity::Error || WORSENING.contains(&check);
        if is_risk && reported.insert(check) {
            let summary = format!("the store is at risk ({check})");
            let problem = Problem::new(State::Failing, Delay::StoreAtRisk, summary)
                .about(check, 1)
                .because(format!("{}: {}", finding.place, finding.message))
                .next(finding.fix.clone().unwrap_or_default());
            problems.push(problem);
        }
    }
    problems
}

/// The problem of a store that doesn't answer.
pub fn unknown(error: &StoreError) -> Problem {
    let summary = "the store doesn’t answer";
    Problem::new(State::Unknown, Delay::UnavailableStore, summary)
        .because(error.to_string())
        .next("check the store's server and the way to it; `hourhand doctor` names the error")
}
