//! `doctor`: checks the data in the store, its server and the application's databases, and repairs damage in the store.
//! With `--smoke` it checks that a job runs on time.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_config::StoreSettings;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_monitor::verdict::{EXPIRED_MIN, FleetProblem, FleetProblemCategory};
use hourhand_monitor::verdict_cache::HealthVerdictCache;
use hourhand_store::maintain::examination::{DiagnosticValue, DiagnosticValues};
use hourhand_store::{
    DoctorFinding, FindingSeverity, MaintenanceStore, QuarantinedEntry, QueueSelection, Store,
    StoreDiagnostics, StoreError, StoreErrorCause,
};
use hourhand_util::units;
use serde::Serialize;

use self::databases::DatabaseCheckOut;
use self::smoke::SmokeTestOut;
use self::upgrade::OlderStore;
use crate::context::CommandContext;
use crate::print::output::{StdoutPrinter, escape_line, print_note};
use crate::print::problems::FleetProblemsOut;
use crate::stores::copy::moving::warn_if_moved;

mod databases;
mod directories;
mod outboxes;
mod releases;
mod report;
mod smoke;
mod unserved;
mod upgrade;

/// Maximum number of quarantined entries that are printed.
const QUARANTINED_SHOWN_MAX: usize = 20;
/// Default time after its due time in which a smoke job must finish.
const SMOKE_TIMEOUT_MS: u64 = 30_000;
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
struct DoctorReportOut {
    items: Vec<DoctorFinding>,
    /// Always `null`, as this list is complete.
    cursor: Option<String>,
    server: DiagnosticValues,
    databases: Vec<DatabaseCheckOut>,
    #[serde(flatten)]
    problems: FleetProblemsOut,
    #[serde(skip_serializing_if = "Option::is_none")]
    smoke: Option<SmokeTestOut>,
}

impl DoctorReportOut {
    fn new(
        items: Vec<DoctorFinding>,
        server: DiagnosticValues,
        databases: Vec<DatabaseCheckOut>,
    ) -> Self {
        Self {
            items,
            cursor: None,
            server,
            databases,
            problems: FleetProblemsOut::default(),
            smoke: None,
        }
    }
}

/// Runs `doctor`.
pub async fn run(context: &mut CommandContext, args: &DoctorArgs) -> Result<ExitCode, ActionError> {
    let within = args
        .within
        .as_deref()
        .map(units::parse_duration_ms)
        .transpose();
    let within_ms = within
        .map_err(|error| flag_error("--within", error))?
        .unwrap_or(SMOKE_TIMEOUT_MS);

    let settings = StoreSettings::resolve(&context.layers)?;
    // A repair and a smoke job write, so they migrate an embedded store like any other command.
    let only_reads = !args.repair && args.smoke.is_none();
    if only_reads && let Some(older) = OlderStore::copy_of_file(&settings)? {
        return upgrade::run(context, args, older).await;
    }

    // The doctor's own smoke job may create the store, but only if a setting names it. A missing default store is most likely
    // not the one that the runners use.
    let may_be_new = args.smoke == Some(None) && context.layers.find("store").is_some();
    let store = if may_be_new {
        context.open_or_create_store()
    } else {
        context.open_store_to_examine()
    };
    let examined = match &store {
        Ok(store) => match store.examine().await {
            Err(error) if error.is_caused_by(StoreErrorCause::OlderFormat) => {
                return upgrade::run(context, args, OlderStore::redis(&settings, &error)?).await;
            }
            server => examine_data(&**store, server, args.repair)
                .await
                .map(|found| (Arc::clone(store), found)),
        },
        Err(error) => Err(error.clone()),
    };

    // The databases are checked and reported even if the store has failed.
    let (databases, mut database_findings) =
        databases::check_all(context, store.as_deref().ok()).await;
    let (store, (server, data_findings)) = match examined {
        Ok(examined) => examined,
        Err(error) if databases.is_empty() => return Err(error),
        Err(error) => {
            let out =
                DoctorReportOut::new(database_findings, DiagnosticValues::default(), databases);
            print_report(context, &out, report::print_facts_and_findings);
            return Err(error);
        }
    };
    print_quarantined(&*store).await;
    print_damage_summary(&data_findings, args.repair);

    let mut out = DoctorReportOut::new(data_findings, server.facts, databases);
    out.server.add(
        "time_zones",
        hourhand_handlers::schedule::zone_data_version(),
    );
    out.items.extend(server.findings);
    warn_if_moved(&*store).await;

    let mut has_strict_problem = false;
    match tokio::try_join!(
        HealthVerdictCache::read_once(store.clone()),
        releases::check_all(&*store, &mut out.server)
    ) {
        Ok(((verdict, _), release_findings)) => {
            // A runner's report on an outbox table has the cause, so it replaces the doctor's own
            // finding.
            let problems = &verdict.problems;
            database_findings.retain(|finding| {
                !problems
                    .iter()
                    .any(|problem| outboxes::duplicates_problem(finding, problem))
            });

            out.items.extend(unserved::findings(problems));
            out.items.extend(release_findings);
            out.problems = FleetProblemsOut::new(&verdict);
            has_strict_problem = problems.iter().any(fails_strict);
        }
        // An error that was found already explains why the jobs cannot be counted.
        Err(_) if out.items.iter().any(DoctorFinding::is_open_error) => {}
        Err(error) => return Err(error.into()),
    }
    out.items.extend(database_findings);
    out.items.extend(directories::check_all(context));

    if let Some(kind) = &args.smoke {
        let timeout = Duration::from_millis(within_ms);
        match smoke::run(context, &store, kind.as_ref(), timeout).await {
            Ok((smoke, smoke_findings)) => {
                out.smoke = smoke;
                out.items.extend(smoke_findings);
            }
            Err(error) => {
                print_report(context, &out, report::print);
                return Err(error);
            }
        }
    }
    print_report(context, &out, report::print);

    Ok(exit_code(args, &out, has_strict_problem))
}

fn exit_code(args: &DoctorArgs, out: &DoctorReportOut, has_strict_problem: bool) -> ExitCode {
    let has_error = out.items.iter().any(DoctorFinding::is_open_error);
    let has_strict_failure = has_strict_problem || out.items.iter().any(is_strict_warning);

    if has_error || (args.strict && has_strict_failure) {
        ExitCode::Failed
    } else {
        ExitCode::Done
    }
}

fn print_damage_summary(findings: &[DoctorFinding], repair: bool) {
    let unrepaired = findings
        .iter()
        .filter(|finding| finding.is_open_error())
        .count();
    let errors = findings
        .iter()
        .filter(|finding| finding.severity == FindingSeverity::Error)
        .count();

    if errors > 0 {
        print_note(&repair_summary(errors, unrepaired, repair));
    }
}

/// Whether a finding is a warning that makes `--strict` fail.
fn is_strict_warning(finding: &DoctorFinding) -> bool {
    let is_about_backlog = [
        unserved::CHECK,
        outboxes::WAITING_CHECK,
        outboxes::REFUSED_CHECK,
    ]
    .contains(&finding.check);
    // The doctor may run on another machine, or as another user, than the runners.
    let is_about_this_machine = directories::CHECKS.contains(&finding.check);
    // A script may run the doctor before the runner that migrates an embedded store.
    let is_about_upgrade = [upgrade::CHECK, "layout"].contains(&finding.check);

    finding.severity == FindingSeverity::Warning
        && !is_about_backlog
        && !is_about_this_machine
        && !is_about_upgrade
}

/// Whether a problem makes `--strict` fail.
fn fails_strict(problem: &FleetProblem) -> bool {
    match (problem.state, problem.cause) {
        // Scripts run the doctor before the runners start, and while they are replaced.
        (
            _,
            ProblemCause::NoRunner
            | ProblemCause::NoHandler
            | ProblemCause::Versions
            | ProblemCause::LostRunner,
        ) => false,
        // A healthy fleet gets bad jobs too.
        (_, ProblemCause::DeadLetters | ProblemCause::RefusedRows) => false,
        (_, ProblemCause::Expired) if problem.size < EXPIRED_MIN => false,
        (FleetProblemCategory::Late, _) => problem.age >= Some(LATE_MAX),
        (state, _) => state != FleetProblemCategory::Waiting,
    }
}

fn print_report(
    context: &mut CommandContext,
    out: &DoctorReportOut,
    as_text: fn(&mut StdoutPrinter, &DoctorReportOut),
) {
    if context.out.is_json() {
        context.out.json_line(out);
    } else {
        as_text(&mut context.out, out);
    }
}

/// Checks the data, after the server. A command that the server refuses may explain why the data cannot be read.
async fn examine_data(
    store: &dyn Store,
    server: Result<StoreDiagnostics, StoreError>,
    repair: bool,
) -> Result<(StoreDiagnostics, Vec<DoctorFinding>), ActionError> {
    let (mut server, refusal) = match server {
        Ok(examination) => (examination, None),
        // The check of the data may show why the server refused, and whether that can be repaired.
        Err(error @ StoreError::Refused { .. }) => (StoreDiagnostics::default(), Some(error)),
        Err(error) => return Err(error.into()),
    };
    let place = match server.facts.get("store") {
        Some(DiagnosticValue::Text(place)) => place.clone(),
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
                print_note(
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
async fn print_quarantined(store: &dyn MaintenanceStore) {
    let Ok(counts) = store.counts_of(QueueSelection::None).await else {
        return;
    };
    let count = counts.orphans + counts.quarantined;
    if count == 0 {
        return;
    }

    print_note(&format!(
        "warning: the store has {count} quarantined index entries; the last ones:"
    ));
    for quarantined in store
        .set_aside(QUARANTINED_SHOWN_MAX)
        .await
        .unwrap_or_default()
    {
        let QuarantinedEntry {
            at_ms,
            place,
            entry,
            job,
            why: reason,
        } = quarantined;
        let job = job
            .map(|job| format!(", job {} of queue {}", job.id, job.queue))
            .unwrap_or_default();
        print_note(&escape_line(&format!(
            "  {} {place}: {entry}{job}: {reason}",
            units::rfc3339(at_ms)
        )));
    }
}

/// A finding about a database. Leave out `fix` if the message itself has the remedy.
fn database_finding(
    check: &'static str,
    severity: FindingSeverity,
    database: impl ToString,
    message: String,
    fix: Option<&str>,
) -> DoctorFinding {
    let fix = fix.unwrap_or("remove this cause; waiting jobs then start, and have used no attempt");
    DoctorFinding {
        check,
        severity,
        place: database.to_string(),
        message,
        fix: Some(fix.to_owned()),
        repaired: None,
    }
}

fn repair_summary(all: usize, left: usize, repair: bool) -> String {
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
        let any = hourhand_monitor::verdict::unavailable_store_problem(&StoreError::refused(
            String::new(),
        ));
        for (state, cause, seconds, fails) in [
            (
                FleetProblemCategory::Late,
                ProblemCause::FullRunners,
                42,
                true,
            ),
            (
                FleetProblemCategory::Late,
                ProblemCause::FullRunners,
                2,
                false,
            ),
            (
                FleetProblemCategory::Late,
                ProblemCause::NoRunner,
                42,
                false,
            ),
            (
                FleetProblemCategory::Failing,
                ProblemCause::Failing,
                0,
                true,
            ),
            (
                FleetProblemCategory::Failing,
                ProblemCause::Expired,
                0,
                false,
            ),
            (FleetProblemCategory::Held, ProblemCause::HeldKey, 0, true),
            (
                FleetProblemCategory::Broken,
                ProblemCause::Versions,
                42,
                false,
            ),
            (FleetProblemCategory::Waiting, ProblemCause::Rate, 42, false),
        ] {
            let problem = FleetProblem {
                state,
                cause,
                age: Some(Duration::from_secs(seconds)),
                ..any.clone()
            };
            assert_eq!(fails_strict(&problem), fails, "{problem:?}");
        }
    }

    #[test]
    fn the_repair_summary_counts_unrepaired_damage() {
        assert_eq!(repair_summary(3, 0, true), "all 3 repaired");
        assert_eq!(repair_summary(3, 1, true), "2 of 3 repaired, 1 left");
        assert!(repair_summary(3, 3, false).starts_with("3 found: doctor --repair"));
    }
}
