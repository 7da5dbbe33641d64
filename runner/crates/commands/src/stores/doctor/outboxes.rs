//! Outbox tables: whether a runner can use each one, and which have old or refused rows.

use std::sync::Arc;

use hourhand_fleet::outbox_report::{STUCK_AFTER, refused_rows};
use hourhand_monitor::verdict::{self, FleetProblem};
use hourhand_sql::outbox::{OutboxRowState, OutboxTable};
use hourhand_sql::{DatabaseSettings, SqlDriverError};
use hourhand_store::{DoctorFinding, FindingSeverity};
use hourhand_util::phrases::human_duration;

use super::database_finding;

/// The names of these checks.
const CHECKS: [&str; 4] = ["outbox", "outbox-wait", "outbox-refused", "outbox-slow"];
const SLOW_CHECK: &str = CHECKS[3];
const USABLE_CHECK: &str = CHECKS[0];
/// `--strict` ignores the warnings about rows, as it does those about jobs that wait.
pub(super) const WAITING_CHECK: &str = CHECKS[1];
pub(super) const REFUSED_CHECK: &str = CHECKS[2];

const UNUSABLE_FIX: &str = "remove this cause; no row is lost meanwhile";

/// Reads the table of a database that this machine can connect to.
pub(super) async fn check(settings: Arc<DatabaseSettings>) -> Vec<DoctorFinding> {
    let table = OutboxTable::new(settings);
    let unusable = |error: SqlDriverError| {
        vec![database_finding(
            USABLE_CHECK,
            FindingSeverity::Error,
            &table.settings().name,
            error.to_string(),
            Some(UNUSABLE_FIX),
        )]
    };
    let findings = examine_table(&table).await.unwrap_or_else(unusable);
    table.close().await;
    findings
}

async fn examine_table(table: &OutboxTable) -> Result<Vec<DoctorFinding>, SqlDriverError> {
    table.check().await?;

    let name = &table.settings().name;
    let mut findings = Vec::new();
    for slowdown in table.performance_warnings().await? {
        findings.push(database_finding(
            SLOW_CHECK,
            FindingSeverity::Warning,
            name,
            slowdown.to_owned(),
            Some("change that; the table works meanwhile"),
        ));
    }

    if let Some(age) = table
        .oldest_waiting_age()
        .await?
        .filter(|age| *age >= STUCK_AFTER)
    {
        let message = format!("its oldest row has waited for {}", human_duration(age));
        let fix = "check that a runner with this `outbox` setting runs, reaches its store, and owns the table";
        findings.push(database_finding(
            WAITING_CHECK,
            FindingSeverity::Warning,
            name,
            message,
            Some(fix),
        ));
    }

    let refused = table.count(OutboxRowState::Refused).await?;
    if refused > 0 {
        let fix = format!("`hourhand outbox list {name}` shows why; then retry or delete them");
        findings.push(database_finding(
            REFUSED_CHECK,
            FindingSeverity::Warning,
            name,
            refused_rows(refused),
            Some(&fix),
        ));
    }
    Ok(findings)
}

/// Whether a finding about the rows of a table is also this problem.
pub(super) fn duplicates_problem(own_finding: &DoctorFinding, problem: &FleetProblem) -> bool {
    let check = match problem.state {
        verdict::FleetProblemCategory::Late => WAITING_CHECK,
        verdict::FleetProblemCategory::Held => REFUSED_CHECK,
        _ => return false,
    };
    own_finding.check == check && problem.name.as_ref() == Some(&own_finding.place)
}
