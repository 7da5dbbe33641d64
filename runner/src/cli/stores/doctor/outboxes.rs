//! Outbox tables: whether a runner can use each one, and which have old or refused rows.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_sql::outbox::{State, Table};
use hourhand_sql::{Error, Settings};
use hourhand_store::{Counted, Finding, Operate, Severity, StoreError};

use super::databases::finding;
use crate::json::outbox_report::{STUCK_AFTER, outbox_reports, outboxes, refused_rows};
use crate::json::stats_out::serving;
use crate::observe::alerts::span;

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
        vec![finding(USABLE, Severity::Error, &table.settings().name, error.to_string(), Some(GOES_ON))]
    };
    let found = look(&table).await.unwrap_or_else(unusable);
    table.close().await;
    found
}

async fn look(table: &Table) -> Result<Vec<Finding>, Error> {
    table.check().await?;
    let (name, mut found) = (&table.settings().name, Vec::new());
    for brake in table.brakes().await? {
        found.push(finding(
            SLOW,
            Severity::Warning,
            name,
            brake.to_owned(),
            Some("change that; the table works meanwhile"),
        ));
    }
    if let Some(age) = table.oldest().await?.filter(|age| *age >= STUCK_AFTER) {
        let message = format!("its oldest row has waited for {}", span(age));
        let fix = "check that a runner with this `outbox` setting runs, and reaches its store";
        found.push(finding(WAITING, Severity::Warning, name, message, Some(fix)));
    }
    let refused = table.count(State::Refused).await?;
    if refused > 0 {
        let fix = format!("`hourhand outbox list {name}` shows why; then retry or delete them");
        found.push(finding(REFUSED, Severity::Warning, name, refused_rows(refused), Some(&fix)));
    }
    Ok(found)
}

/// The tables that live runners report as stuck, with the cause.
pub(super) async fn reported(store: &dyn Operate) -> Result<Vec<Finding>, StoreError> {
    let sessions = store.sessions().await?;
    if sessions.iter().filter_map(|seen| seen.info.as_ref()).flat_map(outbox_reports).next().is_none() {
        return Ok(Vec::new());
    }
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let stuck_on_one = |database: &Name| {
        serving(&sessions, now_ms).find_map(|info| {
            let (_, own) =
                outbox_reports(info).find(|(name, own)| name == database && own.waited() >= STUCK_AFTER)?;
            Some(format!("on {}, {}", info.name, own.explanation()))
        })
    };
    let found = outboxes(serving(&sessions, now_ms)).into_iter().filter_map(|(database, best)| {
        let message =
            if best.waited() >= STUCK_AFTER { best.explanation() } else { stuck_on_one(&database)? };
        Some(finding(WAITING, Severity::Warning, database, message, Some(GOES_ON)))
    });
    Ok(found.collect())
}
