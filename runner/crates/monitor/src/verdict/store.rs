//! The problems of the store itself: it can't be read, refuses jobs, or is near a limit.

use std::collections::BTreeSet;

use hourhand_fleet::delay::Delay;
use hourhand_store::{Severity, StoreError};

use super::{Problem, State};
use crate::snapshot::{Snapshot, SnapshotPart};

/// The doctor's checks whose warnings count. Its other warnings are about choices, such as a Redis without persistence.
const WORSENING: [&str; 5] = ["clients", "disk", "log-size", "memory", "replication"];

pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (part, error) in &snapshot.unreadable {
        let (name, _) = name_and_causes(*part);
        problems.push(Problem {
            summary: format!("the store’s {name} can’t be read"),
            ..unknown(error).about(name, 1)
        });
    }

    if let Some(error) = &snapshot.enqueue_error {
        let problem = Problem::new(
            State::Failing,
            Delay::RefusingStore,
            "the store takes no new jobs",
        )
        .about("store", 1)
        .because(error.to_string())
        .next("remove this cause; until then, enqueues fail and schedules don’t fire");
        problems.push(problem);
        // The risks have come true.
        return problems;
    }

    // All shards may have the same finding.
    let mut reported = BTreeSet::new();
    for finding in &snapshot.findings {
        let check = finding.check;
        let is_risk = finding.severity == Severity::Error || WORSENING.contains(&check);
        if is_risk && reported.insert(check) {
            let problem = Problem::new(
                State::Failing,
                Delay::StoreAtRisk,
                format!("the store is at risk ({check})"),
            )
            .about(check, 1)
            .because(format!("{}: {}", finding.place, finding.message))
            .next(finding.fix.clone().unwrap_or_default());
            problems.push(problem);
        }
    }
    problems
}

/// The causes that can't be judged, because a part of the snapshot is unreadable.
pub(super) fn unjudged(snapshot: &Snapshot) -> Vec<Delay> {
    snapshot
        .unreadable
        .iter()
        .flat_map(|(part, _)| name_and_causes(*part).1)
        .collect()
}

fn name_and_causes(part: SnapshotPart) -> (&'static str, Vec<Delay>) {
    match part {
        SnapshotPart::Events => (
            "events",
            vec![
                Delay::DataLost,
                Delay::LostRunner,
                Delay::SkippedSchedule,
                Delay::RefusedEnqueues,
            ],
        ),
        SnapshotPart::RunCounts => ("counts of runs", vec![Delay::Failing, Delay::Expired]),
        SnapshotPart::HeldKeys => ("keys", vec![Delay::HeldKey]),
        SnapshotPart::Retries => ("retries", vec![Delay::Retrying]),
    }
}

/// The problem of a store that doesn't answer.
pub fn unknown(error: &StoreError) -> Problem {
    Problem::new(
        State::Unknown,
        Delay::UnavailableStore,
        "the store doesn’t answer",
    )
    .because(error.to_string())
    .next("check the store's server and the way to it; `hourhand doctor` names the error")
}
