//! Builds snapshots for tests. Each has the queue `q`, its kind `k`, and at first one idle runner `r1`
//! that serves it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::JobId;
use hourhand_core::outcome::Reason;
use hourhand_fleet::database_wait::DatabaseState;
use hourhand_fleet::events::Event;
use hourhand_fleet::origin_wait::OriginWait;
use hourhand_fleet::report::{LimitUse, Report, Serving, live};
use hourhand_fleet::samples::{NOW, counts, name, session};
use hourhand_fleet::work::{Runs, SlotUse};
use hourhand_handlers::which_serves::Source;
use hourhand_store::records::minutes::bucket_of;
use hourhand_store::store_view::{LastHour, Seen};
use hourhand_store::{
    Backlog, Counts, KindMinute, Lane, Pile, QueueCounts, RunnerInfo, SessionId, SessionSeen,
};

use crate::snapshot::Snapshot;
use crate::snapshot::retries::Retry;
use crate::verdict::{Problem, Verdict, judge};

/// The module that runners serve.
const MODULE: &str = "aaaaaaaaaaaa";

pub(crate) struct Scene {
    snapshot: Snapshot,
    runners: Vec<(SessionSeen, Report)>,
}

pub(crate) fn lane(kind: &str) -> Lane {
    Lane {
        queue: name("q"),
        kind: name(kind),
    }
}

/// The problems of a queue with one job that is so late.
pub(crate) fn late_by(late_ms: u64) -> Vec<Problem> {
    Scene::new().overdue(1, late_ms).verdict().problems
}

impl Scene {
    pub(crate) fn new() -> Self {
        Self::without_runners().with_runner("r1")
    }

    pub(crate) fn without_runners() -> Self {
        let queue = QueueCounts {
            kinds: vec![name("k")],
            ..QueueCounts::none(name("q"))
        };
        let seen = Seen {
            counts: Counts {
                queues: vec![queue],
                ..counts()
            },
            backlogs: Default::default(),
            sessions: Vec::new(),
            reports: Default::default(),
            took: Duration::ZERO,
        };

        let snapshot = Snapshot {
            seen: Arc::new(seen),
            waiting: Arc::default(),
            runners: Vec::new(),
            hour: Arc::new(LastHour {
                minute: NOW / 60_000,
                counts: Vec::new(),
            }),
            held_keys: Vec::new(),
            events: Vec::new(),
            skipping: Vec::new(),
            retries: Arc::default(),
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
    pub(crate) fn snapshot(mut self) -> Snapshot {
        let seen = Arc::get_mut(&mut self.snapshot.seen).unwrap();
        for (session, report) in self.runners {
            let (_, stored_report) = report.write();
            seen.reports.insert(session.session.clone(), stored_report);
            seen.sessions.push(session);
        }
        self.snapshot.runners = live(&seen.sessions, &seen.reports, NOW);
        self.snapshot
    }

    pub(crate) fn verdict(self) -> Verdict {
        judge(self.snapshot())
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Snapshot)) -> Self {
        change(&mut self.snapshot);
        self
    }

    pub(crate) fn seen(self, change: impl FnOnce(&mut Seen)) -> Self {
        self.with(|snapshot| change(Arc::get_mut(&mut snapshot.seen).unwrap()))
    }

    pub(crate) fn at(self, now_ms: u64) -> Self {
        self.seen(|seen| seen.counts.now_ms = now_ms)
    }

    pub(crate) fn event(self, event: Event, seconds_ago: u64) -> Self {
        let first_ms = NOW - seconds_ago * 1_000;
        let event = Event {
            first_ms,
            last_ms: first_ms,
            ..event
        };
        self.with(|snapshot| snapshot.events.insert(0, event))
    }
}

/// Runners. A change applies to the one that was added last.
impl Scene {
    pub(crate) fn with_runner(mut self, runner_name: &str) -> Self {
        let session = SessionSeen {
            session: SessionId(runner_name.into()),
            ..session(&["k"], 0)
        };
        self.runners.push((session, Report::default()));
        self.info(|info| runner_name.clone_into(&mut info.name))
            .serving(MODULE)
    }

    pub(crate) fn info(mut self, change: impl FnOnce(&mut RunnerInfo)) -> Self {
        let (session, _) = self.runners.last_mut().unwrap();
        change(session.info.as_mut().unwrap());
        self
    }

    pub(crate) fn report(mut self, change: impl FnOnce(&mut Report)) -> Self {
        let (_, report) = self.runners.last_mut().unwrap();
        change(report);
        self
    }

    pub(crate) fn serving(self, module: &str) -> Self {
        let serving = Serving {
            version: format!("{module}+none"),
            source: Source::Directory,
        };
        self.report(|report| report.versions = [(name("k"), serving)].into())
    }

    pub(crate) fn running(self, jobs: u64, oldest_seconds: u64) -> Self {
        let slots = [(
            name("k"),
            SlotUse {
                jobs,
                oldest_seconds,
            },
        )];
        self.queue(|queue| queue.running += jobs)
            .info(|info| info.running = jobs as u32)
            .report(|report| report.work.get_or_insert_default().slots = slots.into())
    }

    pub(crate) fn reporting_runs(self, completed: u64, failed: u64) -> Self {
        let runs = Runs {
            completed,
            failed,
            all: completed + failed,
        };
        self.report(|report| {
            report.work.get_or_insert_default().failing = [(name("k"), runs)].into()
        })
    }

    pub(crate) fn using_limit(self, used: LimitUse) -> Self {
        self.report(|report| report.obstacles.fleet = [(name("k"), used)].into())
    }

    pub(crate) fn application_down(self) -> Self {
        self.report(|report| {
            report.origins.push(OriginWait {
                origin: "http://app".to_owned(),
                state: DatabaseState::Unavailable,
                kinds: vec![name("k")],
                message: "connection refused".to_owned(),
            })
        })
    }
}

/// Jobs.
impl Scene {
    pub(crate) fn queue(self, change: impl FnOnce(&mut QueueCounts)) -> Self {
        self.seen(|seen| change(&mut seen.counts.queues[0]))
    }

    pub(crate) fn backlog(self, kind: &str, backlog: Backlog) -> Self {
        self.waiting(kind, backlog.overdue.jobs + backlog.blocked.jobs)
            .seen(|seen| seen.backlogs.add(&lane(kind), backlog))
            .queue(|queue| {
                queue.ready += backlog.overdue.jobs;
                queue.overdue += backlog.overdue.jobs;
                queue.blocked += backlog.blocked.jobs;
            })
    }

    fn waiting(self, kind: &str, jobs: u64) -> Self {
        self.with(|snapshot| Arc::make_mut(&mut snapshot.waiting).add(&lane(kind), jobs))
    }

    pub(crate) fn scheduled(self, kind: &str, jobs: u64) -> Self {
        self.waiting(kind, jobs)
            .queue(|queue| queue.scheduled += jobs)
    }

    pub(crate) fn overdue(self, jobs: u64, late_ms: u64) -> Self {
        self.overdue_of("k", jobs, late_ms)
    }

    pub(crate) fn overdue_of(self, kind: &str, jobs: u64, late_ms: u64) -> Self {
        let overdue = Pile::new(jobs, Some(NOW - late_ms));
        self.backlog(
            kind,
            Backlog {
                overdue,
                ..Backlog::default()
            },
        )
    }

    pub(crate) fn blocked(self, jobs: u64) -> Self {
        let blocked = Pile::new(jobs, Some(NOW - 9_000));
        self.backlog(
            "k",
            Backlog {
                blocked,
                ..Backlog::default()
            },
        )
    }

    pub(crate) fn dead(self, jobs: u64) -> Self {
        let new_dead = Pile::new(jobs, Some(NOW - 9_000));
        self.backlog(
            "k",
            Backlog {
                new_dead,
                ..Backlog::default()
            },
        )
    }

    /// A job that failed 20 s ago, and runs again in an hour.
    pub(crate) fn long_retry(self, change: impl FnOnce(&mut Retry)) -> Self {
        let mut retry = Retry {
            queue: name("q"),
            kind: name("k"),
            id: JobId::new("head").unwrap(),
            attempt: 1,
            max_attempts: 5,
            has_ordering_key: false,
            failed_ms: NOW - 20_000,
            due_ms: NOW + 3_600_000,
            error: "status 500".to_owned(),
            error_group: String::new(),
        };
        change(&mut retry);
        retry.error_group.clone_from(&retry.error);
        self.with(|snapshot| {
            Arc::get_mut(&mut snapshot.retries)
                .unwrap()
                .found
                .push(retry)
        })
    }
}

/// The counts of the last hour.
impl Scene {
    /// Adds a minute whose runs took one second each.
    pub(crate) fn ran(mut self, minutes_ago: u64, completed: u64, failed: u64) -> Self {
        let mut counts = KindMinute::new(NOW / 60_000 - minutes_ago, "k", MODULE);
        counts.outcomes[..2].copy_from_slice(&[completed, failed]);
        counts.run[bucket_of(1_000_000)] = completed + failed;
        Arc::make_mut(&mut self.snapshot.hour).counts.push(counts);
        self
    }

    /// Changes the minute that was added last.
    pub(crate) fn counts(self, change: impl FnOnce(&mut KindMinute)) -> Self {
        self.with(|snapshot| change(Arc::make_mut(&mut snapshot.hour).counts.last_mut().unwrap()))
    }

    pub(crate) fn on_other_module(self) -> Self {
        self.counts(|counts| counts.handler = "b".repeat(12))
    }

    pub(crate) fn failed(self, attempts: u64, reason: Reason) -> Self {
        self.ran(0, 0, attempts)
            .counts(|counts| (0..attempts).for_each(|_| counts.count_reason(reason)))
    }

    pub(crate) fn expired(self, minutes_ago: u64, jobs: u64, have_failed: bool) -> Self {
        self.ran(minutes_ago, 0, 0)
            .counts(|counts| (0..jobs).for_each(|_| counts.count_expired(have_failed)))
    }
}
