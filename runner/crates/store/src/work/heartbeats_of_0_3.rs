//! Translates between the heartbeats of version 0.3 and later ones, so that both versions work in
//! one fleet.
//!
//! A report of 0.3 has no `format`, `databases` or `outboxes`. That version lists the last two
//! among the broken modules, whose names have no slash:
//!
//! | `kind` | `error` |
//! |---|---|
//! | `database/NAME/STATE/KIND,KIND` | the cause |
//! | `database/NAME/outbox` | the status of the outbox table, as JSON |

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};

use crate::{BrokenModule, ReportsBySession, RunnerInfo, SessionSnapshot};

const DATABASE_ENTRY_PREFIX: &str = "database/";

/// The fields of a report that 0.3 has as entries.
#[derive(Default, Deserialize)]
#[serde(default)]
struct DatabaseReportFields {
    databases: Vec<ReportedDatabaseWait>,
    outboxes: BTreeMap<Name, ReportedOutboxStatus>,
}

#[derive(Serialize, Deserialize)]
struct ReportedDatabaseWait {
    database: Name,
    state: String,
    kinds: Vec<Name>,
    message: String,
}

#[derive(Serialize, Deserialize)]
struct ReportedOutboxStatus {
    is_readable: bool,
    waited_ms: u64,
    refused: Option<u64>,
    obstacle: Option<(String, String)>,
}

impl DatabaseReportFields {
    /// Parses an entry of 0.3 into the fields. `None` for a real module, and for a malformed entry.
    fn add_legacy_entry(&mut self, entry: &BrokenModule) -> Option<()> {
        let parts: Vec<&str> = entry
            .kind
            .strip_prefix(DATABASE_ENTRY_PREFIX)?
            .split('/')
            .collect();
        let database = Name::new(parts[0]).ok()?;

        match parts[1..] {
            ["outbox"] => {
                let outbox = serde_json::from_str(&entry.error).ok()?;
                self.outboxes.insert(database, outbox);
            }
            [state @ ("unavailable" | "busy"), kinds] => {
                let kinds = kinds
                    .split(',')
                    .filter_map(|kind| Name::new(kind).ok())
                    .collect();
                self.databases.push(ReportedDatabaseWait {
                    database,
                    state: state.to_owned(),
                    kinds,
                    message: entry.error.clone(),
                });
            }
            _ => return None,
        }
        Some(())
    }
}

fn is_of_0_3(report: &RawValue) -> bool {
    #[derive(Deserialize)]
    struct ReportFormatField {
        format: Option<u32>,
    }

    matches!(
        serde_json::from_str(report.get()),
        Ok(ReportFormatField { format: None })
    )
}

/// Leaves only the real modules in the heartbeat of any version.
pub(super) fn remove_database_entries(info: &mut RunnerInfo) {
    info.broken
        .retain(|module| !module.kind.starts_with(DATABASE_ENTRY_PREFIX));
}

/// A report of 0.3 with the entries of its heartbeat as fields. `None` if the report is complete as
/// it is.
pub(super) fn upgrade_report(report: &RawValue, broken: &[BrokenModule]) -> Option<Box<RawValue>> {
    let mut fields = DatabaseReportFields::default();
    let mut has_entries = false;
    for entry in broken {
        has_entries |= fields.add_legacy_entry(entry).is_some();
    }
    if !has_entries || !is_of_0_3(report) {
        return None;
    }

    let mut report: Map<String, Value> = serde_json::from_str(report.get()).ok()?;
    report.insert("databases".to_owned(), json!(fields.databases));
    report.insert("outboxes".to_owned(), json!(fields.outboxes));
    to_raw_value(&report).ok()
}

/// Adapts a runner's heartbeats to the runners of 0.3 in its fleet. It assumes that there are some
/// until the first reply.
#[derive(Debug, Default)]
pub struct LegacyHeartbeatAdapter {
    has_no_legacy_peers: AtomicBool,
}

impl LegacyHeartbeatAdapter {
    /// Records whether any live session is of version 0.3. Runners of 0.1 and 0.2 have no report,
    /// and need no entries.
    pub fn note<'a>(
        &self,
        live: impl Iterator<Item = &'a SessionSnapshot>,
        reports: &ReportsBySession,
    ) {
        let mut reports = live.filter_map(|snapshot| reports.get(&snapshot.session));
        let has_legacy_peer = reports.any(|report| is_of_0_3(report));
        self.has_no_legacy_peers.store(!has_legacy_peer, SeqCst);
    }

    /// Repeats the databases and outbox tables of `report` as entries of `info`, if a runner of 0.3
    /// may read them.
    pub fn adapt(&self, info: &mut RunnerInfo, report: &RawValue) {
        if self.has_no_legacy_peers.load(SeqCst) {
            return;
        }

        let DatabaseReportFields {
            databases,
            outboxes,
        } = serde_json::from_str(report.get()).unwrap_or_default();
        for wait in databases {
            let kinds = Vec::from_iter(wait.kinds.iter().map(Name::as_str)).join(",");
            info.broken.push(BrokenModule {
                kind: format!(
                    "{DATABASE_ENTRY_PREFIX}{}/{}/{kinds}",
                    wait.database, wait.state
                ),
                error: wait.message,
            });
        }

        for (database, outbox) in outboxes {
            let error = serde_json::to_string(&outbox).expect("numbers and texts are JSON");
            info.broken.push(BrokenModule {
                kind: format!("{DATABASE_ENTRY_PREFIX}{database}/outbox"),
                error,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::session::said;
    use crate::{RegisteredSessions, SessionId};

    /// A real module, and the entries as 0.3 writes them.
    const ENTRIES: [(&str, &str); 5] = [
        ("database", "no export"),
        ("database/shop/unavailable/a,b", "down"),
        ("database/logs/busy/outbox", "all in use"),
        ("database/spare/unavailable/", "down too"),
        (
            "database/shop/outbox",
            r#"{"is_readable":false,"waited_ms":31000,"refused":null,"obstacle":["database","down"]}"#,
        ),
    ];

    /// The report that has the same as [`ENTRIES`].
    fn report(format: Option<u32>) -> Value {
        let mut report = json!({"versions": "1+2,", "follows": 7, "databases": [
            {"database": "shop", "state": "unavailable", "kinds": ["a", "b"], "message": "down"},
            {"database": "logs", "state": "busy", "kinds": ["outbox"], "message": "all in use"},
            {"database": "spare", "state": "unavailable", "kinds": [], "message": "down too"},
        ], "outboxes": {
            "shop": {
                "is_readable": false, "waited_ms": 31000, "refused": null,
                "obstacle": ["database", "down"],
            },
        }});
        if let Some(format) = format {
            report["format"] = format.into();
        }
        report
    }

    fn report_of_0_3() -> Value {
        json!({"versions": "1+2,", "follows": 7})
    }

    fn raw(report: &Value) -> Box<RawValue> {
        to_raw_value(report).expect("JSON")
    }

    fn info(entries: &[(&str, &str)]) -> RunnerInfo {
        let broken: Vec<_> = entries
            .iter()
            .map(|(kind, error)| json!({"kind": kind, "error": error}))
            .collect();
        let info = json!({
            "name": "host:7", "host": "host", "pid": 7, "version": "0.3.0", "started_ms": 1,
            "concurrency": 128, "running": 0, "held": 0, "kinds": ["a", "b"], "stopping": false,
            "broken": broken,
        });
        serde_json::from_str(&info.to_string()).expect("info")
    }

    /// What a store returns after this heartbeat.
    fn stored(entries: &[(&str, &str)], report: Option<&Value>) -> RegisteredSessions {
        let text = said(&info(entries), report.map(raw).as_deref(), None).expect("text");
        let mut all = RegisteredSessions::default();
        all.add(
            SessionSnapshot::heard(SessionId("s".into()), 1, 1, &text),
            &text,
        );
        all
    }

    /// The report that readers get. They must see only the real module.
    fn read(entries: &[(&str, &str)], report: &Value) -> Value {
        let RegisteredSessions { sessions, reports } = stored(entries, Some(report));
        assert_eq!(sessions[0].info, Some(info(&ENTRIES[..1])));
        serde_json::from_str(reports[&sessions[0].session].get()).expect("JSON")
    }

    #[test]
    fn entries_of_0_3_are_read_as_fields_of_its_report() {
        assert_eq!(read(&ENTRIES, &report_of_0_3()), report(None));
        assert_eq!(read(&ENTRIES[..1], &report_of_0_3()), report_of_0_3());
    }

    #[test]
    fn entries_beside_a_later_report_are_ignored() {
        assert_eq!(read(&ENTRIES, &report(Some(2))), report(Some(2)));
        assert_eq!(read(&ENTRIES[..2], &report(Some(2))), report(Some(2)));
    }

    #[test]
    fn a_damaged_entry_spoils_no_other() {
        let damaged = [
            ("database/", ""),
            ("database/logs/outbox", "{}"),
            ("database/shop/asleep/a", ""),
        ];
        assert_eq!(
            read(&[&damaged[..], &ENTRIES[..]].concat(), &report_of_0_3()),
            report(None)
        );
    }

    #[test]
    fn entries_are_written_at_first_and_while_a_runner_of_0_3_is_live() {
        let adapter = LegacyHeartbeatAdapter::default();
        let own = report(Some(2));
        let written = || {
            let mut info = info(&ENTRIES[..1]);
            adapter.adapt(&mut info, &raw(&own));
            info
        };
        let beside = |other: RegisteredSessions, live: usize| {
            adapter.note(other.sessions.iter().take(live), &other.reports);
            written()
        };
        let with = info(&ENTRIES);
        let without = info(&ENTRIES[..1]);

        assert_eq!(written(), with, "before the first reply");
        assert_eq!(
            beside(stored(&ENTRIES, Some(&own)), 1),
            without,
            "a later version that writes entries"
        );
        assert_eq!(beside(stored(&[], Some(&report_of_0_3())), 1), with);
        assert_eq!(beside(stored(&[], None), 1), without, "0.1 or 0.2");
        assert_eq!(beside(stored(&ENTRIES, Some(&report_of_0_3())), 1), with);
        assert_eq!(
            beside(stored(&ENTRIES, Some(&report_of_0_3())), 0),
            without,
            "0.3, but not live"
        );
    }
}
