//! Each sort of alert, from its check to its messages.

use std::sync::Arc;

use hourhand_core::clock::monotonic;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::differences::find_version_differences;
use hourhand_fleet::outbox_report::OutboxTableHealthReport;
use hourhand_fleet::samples::{NOW, name, runner_on};

use super::*;
use crate::alerts::dead_letters::DeadLetterCounter;
use crate::alerts::dispatcher::AlertDispatcher;
use crate::alerts::message::CommonAlertFields;
use crate::alerts::outboxes::OutboxTableCheck;
use crate::alerts::verdict_checks::VerdictChecks;
use crate::snapshot_builder::{TestSnapshotBuilder, problems_of_late_job};
use crate::verdict::{FleetHealthVerdict, FleetProblem, FleetProblemCategory};

/// A reporter whose checks are a fixed time apart.
struct Reporter {
    dispatcher: AlertDispatcher,
    common: CommonAlertFields,
    tracker: AlertTracker,
    checks: VerdictChecks,
    now: Monotonic,
    interval: Duration,
    readings: u64,
}

impl Reporter {
    fn new(alert_after_s: u64, interval_s: u64) -> Self {
        let alert_after = Duration::from_secs(alert_after_s);
        Self {
            dispatcher: AlertDispatcher::for_urls(0),
            common: CommonAlertFields::default(),
            tracker: AlertTracker::new(alert_after),
            checks: VerdictChecks::new(alert_after, false),
            now: monotonic(),
            interval: Duration::from_secs(interval_s),
            readings: 0,
        }
    }

    fn check(
        &mut self,
        check: impl FnOnce(&mut AlertTracker, &mut VerdictChecks, Monotonic, &AlertPublisher<'_>),
    ) -> &Self {
        self.now += self.interval;
        let publisher = AlertPublisher {
            dispatcher: &self.dispatcher,
            common: &self.common,
            store_name: "s",
        };
        check(&mut self.tracker, &mut self.checks, self.now, &publisher);
        self
    }

    fn judge(&mut self, verdict: &FleetHealthVerdict) -> &Self {
        self.check(|tracker, checks, now, publisher| checks.run(verdict, tracker, now, publisher))
    }

    fn new_reading(&mut self, builder: TestSnapshotBuilder) -> FleetHealthVerdict {
        self.readings += 1;
        builder.at(NOW + self.readings).verdict()
    }

    fn read(&mut self, builder: TestSnapshotBuilder) -> &Self {
        let verdict = self.new_reading(builder);
        self.judge(&verdict)
    }

    fn find(&mut self, problems: Vec<FleetProblem>) -> &Self {
        let verdict = self.new_reading(TestSnapshotBuilder::new());
        self.judge(&FleetHealthVerdict {
            problems,
            ..verdict
        })
    }

    fn message(&self, name: &str) -> Option<Arc<AlertMessage>> {
        self.dispatcher.firing_message(&format!("s/{name}"))
    }

    /// `!` if the alert is open, and otherwise `.`.
    fn mark(&self, name: &str) -> char {
        if self.message(name).is_some() {
            '!'
        } else {
            '.'
        }
    }
}

fn late_queue(number: u64, late_s: u64) -> FleetProblem {
    FleetProblem {
        queue: Some(name(&format!("q{number}"))),
        ..problems_of_late_job(late_s * 1_000).remove(0)
    }
}

#[test]
fn the_alert_about_failures_stays_open_while_their_jobs_wait_for_retries() {
    let mut reporter = Reporter::new(3, 60);
    let builders = [
        TestSnapshotBuilder::new().ran(0, 0, 3),
        TestSnapshotBuilder::new().ran(0, 0, 3),
        TestSnapshotBuilder::new().long_retry(|_| ()),
        TestSnapshotBuilder::new().long_retry(|_| ()),
        TestSnapshotBuilder::new(),
        TestSnapshotBuilder::new(),
    ];

    let marks = builders.map(|builder| reporter.read(builder).mark("failing/k"));
    assert_eq!(String::from_iter(marks), ".!!!!.");
}

#[test]
fn the_alert_about_unserved_jobs_ends_only_when_they_are_served() {
    let mut reporter = Reporter::new(30, 60);
    let unserved = || TestSnapshotBuilder::new().scheduled("typo", 1);
    let first = reporter.new_reading(unserved());
    reporter.judge(&first);
    assert_eq!(
        reporter.judge(&first).mark("no_handler/q"),
        '.',
        "the same reading"
    );

    let builders = [
        unserved(),
        TestSnapshotBuilder::without_runners().scheduled("typo", 1),
        TestSnapshotBuilder::without_runners().scheduled("typo", 1),
        TestSnapshotBuilder::new().overdue_of("typo", 1, 9_000),
        TestSnapshotBuilder::new().overdue_of("typo", 1, 9_000),
        TestSnapshotBuilder::new(),
        TestSnapshotBuilder::new(),
    ];
    let marks = builders.map(|builder| reporter.read(builder).mark("no_handler/q"));
    assert_eq!(String::from_iter(marks), "!!!!!!.");
}

#[test]
fn the_alert_that_jobs_lack_a_runner_stays_open_when_they_fall_due() {
    let mut reporter = Reporter::new(30, 60);
    let marks = (0..5).map(|check| {
        let builder = TestSnapshotBuilder::without_runners();
        let builder = match check {
            0 | 1 => builder.scheduled("k", 1),
            _ => builder.overdue(1, check * 60_000),
        };
        reporter.read(builder).mark("no_runner/")
    });
    assert_eq!(String::from_iter(marks), ".!!!!");
}

#[test]
fn an_expired_job_alerts_after_a_minute_however_long_alert_after_is() {
    let mut reporter = Reporter::new(3_600, 60);
    let expired = || TestSnapshotBuilder::new().expired_after_failure(0, 1);

    assert_eq!(reporter.read(expired()).mark("expired/k"), '.');
    assert_eq!(reporter.read(expired()).mark("expired/k"), '!');
}

#[test]
fn problems_over_the_limit_share_an_alert_with_throttled_updates() {
    let mut reporter = Reporter::new(1, 4);
    let held = |number| FleetProblem {
        state: FleetProblemCategory::Held,
        cause: ProblemCause::HeldKey,
        ..late_queue(number, 9)
    };

    let named = [11, 11, 12, 12, 12, 10, 10].map(|queues| {
        let shared = reporter
            .find((0..queues).map(held).collect())
            .message("more-held_key");
        shared.map_or("-".to_owned(), |message| {
            message.queue.as_ref().expect("a queue").to_string()
        })
    });
    assert_eq!(named, ["-", "q10", "q10", "q10", "q11", "q11", "-"]);
}

/// Takes the delay of a queue at checks ten seconds apart.
fn overdue_after(late_s: &[u64]) -> String {
    let mut reporter = Reporter::new(30, 10);
    let mark = |&late_s: &u64| {
        reporter
            .find(vec![late_queue(0, late_s)])
            .mark("overdue/q0")
    };
    late_s.iter().map(mark).collect()
}

#[test]
fn a_queue_alerts_once_it_is_late_and_does_not_catch_up() {
    assert_eq!(overdue_after(&[5, 15, 25, 35, 45]), "...!!");
    assert_eq!(
        overdue_after(&[600, 610]),
        ".!",
        "late before anybody watched"
    );
    assert_eq!(overdue_after(&[600, 400, 200, 31, 0]), ".....");
    assert_eq!(overdue_after(&[40, 10, 40, 39, 41]), "....!");
}

#[test]
fn overdue_ends_after_thirty_seconds_in_a_row_under_half_its_time() {
    assert_eq!(
        overdue_after(&[80, 90, 14, 0, 0, 15, 14, 14, 14, 14]),
        ".!!!!!!!!."
    );
}

#[test]
fn overdue_stays_open_while_the_only_job_probes_its_application() {
    let mut reporter = Reporter::new(30, 10);
    // The queue is `L`ate, on time (`.`), or its only job is `P`robing or `S`noozing.
    let marks = "LLPPPPSSSS....".chars().zip(9..).map(|(state, tens)| {
        let builder = TestSnapshotBuilder::new();
        let builder = match state {
            'L' => builder.overdue(1, tens * 10_000),
            'P' => builder.running(1, 3).application_down(),
            'S' => builder.scheduled("k", 1).application_down(),
            _ => builder,
        };
        reporter.read(builder).mark("overdue/q")
    });
    assert_eq!(String::from_iter(marks), ".!!!!!!!!!!!!.");
}

#[test]
fn the_time_in_which_a_backlog_kept_to_its_rate_does_not_count() {
    let mut reporter = Reporter::new(30, 10);
    reporter.find(vec![FleetProblem {
        state: FleetProblemCategory::Waiting,
        cause: ProblemCause::Rate,
        ..late_queue(0, 1_200)
    }]);

    let marks = [1_210, 1_220, 1_230].map(|late_s| {
        reporter
            .find(vec![late_queue(0, late_s)])
            .mark("overdue/q0")
    });
    assert_eq!(String::from_iter(marks), "..!");
}

#[test]
fn paused_queues_do_not_crowd_out_an_urgent_one() {
    let mut reporter = Reporter::new(30, 10);
    let paused = |number, late_s| FleetProblem {
        state: FleetProblemCategory::Waiting,
        cause: ProblemCause::PausedQueue,
        ..late_queue(number, late_s - number)
    };
    for late_s in [100, 110] {
        reporter.find((0..11).map(|number| paused(number, late_s)).collect());
    }
    let alerts = ["overdue/q9", "overdue/q10", "more-queues"];
    assert_eq!(alerts.map(|alert| reporter.mark(alert)), ['!', '.', '!']);

    let mut problems: Vec<_> = (0..10).map(|number| paused(number, 120)).collect();
    problems.push(late_queue(10, 120));
    reporter.find(problems);
    assert_eq!(alerts.map(|alert| reporter.mark(alert)), ['!', '!', '.']);
}

#[test]
fn one_alert_stands_for_all_queues_until_a_new_runner_has_had_its_time() {
    let mut reporter = Reporter::new(30, 10);
    let marks = (0..7).map(|check| {
        let builder = match check {
            0 | 1 => TestSnapshotBuilder::without_runners(),
            _ => TestSnapshotBuilder::new(),
        };
        reporter.read(builder.overdue(1, 90_000 + check * 10_000));
        format!(
            "{}{} ",
            reporter.mark("runners"),
            reporter.mark("overdue/q")
        )
    });
    assert_eq!(String::from_iter(marks), ".. !. !. !. !. .. .! ");
}

/// Takes a report every ten seconds: the age of the oldest row, and the number of refused rows. Returns the
/// number in the open alert after each.
fn outbox_alert_after(alert: &str, reports: &[Option<(u64, u64)>]) -> Vec<Option<u64>> {
    let mut reporter = Reporter::new(30, 10);
    let check = |reported: &Option<(u64, u64)>| {
        let report = reported.map(|(waited_s, rows)| OutboxTableHealthReport {
            is_readable: true,
            waited_ms: waited_s * 1_000,
            refused: Some(rows),
            obstacle: None,
        });
        reporter.check(|tracker, _, now, publisher| {
            let check = OutboxTableCheck {
                reports: report
                    .into_iter()
                    .map(|report| (name("shop"), report))
                    .collect(),
                are_reports_complete: true,
                publisher,
            };
            tracker.update(&check, now, publisher);
        });
        let message = reporter.message(alert)?;
        message.late_seconds.or(message.refused)
    };
    reports.iter().map(check).collect()
}

#[test]
fn only_rows_that_stay_old_raise_an_alert() {
    let stuck = |ages: &[u64]| {
        let reports = Vec::from_iter(ages.iter().map(|&age| Some((age, 0))));
        outbox_alert_after("outbox/shop", &reports)
    };

    let expected = [vec![None], vec![Some(30); 6], vec![None]].concat();
    assert_eq!(stuck(&[20, 30, 14, 15, 14, 0, 0, 0]), expected);
    assert_eq!(
        stuck(&[0, 600, 600, 400, 0]),
        [None; 5],
        "an old row passes through"
    );
}

#[test]
fn the_refused_rows_alert_updates_every_ten_minutes_and_survives_a_restart() {
    let mut reports = vec![Some((0, 1))];
    reports.extend([Some((0, 5)); 60]);
    reports.extend([Some((0, 0)), Some((0, 2)), None, None, None, None]);

    assert_eq!(
        outbox_alert_after("outbox_refused/shop", &reports)[59..],
        [
            Some(1),
            Some(5),
            None,
            Some(2),
            Some(2),
            Some(2),
            Some(2),
            None
        ]
    );
}

/// Checks runners with these versions once a minute, one letter for each.
fn versions_after(fleets: &str) -> String {
    let mut reporter = Reporter::new(60, 60);
    let mark = |fleet: &str| {
        let runners = fleet
            .chars()
            .map(|version| runner_on("r", &version.to_string()));
        let verdict = FleetHealthVerdict {
            differences: find_version_differences(&Vec::from_iter(runners)),
            ..reporter.new_reading(TestSnapshotBuilder::new())
        };
        reporter.judge(&verdict).mark("versions")
    };
    fleets.split_whitespace().map(mark).collect()
}

#[test]
fn a_slow_rolling_update_raises_no_alert_and_a_stuck_one_does() {
    let slow = ["aaab ", "aabb ", "abbb ", "bbbb "].map(|fleet| fleet.repeat(9));
    assert_eq!(versions_after(&slow.concat()), ".".repeat(36));

    // More runners on the new version are no progress, and a restart is no end.
    let stuck = "ab abb ab abbb ab b ab ab ab ab ab b ab bb bb bb";
    assert_eq!(versions_after(stuck), "..........!!!!!.");
}

#[test]
fn dead_letters_have_one_message_in_ten_minutes_with_count_and_commonest_reason() {
    use FailureReason::{Error, Panic, Timeout, Trap};
    let mut reporter = Reporter::new(30, 1);
    let mut counter = DeadLetterCounter::new(monotonic());
    let mut check = |new: &[FailureReason]| {
        for &reason in new {
            counter.count_dead_letter(name("k"), reason, false);
        }
        reporter.check(|tracker, _, now, publisher| {
            let check = counter.take_check(tracker, now, publisher);
            tracker.update(&check, now, publisher);
        });
        let message = reporter.message("dead/k")?;
        message.dead.zip(message.reason)
    };

    assert_eq!(check(&[Timeout, Error, Timeout]), Some((3, Timeout)));
    for _ in 1..600 {
        assert_eq!(check(&[Panic]), Some((3, Timeout)));
    }
    for _ in 0..=600 {
        assert_eq!(check(&[]), Some((599, Panic)));
    }
    assert_eq!(check(&[]), None);
    assert_eq!(check(&[Trap]), Some((1, Trap)));
}
