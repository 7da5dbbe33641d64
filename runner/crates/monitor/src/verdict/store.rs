//! The problems of the store itself: it can't be read, refuses jobs, or is near a limit.

use std::collections::BTreeSet;

use hourhand_fleet::delay::ProblemCause;
use hourhand_store::{FindingSeverity, StoreError};

use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::{FleetSnapshot, UnreadableSnapshotPart};

/// The doctor's checks whose warnings count. Its other warnings are about choices, such as a local Redis without persistence.
const WORSENING_CHECKS: [&str; 5] = ["clients", "disk", "log-size", "memory", "replication"];

pub(super) fn problems(snapshot: &FleetSnapshot) -> Vec<FleetProblem> {
    let mut problems = Vec::new();
    for UnreadableSnapshotPart { name, error, .. } in &snapshot.unreadable {
        problems.push(FleetProblem {
            summary: format!("the store’s {name} can’t be read"),
            ..unavailable_store_problem(error).with_subject(name, 1)
        });
    }

    if let Some(error) = &snapshot.enqueue_error {
        let summary = "the store takes no new jobs";
        let next_step = match error {
            StoreError::Full(_) => {
                "remove this cause; until then, enqueues fail and schedules don’t fire"
            }
            _ => "remove this cause; until then, no job starts, and enqueues fail",
        };
        let problem = FleetProblem::new(
            FleetProblemCategory::Failing,
            ProblemCause::RefusingStore,
            summary,
        )
        .with_subject("store", 1)
        .with_detail(error.to_string())
        .with_next_step(next_step);
        problems.push(problem);

        // Warnings about risks add nothing once the store refuses jobs.
        return problems;
    }

    // All shards may have the same finding.
    let mut reported = BTreeSet::new();
    for finding in &snapshot.findings {
        let check = finding.check;
        let is_risk =
            finding.severity == FindingSeverity::Error || WORSENING_CHECKS.contains(&check);
        if is_risk && reported.insert(check) {
            let summary = format!("the store is at risk ({check})");
            let problem = FleetProblem::new(
                FleetProblemCategory::Failing,
                ProblemCause::StoreAtRisk,
                summary,
            )
            .with_subject(check, 1)
            .with_detail(format!("{}: {}", finding.place, finding.message))
            .with_next_step(finding.fix.clone().unwrap_or_default());
            problems.push(problem);
        }
    }
    problems
}

/// The problem of a store that doesn't answer.
pub fn unavailable_store_problem(error: &StoreError) -> FleetProblem {
    let summary = "the store doesn’t answer";
    FleetProblem::new(
        FleetProblemCategory::Unknown,
        ProblemCause::UnavailableStore,
        summary,
    )
    .with_detail(error.to_string())
    .with_next_step("check the store's server and the way to it; `hourhand doctor` names the error")
}
