//! The problems that runners report about themselves: files that don't load, databases, applications, outbox tables, and claims.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::differences::{Difference, What};
use hourhand_fleet::outbox_report::{OutboxReport, STUCK_AFTER, refused_rows};
use hourhand_fleet::report::{LiveRunner, outboxes};
use hourhand_util::phrases::{NAMED_MAX, listed};

use super::{Problem, State, troubles};

pub(super) const REPAIR_ORIGIN: &str =
    "start or repair the application; its jobs wait, and use no attempts";

pub(super) const DRAIN_IT: &str = "check that a runner with the setting `outbox` runs, and read its log; after a bulk insert, wait";

/// A thing by its name, and its error on a runner.
type Fault = (String, String);

fn fault(name: &str, error: &str) -> Fault {
    (name.to_owned(), error.to_owned())
}

pub(super) fn problems(runners: &[LiveRunner], differences: &[Difference]) -> Vec<Problem> {
    let tables = outboxes(runners);
    let mut problems = of_outboxes(&tables);
    problems.extend(expired_holds(runners));
    let broken = |cause, what: &str, name: &str| {
        Problem::new(State::Broken, cause, format!("{what} {name} doesn’t load"))
    };
    problems.extend(shared(
        runners,
        |runner| {
            runner
                .info
                .broken
                .iter()
                .map(|module| fault(&module.kind, &module.error))
                .collect()
        },
        |name| {
            broken(Delay::BrokenModule, "module", name)
                .next("replace or remove its file; `hourhand handler list` has the whole error")
        },
    ));
    problems.extend(shared(
        runners,
        |runner| {
            runner
                .report
                .iter()
                .flat_map(|it| &it.schedules)
                .map(|it| fault(&it.name, &it.error))
                .collect()
        },
        |name| {
            broken(Delay::BrokenSchedule, "schedule", name)
                .next("correct or remove it; `hourhand cron list` shows whether it still fires")
        },
    ));
    problems.extend(shared(
        runners,
        |runner| {
            let unavailable = runner.database_waits().filter(|wait| wait.is_unavailable());
            // Another runner drains such a table.
            let unread = runner.outboxes().filter(|(database, own)| {
                !own.is_readable
                    && own.waited() >= STUCK_AFTER
                    && tables[*database].waited() < STUCK_AFTER
            });
            let unread = unread.map(|(database, own)| fault(database.as_str(), &own.explanation()));
            unavailable
                .map(|wait| fault(wait.database.as_str(), &wait.message))
                .chain(unread)
                .collect()
        },
        |name| {
            Problem::new(
                State::Failing,
                Delay::UnavailableDatabase,
                format!("database {name} is unavailable"),
            )
            .next("remove this cause; its jobs wait or go to other runners, and use no attempts")
        },
    ));
    problems.extend(shared(
        runners,
        |runner| {
            runner
                .report
                .iter()
                .filter_map(|it| Some(fault("claims", it.obstacles.claims.as_deref()?)))
                .collect()
        },
        |_| failing_claims(),
    ));
    problems.extend(of_origins(runners));
    problems.extend(of_ignored_files(runners));
    problems.extend(of_troubles(runners));
    problems.extend(of_grants(runners));
    problems.extend(
        differences
            .iter()
            .filter(|one| one.is_fault())
            .map(of_difference),
    );
    problems
}

fn of_ignored_files(runners: &[LiveRunner]) -> Vec<Problem> {
    let faults = |runner: &LiveRunner| {
        let ignored = runner.report.iter().flat_map(|it| &it.ignored);
        ignored.map(|it| fault(&it.file, &it.reason)).collect()
    };
    shared(runners, faults, |file| {
        let summary = format!("file {file} has no effect");
        Problem::new(State::Broken, Delay::IgnoredFile, summary)
            .next("remove this cause; `hourhand handler list` shows what serves")
    })
}

fn of_troubles(runners: &[LiveRunner]) -> Vec<Problem> {
    let faults = |runner: &LiveRunner| {
        runner
            .report
            .iter()
            .flat_map(|it| it.troubles.clone())
            .collect()
    };
    shared(runners, faults, troubles::problem)
}

fn of_grants(runners: &[LiveRunner]) -> Vec<Problem> {
    let faults = |runner: &LiveRunner| {
        runner
            .report
            .iter()
            .flat_map(|it| it.not_granted.clone())
            .collect()
    };
    shared(runners, faults, |kind| {
        Problem::new(
            State::Broken,
            Delay::NotGranted,
            format!("handler {kind} gets less than it asks for"),
        )
        .next("allow it in the manifest and in `[ceiling]`, or let the handler ask for less")
    })
}

fn of_origins(runners: &[LiveRunner]) -> Vec<Problem> {
    let faults = |runner: &LiveRunner| {
        runner
            .origin_waits()
            .filter(|it| it.is_unavailable())
            .map(|it| fault(&it.origin, &it.message))
            .collect()
    };
    shared(runners, faults, |origin| {
        Problem::new(
            State::Failing,
            Delay::UnavailableOrigin,
            format!("application {origin} is unavailable"),
        )
        .next(REPAIR_ORIGIN)
    })
}

pub(crate) fn failing_claims() -> Problem {
    Problem::new(
        State::Failing,
        Delay::FailingClaims,
        "claims fail".to_owned(),
    )
    .next("run `hourhand doctor` on that runner's machine")
}

/// One problem for each thing that any runner has a fault with. Runners often share their files and their settings.
fn shared(
    runners: &[LiveRunner],
    faults: impl Fn(&LiveRunner) -> Vec<Fault>,
    problem: impl Fn(&str) -> Problem,
) -> Vec<Problem> {
    let mut all: BTreeMap<String, (String, Vec<&LiveRunner>)> = BTreeMap::new();
    for runner in runners {
        for (name, error) in faults(runner) {
            let (_, on) = all.entry(name).or_insert((error, Vec::new()));
            if on.last().is_none_or(|last| last.session != runner.session) {
                on.push(runner);
            }
        }
    }
    let one = |(name, (error, on)): (String, (String, Vec<&LiveRunner>))| {
        let names = listed(on.iter().map(|runner| &runner.info.name));
        problem(&name)
            .about(&name, on.len())
            .because(format!("on {names}: {error}"))
    };
    all.into_iter().map(one).collect()
}

/// The rows of an outbox table are in no queue yet, so no queue is late.
fn of_outboxes(tables: &BTreeMap<Name, OutboxReport>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (database, report) in tables {
        problems.extend((report.waited() >= STUCK_AFTER).then(|| stuck_outbox(database, report)));
        problems.extend(
            report
                .refused
                .filter(|rows| *rows > 0)
                .map(|rows| refusing_outbox(database, rows)),
        );
    }
    problems
}

fn expired_holds(runners: &[LiveRunner]) -> Vec<Problem> {
    let expired = |runner: &LiveRunner| {
        let holds = runner
            .report
            .iter()
            .flat_map(|it| &it.holds)
            .filter(|(_, hold)| hold.has_expired());
        holds
            .map(|(name, _)| {
                fault(
                    name.as_str(),
                    "`outbox.hold` has passed, so cancels can come too late",
                )
            })
            .collect()
    };
    shared(runners, expired, |name| {
        let summary = format!("jobs start although the outbox of {name} is not drained");
        Problem::new(State::Held, Delay::Outbox, summary).next(DRAIN_IT)
    })
}

pub(crate) fn stuck_outbox(database: &Name, report: &OutboxReport) -> Problem {
    let problem = Problem::new(
        State::Late,
        report.delay(),
        format!("the outbox of {database} is stuck"),
    );
    let problem = problem
        .about(database.as_str(), 1)
        .because(report.why())
        .next(report.next_step());
    Problem {
        age: Some(report.waited()),
        ..problem
    }
}

pub(crate) fn refusing_outbox(database: &Name, rows: u64) -> Problem {
    Problem::new(
        State::Held,
        Delay::RefusedRows,
        format!("the outbox of {database} has {}", refused_rows(rows)),
    )
    .about(database.as_str(), rows as usize)
    .next(format!(
        "`hourhand outbox list {database}` shows why; then retry or delete them"
    ))
}

pub(crate) fn of_difference(
    Difference {
        what,
        kinds,
        runners,
        reason,
        message,
    }: &Difference,
) -> Problem {
    let name = kinds.first().map_or(what.as_str(), Name::as_str);
    let summary = match what {
        What::Release => "runners don’t serve the current release".to_owned(),
        What::Refused => format!("a new version of {name} doesn’t load"),
        _ => format!("runners differ in their version of {name}"),
    };
    let next = match what {
        _ if reason.is_some() => "remove the cause on that runner; its log has the whole error",
        What::Release => "wait until they have loaded it; their logs show what keeps them",
        _ => {
            "unless an update is under way, give all machines the same module and manifest, and the same pins"
        }
    };
    let problem = Problem::new(State::Broken, Delay::Versions, summary);
    let problem = problem
        .about(name, runners.values().map(Vec::len).sum())
        .because(message)
        .next(next);
    Problem {
        kinds: kinds.iter().take(NAMED_MAX).cloned().collect(),
        ..problem
    }
}
