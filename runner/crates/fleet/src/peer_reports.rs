//! The parts of other runners' reports that a runner acts on. It parses them after each heartbeat, so it skips the rest.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_store::{Reports, SessionId, SessionSeen};
use serde::Deserialize;

use crate::database_wait::DatabaseWait;
use crate::outbox_report::{Hold, OutboxReport};

/// Some fields of a [`Report`](crate::report::Report).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    pub databases: Vec<DatabaseWait>,
    pub outboxes: BTreeMap<Name, OutboxReport>,
    pub holds: BTreeMap<Name, Hold>,
}

pub type PeerReports = BTreeMap<SessionId, PeerReport>;

/// Leaves out the reports that can't be parsed.
pub fn parse(reports: &Reports) -> PeerReports {
    reports
        .iter()
        .filter_map(|(session, json)| {
            let report = serde_json::from_str(json.get()).ok()?;
            Some((session.clone(), report))
        })
        .collect()
}

/// The sessions, each without the kinds whose databases are unavailable to its runner.
pub fn with_runnable_kinds(sessions: &[SessionSeen], reports: &PeerReports) -> Vec<SessionSeen> {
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
    use crate::database_wait::DatabaseState;
    use crate::report::Report;
    use crate::samples::{name, session, wait};

    #[test]
    fn only_an_unavailable_database_takes_kinds_from_a_runner() {
        let databases = vec![
            wait("shop", DatabaseState::Unavailable, &["a"]),
            wait("logs", DatabaseState::Busy, &["b"]),
        ];
        let down = session(&["a", "b", "c"], 0);
        let report = Report {
            databases,
            ..Report::default()
        };
        let (_, json) = report.write();
        let reports = [(down.session.clone(), json)].into();
        let healthy = SessionSeen {
            session: SessionId("s2".into()),
            ..down.clone()
        };

        let kinds = |snapshot: SessionSeen| snapshot.info.expect("info").kinds;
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
