//! The parts of other runners' reports that a runner acts on. It parses them after each heartbeat, so it skips the rest.

use std::collections::BTreeMap;

use hourhand_core::aliases::KindAliases;
use hourhand_core::names::Name;
use hourhand_store::{ReportsBySession, SessionId, SessionSnapshot};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::database_wait::KindsWaitingForDatabase;
use crate::outbox_report::{ClaimPauseForOutboxLag, OutboxTableHealthReport};
use crate::retention_report::ReportedRetention;

/// Some fields of a [`RunnerReport`](crate::report::RunnerReport).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    /// One entry for each candidate. Only their number is of interest.
    pub trials: Vec<IgnoredAny>,
    pub databases: Vec<KindsWaitingForDatabase>,
    pub outboxes: BTreeMap<Name, OutboxTableHealthReport>,
    pub holds: BTreeMap<Name, ClaimPauseForOutboxLag>,
    pub retention: ReportedRetention,
    pub aliases: KindAliases,
}

pub type PeerReports = BTreeMap<SessionId, PeerReport>;

/// Leaves out the reports that can't be parsed.
pub fn parse(reports: &ReportsBySession) -> PeerReports {
    reports
        .iter()
        .filter_map(|(session, json)| {
            let report = serde_json::from_str(json.get()).ok()?;
            Some((session.clone(), report))
        })
        .collect()
}

/// The sessions, each without the kinds whose databases are unavailable to its runner.
pub fn with_runnable_kinds(
    sessions: &[SessionSnapshot],
    reports: &PeerReports,
) -> Vec<SessionSnapshot> {
    let mut sessions = sessions.to_vec();
    for snapshot in &mut sessions {
        if let Some(info) = &mut snapshot.info
            && let Some(report) = reports.get(&snapshot.session)
        {
            for wait in report.databases.iter().filter(|wait| wait.is_unavailable()) {
                info.kinds.retain(|kind| !wait.kinds.contains(kind));
            }
        }
    }
    sessions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database_wait::DependencyDownOrBusy;
    use crate::report::RunnerReport;
    use crate::samples::{database_wait, name, session};

    #[test]
    fn only_an_unavailable_database_takes_kinds_from_a_runner() {
        let databases = vec![
            database_wait("shop", DependencyDownOrBusy::Unavailable, &["a"]),
            database_wait("logs", DependencyDownOrBusy::Busy, &["b"]),
        ];
        let down = session(&["a", "b", "c"], 0);
        let report = RunnerReport {
            databases,
            ..RunnerReport::default()
        };
        let (_, json) = report.into_heartbeat();
        let reports = [(down.session.clone(), json)].into();
        let healthy = SessionSnapshot {
            session: SessionId("s2".into()),
            ..down.clone()
        };

        let kinds = |snapshot: SessionSnapshot| snapshot.info.expect("info").kinds;
        let found: Vec<_> = with_runnable_kinds(&[down, healthy], &parse(&reports))
            .into_iter()
            .map(kinds)
            .collect();
        assert_eq!(
            found,
            [&["b", "c"].map(name)[..], &["a", "b", "c"].map(name)]
        );
    }
}
