//! The rules that real runners can't show in a few seconds. tests/e2e/web/situations.rs has the others.

use hourhand_admin::json::waits_out::waits_for;
use hourhand_core::job::{JobView, State as JobState};
use hourhand_core::outcome::{HistoryEvent, Reason};
use hourhand_fleet::events::Sort;
use hourhand_fleet::report::{LimitUse, Obstacles, Report, Serving};
use hourhand_fleet::samples::{NOW, counts, name, sample, session};
use hourhand_store::{
    Backlog, Backlogs, Counts, KindMinute, Lane, Pile, QueueCounts, SessionId, SessionSeen,
};

use super::*;

/// A runner with 2 of 128 slots in use, and this backlog of its kind.
fn known(backlog: Backlog, obstacles: Obstacles, runs: &[(u64, u64, u64)]) -> Known {
    let mut backlogs = Backlogs::default();
    backlogs.add(
        &Lane {
            queue: name("q"),
            kind: name("k"),
        },
        backlog,
    );
    let runner = session(&["k"], 0);
    let serving = Serving {
        version: "1+none".to_owned(),
        source: hourhand_handlers::which_serves::Source::Directory,
    };
    let report = Report {
        obstacles,
        versions: [(name("k"), serving)].into(),
        ..Report::default()
    };
    let reports = [(runner.session.clone(), report.write().1)].into();
    let counts = Counts {
        queues: vec![QueueCounts::none(name("q"))],
        ..counts()
    };
    let minute = NOW / 60_000;
    let of_minute = |&(ago, completed, failed): &(u64, u64, u64)| KindMinute {
        outcomes: [completed, failed, 0, 0, 0, 0, 0],
        ..KindMinute::new(minute - ago, "k", "")
    };
    let hour = LastHour {
        minute,
        counts: runs.iter().map(of_minute).collect(),
    };
    let seen = Seen {
        counts,
        backlogs,
        sessions: vec![runner],
        reports,
        took: Duration::ZERO,
    };
    Known {
        seen: Arc::new(seen),
        hour: Ok(Arc::new(hour)),
        held: Ok(Vec::new()),
        happened: Ok(Default::default()),
        retries: Ok(Arc::default()),
        refusal: None,
        own_claims: None,
        risks: Vec::new(),
    }
}

fn overdue(jobs: u64, late_ms: u64) -> Backlog {
    Backlog {
        overdue: Pile::new(jobs, Some(NOW - late_ms)),
        ..Backlog::default()
    }
}

/// The problems of a queue `q` with one job that is so late.
pub(crate) fn late_by(late_ms: u64) -> Vec<Problem> {
    judge(&known(overdue(1, late_ms), Obstacles::default(), &[])).problems
}

fn words(known: &Known) -> String {
    let word = |one: &Problem| format!("{} {}", one.state.as_str(), one.cause.as_str());
    judge(known)
        .problems
        .iter()
        .map(word)
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn due_jobs_with_free_slots_have_the_cause_that_runners_report() {
    let using = |part| Obstacles {
        fleet: [(name("k"), part)].into(),
        ..Obstacles::default()
    };
    let rate = |percent, met_ms| {
        using(LimitUse {
            interval_us: Some(1_000),
            percent,
            met_ms: Some(met_ms),
            ..LimitUse::default()
        })
    };
    let places = |running| {
        using(LimitUse {
            places: Some(4),
            running,
            ..LimitUse::default()
        })
    };
    let full = |obstacles| Obstacles {
        was_full: true,
        ..obstacles
    };
    let (none, due) = (Obstacles::default, overdue(500, 9_000));
    let keyed = |jobs| Backlog {
        blocked: Pile::new(50, Some(NOW - 9_000)),
        ..overdue(jobs, 9_000)
    };
    let refused = Obstacles {
        claims: Some("NOPERM".to_owned()),
        ..places(4)
    };
    for (backlog, obstacles, runs, expected, late_ms) in [
        (due, none(), &[(0, 9, 3)][..], "late too_slow", 9_000),
        (
            due,
            none(),
            &[(0, 3, 9)],
            "late failing, failing failing",
            9_000,
        ),
        (
            due,
            rate(7, NOW),
            &[(0, 3, 9)],
            "failing failing, waiting rate",
            0,
        ),
        (due, full(rate(60, NOW)), &[], "waiting rate", 0),
        (due, full(rate(12, NOW)), &[], "late too_slow", 9_000),
        (due, full(places(4)), &[], "waiting fleet_limit", 0),
        (due, full(places(1)), &[], "late too_slow", 9_000),
        (due, rate(100, NOW - 10_000), &[], "late too_slow", 9_000),
        (
            due,
            Obstacles {
                no_room: vec![name("k")],
                ..none()
            },
            &[],
            "late limit",
            9_000,
        ),
        (
            due,
            refused,
            &[],
            "late failing_claims, failing failing_claims",
            9_000,
        ),
        (keyed(3), none(), &[], "waiting key", 0),
        (keyed(500), none(), &[], "late too_slow, waiting key", 9_000),
    ] {
        let known = known(backlog, obstacles, runs);
        assert_eq!(
            (words(&known).as_str(), judge(&known).late_ms(&name("q"))),
            (expected, late_ms)
        );
    }
}

#[test]
fn a_late_job_waits_for_the_cause_of_its_problem() {
    let mut job = JobView {
        state: JobState::Ready,
        due_ms: NOW - 9_000,
        ..sample()
    };
    (job.job.queue, job.job.kind) = (name("q"), name("k"));
    let using = |part| Obstacles {
        fleet: [(name("k"), part)].into(),
        ..Obstacles::default()
    };
    let (none, same) = (Obstacles::default, (|_| ()) as fn(&mut SessionSeen));
    let rate = LimitUse {
        interval_us: Some(1_000),
        percent: 100,
        met_ms: Some(NOW),
        ..LimitUse::default()
    };
    for (obstacles, change, expected) in [
        (using(rate), same, Delay::Rate),
        (none(), same, Delay::TooSlow),
        (none(), same, Delay::Failing),
        (
            using(LimitUse {
                places: Some(2),
                running: 2,
                ..LimitUse::default()
            }),
            same,
            Delay::FleetLimit,
        ),
        (
            Obstacles {
                no_room: vec![name("k")],
                ..none()
            },
            same,
            Delay::Limit,
        ),
        (
            Obstacles {
                claims: Some("NOPERM".to_owned()),
                ..none()
            },
            same,
            Delay::FailingClaims,
        ),
        (
            none(),
            |seen| seen.info.as_mut().expect("info").running = 128,
            Delay::FullRunners,
        ),
        (
            none(),
            |seen| seen.info.as_mut().expect("info").queues = vec![name("vip")],
            Delay::NoHandler,
        ),
        (
            none(),
            |seen| seen.info.as_mut().expect("info").stopping = true,
            Delay::NoRunner,
        ),
        (none(), |seen| seen.beat_ms = 0, Delay::NoRunner),
    ] {
        let (backlog, failed) = (overdue(5, 9_000), u64::from(expected == Delay::Failing));
        let mut known = known(backlog, obstacles, &[(0, 0, failed)]);
        change(&mut Arc::get_mut(&mut known.seen).expect("not shared").sessions[0]);
        let late = Some((backlog, lately(known.hour.as_ref().expect("runs"))["k"]));
        let waits = waits_for(
            &job,
            None,
            &live(&known.seen.sessions, &known.seen.reports, NOW),
            false,
            late,
        );
        assert_eq!(
            [judge(&known).problems[0].cause, waits[0].reason],
            [expected; 2]
        );
    }
}

#[test]
fn a_limit_that_a_runner_of_other_queues_has_met_explains_nothing() {
    let part = LimitUse {
        places: Some(50),
        met_ms: Some(NOW),
        ..LimitUse::default()
    };
    let mut known = known(
        overdue(500, 9_000),
        Obstacles {
            fleet: [(name("k"), part)].into(),
            ..Obstacles::default()
        },
        &[],
    );
    assert_eq!(words(&known), "waiting fleet_limit");
    let sessions = &mut Arc::get_mut(&mut known.seen).expect("not shared").sessions;
    sessions.push(SessionSeen {
        session: SessionId("s2".into()),
        ..sessions[0].clone()
    });
    sessions[0].info.as_mut().expect("info").queues = vec![name("other")];
    assert_eq!(words(&known), "late limit");
}

#[test]
fn a_kind_fails_since_the_first_of_its_last_bad_minutes() {
    let minutes = |runs: &[_]| {
        let problems = judge(&known(Backlog::default(), Obstacles::default(), runs)).problems;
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
            .filter_map(|(it, ago)| Some((ago, it.to_digit(10)?.into())));
        let runs: Vec<_> = failures
            .map(|(ago, failed): (u64, u64)| (ago, 100 - failed, failed))
            .collect();
        words(&known(Backlog::default(), Obstacles::default(), &runs)) == "failing failing"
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
    let (busy, rare) = (&[(5, 900, 1)][..], &[(0, 0, 1)][..]);
    for (what, attempt, failed_ago_s, due_in_s, runs, is_problem) in [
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
        ("the default retries", 4, 200, 20, busy, false),
        ("a job that keeps failing", 3, 400, 20, busy, true),
    ] {
        let failure = |ago_s: u64| HistoryEvent {
            at_us: (NOW - ago_s * 1_000) * 1_000,
            attempt: 1,
            reason: Some(Reason::Error),
            ..sample().history.remove(0)
        };
        // The first failure is from before an operator's retry.
        let history = vec![failure(99_000), failure(failed_ago_s)];
        let mut job = JobView {
            attempt,
            max_attempts: 5,
            due_ms: NOW + due_in_s * 1_000,
            history,
            ..sample()
        };
        job.job.kind = name("k");
        let retries = Ok(Arc::new(Retries {
            found: vec![retries::Retry::new(job)],
            ..Retries::default()
        }));
        let verdict = judge(&Known {
            retries,
            ..known(Backlog::default(), Obstacles::default(), runs)
        });
        let wanted =
            is_problem.then_some((Delay::Retrying, Some(Duration::from_secs(failed_ago_s))));
        assert_eq!(
            verdict.problems.first().map(|one| (one.cause, one.age)),
            wanted,
            "{what}"
        );
        assert_eq!(
            verdict.retries.count(|_| true).on_time(),
            "All on time, but 1 job is retrying"
        );
    }
}

#[test]
fn a_store_that_refuses_writes_comes_first_and_is_the_cause_of_late_jobs_unless_it_is_full() {
    let with = |refusal| {
        words(&Known {
            refusal: Some(refusal),
            ..known(overdue(5, 9_000), Obstacles::default(), &[])
        })
    };
    assert_eq!(
        with(StoreError::Full("OOM".to_owned())),
        "failing refusing_store, late too_slow"
    );
    assert_eq!(
        with(StoreError::NotReady("NOREPLICAS".to_owned())),
        "failing refusing_store, late failing_claims"
    );
}

#[test]
fn a_part_that_cannot_be_read_is_not_taken_for_healthy() {
    let healthy = known(Backlog::default(), Obstacles::default(), &[]);
    assert_eq!(words(&healthy), "");
    let held = Err(StoreError::Refused("NOPERM".to_owned()));
    assert_eq!(
        words(&Known { held, ..healthy }),
        "unknown unavailable_store"
    );
}

#[test]
fn refused_enqueues_are_urgent_unless_they_only_exceed_the_rate_limit() {
    for (status, is_urgent) in [("401", true), ("429", false)] {
        let event = Event::new(Sort::EnqueuesRefused, status, "").times(5);
        let events = vec![Event {
            first_ms: NOW - 9_000,
            last_ms: NOW,
            ..event
        }];
        let problems = happened::problems(
            &Happened {
                events,
                ..Happened::default()
            },
            &[],
            NOW,
        );
        assert_eq!(problems[0].is_urgent(), is_urgent);
    }
}

#[test]
fn lost_runners_are_a_problem_if_they_are_missed_or_keep_crashing() {
    let ago = |minutes: u64| NOW - minutes * 60_000;
    let event = |sort, name: &str, ms| Event {
        first_ms: ms,
        last_ms: ms,
        ..Event::new(sort, name, "")
    };
    let lost = |name, started, silent| Event {
        started_ms: Some(ago(started)),
        ..event(Sort::RunnerLost, name, ago(silent) + 30_000).after(ago(silent))
    };
    let acknowledged = Event {
        acknowledged_by: Some("ada".to_owned()),
        ..lost("h:2", 5, 4)
    };
    let restore = event(Sort::DataLost, "store", ago(2) + 1);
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
            vec![acknowledged.clone(), lost("h:1", 9, 6).times(3)],
            &[1],
            "",
        ),
        // The live runner is host:7.
        (
            vec![acknowledged.clone(), lost("host:7", 9, 6).times(3)],
            &[1],
            "host:7 is the last of 3 losses in a row",
        ),
        (
            vec![lost("h:2", 5, 4), lost("host:7", 9, 6).times(2)],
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
        let mut known = known(Backlog::default(), Obstacles::default(), &[]);
        known.happened = Ok(Happened {
            events: events.clone(),
            ..Happened::default()
        });
        let runner = |started: &u64| {
            let mut runner = session(&["k"], 0);
            runner.info.as_mut().expect("its info").started_ms = ago(*started);
            runner
        };
        Arc::get_mut(&mut known.seen).expect("not shared").sessions =
            starts.iter().map(runner).collect();
        let problem = judge(&known)
            .problems
            .into_iter()
            .find(|one| one.cause == Delay::LostRunner);
        assert_eq!(
            problem.map(|one| one.detail).unwrap_or_default(),
            expected,
            "{events:?}"
        );
    }
}

#[test]
fn jobs_behind_the_job_of_a_lost_runner_are_late_if_no_runner_is_left() {
    let with = |running, change: fn(&mut SessionSeen)| {
        let backlog = Backlog {
            blocked: Pile::new(19, Some(NOW - 9_000)),
            ..Backlog::default()
        };
        let mut known = known(backlog, Obstacles::default(), &[]);
        let seen = Arc::get_mut(&mut known.seen).expect("not shared");
        seen.counts.queues[0] = QueueCounts {
            running,
            blocked: 19,
            ..QueueCounts::none(name("q"))
        };
        change(&mut seen.sessions[0]);
        words(&known)
    };
    assert_eq!(with(1, |_| ()), "waiting key");
    assert_eq!(with(1, |runner| runner.beat_ms = 0), "late no_runner");
    assert_eq!(
        with(0, |runner| runner.beat_ms = 0),
        "held no_runner, waiting key"
    );
    assert_eq!(
        with(1, |runner| runner.info.as_mut().expect("info").stopping =
            true),
        "held no_runner, waiting key"
    );
}
