//! Runners, counts and a job for the unit tests of this crate, and of the crates above it.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{Job, JobMarks, JobState, JobView, Priority, StoredProgress};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{AttemptFailure, FailureReason, HistoryEvent};
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_store::{NamespaceCounts, QueueCounts, RunnerInfo, SessionId, SessionSnapshot};

use crate::database_wait::{DependencyDownOrBusy, KindsWaitingForDatabase};
use crate::report::{LiveRunner, ReportedKindVersion, RunnerReport};

pub const NOW: u64 = 1_796_115_600_000;

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

pub fn session(kinds: &[&str], age_ms: u64) -> SessionSnapshot {
    SessionSnapshot {
        session: SessionId(Arc::from("s1")),
        beat: 3,
        beat_ms: NOW - age_ms,
        info: Some(RunnerInfo {
            name: "host:7".to_owned(),
            host: "host".to_owned(),
            pid: 7,
            version: "0.1.0".to_owned(),
            started_ms: NOW - 60_000,
            concurrency: 128,
            running: 2,
            held: 1,
            kinds: kinds.iter().map(|kind| name(kind)).collect(),
            stopping: false,
            restartable_tokens: Vec::new(),
            queues: Vec::new(),
            broken: Vec::new(),
            reports: None,
            share: None,
            loading: false,
        }),
        lease_ms: 5_000,
    }
}

pub fn counts() -> NamespaceCounts {
    NamespaceCounts {
        queues: vec![QueueCounts {
            queue: name("orders"),
            kinds: vec![name("order_close"), name("order_notify")],
            scheduled: 3,
            ready: 2,
            overdue: 1,
            running: 1,
            blocked: 7,
            dead: 4,
            completed: 5,
            cancelled: 6,
            oldest_due_ms: Some(NOW - 1),
            paused: true,
            enqueued_total: 21,
            completed_total: 8,
            failed_total: 9,
            dead_dropped_total: 10,
        }],
        now_ms: NOW,
        stale_total: 0,
        orphans: 0,
        quarantined: 0,
        left_out: false,
    }
}

/// A dead letter with metadata, progress, an error and a history.
pub fn dead_job() -> JobView {
    JobView {
        job: Job {
            id: JobId::new("order 7").expect("an id"),
            kind: Name::new("order_close").expect("a name"),
            queue: Name::new("orders").expect("a name"),
            priority: Priority::High,
            enqueued_ms: 1_796_115_600_000,
            max_attempts: None,
            timeout_ms: None,
            meta: vec![
                ("b".to_owned(), "1".to_owned()),
                ("a".to_owned(), "2".to_owned()),
            ],
            traceparent: None,
            source: "cli:me@here".to_owned(),
            payload: Bytes::from_static(b" {\"a\": 1,\"a\":[]} \n"),
        },
        state: JobState::Dead,
        blocked: None,
        attempt: 2,
        max_attempts: 2,
        crashes: 1,
        due_ms: 1_796_115_601_000,
        started_us: Some(1_796_115_601_001_234),
        ended_us: Some(1_796_115_601_003_300),
        kept_until_ms: None,
        lateness_us: Some(1_234),
        runner: Some("host:7".to_owned()),
        handler: Some("0123456789ab".to_owned()),
        error: Some(AttemptFailure {
            reason: FailureReason::Panic,
            message: "bad id 7".to_owned(),
            attempt: 2,
            at_us: 1_796_115_601_003_300,
        }),
        result: None,
        progress: Some(StoredProgress {
            percent: 40,
            message: "2 of 5".to_owned(),
            attempt: 2,
            at_us: 1_796_115_601_002_000,
        }),
        marks: JobMarks::default(),
        history: vec![HistoryEvent {
            at_us: 1_796_115_600_000_000,
            event: "enqueued".to_owned(),
            attempt: 0,
            runner: None,
            handler: None,
            reason: None,
            message: None,
            cpu: None,
            completion: CompletionNote::default(),
        }],
        cpu: None,
        steps_summary: None,
    }
}

/// A live runner of these kinds.
pub fn runner(kinds: &[&str], report: RunnerReport) -> LiveRunner {
    let SessionSnapshot { session, info, .. } = session(kinds, 0);
    LiveRunner {
        session,
        info: info.expect("info"),
        report: Some(report),
    }
}

pub fn database_wait(
    database: &str,
    state: DependencyDownOrBusy,
    kinds: &[&str],
) -> KindsWaitingForDatabase {
    let kinds = kinds.iter().map(|kind| name(kind)).collect();
    KindsWaitingForDatabase {
        database: name(database),
        state,
        kinds,
        message: "why".to_owned(),
    }
}

/// A runner that serves the kinds `k` and `l` on this version.
pub fn runner_on(runner_name: &str, version: &str) -> LiveRunner {
    let snapshot = session(&["k", "l"], 0);
    let info = RunnerInfo {
        name: runner_name.to_owned(),
        ..snapshot.info.expect("info")
    };
    let serving = ReportedKindVersion {
        version: version.to_owned(),
        source: ServingVersionSource::Directory,
    };
    let versions = info
        .kinds
        .iter()
        .map(|kind| (kind.clone(), serving.clone()))
        .collect();

    LiveRunner {
        session: snapshot.session,
        info,
        report: Some(RunnerReport {
            versions,
            ..RunnerReport::default()
        }),
    }
}
