//! The problems that runners report about themselves: files that don't load, databases, applications, outbox tables, and claims.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::differences::{Difference, What};
use hourhand_fleet::outbox_report::{OutboxReport, STUCK_AFTER, refused_rows};
use hourhand_fleet::report::{LiveRunner, outboxes};
use hourhand_util::phrases::listed;

use super::{Problem, State, troubles};
use crate::snapshot::Snapshot;

pub(super) const REPAIR_ORIGIN: &str = "start or repair the application";

pub(super) const DRAIN_IT: &str = "check that a runner with the setting `outbox` runs, and read its log; after a bulk insert, wait";

pub(super) fn problems(snapshot: &Snapshot, differences: &[Difference]) -> Vec<Problem> {
    let mut problems = Vec::new();

    // The rows of an outbox table are in no queue yet, so no queue is late.
    let tables = outboxes(&snapshot.runners);
    for (database, table) in &tables {
        if table.waited() >= STUCK_AFTER {
            problems.push(stuck_outbox(database, table));
        }
        if let Some(rows @ 1..) = table.refused {
            problems.push(refusing_outbox(database, rows));
        }
    }

    // Runners often share their files and their settings, so each fault is one problem, with the first runner's error.
    let mut fleet_faults = BTreeMap::new();
    for runner in &snapshot.runners {
        for (subject, error) in faults(runner, &tables) {
            let (_, names) = fleet_faults.entry(subject).or_insert((error, Vec::new()));
            names.push(runner.info.name.as_str());
        }
    }
    if let Some(error) = &snapshot.own_claim_error {
        fleet_faults
            .entry((Delay::FailingClaims, "claims"))
            .or_insert((error.to_string(), vec!["this runner"]));
    }

    for ((cause, name), (error, runners)) in fleet_faults {
        let problem = of_fault(cause, name).about(name, runners.len() as u64);
        problems.push(problem.because(format!("on {}: {error}", listed(runners))));
    }

    for difference in differences {
        if difference.is_fault() {
            problems.push(of_difference(difference));
        }
    }
    problems
}

/// The errors that one runner reports, by their cause and the name of their subject.
fn faults<'a>(
    runner: &'a LiveRunner,
    tables: &BTreeMap<Name, OutboxReport>,
) -> BTreeMap<(Delay, &'a str), String> {
    let mut faults = BTreeMap::new();
    let mut add = |cause, name: &'a str, error: &str| {
        faults.entry((cause, name)).or_insert(error.to_owned());
    };

    for module in &runner.info.broken {
        add(Delay::BrokenModule, &module.kind, &module.error);
    }
    let Some(report) = &runner.report else {
        return faults;
    };

    for schedule in &report.schedules {
        add(Delay::BrokenSchedule, &schedule.name, &schedule.error);
    }
    for ignored in &report.ignored {
        add(Delay::IgnoredFile, &ignored.file, &ignored.reason);
    }
    for (kind, notes) in &report.not_granted {
        add(Delay::NotGranted, kind, notes);
    }
    for (trouble, error) in &report.troubles {
        add(Delay::Trouble, trouble, error);
    }
    if let Some(error) = &report.obstacles.claims {
        add(Delay::FailingClaims, "claims", error);
    }

    for wait in report.origins.iter().filter(|wait| wait.is_unavailable()) {
        add(Delay::UnavailableOrigin, &wait.origin, &wait.message);
    }
    for wait in report.databases.iter().filter(|wait| wait.is_unavailable()) {
        add(
            Delay::UnavailableDatabase,
            wait.database.as_str(),
            &wait.message,
        );
    }

    for (database, own_report) in &report.outboxes {
        let is_drained_elsewhere = tables[database].waited() < STUCK_AFTER;
        if !own_report.is_readable && own_report.waited() >= STUCK_AFTER && is_drained_elsewhere {
            add(
                Delay::UnavailableDatabase,
                database.as_str(),
                &own_report.explanation(),
            );
        }
    }
    for (database, hold) in &report.holds {
        if hold.has_expired() {
            add(
                Delay::Outbox,
                database.as_str(),
                "`outbox.hold` has passed, so cancels can come too late",
            );
        }
    }
    faults
}

fn of_fault(cause: Delay, name: &str) -> Problem {
    let broken = |summary| Problem::new(State::Broken, cause, summary);
    let unavailable = |dependency| {
        let summary = format!("{dependency} {name} is unavailable");
        Problem::new(State::Failing, cause, summary)
    };

    match cause {
        Delay::BrokenModule => broken(format!("module {name} doesn’t load"))
            .next("replace or remove its file; `hourhand handler list` has the whole error"),
        Delay::BrokenSchedule => broken(format!("schedule {name} doesn’t load"))
            .next("correct or remove it; `hourhand cron list` shows whether it still fires"),
        Delay::IgnoredFile => broken(format!("file {name} has no effect"))
            .next("remove this cause; `hourhand handler list` shows what serves"),
        Delay::NotGranted => broken(format!("handler {name} gets less than it asks for"))
            .next("allow it in the manifest and in `[ceiling]`, or let the handler ask for less"),
        Delay::FailingClaims => failing_claims(),
        Delay::UnavailableOrigin => unavailable("application").next(REPAIR_ORIGIN),
        Delay::UnavailableDatabase => unavailable("database")
            .next("remove this cause; its jobs wait or go to other runners, and use no attempts"),
        Delay::Outbox => {
            let summary = format!("jobs start although the outbox of {name} is not drained");
            Problem::new(State::Held, cause, summary).next(DRAIN_IT)
        }
        _ => troubles::problem(name),
    }
}

pub(crate) fn failing_claims() -> Problem {
    Problem::new(State::Failing, Delay::FailingClaims, "claims fail")
        .next("run `hourhand doctor` on that runner's machine")
}

pub(crate) fn stuck_outbox(database: &Name, report: &OutboxReport) -> Problem {
    let summary = format!("the outbox of {database} is stuck");
    Problem::new(State::Late, report.delay(), summary)
        .about(database.as_str(), 1)
        .aged(Some(report.waited()))
        .because(report.why())
        .next(report.next_step())
}

pub(crate) fn refusing_outbox(database: &Name, rows: u64) -> Problem {
    let summary = format!("the outbox of {database} has {}", refused_rows(rows));
    Problem::new(State::Held, Delay::RefusedRows, summary)
        .about(database.as_str(), rows)
        .next(format!(
            "`hourhand outbox list {database}` shows why; then retry or delete them"
        ))
}

pub(crate) fn of_difference(difference: &Difference) -> Problem {
    let Difference {
        what,
        kinds,
        runners,
        reason,
        message,
    } = difference;

    let name = kinds.first().map_or(what.as_str(), Name::as_str);
    let summary = match what {
        What::Release => "runners don’t serve the current release".to_owned(),
        What::Refused => format!("a new version of {name} doesn’t load"),
        _ => format!("runners differ in their version of {name}"),
    };
    let next_step = match what {
        _ if reason.is_some() => "remove the cause on that runner; its log has the whole error",
        What::Release => "wait until they have loaded it; their logs show what keeps them",
        _ => {
            "unless an update is under way, give all machines the same module and manifest, and the same pins"
        }
    };

    Problem::new(State::Broken, Delay::Versions, summary)
        .about(name, runners.values().flatten().count() as u64)
        .affecting(kinds)
        .because(message)
        .next(next_step)
}
