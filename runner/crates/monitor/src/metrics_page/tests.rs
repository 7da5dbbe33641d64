//! The number of series is bounded, and a queue keeps its series from one scrape to the next.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::job::MarkChanges;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_fleet::samples::{NOW, counts, name, session};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::store_view::{StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{
    AttemptDetails, BacklogsByLane, IdRetention, JobCountWithOldestTime, Lane, LaneBacklog, Lease,
    QueueCounts, Retention, SessionId, SettleReply, Settlement,
};
use hourhand_telemetry::metrics::ModuleLoadCounts;
use hourhand_telemetry::status::RunnerStatus;

use super::problems::{NAMES_MAX, ProblemMetrics};
use super::queues::{QUEUES_MAX, QueuesWithOwnSeries};
use super::*;
use crate::snapshot_builder::TestSnapshotBuilder;
use crate::verdict::{FleetHealthVerdict, FleetProblem};
use crate::verdict_cache::HealthVerdictCache;

fn queue(queue: &str, late_ms: u64) -> QueueCounts {
    QueueCounts {
        kinds: vec![name("close")],
        ready: 1,
        overdue: u64::from(late_ms >= 1_000),
        oldest_due_ms: Some(NOW - late_ms),
        ..QueueCounts::none(name(queue))
    }
}

fn verdict_for(queues: Vec<QueueCounts>) -> FleetHealthVerdict {
    let mut backlogs = BacklogsByLane::default();
    for counts in queues.iter().filter(|counts| counts.overdue > 0) {
        let overdue = JobCountWithOldestTime::new(counts.overdue, counts.oldest_due_ms);
        let lane = Lane {
            queue: counts.queue.clone(),
            kind: name("close"),
        };
        backlogs.add(
            &lane,
            LaneBacklog {
                overdue,
                ..LaneBacklog::default()
            },
        );
    }

    let counts = hourhand_store::NamespaceCounts { queues, ..counts() };
    let sessions = vec![session(&["close"], 0)];
    let reading = StoreStatsSnapshot {
        waiting: Default::default(),
        counts,
        backlogs,
        sessions,
        reports: Default::default(),
        took: Duration::ZERO,
    };
    TestSnapshotBuilder::without_runners()
        .edit_reading(|empty| *empty = reading)
        .verdict()
}

fn settlement(kind: &str, outcome: Outcome, run: Option<AttemptDetails>) -> Settlement {
    Settlement {
        marks: MarkChanges::default(),
        lease: Lease {
            record: 1,
            session: SessionId("s".into()),
            token: 1,
        },
        lane: Lane {
            queue: name("orders"),
            kind: name(kind),
        },
        outcome,
        run,
        cpu: Some(CpuUsage {
            cpu_us: 1_500,
            core_wait_us: 500,
        }),
        retention: Retention::FINISHED,
        id_memory: IdRetention::default(),
        effects: None,
        receipt: Bytes::new(),
    }
}

fn run_details(lateness_us: u64) -> AttemptDetails {
    AttemptDetails {
        is_no_start: false,
        started_us: 1,
        duration_us: 2_000,
        lateness_us,
        runner: "r".to_owned(),
        handler: "0".to_owned(),
        version: None,
        note: None,
        completion: CompletionNote::default(),
        steps_summary: None,
    }
}

#[test]
fn fifty_queues_get_series_and_the_rest_are_summed() {
    let mut shown = QueuesWithOwnSeries::default();
    let queues = (0..100_000).map(|n| {
        queue(
            &format!("customer-{n:05}"),
            u64::from(n % 1_000 == 7) * 5_000,
        )
    });
    let sample = shown
        .sample(&verdict_for(queues.collect()), monotonic())
        .expect("a store");

    assert_eq!(sample.queues.len(), QUEUES_MAX);
    let late = |queue: &super::queues::QueueMetrics| (queue.oldest_due_age_ms, queue.overdue);
    assert!(
        sample
            .queues
            .iter()
            .all(|(_, queue)| late(queue) == (5_000, 1)),
        "the late ones are shown"
    );
    let others = sample.others.expect("there are others");
    assert_eq!((others.jobs[1], late(&others)), (99_950, (5_000, 50)));
}

#[test]
fn a_queue_keeps_its_place_until_another_needs_more_attention_for_ten_minutes() {
    let start = monotonic();
    let all = |late: &dyn Fn(usize) -> u64| {
        verdict_for(
            (0..60)
                .map(|n| queue(&format!("q{n:02}"), late(n)))
                .collect(),
        )
    };
    let mut shown = QueuesWithOwnSeries::default();
    let mut names_at = |late: &dyn Fn(usize) -> u64, minute: u64| -> BTreeSet<String> {
        let sample = shown
            .sample(&all(late), start + Duration::from_secs(60 * minute))
            .expect("a store");
        sample
            .queues
            .iter()
            .map(|(queue, _)| queue.to_string())
            .collect()
    };

    let first = names_at(&|_| 0, 0);
    let late_one = names_at(&|n| if n == 59 { 2_000 } else { 0 }, 1);
    assert!(late_one.contains("q59"));
    assert_eq!(
        first.intersection(&late_one).count(),
        QUEUES_MAX - 1,
        "one has made room"
    );
    assert_eq!(
        names_at(&|_| 0, 2),
        late_one,
        "it stays when it is no longer late"
    );
    // All others are late: they displace those that were never late, and not the one that was.
    assert!(names_at(&|n| if n == 59 { 0 } else { 2_000 }, 3).contains("q59"));
    assert!(!names_at(&|n| if n == 59 { 0 } else { 2_000 }, 14).contains("q59"));
}

#[test]
fn a_shown_queue_missing_from_the_counts_reports_zeros() {
    let mut shown = QueuesWithOwnSeries::default();
    shown.sample(&verdict_for(vec![queue("orders", 0)]), monotonic());
    let sample = shown
        .sample(&verdict_for(Vec::new()), monotonic())
        .expect("a store");
    assert_eq!(sample.queues, [(name("orders"), Default::default())]);
    assert_eq!(sample.others, None);
}

#[test]
fn twenty_problem_names_get_series_and_the_rest_are_summed() {
    let late = verdict_for(vec![queue("orders", 5_000)]).problems.remove(0);
    let named = |n: u64| {
        let age = Some(Duration::from_secs(n));
        FleetProblem {
            queue: None,
            name: Some(format!("name-{n}")),
            age,
            ..late.clone()
        }
    };
    let sample = ProblemMetrics::new(&(1..=1_000).map(named).collect::<Vec<_>>(), |_| true);
    assert_eq!(sample.series.len(), NAMES_MAX + 1);
    let others = sample
        .series
        .iter()
        .find(|(labels, _)| labels.name == OTHERS)
        .expect("there are others");
    assert_eq!(*others.1, (980, Some(Duration::from_secs(1_000))));
}

/// A page for a runner with this status, on a store that is made at the first call.
async fn page(status: &RunnerStatus, dir: &std::path::Path) -> String {
    let store = SqliteStore::open(&dir.join("jobs.db"), &name("n"), SqliteOptions::default());
    let store: std::sync::Arc<dyn hourhand_store::Store> =
        std::sync::Arc::new(store.expect("a path"));
    status.set_store(store.clone());
    MetricsPageRenderer::new(
        status.clone(),
        HealthVerdictCache::new(StoreStatsCache::new(store).into(), None),
    )
    .render()
    .await
}

#[tokio::test]
async fn a_hundred_kinds_get_series_and_the_rest_are_summed() {
    let status = RunnerStatus::default();
    let kinds: Vec<Name> = (0..2_000).map(|n| name(&format!("kind-{n}"))).collect();
    status.metrics.record_handler_loads(
        &kinds[..1],
        ModuleLoadCounts {
            loaded: 1,
            failed: 0,
        },
    );
    for kind in &kinds {
        let done = settlement(
            kind.as_str(),
            Outcome::Completed { result: None },
            Some(run_details(900)),
        );
        // Released, because no handler was left.
        let unserved = settlement(
            &format!("no-{kind}"),
            Outcome::Released { message: None },
            None,
        );
        let replies = [
            SettleReply::Done,
            SettleReply::Conflict,
            SettleReply::Stale,
            SettleReply::Done,
        ];
        status
            .metrics
            .record_settlements(&[done.clone(), done.clone(), done, unserved], &replies);
    }

    let dir = tempfile::tempdir().expect("a directory");
    let text = page(&status, dir.path()).await;
    let has = |line: &str| {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing:\n{text}"
        )
    };
    has(r#"hourhand_outcomes_total{kind="kind-0",outcome="completed"} 1"#);
    has(r#"hourhand_outcomes_total{kind="(other)",outcome="completed"} 1900"#);
    has(r#"hourhand_outcomes_total{kind="(other)",outcome="conflict"} 1900"#);
    has(r#"hourhand_outcomes_total{kind="(other)",outcome="released"} 2000"#);
    has(r#"hourhand_start_delay_seconds_bucket{kind="kind-0",le="0.001"} 2"#);
    has(r#"hourhand_run_duration_seconds_sum{kind="kind-0"} 0.004"#);
    has(r#"hourhand_run_cpu_seconds_total{kind="kind-0"} 0.003"#);
    has(r#"hourhand_run_core_wait_seconds_total{kind="kind-0"} 0.001"#);
    let series = text.lines().filter(|line| !line.starts_with('#')).count();
    assert!(series < 5_500, "{series} series");
}

#[tokio::test]
async fn an_unreadable_store_leaves_only_the_runners_own_metrics() {
    let status = RunnerStatus::default();
    status.metrics.record_heartbeat(Duration::from_millis(3));
    status.metrics.watch_slots(|| RunnerSlotCounts {
        total: 8,
        running: 5,
        prefetched: 1,
    });
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("jobs.db"), "no database").expect("a file");
    let text = page(&status, dir.path()).await;

    for line in [
        "hourhand_store_up 0",
        r#"hourhand_problems{state="unknown"} 1"#,
        r#"hourhand_store_round_trip_seconds_bucket{le="0.0025"} 0"#,
        r#"hourhand_store_round_trip_seconds_bucket{le="0.005"} 1"#,
        "hourhand_slots 8",
        "hourhand_slots_busy 5",
        "hourhand_prefetched_jobs 1",
    ] {
        assert!(
            text.lines().any(|found| found == line),
            "{line} is missing:\n{text}"
        );
    }
    assert!(
        !text.contains("hourhand_jobs{") && !text.contains("hourhand_runners"),
        "{text}"
    );
}

#[test]
fn outcome_labels_match_the_names_of_outcomes() {
    let message = String::new;
    let reason = hourhand_core::outcome::FailureReason::Error;
    let outcomes = [
        Outcome::Completed { result: None },
        Outcome::Retry {
            reason,
            message: message(),
            delay_ms: 1,
        },
        Outcome::Dead {
            reason,
            message: message(),
        },
        Outcome::Snoozed { delay_ms: 1 },
        Outcome::Released { message: None },
        Outcome::Cancelled,
    ];
    assert_eq!(
        outcomes.map(|outcome| outcome.as_str()),
        hourhand_store::records::minutes::OUTCOMES[..6]
    );
}
