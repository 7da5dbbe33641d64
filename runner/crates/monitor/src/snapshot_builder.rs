//! Builds snapshots for tests. Each has the queue `q`, its kind `k`, and at first one idle runner `r1`
//! that serves it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::JobId;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::database_wait::DependencyDownOrBusy;
use hourhand_fleet::events::FleetEventRecord;
use hourhand_fleet::origin_wait::KindsWaitingForWebhookServer;
use hourhand_fleet::report::{
    ReportedFleetLimitUsage, ReportedKindVersion, RunnerReport, live_runners,
};
use hourhand_fleet::samples::{NOW, counts, name, session};
use hourhand_fleet::work::{AttemptCounts, KindSlotUsage};
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_store::records::minutes::bucket_of;
use hourhand_store::store_view::{LastHourCounts, StoreStatsSnapshot};
use hourhand_store::{
    JobCountWithOldestTime, KindMinuteCounts, Lane, LaneBacklog, NamespaceCounts, QueueCounts,
    RunnerInfo, SessionId, SessionSnapshot,
};

use crate::snapshot::retries::RetryingJob;
use crate::snapshot::snoozes::SnoozingJobs;
use crate::snapshot::{FleetSnapshot, JobErrorSample};
use crate::verdict::{FleetHealthVerdict, FleetProblem, judge};

/// The module that runners serve.
const MODULE: &str = "aaaaaaaaaaaa";

pub(crate) struct TestSnapshotBuilder {
    snapshot: FleetSnapshot,
    runners: Vec<(SessionSnapshot, RunnerReport)>,
}

pub(crate) fn lane(kind: &str) -> Lane {
    Lane {
        queue: name("q"),
        kind: name(kind),
    }
}

pub(crate) fn error_sample(text: &str) -> JobErrorSample {
    JobErrorSample {
        group: text.to_owned(),
        first_line: text.to_owned(),
    }
}

/// The problems of a queue with one job that is so late.
pub(crate) fn problems_of_late_job(late_ms: u64) -> Vec<FleetProblem> {
    TestSnapshotBuilder::new()
        .overdue(1, late_ms)
        .verdict()
        .problems
}

impl TestSnapshotBuilder {
    pub(crate) fn new() -> Self {
        Self::without_runners().with_runner("r1")
    }

    pub(crate) fn without_runners() -> Self {
        let queue = QueueCounts {
            kinds: vec![name("k")],
            ..QueueCounts::none(name("q"))
        };
        let reading = StoreStatsSnapshot {
            waiting: Arc::default(),
            counts: NamespaceCounts {
                queues: vec![queue],
                ..counts()
            },
            backlogs: Default::default(),
            sessions: Vec::new(),
            reports: Default::default(),
            took: Duration::ZERO,
        };

        let snapshot = FleetSnapshot {
            reading: Arc::new(reading),
            runners: Vec::new(),
            last_hour: Arc::new(LastHourCounts {
                minute: NOW / 60_000,
                counts: Vec::new(),
            }),
            held_keys: Vec::new(),
            events: Vec::new(),
            skipping_schedules: Vec::new(),
            retries: Arc::default(),
            snoozes: Arc::default(),
            dead_letter_errors: Default::default(),
            schedules: Vec::new(),
            findings: Vec::new(),
            enqueue_error: None,
            own_claim_error: None,
            unreadable: Vec::new(),
        };

        Self {
            snapshot,
            runners: Vec::new(),
        }
    }

    /// The reports pass through their stored form.
    pub(crate) fn snapshot(mut self) -> FleetSnapshot {
        let reading = Arc::get_mut(&mut self.snapshot.reading).unwrap();
        for (session, report) in self.runners {
            let (_, stored_report) = report.into_heartbeat();
            reading
                .reports
                .insert(session.session.clone(), stored_report);
            reading.sessions.push(session);
        }
        self.snapshot.runners = live_runners(&reading.sessions, &reading.reports, NOW);
        self.snapshot
    }

    pub(crate) fn verdict(self) -> FleetHealthVerdict {
        judge(self.snapshot())
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut FleetSnapshot)) -> Self {
        change(&mut self.snapshot);
        self
    }

    pub(crate) fn edit_reading(self, change: impl FnOnce(&mut StoreStatsSnapshot)) -> Self {
        self.with(|snapshot| change(Arc::get_mut(&mut snapshot.reading).unwrap()))
    }

    pub(crate) fn at(self, now_ms: u64) -> Self {
        self.edit_reading(|reading| reading.counts.now_ms = now_ms)
    }

    pub(crate) fn event(self, event: FleetEventRecord, seconds_ago: u64) -> Self {
        let first_ms = NOW - seconds_ago * 1_000;
        let event = FleetEventRecord {
            first_ms,
            last_ms: first_ms,
            ..event
        };
        self.with(|snapshot| snapshot.events.insert(0, event))
    }
}

/// Runners. A change applies to the one that was added last.
impl TestSnapshotBuilder {
    pub(crate) fn with_runner(mut self, runner_name: &str) -> Self {
        let session = SessionSnapshot {
            session: SessionId(runner_name.into()),
            ..session(&["k"], 0)
        };
        self.runners.push((session, RunnerReport::default()));
        self.edit_info(|info| runner_name.clone_into(&mut info.name))
            .serving(MODULE)
    }

    pub(crate) fn edit_info(mut self, change: impl FnOnce(&mut RunnerInfo)) -> Self {
        let (session, _) = self.runners.last_mut().unwrap();
        change(session.info.as_mut().unwrap());
        self
    }

    pub(crate) fn edit_report(mut self, change: impl FnOnce(&mut RunnerReport)) -> Self {
        let (_, report) = self.runners.last_mut().unwrap();
        change(report);
        self
    }

    pub(crate) fn serving(self, module: &str) -> Self {
        let serving = ReportedKindVersion {
            version: format!("{module}+none"),
            source: ServingVersionSource::Directory,
        };
        self.edit_report(|report| report.versions = [(name("k"), serving)].into())
    }

    pub(crate) fn running(self, jobs: u64, oldest_seconds: u64) -> Self {
        let slots = [(
            name("k"),
            KindSlotUsage {
                jobs,
                oldest_seconds,
            },
        )];
        self.edit_queue(|queue| queue.running += jobs)
            .edit_info(|info| info.running = jobs as u32)
            .edit_report(|report| report.work.slots = slots.into())
    }

    pub(crate) fn reporting_runs(self, completed: u64, failed: u64) -> Self {
        let runs = AttemptCounts {
            completed,
            failed,
            all: completed + failed,
        };
        self.edit_report(|report| report.work.failing = [(name("k"), runs)].into())
    }

    pub(crate) fn using_limit(self, used: ReportedFleetLimitUsage) -> Self {
        self.edit_report(|report| report.obstacles.fleet = [(name("k"), used)].into())
    }

    pub(crate) fn application_down(self) -> Self {
        self.edit_report(|report| {
            report.origins.push(KindsWaitingForWebhookServer {
                origin: "http://app".to_owned(),
                state: DependencyDownOrBusy::Unavailable,
                kinds: vec![name("k")],
                message: "connection refused".to_owned(),
            })
        })
    }
}

/// Jobs.
impl TestSnapshotBuilder {
    pub(crate) fn edit_queue(self, change: impl FnOnce(&mut QueueCounts)) -> Self {
        self.edit_reading(|reading| change(&mut reading.counts.queues[0]))
    }

    pub(crate) fn backlog(self, kind: &str, backlog: LaneBacklog) -> Self {
        self.waiting(kind, backlog.overdue.jobs + backlog.blocked.jobs)
            .edit_reading(|reading| reading.backlogs.add(&lane(kind), backlog))
            .edit_queue(|queue| {
                queue.ready += backlog.overdue.jobs;
                queue.overdue += backlog.overdue.jobs;
                queue.blocked += backlog.blocked.jobs;
            })
    }

    fn waiting(self, kind: &str, jobs: u64) -> Self {
        self.with(|snapshot| {
            let reading = Arc::get_mut(&mut snapshot.reading).unwrap();
            Arc::make_mut(&mut reading.waiting).add(&lane(kind), jobs);
        })
    }

    pub(crate) fn scheduled(self, kind: &str, jobs: u64) -> Self {
        self.waiting(kind, jobs)
            .edit_queue(|queue| queue.scheduled += jobs)
    }

    pub(crate) fn overdue(self, jobs: u64, late_ms: u64) -> Self {
        self.overdue_of("k", jobs, late_ms)
    }

    pub(crate) fn overdue_of(self, kind: &str, jobs: u64, late_ms: u64) -> Self {
        let overdue = JobCountWithOldestTime::new(jobs, Some(NOW - late_ms));
        self.backlog(
            kind,
            LaneBacklog {
                overdue,
                ..LaneBacklog::default()
            },
        )
    }

    pub(crate) fn blocked(self, jobs: u64) -> Self {
        let blocked = JobCountWithOldestTime::new(jobs, Some(NOW - 9_000));
        self.backlog(
            "k",
            LaneBacklog {
                blocked,
                ..LaneBacklog::default()
            },
        )
    }

    pub(crate) fn dead(self, jobs: u64) -> Self {
        let new_dead = JobCountWithOldestTime::new(jobs, Some(NOW - 9_000));
        self.backlog(
            "k",
            LaneBacklog {
                new_dead,
                ..LaneBacklog::default()
            },
        )
    }

    pub(crate) fn snoozing(self, jobs: u64, for_ms: u64) -> Self {
        let snoozing = SnoozingJobs {
            kind: name("k"),
            jobs,
            is_partial: false,
            oldest: JobId::new("first").unwrap(),
            since_ms: NOW - for_ms,
        };
        self.with(|snapshot| snapshot.snoozes = Arc::new(vec![snoozing]))
    }

    /// A job that failed 20 s ago, and runs again in an hour.
    pub(crate) fn long_retry(self, change: impl FnOnce(&mut RetryingJob)) -> Self {
        let mut retry = RetryingJob {
            queue: name("q"),
            kind: name("k"),
            id: JobId::new("head").unwrap(),
            attempt: 1,
            max_attempts: 5,
            has_ordering_key: false,
            first_failure_ms: NOW - 20_000,
            due_ms: NOW + 3_600_000,
            error: error_sample("status 500"),
        };
        change(&mut retry);
        self.with(|snapshot| {
            Arc::get_mut(&mut snapshot.retries)
                .unwrap()
                .found
                .push(retry)
        })
    }
}

/// The counts of the last hour.
impl TestSnapshotBuilder {
    /// Adds a minute whose runs took one second each.
    pub(crate) fn ran(mut self, minutes_ago: u64, completed: u64, failed: u64) -> Self {
        let mut counts = KindMinuteCounts::new(NOW / 60_000 - minutes_ago, "k", MODULE);
        counts.outcomes[..2].copy_from_slice(&[completed, failed]);
        counts.run[bucket_of(1_000_000)] = completed + failed;
        Arc::make_mut(&mut self.snapshot.last_hour)
            .counts
            .push(counts);
        self
    }

    /// Changes the minute that was added last.
    pub(crate) fn edit_counts(self, change: impl FnOnce(&mut KindMinuteCounts)) -> Self {
        self.with(|snapshot| {
            change(
                Arc::make_mut(&mut snapshot.last_hour)
                    .counts
                    .last_mut()
                    .unwrap(),
            )
        })
    }

    pub(crate) fn on_other_module(self) -> Self {
        self.edit_counts(|counts| counts.handler = "b".repeat(12))
    }

    pub(crate) fn failed(self, attempts: u64, reason: FailureReason) -> Self {
        self.ran(0, 0, attempts)
            .edit_counts(|counts| (0..attempts).for_each(|_| counts.count_reason(reason)))
    }

    pub(crate) fn expired_unstarted(self, minutes_ago: u64, jobs: u64) -> Self {
        let have_failed = false;
        self.expired(minutes_ago, jobs, have_failed)
    }

    pub(crate) fn expired_after_failure(self, minutes_ago: u64, jobs: u64) -> Self {
        let have_failed = true;
        self.expired(minutes_ago, jobs, have_failed)
    }

    fn expired(self, minutes_ago: u64, jobs: u64, have_failed: bool) -> Self {
        self.ran(minutes_ago, 0, 0)
            .edit_counts(|counts| (0..jobs).for_each(|_| counts.count_expired(have_failed)))
    }
}
