//! The table of situations, on snapshots. tests/e2e/web/situations.rs shows that real fleets give such snapshots.

use hourhand_core::job::JobState;
use hourhand_core::names::JobId;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::database_wait::DependencyDownOrBusy;
use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_fleet::outbox_report::{ClaimPauseForOutboxLag, OutboxTableHealthReport};
use hourhand_fleet::report::{RejectedSchedule, ReportedFleetLimitUsage};
use hourhand_fleet::samples::{NOW, database_wait, name};
use hourhand_fleet::schedules::skipping::ScheduleBlockedByOverlap;
use hourhand_store::operate::keys::FirstJobOfKey;
use hourhand_store::{
    BrokenModule, ConcurrencyKeyRef, ConcurrencyKeyStatus, DoctorFinding, FindingSeverity,
    StoreError,
};

use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::UnreadableSnapshotPart;
use crate::snapshot_builder::{TestSnapshotBuilder, error_sample, lane};

/// The texts of a situation's problems.
struct ProblemTextAssertions(String);

impl ProblemTextAssertions {
    #[track_caller]
    fn with(self, words: &str) -> Self {
        assert!(self.0.contains(words), "no {words:?} in {}", self.0);
        self
    }

    #[track_caller]
    fn without(self, words: &str) -> Self {
        assert!(!self.0.contains(words), "{words:?} in {}", self.0);
        self
    }
}

/// `expected` has the state, cause and size of each problem, the worst first. `!` marks an urgent one.
#[track_caller]
fn check(situation: &str, builder: TestSnapshotBuilder, expected: &str) -> ProblemTextAssertions {
    let problems = builder.verdict().problems;
    let summarize = |problem: &FleetProblem| {
        let urgent = if problem.is_urgent() { "!" } else { "" };
        format!(
            "{} {} {}{urgent}",
            problem.state, problem.cause, problem.size
        )
    };

    assert_eq!(
        Vec::from_iter(problems.iter().map(summarize)).join(", "),
        expected,
        "{situation}"
    );
    ProblemTextAssertions(format!("{problems:?}"))
}

fn fleet() -> TestSnapshotBuilder {
    TestSnapshotBuilder::new()
}

fn due(jobs: u64) -> TestSnapshotBuilder {
    fleet().overdue(jobs, 9_000)
}

fn rate(percent: u32, met_ms: u64) -> ReportedFleetLimitUsage {
    ReportedFleetLimitUsage {
        interval_us: Some(1_000_000),
        percent,
        met_ms: Some(met_ms),
        ..ReportedFleetLimitUsage::default()
    }
}

fn concurrency_of_four(running: u32) -> ReportedFleetLimitUsage {
    ReportedFleetLimitUsage {
        places: Some(4),
        running,
        ..ReportedFleetLimitUsage::default()
    }
}

fn change_event(sort: FleetEventType, event_name: &str) -> FleetEventRecord {
    FleetEventRecord {
        kinds: vec![name("k")],
        ..FleetEventRecord::new(sort, event_name, "")
    }
}

#[test]
#[rustfmt::skip]
fn healthy_days_have_no_problem() {
    check("idle runners", fleet(), "");
    check("no runner and no job", TestSnapshotBuilder::without_runners(), "");
    check("jobs that are due later", fleet().scheduled("k", 50), "");
    check("an old dead letter", fleet().edit_queue(|queue| queue.dead = 1), "");
    check("a steady flow", fleet().ran(1, 900, 0).ran(0, 200, 0).running(5, 1), "");
    check("one retry among many successes", fleet().ran(0, 9, 1).long_retry(|_| ()), "");
    check("a long job that no other waits for", fleet().ran(9, 50, 0).running(1, 900), "");
    check("jobs that expired a while ago", fleet().expired_after_failure(10, 99), "");
}

#[test]
#[rustfmt::skip]
fn unserved_work_is_a_problem_and_urgent_once_it_is_due() {
    let no_runners = TestSnapshotBuilder::without_runners;
    check("no runner, later", no_runners().scheduled("k", 2), "held no_runner 2");
    check("no runner, due", no_runners().scheduled("k", 2).overdue(3, 9_000), "late no_runner 3!");

    let typo = || fleet().scheduled("k", 90).scheduled("typo", 4);
    check("a mistyped kind, later", typo(), "held no_handler 4").with("handler for typo,");
    check("a mistyped kind, due", typo().overdue_of("typo", 1, 9_000), "late no_handler 1!");
    check("its runner still loads", typo().edit_info(|info| info.loading = true), "");
    check("a pattern covers it", fleet().scheduled("app.x", 4).edit_info(|info| info.kinds = vec![name("app.")]), "");
    check("a schedule has that kind", typo().with(|it| it.schedules.push((name("nightly"), lane("typo")))),
        "broken unserved_schedule 1");

    let module = BrokenModule { kind: "typo".to_owned(), error: "no module".to_owned() };
    check("its module doesn't load", typo().edit_info(|info| info.broken.push(module)), "held no_handler 4, broken broken_module 1")
        .with("module typo does not load");

    // Celery's workers had the tasks' code, but not their new queue: https://github.com/mozilla/sumo/issues/1573
    let other_queue = || fleet().edit_info(|info| info.queues = vec![name("old")]);
    check("a new queue, later", other_queue().scheduled("k", 80), "held no_handler 80").with("add q to the setting `queues`");
    check("a new queue, due", other_queue().overdue(80, 9_000), "late no_handler 80!").with("add q to the setting `queues`");

    check("behind the job of a lost runner", no_runners().blocked(19).edit_queue(|queue| queue.running = 1), "late no_runner 19!");
    check("behind a job that isn't due", no_runners().blocked(19), "held no_runner 19, waiting key 19");
    check("behind the job of a stopping runner", fleet().blocked(19).running(1, 1).edit_info(|info| info.stopping = true),
        "waiting key 19");
}

#[test]
#[rustfmt::skip]
fn late_jobs_have_the_cause_that_runners_report() {
    check("a burst", due(500).ran(0, 9, 3), "late too_slow 500!");
    let lost = |seconds_ago| due(4).event(FleetEventRecord::new(FleetEventType::RunnerLost, "r1", ""), seconds_ago);
    check("their runner crashed", lost(5), "late too_slow 4!").with("a runner was lost").without("add a runner");
    check("it crashed before they were due", lost(60), "late too_slow 4!").with("add a runner");
    check("most attempts fail", due(500).ran(0, 3, 9), "late failing 500!, failing failing 9");
    check("full runners", due(5).running(128, 1), "late full_runners 5!").with("add a runner");
    check("a hanging kind fills the runners", due(5).running(128, 60), "late full_runners 5!").with("--kind k` hang");
    let with_reserve = |running| due(5).running(running, 1).edit_report(|it| it.obstacles.reserved_slots = 8);
    check("only reserved slots are free", with_reserve(120), "late full_runners 5!").with("120 of 128 slots").with("the rest are reserved");
    check("one more slot is free", with_reserve(119), "late too_slow 5!");
    let computing = due(5).edit_report(|it| it.obstacles.no_room = vec![name("k")]).edit_report(|it| it.obstacles.short_of_cores = vec![name("k")]);
    check("a kind is short of cores", computing, "late full_runners 5!").with("jobs of k wait for cores").with("more cores");
    check("a runner's own limit", due(6).edit_report(|it| it.obstacles.no_room = vec![name("k")]), "late limit 6!");
    check("an application is down", due(3).application_down(), "late unavailable_origin 3!, failing unavailable_origin 1");
    check("its jobs snooze meanwhile", fleet().application_down().snoozing(3, 90_000), "failing unavailable_origin 1");
    let busy_application = || due(3).application_down().edit_report(|it| it.origins[0].state = DependencyDownOrBusy::Busy);
    check("an application is slow", busy_application().ran(0, 9, 0), "late busy_origin 3!").with("more workers");
    check("it hangs", busy_application().ran(2, 9, 0), "late busy_origin 3!").with("restart it if it hangs").with("`parallel`").without("workers");
    check("claims are refused", due(3).using_limit(concurrency_of_four(4)).edit_report(|it| it.obstacles.claims = Some("NOPERM".to_owned())),
        "late failing_claims 3!, failing failing_claims 1!").with("because claims fail").with("detail: \"NOPERM");

    let database = |state| due(2).edit_report(|it| it.databases.push(database_wait("shop", state, &["k"])));
    check("a database is down", database(DependencyDownOrBusy::Unavailable), "late unavailable_database 2!, failing unavailable_database 1");
    let busy = || database(DependencyDownOrBusy::Busy);
    check("a database is busy", busy().ran(0, 90, 0), "late busy_database 2!").with("raise the database's `connections`");
    check("its rows are locked", busy().ran(2, 90, 0), "late busy_database 2!").with("a session that holds locks").without("raise");
}

#[test]
#[rustfmt::skip]
fn jobs_wait_on_purpose_only_while_a_limit_holds_them_back() {
    let was_full = || due(500).edit_report(|it| it.obstacles.was_full = true);
    check("a rate", was_full().using_limit(rate(60, NOW)), "waiting rate 500").with("take 8 min");
    check("a rate, and failures", due(500).using_limit(rate(7, NOW)).ran(0, 3, 9), "failing failing 9, waiting rate 500");
    check("too busy to use the rate", was_full().using_limit(rate(12, NOW)), "late too_slow 500!");
    check("the rate was met before they were due", due(500).using_limit(rate(100, NOW - 10_000)), "late too_slow 500!");
    check("a rate beside a late kind", due(20).using_limit(rate(100, NOW)).overdue_of("typo", 3, 2_000),
        "late no_handler 3!, waiting rate 20");

    check("all places are used", was_full().using_limit(concurrency_of_four(4)), "waiting fleet_limit 500");
    check("places are free", was_full().using_limit(concurrency_of_four(1)), "late too_slow 500!");
    let met = || due(500).using_limit(ReportedFleetLimitUsage { met_ms: Some(NOW), ..concurrency_of_four(0) });
    check("a claim has met the limit", met(), "waiting fleet_limit 500");
    check("only a runner of other queues has", met().edit_info(|info| info.queues = vec![name("other")]).with_runner("r2"),
        "late too_slow 500!");

    check("snoozes", fleet().snoozing(12, 660_000), "waiting snoozing 12").with("12 jobs keep snoozing").with("oldest is first");
    check("the next jobs of keys", due(3).blocked(50), "waiting key 53");
    check("more than the next jobs", due(500).blocked(50), "late too_slow 500!, waiting key 50");
    check("a pause, due", due(5).edit_queue(|queue| queue.paused = true), "waiting paused_queue 5");
    check("a pause, later", fleet().scheduled("k", 2).edit_queue(|queue| queue.paused = true), "waiting paused_queue 2");
}

#[test]
#[rustfmt::skip]
fn jobs_behind_a_hanging_job_are_late() {
    let limited = |seconds| due(16).using_limit(concurrency_of_four(4)).running(4, seconds);
    check("jobs of one second hang", limited(150).ran(3, 40, 0), "late fleet_limit 16!").with("has run for 2 min");
    check("one of them holds a key", fleet().blocked(9).running(1, 150).ran(3, 40, 0), "late key 9!");
    check("one good run failed", limited(150).ran(3, 40, 1), "late fleet_limit 16!");
    check("the next attempt follows a timeout", limited(2).failed(1, FailureReason::Timeout), "late fleet_limit 16!");
    check("the queue is paused", fleet().blocked(9).running(1, 150).ran(3, 40, 0).edit_queue(|queue| queue.paused = true), "waiting key 9");
    check("the only short run was a snooze", limited(150).ran(3, 0, 0).edit_counts(|counts| counts.run[0] = 1), "waiting fleet_limit 16");
    check("they have just started", limited(20).ran(3, 40, 0), "waiting fleet_limit 16");
    check("others complete", limited(150).ran(0, 40, 0), "waiting fleet_limit 16");
    check("their usual time is unknown", limited(150), "waiting fleet_limit 16").with("has run for 2 min");
}

#[test]
#[rustfmt::skip]
fn jobs_behind_a_dead_letter_are_held() {
    let first = FirstJobOfKey { id: JobId::new("first").unwrap(), kind: name("k"), state: JobState::Dead, has_run: true, is_over_rate: false };
    let name = ConcurrencyKeyRef { queue: name("q"), kind: None, key: "account-1".to_owned() };
    let key = ConcurrencyKeyStatus { name, waiting: 200, due: 200, oldest_due_ms: Some(NOW - 9_000), first };

    check("200 of 203 blocked jobs", fleet().blocked(203).dead(1).with(|it| it.held_keys.push(key)),
        "held held_key 200!, failing dead_letters 1, waiting key 3").with("the dead letter first holds");
}

#[test]
#[rustfmt::skip]
fn failures_have_their_recorded_cause() {
    check("15 of 16 payments fail", fleet().ran(0, 1, 0).failed(12, FailureReason::Panic).failed(3, FailureReason::Timeout).reporting_runs(1, 15),
        "failing failing 15").with("the commonest reason is panic").without("fail on r1").without("timeout");
    check("40 % time out", fleet().ran(0, 30, 0).failed(20, FailureReason::Timeout), "failing failing 20").with("reason is timeout");
    check("the handler returns errors", fleet().failed(9, FailureReason::Error), "failing failing 9").with("reason is error");
    let permanent = fleet().ran(0, 0, 0).edit_counts(|counts| counts.outcomes[2] = 9).dead(9)
        .with(|it| it.dead_letter_errors = [(name("k"), ["no total", "other", "no total"].map(error_sample).into())].into());
    check("all failures are dead letters", permanent, "failing failing 9, failing dead_letters 9")
        .with("no total").without("other").without("commonest_error: None").without("--retrying");
    check("no reason is recorded", fleet().ran(0, 0, 9), "failing failing 9").without("reason");
    check("one of two runners fails", fleet().ran(0, 7, 3).with_runner("r2").reporting_runs(0, 3), "failing failing 3")
        .with("100 % fail on r2");
    check("new dead letters among many successes", fleet().ran(0, 8, 3).dead(3), "failing dead_letters 3");

    // The calls of a cron service got status 301, so the task never ran: https://github.com/uccser/codewof/issues/249
    let redirected = |builder: TestSnapshotBuilder| builder.long_retry(|retry| retry.error = error_sample("error: status 301"));
    check("a rare kind waits for long retries", redirected(redirected(fleet())).long_retry(|_| ()), "failing retrying 3")
        .with("status 301").without("status 500");
    // One SQS message failed every 10 minutes, and blocked the others: https://github.com/RobotLocomotion/drake/issues/11192
    check("a retry holds an ordering key", fleet().ran(0, 9, 1).blocked(4).long_retry(|retry| retry.has_ordering_key = true),
        "failing retrying 1, waiting key 4").with("job head has failed");
}

#[test]
#[rustfmt::skip]
fn a_bad_version_is_named_and_its_rollback_is_not() {
    let worked = || fleet().ran(1, 9, 0).on_other_module().ran(0, 0, 30);
    check("a bad release", worked().event(change_event(FleetEventType::Release, "3"), 0), "failing failing 30").with("rollback --from 3");
    check("a bad reload", worked().event(change_event(FleetEventType::Reload, "k"), 0), "failing failing 30").with("handler rollback k");

    let rolled_back = || fleet().reporting_runs(1, 15).with_runner("r2").reporting_runs(1, 15)
        .ran(0, 40, 30).on_other_module().ran(0, 9, 0);
    let rollback = FleetEventRecord::new(FleetEventType::Release, "4", "");
    check("a rollback of a release", rolled_back().event(change_event(FleetEventType::Release, "3"), 0).event(rollback, 0), "failing failing 30")
        .without("stop").without("rollback -");
    check("a file is put back", rolled_back().event(change_event(FleetEventType::Reload, "k"), 0), "failing failing 30").without("rollback");
}

#[test]
#[rustfmt::skip]
fn one_job_that_fails_and_expires_is_enough() {
    check("a nightly job", fleet().ran(9, 0, 1).expired_after_failure(9, 1), "failing expired 1").with("1 job had failed");
    check("one among many successes", fleet().ran(0, 900, 1).expired_after_failure(0, 1), "failing expired 1");
    check("its runner has stopped", TestSnapshotBuilder::without_runners().expired_after_failure(1, 1), "failing expired 1");

    check("a few jobs never started", fleet().expired_unstarted(0, 15), "waiting expired 15");
    check("more complete than expire", fleet().ran(0, 31, 0).expired_unstarted(0, 30), "waiting expired 30");
    // Celery revoked the tasks of a backlog, and the application kept waiting: https://github.com/google/turbinia/issues/1539
    check("a whole backlog expires", fleet().expired_unstarted(0, 30), "failing expired 30").with("more time");
}

#[test]
#[rustfmt::skip]
fn the_faults_that_runners_report_are_problems() {
    let schedule = RejectedSchedule { name: "nightly".to_owned(), error: "unknown zone".to_owned(), is_stored: false };
    let rejects = |builder: TestSnapshotBuilder| builder.edit_report(|it| it.schedules.push(schedule.clone()));
    check("a rejected schedule", rejects(rejects(fleet()).with_runner("r2")), "broken broken_schedule 2").with("on r1, r2: unknown zone");
    check("a missing grant", fleet().edit_report(|it| it.not_granted = [("k".into(), "REGION".into())].into()), "broken not_granted 1");
    check("a trouble", fleet().edit_report(|it| it.troubles = [("no_steps".into(), "k".into())].into()), "broken trouble 1!");
    check("different versions", fleet().with_runner("r2").serving("b"), "broken versions 2");

    let outbox = |builder: TestSnapshotBuilder, is_readable, waited_ms, refused| {
        let table = OutboxTableHealthReport { is_readable, waited_ms, refused, obstacle: None };
        builder.edit_report(|it| it.outboxes = [(name("shop"), table)].into())
    };
    let unreadable = || outbox(fleet(), false, 9_000, None);
    check("an unreadable outbox", unreadable(), "late unavailable_database 1!");
    check("another runner reads it", outbox(unreadable().with_runner("r2"), true, 0, Some(0)), "failing unavailable_database 1");
    check("refused rows", outbox(fleet(), true, 0, Some(2)), "held refused_rows 2");

    let hold = |used_ms| ClaimPauseForOutboxLag { kinds: vec!["k".to_owned()], max_ms: 9, is_behind: true, used_ms, ..Default::default() };
    check("jobs wait for an outbox", due(2).edit_report(|it| it.holds = [(name("shop"), hold(1))].into()), "late outbox 2!");
    check("they have waited in vain", fleet().edit_report(|it| it.holds = [(name("shop"), hold(9))].into()), "held outbox 1");
}

#[test]
#[rustfmt::skip]
fn the_faults_of_the_store_come_first() {
    let refusing = |error| due(5).with(|it| it.enqueue_error = Some(error));
    check("it is full", refusing(StoreError::Full("OOM".to_owned())), "failing refusing_store 1!, late too_slow 5!");
    check("it is a replica", refusing(StoreError::not_ready("READONLY".to_owned())), "failing refusing_store 1!, late failing_claims 5!")
        .with("no job starts");
    check("it has lost data", due(5).event(FleetEventRecord::new(FleetEventType::DataLost, "store", ""), 9_000), "failing data_lost 1!, late too_slow 5!");

    let refused = StoreError::refused("NOPERM".to_owned());
    check("a part is unreadable", fleet().with(|it| it.unreadable.push(UnreadableSnapshotPart { name: "keys", error: refused, causes: &[] })), "unknown unavailable_store 1!");

    let warning = |check| fleet().with(|it| it.findings = vec![DoctorFinding::around(check, FindingSeverity::Warning, "", "", ""); 2]);
    check("two shards are nearly full", warning("memory"), "failing store_at_risk 1");
    check("a warning that doesn't worsen", warning("clock"), "");

    let error = |check| fleet().with(|it| it.findings = vec![DoctorFinding::around(check, FindingSeverity::Error, "", "", "")]);
    check("it evicts jobs", error("eviction"), "failing store_at_risk 1!");
    check("it has the only copy of the jobs", error("persistence"), "failing store_at_risk 1!");
    check("the user accepts that", warning("persistence"), "");
}

#[test]
#[rustfmt::skip]
fn refused_enqueues_and_blocked_schedules_are_problems() {
    let refused = |status| fleet().event(FleetEventRecord::new(FleetEventType::EnqueuesRefused, status, "").with_count(5), 9).with(|it| it.events[0].last_ms = NOW);
    check("a revoked token", refused("401"), "failing refused_enqueues 5!");
    check("the rate limit", refused("429"), "failing refused_enqueues 5");

    let skipping = ScheduleBlockedByOverlap { schedule: name("poll"), kind: name("k"), job: JobId::new("j").unwrap(), since_ms: 0, skipped: 3 };
    check("a job blocks its schedule", fleet().with(|it| it.skipping_schedules.push(skipping)), "failing skipped_schedule 3");
}

#[test]
fn jobs_that_wait_on_purpose_are_on_time_for_a_minute() {
    for (waited_ms, is_on_time) in [(59_999, true), (60_000, false)] {
        let overdue = || fleet().overdue(854, waited_ms);

        for builder in [
            overdue().using_limit(rate(100, NOW)),
            overdue().using_limit(concurrency_of_four(4)),
            fleet().snoozing(12, waited_ms),
        ] {
            let problem = builder.verdict().problems.remove(0);
            assert_eq!(problem.state, FleetProblemCategory::Waiting);
            assert_eq!(problem.is_on_time(), is_on_time, "{problem:?}");
        }
    }
}

#[test]
#[rustfmt::skip]
fn the_first_problem_explains_those_with_the_same_cause() {
    let explained = |builder: TestSnapshotBuilder| {
        let problems = builder.verdict().problems;
        Vec::from_iter(problems[1..].iter().map(|other| problems[0].explains(other)))
    };
    let down = |builder: TestSnapshotBuilder, database, kind| {
        builder.edit_report(|it| it.databases.push(database_wait(database, DependencyDownOrBusy::Unavailable, &[kind])))
    };

    let replica = due(5).edit_report(|it| it.obstacles.claims = Some("READONLY".to_owned()))
        .with(|it| it.enqueue_error = Some(StoreError::not_ready("READONLY".to_owned())));
    assert_eq!(explained(replica), [true, true]);
    assert_eq!(explained(down(down(due(5), "reports", "other"), "shop", "k")), [false, true]);
    assert_eq!(explained(due(3).application_down().dead(1)), [true, false]);
}
