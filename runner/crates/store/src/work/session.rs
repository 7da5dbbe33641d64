//! Sessions of runners: what a heartbeat sends and returns, and how long a lease lasts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{FleetDowntime, ListedLease, LostRunner, StoreError};

/// The default lease: how long a runner may miss heartbeats before other runners reclaim its jobs.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(5);

/// The shortest lease that can be set.
pub const LEASE_MIN: Duration = Duration::from_secs(1);

/// One run of a runner, from start to end. Leases belong to it. Random, never reused.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub Arc<str>);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a runner reports about itself with each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunnerInfo {
    /// Its name: `host:pid`, or the configured one.
    pub name: String,
    /// Its machine.
    pub host: String,
    /// Its process id.
    pub pid: u32,
    /// Hourhand's version.
    pub version: String,
    /// When it started, by the store's clock in milliseconds since 1970. 0 until it knows that
    /// clock.
    pub started_ms: u64,
    /// Its slots.
    pub concurrency: u32,
    /// Running jobs.
    pub running: u32,
    /// Prefetched jobs, which have not started.
    pub held: u32,
    /// Kinds that it serves.
    pub kinds: Vec<Name>,
    /// Whether it has stopped claiming.
    pub stopping: bool,
    /// While it is stopping, the lease tokens of the running jobs that can repeat nothing, because their handlers have no
    /// grant for HTTP or `autocommit`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restartable_tokens: Vec<u64>,
    /// The only queues that it takes jobs from; all when empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<Name>,
    /// Modules that do not load, and whose kinds it does not serve: the first few.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub broken: Vec<BrokenModule>,
    /// Whether it can send alerts about the store to a webhook; `None` if it does not monitor the
    /// store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reports: Option<bool>,
    /// The share of the fleet's work that it takes at most, in percent; `None` without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<u8>,
    /// Whether it is still loading modules at start-up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loading: bool,
}

/// A module that a runner cannot load.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenModule {
    /// Its kind, or the name of its file without `.wasm`.
    pub kind: String,
    /// Why, in one short line.
    pub error: String,
}

/// A registered session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionSnapshot {
    /// The session's id.
    pub session: SessionId,
    /// Counts up with each heartbeat, and with each claim that takes jobs.
    pub beat: u64,
    /// When the store received the last heartbeat, in milliseconds since 1970. It is for people
    /// only: no decision about a lease uses it.
    pub beat_ms: u64,
    /// What the runner reports about itself; `None` if that cannot be parsed.
    pub info: Option<RunnerInfo>,
    /// How long it may miss heartbeats before other runners reclaim its jobs, in milliseconds. 0 if
    /// its heartbeat has no such value, or cannot be parsed.
    pub lease_ms: u64,
}

/// The key `receipts` of a report has one character for each of [`RunnerInfo::kinds`]. This one
/// marks a kind whose jobs write no receipts.
pub const NO_RECEIPTS: char = '-';

/// The report in each session's heartbeat.
pub type ReportsBySession = BTreeMap<SessionId, Box<RawValue>>;

/// The registered sessions, with the reports of their last heartbeats.
#[derive(Debug, Clone, Default)]
pub struct RegisteredSessions {
    /// Every registered session.
    pub sessions: Vec<SessionSnapshot>,
    /// Their reports.
    pub reports: ReportsBySession,
}

/// The answer to a heartbeat.
#[derive(Debug, Clone)]
pub struct HeartbeatReply {
    /// The store's clock, in microseconds since 1970.
    pub now_us: u64,
    /// The session's beat after this heartbeat.
    pub beat: u64,
    /// The session's beat before this heartbeat; `None` if it was not registered. It is lower than
    /// an earlier answer only if the store has lost data.
    pub beat_before: Option<u64>,
    /// A new number of the store's sequence, higher than all before.
    pub mark: u64,
    /// The store's name as [`Store::identity`](crate::Store::identity) returns it; empty until that
    /// is called for the first time.
    pub identity: String,
    /// All sessions that are registered or have a lease. A session that is known by its leases
    /// alone has `info: None` and beat 0.
    pub sessions: Vec<SessionSnapshot>,
    /// The reports of those sessions.
    pub reports: ReportsBySession,
    /// Leases of this session that an operator recalls.
    pub recalls: Vec<LeaseRecall>,
    /// The earliest due time in the requested lanes, suspects included, in milliseconds since 1970.
    /// It lies in the past when a job is ready. Paused queues do not count.
    pub next_due_ms: Option<u64>,
    /// Whether any session has a lease. If not, [`leases`](crate::ReclaimJobs::leases) would have
    /// been empty at this moment.
    pub leased: bool,
    /// A number that changes when there are new lanes ([`lanes`](crate::ClaimJobs::lanes)).
    pub lanes: u64,
    /// The earliest `wake_ms` of all schedules, in milliseconds since 1970.
    pub schedules_ms: Option<u64>,
    /// The latest gap without any runner, if there was one.
    pub away: Option<FleetDowntime>,
    /// The version of the canaries' record.
    pub canaries: u64,
}

/// An operator's request about a leased job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRecall {
    /// The job's record.
    pub record: u64,
    /// The lease's token.
    pub token: u64,
    /// What the runner should do.
    pub action: RecallAction,
}

/// What a runner should do with a recalled job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecallAction {
    /// Stop the job, running or prefetched, and settle it as cancelled.
    Cancel,
    /// Release the job if it has not started. Otherwise leave it alone.
    Release,
}

#[derive(Serialize)]
struct OutgoingHeartbeat<'a> {
    #[serde(flatten)]
    info: &'a RunnerInfo,
    lease_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct ParsedHeartbeat {
    #[serde(flatten)]
    info: RunnerInfo,
    #[serde(default)]
    lease_ms: u64,
}

/// Serialises a heartbeat to JSON. `lease` comes from the store's options.
pub fn said(
    info: &RunnerInfo,
    report: Option<&RawValue>,
    lease: Option<Duration>,
) -> Result<String, StoreError> {
    let lease_ms = lease.map_or(0, |lease| lease.as_millis() as u64);
    let heartbeat = OutgoingHeartbeat {
        info,
        lease_ms,
        report,
    };

    serde_json::to_string(&heartbeat)
        .map_err(|error| StoreError::Invalid(format!("invalid runner info: {error}")))
}

impl RegisteredSessions {
    /// Adds a session, with the report from its last heartbeat.
    pub fn add(&mut self, snapshot: SessionSnapshot, heartbeat_json: &str) {
        #[derive(Deserialize)]
        struct HeartbeatReportFields {
            report: Box<RawValue>,
        }

        if let Ok(HeartbeatReportFields { report }) = serde_json::from_str(heartbeat_json) {
            self.reports.insert(snapshot.session.clone(), report);
        }
        self.sessions.push(snapshot);
    }

    /// Whether the session's jobs of this kind may write receipts. Only its last heartbeat can rule
    /// that out, because other runners may have other handlers.
    pub fn may_have_receipts(&self, session: &str, kind: &Name) -> bool {
        self.receipts_mark(session, kind) != Some(NO_RECEIPTS)
    }

    fn receipts_mark(&self, session: &str, kind: &Name) -> Option<char> {
        #[derive(Deserialize)]
        struct ReportedReceipts {
            receipts: String,
        }

        let snapshot = self
            .sessions
            .iter()
            .find(|other| *other.session.0 == *session)?;
        let kinds = &snapshot.info.as_ref()?.kinds;
        let index = kinds.iter().position(|other| other == kind)?;

        let report = self.reports.get(&snapshot.session)?;
        let reported: ReportedReceipts = serde_json::from_str(report.get()).ok()?;
        reported.receipts.chars().nth(index)
    }

    /// What is known of a lost session with these leases.
    pub fn lost_runner(&self, session: &SessionId, leases: &[ListedLease]) -> LostRunner {
        let mut lost = LostRunner::default();
        for listed in leases {
            let kind = listed.lane.served_kind();
            if self.may_have_receipts(&session.0, &kind) {
                lost.kinds_with_receipts.insert(kind.into_owned());
            }
        }

        let snapshot = self.sessions.iter().find(|other| other.session == *session);
        if let Some(info) = snapshot.and_then(|snapshot| snapshot.info.as_ref()) {
            lost.was_stopping = info.stopping;
            lost.restartable_tokens.extend(&info.restartable_tokens);
        }
        lost
    }
}

impl SessionSnapshot {
    /// Parses a session from its last heartbeat. `heartbeat_json` is empty for an unregistered
    /// session that only has leases.
    pub fn heard(session: SessionId, beat: u64, beat_ms: u64, heartbeat_json: &str) -> Self {
        let mut info = None;
        let mut lease_ms = 0;
        if let Ok(heartbeat) = serde_json::from_str::<ParsedHeartbeat>(heartbeat_json) {
            info = Some(heartbeat.info);
            lease_ms = heartbeat.lease_ms;
        }

        Self {
            session,
            beat,
            beat_ms,
            info,
            lease_ms,
        }
    }

    /// How long it may miss heartbeats before other runners may reclaim its jobs. This is its own
    /// runner's setting, not the caller's. `None` for an unregistered session that only has leases.
    pub fn lease(&self) -> Option<Duration> {
        match self.lease_ms {
            0 if self.beat == 0 => None,
            0 => Some(LEASE_DEFAULT),
            ms => Some(Duration::from_millis(ms).max(LEASE_MIN)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_carries_its_lease_and_a_missing_lease_gets_the_default() {
        let without_lease = r#"{"name": "host:7", "host": "host", "pid": 7, "version": "0.1.0", "started_ms": 1,
            "concurrency": 128, "running": 2, "held": 1, "kinds": ["a"], "stopping": false}"#;
        let info: RunnerInfo = serde_json::from_str(without_lease).expect("info");
        let parse = |text: &str| SessionSnapshot::heard(SessionId("s".into()), 1, 0, text);

        let snapshot = parse(&said(&info, None, Some(Duration::from_secs(7))).expect("text"));
        assert_eq!(
            (snapshot.lease(), snapshot.info.as_ref()),
            (Some(Duration::from_secs(7)), Some(&info))
        );

        let snapshot = parse(without_lease);
        assert_eq!(
            (snapshot.lease(), snapshot.info),
            (Some(LEASE_DEFAULT), Some(info))
        );
        assert_eq!(
            parse("{").lease(),
            Some(LEASE_DEFAULT),
            "who beats has a lease"
        );
        assert_eq!(
            SessionSnapshot::heard(SessionId("s".into()), 0, 0, "").lease(),
            None
        );
    }
}
