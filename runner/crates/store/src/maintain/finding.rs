//! Findings: damage inside a store ([`RepairStore::doctor`](crate::RepairStore::doctor)), or a problem of its
//! environment ([`ExamineStore::examine`](crate::ExamineStore::examine)).

use serde::Serialize;

use crate::JobRef;

/// How bad a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FindingSeverity {
    /// Jobs work, but an operator should know.
    Warning,
    /// Jobs are damaged, or will not work as promised.
    Error,
}

/// One problem inside a store, or of its environment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DoctorFinding {
    /// The name of the check: one of [`CHECKS`] or [`SERVER_CHECKS`]. Programs can rely on it.
    pub check: &'static str,
    /// How bad it is.
    pub severity: FindingSeverity,
    /// Where the problem is, in human-readable form: a job, an index entry, a counter, a server.
    pub place: String,
    /// The problem.
    pub message: String,
    /// What to do about it, with the command if there is one. `None` if it was repaired.
    pub fix: Option<String>,
    /// What the repair did. `None` if nothing was repaired.
    pub repaired: Option<String>,
}

/// The checks inside a store.
pub const CHECKS: [&str; 26] = [
    "bad-lane",        // a lane that cannot be read
    "bad-lease",       // a lease that cannot be read, or whose lane differs from its job's
    "bad-past",        // a history that cannot be read
    "bad-record",      // a job that cannot be read
    "bad-schedule",    // a schedule that cannot be read, or is missing from the index of times
    "bad-state",       // an entry of state that cannot be read
    "count",           // the counts of all states do not add up to the number of jobs
    "counter",         // a counter with a wrong value
    "double-id",       // two jobs with one id, and neither has ended
    "integrity",       // the file is damaged
    "lost-id",         // the id of an unfinished job does not resolve to that job
    "lost-job",        // a job that is neither waiting, nor leased, nor finished
    "old-sqlite",      // the file was written by an SQLite with a known fault
    "orphan-entry",    // an entry of an index without a job
    "orphan-lease",    // a lease without a job
    "orphan-log",      // a log without a job, or that its job does not list
    "orphan-past",     // a history without a job
    "orphan-progress", // progress without a job
    "orphan-recall",   // an operator's recall of a lease that is gone
    "sequence",        // sequence numbers may be issued twice
    "unknown-name",    // an unknown name in Hourhand's namespace
    "unlisted-id",     // an id that never expires, or that a generated id may collide with
    "unlisted-lane",   // jobs in a lane that runners don't find
    "wrong-entry",     // an index entry that does not match its job
    "wrong-id",        // an id that resolves to no job, or to another job
    "wrong-type",      // foreign data under one of our names
];

/// The checks of the server, or of the file and its disk.
pub const SERVER_CHECKS: [&str; 23] = [
    "access",         // an operation that the store denies to this user
    "aof-replay",     // the server would drop writes when it loads its append-only file
    "aof-rewrite",    // the append-only file is never rewritten, or all the time
    "claim-latency",  // claims take long
    "clients",        // the server is near its connection limit
    "clock",          // the store's clock differs from this machine's
    "disk",           // the disk failed, or is nearly full
    "dropped-writes", // it has done so at its start
    "eviction",       // the server deletes jobs when its memory is full
    "file-mode",      // others may read or write the file
    "file-system",    // SQLite is not safe there
    "lateness",       // a test job started late
    "layout",         // the store needs a migration
    "log-size",       // the write-ahead log of the embedded store is not being truncated
    "memory",         // hardly any memory is left
    "not-looked-at",  // a check was skipped because it would take too long
    "persistence",    // a server crash or power failure can lose data
    "replica",        // the server is a replica
    "replication",    // too few replicas, or a replica lags
    "round-trip",     // calls take long
    "shards",         // an inconsistency between the shards of a cluster
    "smoke",          // a test job did not run
    "unserved",       // jobs are due, and no runner starts them
];

/// The command that repairs most damage inside a store.
pub const REPAIR: &str = "hourhand doctor --repair";
/// What to do about a file that SQLite finds damaged.
pub const DAMAGED_FILE: &str = "keep a copy of the damaged file, and restore a backup, or recover what can be read as docs/operate/backup.md explains";

/// The advice for a wrong job count that no other finding explains.
const WRONG_COUNT_FIX: &str =
    "run the doctor again; if this stays, keep a copy of the store and report a fault of Hourhand";

impl DoctorFinding {
    /// An error inside the store. `None` when `check` is not one of [`CHECKS`].
    pub fn new(
        check: &str,
        place: String,
        message: String,
        repaired: Option<String>,
    ) -> Option<Self> {
        let check = CHECKS.into_iter().find(|known| *known == check)?;
        let advice = match check {
            "integrity" => DAMAGED_FILE,
            "count" => WRONG_COUNT_FIX,
            _ => REPAIR,
        };
        let fix = repaired.is_none().then(|| advice.to_owned());

        Some(Self {
            check,
            severity: FindingSeverity::Error,
            place,
            message,
            fix,
            repaired,
        })
    }

    /// A warning about harmless foreign data under Hourhand's names, from another program or a
    /// newer version. A repair leaves that data alone.
    pub fn stranger(place: String, message: String) -> Self {
        let fix = Some("delete it if no program needs it".to_owned());
        Self {
            check: "unknown-name",
            severity: FindingSeverity::Warning,
            place,
            message,
            fix,
            repaired: None,
        }
    }

    /// A finding about the store's environment: its server or file. `check` is one of
    /// [`SERVER_CHECKS`].
    pub fn around(
        check: &'static str,
        severity: FindingSeverity,
        place: impl Into<String>,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        debug_assert!(SERVER_CHECKS.contains(&check), "{check} is not listed");

        Self {
            check,
            severity,
            place: place.into(),
            message: message.into(),
            fix: Some(fix.into()),
            repaired: None,
        }
    }

    /// The finding as one line for a log.
    pub fn line(&self) -> String {
        let fix = match &self.fix {
            Some(fix) => format!("; {fix}"),
            None => String::new(),
        };
        format!("{}: {}{fix}", self.place, self.message)
    }

    /// Whether it is an error that was not repaired.
    pub fn is_open_error(&self) -> bool {
        self.severity == FindingSeverity::Error && self.repaired.is_none()
    }
}

/// An index entry that claims or the doctor have quarantined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuarantinedEntry {
    /// When it was quarantined, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its former location: a queue and a kind, or the doctor's name for the index.
    pub place: String,
    /// The entry.
    pub entry: String,
    /// The job that it names, if that exists.
    pub job: Option<JobRef>,
    /// What is wrong with it.
    pub why: &'static str,
}

impl QuarantinedEntry {
    /// The entry refers to no job that waits in this index.
    pub const ORPHAN: &'static str = "no job that it could be waits there";
    /// The entry is malformed: Hourhand never writes such an entry.
    pub const DIRT: &'static str = "no job has such a name or due time";
}
