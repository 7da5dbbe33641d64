//! Outbox tables: whether a runner can use each one, and which have old or refused rows.

use std::sync::Arc;

use hourhand_fleet::outbox_report::{STUCK_AFTER, refused_rows};
use hourhand_monitor::verdict::{self, Problem};
use hourhand_sql::outbox::{State, Table};
use hourhand_sql::{Error, Settings};
use hourhand_store::{Finding, Severity};
use hourhand_util::phrases::span;

use super::databases::finding;

/// The names of these checks.
const CHECKS: [&str; 4] = ["outbox", "outbox-wait", "outbox-refused", "outbox-slow"];
const SLOW: &str = CHECKS[3];
const USABLE: &str = CHECKS[0];
/// `--strict` ignores the warnings about rows, as it does those about jobs that wait.
pub(super) const WAITING: &str = CHECKS[1];
pub(super) const REFUSED: &str = CHECKS[2];

const GOES_ON: &str = "remove this cause; no row is lost meanwhile";

/// Reads the table of a database that this machine can connect to.
pub(super) async fn check(settings: Arc<Settings>) -> Vec<Finding> {
    let table = Table::new(settings);
    let unusable = |error: Error| {
        vec![finding(
            USABLE,
            Severity::Error,
            &table.settings().name,
            error.to_string(),
            Some(GOES_ON),
        )]
    };
    let findings = look(&table).await.unwrap_or_else(unusable);
    table.close().await;
    findings
}

async fn look(table: &Table) -> Result<Vec<Finding>, Error> {
    table.check().await?;

    let name = &table.settings().name;
    let mut findings = Vec::new();
    for slowdown in table.brakes().await? {
        findings.push(finding(
            SLOW,
            Severity::Warning,
            name,
            slowdown.to_owned(),
            Some("change that; the table works meanwhile"),
        ));
    }

    if let Some(age) = table.oldest().await?.filter(|age| *age >= STUCK_AFTER) {
        let message = format!("its oldest row has waited for {}", span(age));
        let fix = "check that a runner with this `outbox` setting runs, and reaches its store";
        findings.push(finding(
            WAITING,
            Severity::Warning,
            name,
            message,
            Some(fix),
        ));
    }

    let refused = table.count(State::Refused).await?;
    if refused > 0 {
        let fix = format!("`hourhand outbox list {name}` shows why; then retry or delete them");
        findings.push(finding(
            REFUSED,
            Severity::Warning,
            name,
            refused_rows(refused),
            Some(&fix),
        ));
    }
    Ok(findings)
}

/// Whether a finding about the rows of a table is also this problem.
pub(super) fn repeats(own_finding: &Finding, problem: &Problem) -> bool {
    let check = match problem.state {
        verdict::State::Late => WAITING,
        verdict::State::Held => REFUSED,
        _ => return false,
    };
    own_finding.check == check && problem.name.as_ref() == Some(&own_finding.place)
}
