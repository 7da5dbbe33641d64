//! The thresholds and ages of single rules.

use hourhand_admin::json::waits_out::wait_reasons;
use hourhand_core::job::{JobState, JobView, Mark};
use hourhand_fleet::events::FleetEventType;
use hourhand_fleet::report::ReportedFleetLimitUsage;
use hourhand_fleet::samples::{NOW, dead_job, name};
use hourhand_fleet::work::AttemptCounts;

use super::*;
use crate::snapshot::retries::RetryingJob;
use crate::snapshot_builder::{TestSnapshotBuilder, lane};

/// Each entry has how many minutes ago, and the completed and the failed attempts.
fn with_runs(runs: &[(u64, u64, u64)]) -> TestSnapshotBuilder {
    runs.iter().fold(
        TestSnapshotBuilder::new(),
        |builder, &(ago, completed, failed)| builder.ran(ago, completed, failed),
    )
}

#[test]
fn a_late_job_waits_for_the_cause_of_its_problem() {
    let mut job = JobView {
        state: JobState::Ready,
        due_ms: NOW - 9_000,
        ..dead_job()
    };
    job.job.queue = name("q");
    job.job.kind = name("k");
    let rate = ReportedFleetLimitUsage {
        interval_us: Some(1_000),
        percent: 100,
        met_ms: Some(NOW),
        ..ReportedFleetLimitUsage::default()
    };
    let places = ReportedFleetLimitUsage {
        places: Some(2),
        running: 2,
        ..ReportedFleetLimitUsage::default()
    };

    for (builder, expected) in [
        (TestSnapshotBuilder::new(), ProblemCause::TooSlow),
        (
            TestSnapshotBuilder::new().ran(0, 0, 1),
            ProblemCause::Failing,
        ),
        (
            TestSnapshotBuilder::new().using_limit(rate),
            ProblemCause::Rate,
        ),
        (
            TestSnapshotBuilder::new().using_limit(places),
            ProblemCause::FleetLimit,
        ),
        (
            TestSnapshotBuilder::new().edit_report(|it| it.obstacles.no_room = vec![name("k")]),
            ProblemCause::Limit,
        ),
        (
            TestSnapshotBuilder::new()
                .edit_report(|it| it.obstacles.claims = Some("NOPERM".to_owned())),
            ProblemCause::FailingClaims,
        ),
        (
            TestSnapshotBuilder::new().running(128, 1),
            ProblemCause::FullRunners,
        ),
        (
            TestSnapshotBuilder::new().edit_info(|info| info.queues = vec![name("vip")]),
            ProblemCause::NoHandler,
        ),
        (
            TestSnapshotBuilder::new().edit_info(|info| info.stopping = true),
            ProblemCause::NoRunner,
        ),
        (
            TestSnapshotBuilder::without_runners(),
            ProblemCause::NoRunner,
        ),
    ] {
        let snapshot = builder.overdue(5, 9_000).snapshot();
        let backlog = snapshot.reading.backlogs.0[&lane("k")];
        let runs = AttemptCounts::sum(
            snapshot
                .last_hour
                .counts
                .iter()
                .map(AttemptCounts::from_minute),
        );
        let waits = wait_reasons(&job, None, &snapshot.runners, false, Some((backlog, runs)));
        let verdict = judge(snapshot);

        assert_eq!([verdict.problems[0].cause, waits[0].reason], [expected; 2]);
        let is_limited = matches!(expected, ProblemCause::Rate | ProblemCause::FleetLimit);
        assert_eq!(
            verdict
                .overdue_ages()
                .get(&name("q"))
                .map(Duration::as_secs),
            (!is_limited).then_some(9)
        );
    }
}

#[test]
fn a_kind_fails_since_the_first_of_its_last_bad_minutes() {
    let minutes = |runs: &[_]| {
        let problems = with_runs(runs).verdict().problems;
        problems
            .first()
            .map(|problem| problem.age.map(|age| age.as_secs() / 60))
    };

    assert_eq!(minutes(&[(0, 0, 2)]), None, "too few");
    assert_eq!(minutes(&[(0, 5, 5)]), None, "not most");
    assert_eq!(minutes(&[(2, 0, 9)]), None, "over");
    assert_eq!(minutes(&[(0, 1, 15)]), Some(None));
    assert_eq!(
        minutes(&[(9, 0, 9), (5, 9, 0), (4, 0, 1), (2, 0, 9), (1, 0, 9)]),
        Some(Some(3))
    );
    assert_eq!(
        minutes(&[(30, 0, 9), (1, 0, 9)]),
        Some(Some(0)),
        "nothing ran between"
    );
}

#[test]
fn a_low_failure_rate_is_a_problem_while_it_lasts() {
    // The percentage of failures in each minute up to now. A dot is a minute without runs.
    let is_failing = |minutes: &str| {
        let failures = minutes
            .chars()
            .rev()
            .zip(0..)
            .filter_map(|(digit, ago)| Some((ago, digit.to_digit(10)?.into())));
        let runs: Vec<_> = failures
            .map(|(ago, failed): (u64, u64)| (ago, 100 - failed, failed))
            .collect();
        with_runs(&runs)
            .verdict()
            .problems
            .iter()
            .any(|problem| problem.cause == ProblemCause::Failing)
    };

    for minutes in [
        "33333",
        "3030303030",
        "3333300",
        "3....3....3....3....3....",
    ] {
        assert!(is_failing(minutes), "{minutes}");
    }
    for minutes in [
        "3333",
        "1111111111",
        "0202020202",
        "3003003003003",
        "33333000",
        "33333...........",
    ] {
        assert!(!is_failing(minutes), "{minutes}");
    }
}

#[test]
fn long_retries_are_a_problem_and_occasional_ones_are_not() {
    let busy = &[(5, 900, 1)][..];
    let rare = &[(0, 0, 1)][..];

    for (case, attempt, failed_ago_s, due_in_s, runs, is_problem) in [
        ("a nightly job", 1, 20, 600, rare, true),
        ("the same after hours", 1, 9_000, 600, &[], true),
        (
            "the runs beside it are not counted yet",
            1,
            2,
            600,
            &[],
            false,
        ),
        ("a quick retry", 2, 20, 30, rare, false),
        ("one long retry among successes", 1, 400, 600, busy, false),
        (
            "the default retries of a nightly job",
            3,
            100,
            60,
            rare,
            true,
        ),
        ("the default retries", 4, 200, 20, busy, false),
        ("a job that keeps failing", 3, 400, 20, busy, true),
    ] {
        let mut job = JobView {
            attempt,
            max_attempts: 5,
            due_ms: NOW + due_in_s * 1_000,
            ..dead_job()
        };
        job.job.kind = name("k");
        job.marks
            .set(Mark::RetryingSince, (NOW - failed_ago_s * 1_000) * 1_000);
        let verdict = with_runs(runs)
            .long_retry(|retry| *retry = RetryingJob::new(job))
            .verdict();

        let expected = is_problem.then_some((
            ProblemCause::Retrying,
            Some(Duration::from_secs(failed_ago_s)),
        ));
        assert_eq!(
            verdict
                .problems
                .first()
                .map(|problem| (problem.cause, problem.age)),
            expected,
            "{case}"
        );
        assert_eq!(
            verdict.retries.count(|_| true).on_time_headline(),
            "All on time, but 1 job is retrying"
        );
    }
}

#[test]
fn lost_runners_are_a_problem_if_they_are_missed_or_keep_crashing() {
    let ago = |minutes: u64| NOW - minutes * 60_000;
    let event = |sort, name: &str, ms| FleetEventRecord {
        first_ms: ms,
        last_ms: ms,
        ..FleetEventRecord::new(sort, name, "")
    };
    let lost = |name, started, silent| FleetEventRecord {
        started_ms: Some(ago(started)),
        ..event(FleetEventType::RunnerLost, name, ago(silent) + 30_000).happened_after(ago(silent))
    };
    let acknowledged = FleetEventRecord {
        acknowledged_by: Some("ada".to_owned()),
        ..lost("h:2", 5, 4)
    };
    let restore = event(FleetEventType::DataLost, "store", ago(2) + 1);

    // The events, when the live runners started, and the problem.
    for (events, starts, expected) in [
        (
            vec![lost("h:1", 9, 2)],
            &[90][..],
            "h:1 has not been replaced",
        ),
        (vec![lost("h:1", 9, 2)], &[1], ""),
        (vec![lost("h:1", 9, 2)], &[], ""),
        (vec![lost("h:1", 9, 2), restore], &[90], ""),
        (
            vec![acknowledged.clone(), lost("h:1", 9, 6).with_count(3)],
            &[1],
            "",
        ),
        // The live runner is host:7.
        (
            vec![acknowledged.clone(), lost("host:7", 9, 6).with_count(3)],
            &[1],
            "host:7 is the last of 3 losses in a row",
        ),
        (
            vec![lost("h:2", 5, 4), lost("host:7", 9, 6).with_count(2)],
            &[1],
            "h:2 has not been replaced",
        ),
        (vec![acknowledged, lost("h:1", 9, 6)], &[90], ""),
        (
            vec![lost("h:3", 3, 2), lost("h:2", 5, 4), lost("h:1", 9, 6)],
            &[1],
            "h:3 is the last of 3 losses in a row",
        ),
        (
            vec![lost("h:3", 3, 2), lost("h:2", 25, 24), lost("h:1", 29, 26)],
            &[1],
            "",
        ),
        (
            vec![lost("h:3", 9, 2), lost("h:2", 9, 2), lost("h:1", 9, 2)],
            &[1, 1, 1],
            "",
        ),
    ] {
        let mut builder =
            TestSnapshotBuilder::without_runners().with(|it| it.events.clone_from(&events));
        for started in starts {
            builder = builder
                .with_runner("host:7")
                .edit_info(|info| info.started_ms = ago(*started));
        }
        let problem = builder
            .verdict()
            .problems
            .into_iter()
            .find(|one| one.cause == ProblemCause::LostRunner);
        assert_eq!(
            problem.map(|one| one.detail).unwrap_or_default(),
            expected,
            "{events:?}"
        );
    }
}
