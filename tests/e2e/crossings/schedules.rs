//! Schedules together with limits, keys, pauses, expiry, and what operators do to the jobs of slots.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting;

const WAITING: &str = "scheduled,ready,blocked";

on_one_store! {
    Redis:
        a_time_during_a_run_is_left_out_although_no_record_of_that_run_is_kept
        few_jobs_wait_in_a_paused_queue_and_the_newest_runs
        a_moved_job_follows_its_schedule
        a_time_that_was_cancelled_or_run_early_stays_so
        jobs_that_wait_for_their_key_follow_their_schedule
        a_job_that_was_moved_to_an_earlier_time_still_expires;
    Sqlite:
        times_that_pass_during_a_run_are_left_out_under_every_limit
        times_that_pass_before_a_retry_are_left_out
        a_schedule_runs_in_a_queue_that_is_always_behind
        dead_letters_of_a_schedule_all_run_again
        a_job_that_was_moved_out_of_a_time_without_runners_runs
        an_idle_runner_ends_beside_a_schedule_a_held_key_and_a_paused_queue;
}

/// Waits for something that changes about once a second. Each look starts a command, so it looks seldom.
#[track_caller]
fn eventually<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    waiting::eventually(what, || {
        found().or_else(|| {
            std::thread::sleep(Duration::from_millis(600));
            None
        })
    })
}

fn ms(time: &str) -> u64 {
    time.parse::<jiff::Timestamp>()
        .expect("RFC 3339")
        .as_millisecond() as u64
}

fn ms_of(job: &Value, key: &str) -> u64 {
    ms(job[key].as_str().expect("a time"))
}

fn id_of(job: &Value) -> &str {
    job["id"].as_str().expect("an id")
}

/// The jobs of a schedule in these states, by their slot in milliseconds since 1970.
fn slots(here: &Hourhand, name: &str, states: &str) -> BTreeMap<u64, Value> {
    let prefix = format!("{name}@");
    let of = |job: Value| Some((ms(id_of(&job).strip_prefix(&prefix)?), job));
    here.all_jobs(&["--state", states])
        .into_iter()
        .filter_map(of)
        .collect()
}

/// Waits until a schedule has so many jobs in these states.
#[track_caller]
fn at_least(here: &Hourhand, count: usize, name: &str, states: &str) -> BTreeMap<u64, Value> {
    eventually(&format!("{count} jobs of {name} are {states}"), || {
        Some(slots(here, name, states)).filter(|jobs| jobs.len() >= count)
    })
}

/// The one job that waits for a schedule.
#[track_caller]
fn next_job(here: &Hourhand, name: &str) -> Value {
    let mut jobs = slots(here, name, WAITING);
    assert_eq!(jobs.len(), 1, "{jobs:#?}");
    jobs.pop_first().expect("a job").1
}

fn stderr(here: &Hourhand, args: &[&str]) -> String {
    let output = here.run(args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn each_second_alone(here: &Hourhand, name: &str, kind: &str, payload: &str) {
    here.ok(&[
        "cron",
        "add",
        name,
        "@every 1s",
        kind,
        payload,
        "--overlap",
        "skip",
    ]);
}

fn dead_letters_of_a_schedule_all_run_again(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let _runner = here.runner(&[]);
    each_second_alone(&here, "s", "command", "do exit 65");
    at_least(&here, 3, "s", "dead");
    here.ok(&["cron", "pause", "s"]);
    let dead = slots(&here, "s", "dead");
    here.ok(&["dead", "retry", "--all", "--queue", "command"]);
    for job in dead.values() {
        let history = here.job_in(id_of(job), "dead")["history"].to_string();
        assert_eq!(history.matches("\"started\"").count(), 2, "{history}");
    }
}

fn times_that_pass_during_a_run_are_left_out_under_every_limit(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let sleeps = ("command", "do sleep 2300");
    let limits = [
        ("fleet", sleeps, "[fleet]\nconcurrency = 1"),
        ("runner", sleeps, "concurrency = 1"),
        ("rate", sleeps, "[fleet]\nrate = '20/m'"),
        (
            "nap",
            ("nap", r#"{"ms":2300}"#),
            "[fleet.key]\nfrom = '/ms'\nconcurrency = 1\nrate = '20/m'",
        ),
    ];
    for (kind, (module, _), manifest) in limits {
        here.install(module, kind);
        here.manifest(kind, manifest);
    }
    let _runner = here.runner(&[]);
    for (kind, (_, payload), _) in limits {
        each_second_alone(&here, kind, kind, payload);
    }
    for (kind, ..) in limits {
        let ran: Vec<(u64, Value)> = at_least(&here, 2, kind, "completed").into_iter().collect();
        for pair in ran.windows(2) {
            assert!(
                pair[1].0 >= ms_of(&pair[0].1, "started_at") + 2_300,
                "{kind}: {pair:#?}"
            );
        }
    }
}

fn a_time_during_a_run_is_left_out_although_no_record_of_that_run_is_kept(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let _runner = here.runner(&["--concurrency", "1", "--completed-count", "0"]);
    each_second_alone(&here, "s", "nap", r#"{"ms":2300}"#);
    let last = |after: u64| {
        eventually("a job ends", || {
            let slot =
                ms(here.json(&["cron", "list"])["items"][0]["last"]["scheduled_for"].as_str()?);
            (slot > after).then_some(slot)
        })
    };
    let first = last(0);
    let second = last(first);
    assert!(second >= first + 2_300, "{first} and {second}");
}

fn times_that_pass_before_a_retry_are_left_out(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "[retry]\nbase = '1h'\n[fleet]\nconcurrency = 1");
    let _runner = here.runner(&[]);
    each_second_alone(&here, "s", "command", "do exit 7");
    at_least(&here, 3, "s", "cancelled");
    here.ok(&["cron", "remove", "s"]);
    let left = eventually("one job is left", || {
        Some(slots(&here, "s", "scheduled,ready,running")).filter(|jobs| jobs.len() == 1)
    });
    assert!(
        left.values().all(|job| job["attempt"] == 1),
        "it has started: {left:#?}"
    );
}

fn few_jobs_wait_in_a_paused_queue_and_the_newest_runs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["queue", "pause", "echo"]);
    let _runner = here.runner(&[]);
    each_second_alone(&here, "paused", "echo", "1");
    each_second_alone(&here, "unserved", "nobody", "1");
    for name in ["paused", "unserved"] {
        let oldest = *at_least(&here, 1, name, "ready")
            .keys()
            .next()
            .expect("a slot");
        eventually("the jobs between the oldest and the newest go", || {
            let ready = slots(&here, name, "ready");
            let second = *ready.keys().nth(1)?;
            assert!(ready.contains_key(&oldest), "it keeps its place");
            (second >= oldest + 3_000).then_some(())
        });
    }
    let newest = *slots(&here, "paused", "ready")
        .keys()
        .last()
        .expect("a slot");
    here.ok(&["queue", "resume", "echo"]);
    let ran = at_least(&here, 1, "paused", "completed");
    assert!(
        ran.keys().all(|slot| *slot >= newest),
        "{:?} before {newest}",
        ran.keys()
    );
}

fn a_schedule_runs_in_a_queue_that_is_always_behind(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let _runner = here.runner(&["--concurrency", "1"]);
    let fill = || {
        // More than two seconds of work stand before each job of the schedule.
        while here
            .all_jobs(&["--state", "ready"])
            .iter()
            .filter(|job| !id_of(job).contains('@'))
            .count()
            < 3
        {
            here.ok(&["enqueue", "nap", r#"{"ms":1000}"#]);
        }
    };
    here.ok(&["enqueue", "nap", r#"{"ms":1000}"#]);
    fill();
    each_second_alone(&here, "s", "nap", r#"{"ms":0}"#);
    eventually("a job of the schedule runs", || {
        fill();
        (!slots(&here, "s", "completed").is_empty()).then_some(())
    });
}

fn a_moved_job_follows_its_schedule(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let add = |payload| here.ok(&["cron", "add", "a", "2099-01-01 09:00", "echo", payload]);
    let postpone = || {
        here.ok(&[
            "job",
            "reschedule",
            "a@2099-01-01T09:00:00Z",
            "--delay",
            "50m",
        ])
    };
    add("1");
    postpone();
    let moved = next_job(&here, "a");
    let shown = here.json(&["cron", "show", "a"]);
    assert_eq!(shown["next"].as_array().map(Vec::len), Some(1), "{shown}");
    assert_eq!(shown["next"][0]["at"], moved["due_at"]);
    add("2");
    let changed = next_job(&here, "a");
    assert_eq!(
        (&changed["payload"], &changed["due_at"]),
        (&json!("2"), &moved["due_at"])
    );
    here.ok(&["cron", "pause", "a"]);
    assert_eq!(next_job(&here, "a"), changed);
    here.ok(&["cron", "resume", "a"]);
    postpone();
    here.ok(&["cron", "remove", "a"]);
    assert_eq!(slots(&here, "a", WAITING), BTreeMap::new());
    assert_eq!(slots(&here, "a", "cancelled").len(), 1);
}

fn a_time_that_was_cancelled_or_run_early_stays_so(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    for verb in ["cancel", "delete", "retry"] {
        let add = |payload| here.ok(&["cron", "add", verb, yearly(), "echo", payload]);
        add("1");
        let first = next_job(&here, verb);
        here.ok(&["job", verb, id_of(&first)]);
        if verb == "retry" {
            here.job_in(id_of(&first), "completed");
        }
        let listed = here.json(&["cron", "list"])["items"][0].clone();
        assert!(
            ms_of(&listed, "next_at") > ms_of(&first, "due_at"),
            "{listed:#}"
        );
        assert_eq!(
            here.json(&["cron", "next", verb])["items"][0]["at"],
            listed["next_at"]
        );
        let is_skipped = |after: &str| {
            assert_eq!(
                next_job(&here, verb)["due_at"],
                listed["next_at"],
                "{verb}, then {after}"
            );
        };
        add("2");
        is_skipped("a change");
        here.ok(&["cron", "pause", verb]);
        here.ok(&["cron", "resume", verb]);
        is_skipped("a pause");
        here.ok(&["queue", "purge", "echo", "--yes"]);
        is_skipped("a purge");
        here.ok(&["cron", "remove", verb]);
    }
}

fn a_job_that_was_moved_out_of_a_time_without_runners_runs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["cron", "add", "s", "@every 1s", "echo", "--missed", "skip"]);
    let (slot, job) = slots(&here, "s", WAITING).pop_first().expect("a job");
    here.ok(&["job", "reschedule", id_of(&job), "--delay", "1h"]);
    let ahead = *slots(&here, "s", WAITING).keys().last().expect("a slot");
    eventually("its time passes", || {
        (hourhand_core::clock::wall_ms() > slot + 1_000).then_some(())
    });
    let _runner = here.runner(&[]);
    eventually("the runner updates the schedule", || {
        slots(&here, "s", WAITING)
            .range(ahead + 1..)
            .next()
            .map(drop)
    });
    here.ok(&["queue", "pause", "echo"]);
    here.ok(&["job", "reschedule", id_of(&job), "--delay", "0s"]);
    // So that it starts late.
    std::thread::sleep(Duration::from_millis(300));
    here.ok(&["queue", "resume", "echo"]);
    here.job_in(id_of(&job), "completed");
}

fn jobs_that_wait_for_their_key_follow_their_schedule(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.manifest("echo", "[fleet.key]\nfrom = '/c'\nrate = '1/h'");
    let mut runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", r#"{"c":1}"#, "--id", "first"]);
    here.job_in("first", "completed");
    for name in ["pause", "remove"] {
        here.ok(&["cron", "add", name, "@every 1s", "echo", r#"{"c":1}"#]);
    }
    for name in ["pause", "remove"] {
        at_least(&here, 2, name, "blocked");
    }
    // A job counts as started while a runner gives it its key.
    runner.stop();
    for verb in ["pause", "remove"] {
        here.ok(&["cron", verb, verb]);
    }
    assert!(
        slots(&here, "pause", "blocked").len() >= 2
            && slots(&here, "remove", "cancelled").len() >= 2
    );
    assert_eq!(slots(&here, "remove", WAITING), BTreeMap::new());
}

fn an_idle_runner_ends_beside_a_schedule_a_held_key_and_a_paused_queue(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest(
        "command",
        "[fleet]\non_dead = 'hold'\n[fleet.key]\nrate = '12/m'",
    );
    here.ok(&["cron", "add", "n", yearly(), "command"]);
    here.ok(&["enqueue", "command", "do exit 65", "--ordering-key", "k"]);
    here.ok(&[
        "enqueue",
        "command",
        "1",
        "--ordering-key",
        "k",
        "--id",
        "held",
    ]);
    here.ok(&[
        "enqueue", "command", "1", "--queue", "still", "--id", "paused",
    ]);
    here.ok(&["queue", "pause", "still"]);
    for id in ["first", "after-the-rate"] {
        here.ok(&["enqueue", "command", "1", "--limit-key", "c", "--id", id]);
    }
    assert!(here.runner_unready(&["--until-idle"]).wait().success());
    let states = ["held", "paused", "after-the-rate"].map(|id| here.job(id)["state"].clone());
    assert_eq!(states, ["blocked", "ready", "completed"]);
}

fn a_job_that_was_moved_to_an_earlier_time_still_expires(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "a",
        "--delay",
        "2900ms",
        "--expires-in",
        "3s",
    ]);
    here.ok(&["job", "reschedule", "a", "--delay", "0s"]);
    let job = here.job("a");
    let expires_ms = ms_of(&job, "enqueued_at") + 3_000;
    eventually("its time passes", || {
        (hourhand_core::clock::wall_ms() > expires_ms + 100).then_some(())
    });
    here.ok(&["run", "--until-idle"]);
    // On a very slow machine, the move came after the deadline.
    let reason = if ms_of(&job, "due_at") <= expires_ms {
        json!("expired")
    } else {
        Value::Null
    };
    assert_eq!(here.job("a")["error"]["reason"], reason);
}

#[test]
fn commands_and_runners_warn_of_risky_schedule_settings() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let added = here.json(&[
        "cron",
        "add",
        "a",
        yearly(),
        "echo",
        "--missed",
        "all",
        "--overlap",
        "skip",
    ]);
    assert!(
        added["warnings"][0]
            .as_str()
            .is_some_and(|text| text.contains("only the last")),
        "{added:#}"
    );
    let table = format!(
        "[filed]\ncron = '{}'\nkind = 'echo'\nmissed = 'all'\noverlap = 'skip'\n",
        yearly()
    );
    fs::write(here.handlers().join("schedules.toml"), table).expect("written");
    let runner = here.runner(&[]);
    eventually("the runner warns", || {
        runner
            .log()
            .contains("work against each other")
            .then_some(())
    });

    here.ok(&["cron", "add", "b", yearly(), "echo"]);
    here.ok(&["cron", "add", "c", yearly(), "nobody"]);
    let paused = stderr(&here, &["queue", "pause", "echo"]);
    assert_eq!(paused.lines().count(), 1, "{paused}");
    assert!(
        paused.contains("queue echo is paused, but schedule b adds a job for every time"),
        "{paused}"
    );
    let listed = stderr(&here, &["cron", "list"]);
    assert!(
        listed.contains(&paused) && listed.contains("no live runner serves kind nobody"),
        "{listed}"
    );
}

#[test]
fn no_slot_runs_again_when_the_clock_of_redis_is_set_back() {
    let Some(clock) = FakeClock::new() else {
        return;
    };
    let redis = RedisServer::start_with_env(clock.variables_without_allocator());
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let _runner = here.runner(&[]);
    here.ok(&["cron", "add", "s", "@every 1s", "echo"]);
    let first = *at_least(&here, 2, "s", "completed")
        .keys()
        .next()
        .expect("a slot");
    clock.set(3_600);
    let ran_after = |ms: u64| {
        eventually("the schedule goes on", || {
            let ran = slots(&here, "s", "completed");
            (ran.range(ms..ms + 600_000).count() >= 2).then_some(())
        });
    };
    ran_after(first + 3_600_000);
    // Back to the first slot that has run. The hour that the clock has jumped over is still to come.
    let back_s = (hourhand_core::clock::wall_ms() - first).div_ceil(1_000) + 1;
    let before = *slots(&here, "s", "completed")
        .range(..first + 600_000)
        .last()
        .expect("a slot")
        .0;
    clock.set(-(back_s as i64));
    ran_after(before + 1);
    here.ok(&["cron", "remove", "s"]);
    let queue = here.counts("echo", "all jobs end", |queue| {
        queue["running"] == 0 && queue["ready"] == 0
    });
    // A job that has ended leaves its id to another one, so its queue counts better.
    let total = here.json(&["queue", "show", "echo"])["completed_total"].clone();
    assert_eq!(total, slots(&here, "s", "completed").len(), "{queue:#}");
}
