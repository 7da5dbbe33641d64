//! The problems that runners report about themselves: files that don't load, databases, applications, outbox tables, and claims.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::differences::{VersionDifference, VersionDifferenceType};
use hourhand_fleet::outbox_report::{OutboxTableHealthReport, STUCK_AFTER, refused_rows};
use hourhand_fleet::report::{LiveRunner, merged_outbox_reports};
use hourhand_util::phrases::abbreviated_list;

use super::{FleetProblem, FleetProblemCategory, troubles};
use crate::snapshot::FleetSnapshot;

pub(super) const REPAIR_ORIGIN: &str = "start or repair the application";

pub(super) const DRAIN_OUTBOX: &str = "check that a runner with the `outbox` setting runs and owns the table, and read its log; after a bulk insert, wait";

pub(super) fn problems(
    snapshot: &FleetSnapshot,
    differences: &[VersionDifference],
) -> Vec<FleetProblem> {
    let mut problems = Vec::new();

    // The rows of an outbox table are in no queue yet, so no queue is late.
    let tables = merged_outbox_reports(&snapshot.runners);
    for (database, table) in &tables {
        if table.waited() >= STUCK_AFTER {
            problems.push(stuck_outbox_problem(database, table));
        }
        if let Some(rows @ 1..) = table.refused {
            problems.push(refused_rows_problem(database, rows));
        }
    }

    // Runners often share their files and their settings, so each fault is one problem, with the first runner's error.
    let mut fleet_faults = BTreeMap::new();
    for runner in &snapshot.runners {
        for (subject, error) in reported_faults(runner, &tables) {
            let (_, names) = fleet_faults.entry(subject).or_insert((error, Vec::new()));
            names.push(runner.info.name.as_str());
        }
    }
    if let Some(error) = &snapshot.own_claim_error {
        fleet_faults
            .entry((ProblemCause::FailingClaims, "claims"))
            .or_insert((error.to_string(), vec!["this runner"]));
    }

    for ((cause, name), (error, runners)) in fleet_faults {
        let problem = fault_problem(cause, name).with_subject(name, runners.len() as u64);
        problems.push(problem.with_detail(format!("on {}: {error}", abbreviated_list(runners))));
    }

    for difference in differences {
        if difference.is_fault() {
            problems.push(version_difference_problem(difference));
        }
    }
    problems
}

/// The errors that one runner reports, by their cause and the name of their subject.
fn reported_faults<'a>(
    runner: &'a LiveRunner,
    tables: &BTreeMap<Name, OutboxTableHealthReport>,
) -> BTreeMap<(ProblemCause, &'a str), String> {
    let mut faults = BTreeMap::new();
    let mut add = |cause, name: &'a str, error: &str| {
        faults.entry((cause, name)).or_insert(error.to_owned());
    };

    for module in &runner.info.broken {
        add(ProblemCause::BrokenModule, &module.kind, &module.error);
    }
    let Some(report) = &runner.report else {
        return faults;
    };

    for schedule in &report.schedules {
        add(
            ProblemCause::BrokenSchedule,
            &schedule.name,
            &schedule.error,
        );
    }
    for ignored in &report.ignored {
        add(ProblemCause::IgnoredFile, &ignored.file, &ignored.reason);
    }
    for (kind, notes) in &report.not_granted {
        add(ProblemCause::NotGranted, kind, notes);
    }
    for (trouble, error) in &report.troubles {
        add(ProblemCause::Trouble, trouble, error);
    }
    if let Some(error) = &report.obstacles.claims {
        add(ProblemCause::FailingClaims, "claims", error);
    }

    for wait in report.origins.iter().filter(|wait| wait.is_unavailable()) {
        add(ProblemCause::UnavailableOrigin, &wait.origin, &wait.message);
    }
    for wait in report.databases.iter().filter(|wait| wait.is_unavailable()) {
        add(
            ProblemCause::UnavailableDatabase,
            wait.database.as_str(),
            &wait.message,
        );
    }

    for (database, own_report) in &report.outboxes {
        let is_drained_elsewhere = tables[database].waited() < STUCK_AFTER;
        if !own_report.is_readable && own_report.waited() >= STUCK_AFTER && is_drained_elsewhere {
            add(
                ProblemCause::UnavailableDatabase,
                database.as_str(),
                &own_report.explanation(),
            );
        }
    }
    for (database, hold) in &report.holds {
        if hold.has_expired() {
            add(
                ProblemCause::Outbox,
                database.as_str(),
                "the longest wait for it has passed, so cancels can come too late",
            );
        }
    }
    faults
}

fn fault_problem(cause: ProblemCause, name: &str) -> FleetProblem {
    let broken = |summary| FleetProblem::new(FleetProblemCategory::Broken, cause, summary);
    let unavailable = |dependency| {
        let summary = format!("{dependency} {name} is unavailable");
        FleetProblem {
            dependency: Some(name.to_owned()),
            ..FleetProblem::new(FleetProblemCategory::Failing, cause, summary)
        }
    };

    match cause {
        ProblemCause::BrokenModule => broken(format!("module {name} doesn’t load")).with_next_step(
            "replace or remove its file; `hourhand handler list` has the whole error",
        ),
        ProblemCause::BrokenSchedule => broken(format!("schedule {name} doesn’t load"))
            .with_next_step(
                "correct or remove it; `hourhand cron list` shows whether it still fires",
            ),
        ProblemCause::IgnoredFile => broken(format!("file {name} has no effect"))
            .with_next_step("remove this cause; `hourhand handler list` shows what serves"),
        ProblemCause::NotGranted => broken(format!("handler {name} gets less than it asks for"))
            .with_next_step(
                "allow it in the manifest and in `[ceiling]`, or let the handler ask for less",
            ),
        ProblemCause::FailingClaims => failing_claims_problem(),
        ProblemCause::UnavailableOrigin => unavailable("application").with_next_step(REPAIR_ORIGIN),
        ProblemCause::UnavailableDatabase => unavailable("database").with_next_step(
            "remove this cause; its jobs wait or go to other runners, and use no attempts",
        ),
        ProblemCause::Outbox => {
            let summary = format!("jobs start although the outbox of {name} is not drained");
            FleetProblem::new(FleetProblemCategory::Held, cause, summary)
                .with_next_step(DRAIN_OUTBOX)
        }
        _ => troubles::problem(name),
    }
}

pub(crate) fn failing_claims_problem() -> FleetProblem {
    FleetProblem::new(
        FleetProblemCategory::Failing,
        ProblemCause::FailingClaims,
        "claims fail",
    )
    .with_next_step("run `hourhand doctor` on that runner's machine")
}

pub(crate) fn stuck_outbox_problem(
    database: &Name,
    report: &OutboxTableHealthReport,
) -> FleetProblem {
    let summary = format!("the outbox of {database} is stuck");
    FleetProblem::new(FleetProblemCategory::Late, report.delay_cause(), summary)
        .with_subject(database.as_str(), 1)
        .with_age(Some(report.waited()))
        .with_detail(report.reason())
        .with_next_step(report.next_step())
}

pub(crate) fn refused_rows_problem(database: &Name, rows: u64) -> FleetProblem {
    let summary = format!("the outbox of {database} has {}", refused_rows(rows));
    FleetProblem::new(
        FleetProblemCategory::Held,
        ProblemCause::RefusedRows,
        summary,
    )
    .with_subject(database.as_str(), rows)
    .with_next_step(format!(
        "`hourhand outbox list {database}` shows why; then retry or delete them"
    ))
}

pub(crate) fn version_difference_problem(difference: &VersionDifference) -> FleetProblem {
    let VersionDifference {
        what,
        kinds,
        runners,
        reason,
        message,
    } = difference;

    let name = kinds.first().map_or(what.as_str(), Name::as_str);
    let summary = match what {
        VersionDifferenceType::Release => "runners don’t serve the current release".to_owned(),
        VersionDifferenceType::Refused => format!("a new version of {name} doesn’t load"),
        _ => format!("runners differ in their version of {name}"),
    };
    let next_step = match what {
        _ if reason.is_some() => "remove the cause on that runner; its log has the whole error",
        VersionDifferenceType::Release => {
            "wait until they have loaded it; their logs show what keeps them"
        }
        _ => {
            "unless an update is under way, give all machines the same module and manifest, and the same pins"
        }
    };

    FleetProblem::new(
        FleetProblemCategory::Broken,
        ProblemCause::Versions,
        summary,
    )
    .with_subject(name, runners.values().flatten().count() as u64)
    .affecting(kinds)
    .with_detail(message)
    .with_next_step(next_step)
}
