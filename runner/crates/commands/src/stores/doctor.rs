//! `doctor`: checks the data in the store, its server and the application's databases, and repairs damage in the store.
//! With `--smoke` it checks that a job runs on time.

use std::time::Duration;

use clap::Args;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag};
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_monitor::verdict::{EXPIRED_MIN, Problem, State};
use hourhand_monitor::verdicts::Verdicts;
use hourhand_store::maintain::examination::{Facts, Value};
use hourhand_store::{
    Counted, Examination, Finding, Maintain, SetAside, Severity, Store, StoreError,
};
use hourhand_util::units;
use serde::Serialize;

use self::databases::DatabaseOut;
use self::smoke::SmokeOut;
use crate::context::Context;
use crate::print::output::{Out, note, plain};
use crate::print::problems::ProblemsOut;

mod databases;
mod directories;
mod outboxes;
mod releases;
mod report;
mod smoke;
mod unserved;

/// Maximum number of quarantined entries that are printed.
const ASIDE_SHOWN: usize = 20;
/// Default time after its due time in which a smoke job must finish.
const SMOKE_WITHIN_MS: u64 = 30_000;
/// `--strict` accepts jobs that are late by less, as after a burst.
const LATE_MAX: Duration = Duration::from_secs(30);

/// Flags of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Repair damage in the store. Nothing is deleted: entries that cannot be repaired are quarantined
    #[arg(long)]
    repair: bool,
    /// Also exit with 1 for warnings and problems, such as jobs that fail or are 30 s late. Unserved jobs, dead letters, refused
    /// outbox rows, lost runners, differing versions and this machine's directories don't count
    #[arg(long)]
    strict: bool,
    /// Run a real job and report how late it started. The doctor starts its own runner. With =KIND, the live runners run a
    /// job of that kind instead, with the payload `null`
    #[arg(long, value_name = "KIND", num_args = 0..=1, require_equals = true)]
    smoke: Option<Option<Name>>,
    /// Time after its due time in which the smoke job must finish [default: 30s]
    #[arg(long, value_name = "DURATION", requires = "smoke")]
    within: Option<String>,
}

/// The answer of the doctor.
#[derive(Debug, Serialize)]
struct DoctorOut {
    items: Vec<Finding>,
    /// Always `null`, as this list is complete.
    cursor: Option<String>,
    server: Facts,
    databases: Vec<DatabaseOut>,
    #[serde(flatten)]
    problems: ProblemsOut,
    #[serde(skip_serializing_if = "Option::is_none")]
    smoke: Option<SmokeOut>,
}

impl DoctorOut {
    fn new(items: Vec<Finding>, server: Facts, databases: Vec<DatabaseOut>) -> Self {
        Self {
            items,
            cursor: None,
            server,
            databases,
            problems: ProblemsOut::default(),
            smoke: None,
        }
    }
}

/// Runs `doctor`.
pub async fn run(context: &mut Context, args: &DoctorArgs) -> Result<ExitCode, ActionError> {
    let within = args.within.as_deref().map(units::duration_ms).transpose();
    let within_ms = within
        .map_err(|error| flag("--within", &error))?
        .unwrap_or(SMOKE_WITHIN_MS);

    // The doctor's own smoke job may create the store, but only if a setting names it. A missing default store is most likely
    // not the one that the runners use.
    let may_be_new = args.smoke == Some(None) && context.layers.find("store").is_some();
    let store = if may_be_new {
        context.store_or_new()
    } else {
        context.store()
    };
    let examined = match store {
        Ok(store) => look(&*store, args.repair).await.map(|found| (store, found)),
        Err(error) => Err(error),
    };

    // The databases are checked and reported even if the store has failed.
    let (databases, mut database_findings) = databases::connect(context).await;
    let (store, (server, data_findings)) = match examined {
        Ok(examined) => examined,
        Err(error) if databases.is_empty() => return Err(error),
        Err(error) => {
            let out = DoctorOut::new(database_findings, Facts::default(), databases);
            answer(context, &out, report::print_found);
            return Err(error);
        }
    };
    print_quarantined(&*store).await;
    print_damage_summary(&data_findings, args.repair);

    let mut out = DoctorOut::new(data_findings, server.facts, databases);
    out.server
        .add("time_zones", hourhand_handlers::schedule::zone_data());
    out.items.extend(server.findings);

    let mut has_strict_problem = false;
    match tokio::try_join!(
        Verdicts::once(store.clone()),
        releases::look(&*store, &mut out.server)
    ) {
        Ok(((verdict, _), release_findings)) => {
            // A runner's report on an outbox table has the cause, so it replaces the doctor's own
            // finding.
            let problems = &verdict.problems;
            database_findings.retain(|finding| {
                !problems
                    .iter()
                    .any(|problem| outboxes::repeats(finding, problem))
            });

            out.items.extend(unserved::findings(problems));
            out.items.extend(release_findings);
            out.problems = ProblemsOut::new(&verdict);
            has_strict_problem = problems.iter().any(fails_strict);
        }
        // An error that was found already explains why the jobs cannot be counted.
        Err(_) if out.items.iter().any(Finding::is_open_error) => {}
        Err(error) => return Err(error.into()),
    }
    out.items.extend(database_findings);
    out.items.extend(directories::look(context));

    if let Some(kind) = &args.smoke {
        let timeout = Duration::from_millis(within_ms);
        match smoke::run(context, &store, kind.as_ref(), timeout).await {
            Ok((smoke, smoke_findings)) => {
                out.smoke = smoke;
                out.items.extend(smoke_findings);
            }
            Err(error) => {
                answer(context, &out, report::print);
                return Err(error);
            }
        }
    }
    answer(context, &out, report::print);

    let has_error = out.items.iter().any(Finding::is_open_error);
    let has_strict_failure = has_strict_problem || out.items.iter().any(is_strict_warning);
    if has_error || (args.strict && has_strict_failure) {
        return Ok(ExitCode::Failed);
    }
    Ok(ExitCode::Done)
}

fn print_damage_summary(findings: &[Finding], repair: bool) {
    let unrepaired = findings
        .iter()
        .filter(|finding| finding.is_open_error())
        .count();
    let errors = findings
        .iter()
        .filter(|finding| finding.severity == Severity::Error)
        .count();

    if errors > 0 {
        note(&summary(errors, unrepaired, repair));
    }
}

/// Whether a finding is a warning that makes `--strict` fail.
fn is_strict_warning(finding: &Finding) -> bool {
    let is_about_backlog =
        [unserved::CHECK, outboxes::WAITING, outboxes::REFUSED].contains(&finding.check);
    // The doctor may run on another machine, or as another user, than the runners.
    let is_about_this_machine = directories::CHECKS.contains(&finding.check);

    finding.severity == Severity::Warning && !is_about_backlog && !is_about_this_machine
}

/// Whether a problem makes `--strict` fail.
fn fails_strict(problem: &Problem) -> bool {
    match (problem.state, problem.cause) {
        // Scripts run the doctor before the runners start, and while they are replaced.
        (_, Delay::NoRunner | Delay::NoHandler | Delay::Versions | Delay::LostRunner) => false,
        // A healthy fleet gets bad jobs too.
        (_, Delay::DeadLetters | Delay::RefusedRows) => false,
        (_, Delay::Expired) if problem.size < EXPIRED_MIN => false,
        (State::Late, _) => problem.age >= Some(LATE_MAX),
        (state, _) => state != State::Waiting,
    }
}

fn answer(context: &mut Context, out: &DoctorOut, as_text: fn(&mut Out, &DoctorOut)) {
    if context.out.json() {
        context.out.value(out);
    } else {
        as_text(&mut context.out, out);
    }
}

/// Checks the server and the data. A command that the server refuses may explain why the data cannot be read.
async fn look(store: &dyn Store, repair: bool) -> Result<(Examination, Vec<Finding>), ActionError> {
    let (mut server, refusal) = match store.examine().await {
        Ok(examination) => (examination, None),
        // The check of the data may show why the server refused, and whether that can be repaired.
        Err(error @ StoreError::Refused(_)) => (Examination::default(), Some(error)),
        Err(error) => return Err(error.into()),
    };
    let place = match server.facts.get("store") {
        Some(Value::Text(place)) => place.clone(),
        _ => store.describe(),
    };

    match store.doctor(repair).await {
        Ok(data_findings) => {
            if data_findings
                .iter()
                .any(|finding| finding.repaired.is_some())
            {
                actions::report("store repaired".to_owned());
                // The repair may have removed the cause.
                server = store.examine().await?;
            } else if let Some(error) = refusal {
                server.explain(error, "its configuration cannot be checked", &place)?;
            }
            Ok((server, data_findings))
        }
        Err(error) => {
            if repair {
                note(
                    "some damage may have been repaired before the store failed: run the doctor again",
                );
            }
            if refusal.is_some() || server.findings.is_empty() {
                return Err(error.into());
            }
            server.explain(error, "its data cannot be checked", &place)?;
            Ok((server, Vec::new()))
        }
    }
}

/// Prints the last quarantined entries. If the counts cannot be read, it prints nothing: the findings have the reason.
async fn print_quarantined(store: &dyn Maintain) {
    let Ok(counts) = store.counts_of(Counted::None).await else {
        return;
    };
    let count = counts.orphans + counts.quarantined;
    if count == 0 {
        return;
    }

    note(&format!(
        "warning: the store has {count} quarantined index entries; the last ones:"
    ));
    for quarantined in store.set_aside(ASIDE_SHOWN).await.unwrap_or_default() {
        let SetAside {
            at_ms,
            place,
            entry,
            job,
            why: reason,
        } = quarantined;
        let job = job
            .map(|job| format!(", job {} of queue {}", job.id, job.queue))
            .unwrap_or_default();
        note(&plain(&format!(
            "  {} {place}: {entry}{job}: {reason}",
            units::rfc3339(at_ms)
        )));
    }
}

fn summary(all: usize, left: usize, repair: bool) -> String {
    match (left, repair) {
        (0, _) => format!("all {all} repaired"),
        (_, true) => format!("{} of {all} repaired, {left} left", all - left),
        (_, false) => {
            format!("{all} found: doctor --repair repairs what it can, and deletes nothing")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_fails_for_late_and_failing_jobs_but_not_for_a_burst_or_an_update() {
        let any = hourhand_monitor::verdict::unknown(&StoreError::Refused(String::new()));
        for (state, cause, seconds, fails) in [
            (State::Late, Delay::FullRunners, 42, true),
            (State::Late, Delay::FullRunners, 2, false),
            (State::Late, Delay::NoRunner, 42, false),
            (State::Failing, Delay::Failing, 0, true),
            (State::Failing, Delay::Expired, 0, false),
            (State::Held, Delay::HeldKey, 0, true),
            (State::Broken, Delay::Versions, 42, false),
            (State::Waiting, Delay::Rate, 42, false),
        ] {
            let problem = Problem {
                state,
                cause,
                age: Some(Duration::from_secs(seconds)),
                ..any.clone()
            };
            assert_eq!(fails_strict(&problem), fails, "{problem:?}");
        }
    }

    #[test]
    fn the_summary_says_what_is_left() {
        assert_eq!(summary(3, 0, true), "all 3 repaired");
        assert_eq!(summary(3, 1, true), "2 of 3 repaired, 1 left");
        assert!(summary(3, 3, false).starts_with("3 found: doctor --repair"));
    }
}
