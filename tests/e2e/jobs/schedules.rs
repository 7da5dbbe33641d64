//! Schedules, with real runners: each slot once, whatever happens to them, and late ones as the schedule says.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::api::runner_with_api;
use hourhand_harness::calendar::{YEARLY, yearly};
use hourhand_harness::gate::{HELD, JobGate, WAITS};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

const KEEP: [&str; 4] = ["--completed-count", "none", "--completed-bytes", "none"];

on_both_stores! {
    each_second_has_one_job_while_runners_and_the_store_come_and_go
    deleted_file_schedule_is_recreated_and_an_idle_runner_exits
}

on_one_store! {
    Redis:
        a_change_moves_the_job_that_waits
        a_slot_runs_once_while_its_schedule_changes;
    Sqlite:
        missed_slots_are_made_up_as_the_schedule_says
        a_job_that_has_not_started_in_time_is_cancelled;
}

fn ms(time: &Value) -> u64 {
    let text = time.as_str().expect("a time");
    text.parse::<jiff::Timestamp>()
        .expect("RFC 3339")
        .as_millisecond() as u64
}

/// The jobs of a schedule's slots, by their slot in seconds since 1970.
fn slots(here: &Hourhand, name: &str, state: &str) -> BTreeMap<u64, Value> {
    let jobs = here.all_jobs(&["--state", state]);
    let prefix = format!("{name}@");
    let of = |job: Value| {
        let slot = job["id"].as_str()?.strip_prefix(&prefix)?.to_owned();
        Some((ms(&json!(slot)) / 1_000, job))
    };
    let all: Vec<(u64, Value)> = jobs.into_iter().filter_map(of).collect();
    let count = all.len();
    let by_slot: BTreeMap<u64, Value> = all.into_iter().collect();
    assert_eq!(by_slot.len(), count, "one job for each slot");
    by_slot
}

/// `make full AREA=schedules` runs this for five minutes; `make test-all` for six seconds, and without bounds for the start delay.
fn each_second_has_one_job_while_runners_and_the_store_come_and_go(on: StoreKind) {
    let asked: Option<u64> = std::env::var("HOURHAND_TEST_SECONDS")
        .ok()
        .and_then(|n| n.parse().ok());
    let (seconds, count) = asked.map_or((6, 3), |seconds| (seconds, 5));
    let mut rng = SeededRng::new(seed());
    let mut store = on.start_durable();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    // The embedded store goes by the clocks of its machine, which all programs share.
    let clocks: Vec<FakeClock> = if on == StoreKind::Redis {
        (0..count).filter_map(|_| FakeClock::new()).collect()
    } else {
        Vec::new()
    };
    for clock in &clocks {
        clock.set(rng.in_range(0..=6) as i64 - 3);
    }
    let start = |place: usize| -> Runner {
        let variables = clocks
            .get(place)
            .map(FakeClock::variables_without_allocator)
            .unwrap_or_default();
        here.runner_configured(&KEEP, |command| {
            command.envs(variables);
        })
    };
    let mut runners: Vec<Runner> = (0..count).map(start).collect();
    eventually("a runner serves", || {
        runners
            .iter()
            .any(|runner| runner.log().contains("the runner serves"))
            .then_some(())
    });
    // On a busy machine, the times of a long stall count as missed.
    here.ok(&[
        "cron",
        "add",
        "tick",
        "* * * * * *",
        "nonce",
        "--missed",
        "all",
    ]);
    for second in 0..seconds {
        std::thread::sleep(Duration::from_secs(1));
        if second % 4 == 3 {
            let place = rng.below(count as u64) as usize;
            runners[place].kill();
            runners[place] = start(place);
        }
        if second % 60 == 5 {
            store.begin_outage();
            std::thread::sleep(Duration::from_millis(500));
            store.end_outage();
        }
    }
    here.counts("nonce", "each second runs", |q| {
        q["completed"].as_u64() >= Some(seconds)
    });
    eventually("the schedule is removed", || {
        here.run(&["cron", "remove", "tick"])
            .status
            .success()
            .then_some(())
    });
    let open = || {
        let page = here.json(&["job", "list", "--state", "scheduled,ready,running"]);
        page["items"]
            .as_array()
            .expect("items")
            .is_empty()
            .then_some(())
    };
    eventually("all jobs end", open);
    let ran = slots(&here, "tick", "completed");
    let (first, last) = (
        *ran.keys().next().expect("slots"),
        *ran.keys().last().expect("slots"),
    );
    let left_out: Vec<u64> = (first..=last)
        .filter(|slot| !ran.contains_key(slot))
        .collect();
    assert_eq!(left_out, Vec::<u64>::new(), "slots without a job");
    let mut delays: Vec<u64> = ran
        .iter()
        .map(|(slot, job)| ms(&job["started_at"]) - slot * 1_000)
        .collect();
    delays.sort_unstable();
    println!(
        "start delay in ms: p50 {} p90 {} max {}",
        delays[delays.len() / 2],
        delays[delays.len() * 9 / 10],
        delays[delays.len() - 1]
    );
    if asked.is_some() {
        assert!(
            delays[delays.len() / 2] < 100,
            "half of the jobs started late: {delays:?}"
        );
        assert!(
            delays[delays.len() - 1] < 30_000,
            "later than a lost runner's jobs are taken back: {delays:?}"
        );
    }
    for runner in &mut runners {
        runner.kill();
    }
}

fn missed_slots_are_made_up_as_the_schedule_says(on: StoreKind) {
    let store = on.start();
    // With the usual lease, which a sleep outlasts.
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let runner = here.runner(&KEEP);
    for missed in ["skip", "once", "all"] {
        here.ok(&[
            "cron",
            "add",
            missed,
            "@every 1s",
            "nonce",
            "--missed",
            missed,
        ]);
    }
    eventually("all run", || {
        ["skip", "once", "all"]
            .iter()
            .all(|name| !slots(&here, name, "completed").is_empty())
            .then_some(())
    });
    // As a machine that sleeps.
    here.freeze(&runner);
    let stopped = hourhand_core::clock::wall_ms() / 1_000;
    std::thread::sleep(Duration::from_secs(10));
    let back = hourhand_core::clock::wall_ms() / 1_000;
    runner.signal(libc::SIGCONT);
    let missed = |name: &str| {
        let ran = slots(&here, name, "completed");
        // A second at each end may be on either side.
        ran.range(stopped + 2..back)
            .map(|(slot, _)| *slot)
            .collect::<Vec<u64>>()
    };
    eventually("it goes on", || {
        ["skip", "once", "all"]
            .iter()
            .all(|name| {
                slots(&here, name, "completed")
                    .range(back + 3..)
                    .next()
                    .is_some()
            })
            .then_some(())
    });
    assert_eq!(missed("skip"), Vec::<u64>::new());
    assert!(
        missed("once").iter().all(|slot| *slot + 2 >= back),
        "only the last: {:?}, back at {back}",
        missed("once")
    );
    let all: Vec<u64> = (stopped + 2..back).collect();
    eventually("all missed slots run", || {
        (missed("all") == all).then_some(())
    });
    for name in ["skip", "once", "all"] {
        here.ok(&["cron", "remove", name]);
    }
}

fn a_change_moves_the_job_that_waits(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["tick", "nap"]);
    let result = |args: &[&str]| here.json(args)["result"].clone();
    let waiting = || {
        let jobs = here.all_jobs(&["--state", "scheduled"]);
        jobs.iter()
            .map(|job| (job["due_at"].clone(), job["payload"].clone()))
            .collect::<Vec<_>>()
    };
    let year = |at: &str| json!(format!("2099-{at}:00.000Z"));
    let add = |rest: &[&str]| result(&[&["cron", "add", "nightly"], rest].concat());
    assert_eq!(add(&["2099-01-01 09:00", "tick", "1"]), "added");
    assert_eq!(waiting(), [(year("01-01T09:00"), json!("1"))]);
    assert_eq!(add(&["2099-01-01 09:00", "tick", "1"]), "unchanged");
    assert_eq!(add(&["2099-01-01 09:00", "tick", "2"]), "changed");
    assert_eq!(waiting(), [(year("01-01T09:00"), json!("2"))]);
    assert_eq!(
        add(&["2099-01-02 09:00", "nap", "3", "--tz", "Europe/Berlin"]),
        "changed"
    );
    assert_eq!(waiting(), [(year("01-02T08:00"), json!("3"))]);
    assert_eq!(result(&["cron", "pause", "nightly"]), "paused");
    assert_eq!(
        (
            waiting(),
            &here.json(&["cron", "list"])["items"][0]["next_at"]
        ),
        (vec![], &Value::Null)
    );
    assert_eq!(result(&["cron", "resume", "nightly"]), "resumed");
    assert_eq!(waiting().len(), 1);
    let copy = here.dir.path().join("copy.db");
    let to = format!("sqlite://{}", copy.display());
    let copied = here.json(&["store", "copy", "--from", &here.store, "--to", &to]);
    assert_eq!(copied["schedules"], 1, "{copied:#}");
    here.ok(&["store", "reopen"]);
    assert_eq!(
        here.json(&["cron", "list", "--store", &to])["items"],
        here.json(&["cron", "list"])["items"]
    );
    assert_eq!(result(&["cron", "remove", "nightly"]), "removed");
    assert_eq!(
        (
            waiting(),
            here.run(&["cron", "pause", "nightly"]).status.code()
        ),
        (vec![], Some(3))
    );

    // The first attempt of each slot fails: the second one has the same time.
    let _runner = here.runner(&[]);
    add(&["@every 1s", "tick", "true"]);
    let done = eventually("a job of a slot completes", || {
        slots(&here, "nightly", "completed").into_iter().next()
    });
    let said: Value =
        serde_json::from_str(done.1["result"].as_str().expect("a result")).expect("JSON");
    let slot = done.1["id"]
        .as_str()
        .expect("an id")
        .trim_start_matches("nightly@");
    assert_eq!(said, json!({"scheduled_for": slot, "attempt": 2}));
    let last = eventually("the list has the last run", || {
        let listed = here.json(&["cron", "list"])["items"].clone();
        let nightly = listed
            .as_array()?
            .iter()
            .find(|item| item["name"] == "nightly")?
            .clone();
        (!nightly["last"].is_null()).then(|| nightly["last"].clone())
    });
    assert_eq!(last["state"], "completed", "{last:#}");
    let triggered = here.json(&["cron", "trigger", "nightly"])["id"]
        .as_str()
        .expect("an id")
        .to_owned();
    here.job_in(&triggered, "completed");
    here.ok(&["cron", "remove", "nightly"]);
}

fn a_slot_runs_once_while_its_schedule_changes(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let _runner = here.runner(&KEEP);
    let (seconds, pause_ms): (u64, u64) = small_or_full((3, 100), (8, 17));
    let mut payload = 0;

    eventually("some slots run", || {
        for _ in 0..10 {
            payload += 1;
            here.ok(&[
                "cron",
                "add",
                "edited",
                "* * * * * *",
                "nonce",
                &payload.to_string(),
                "--missed",
                "all",
            ]);
            std::thread::sleep(Duration::from_millis(pause_ms));
        }
        (slots(&here, "edited", "completed").len() as u64 >= seconds).then_some(())
    });
    here.ok(&["cron", "remove", "edited"]);
    let queue = eventually("all jobs end", || {
        let queue = here.json(&["queue", "show", "nonce"]);
        (queue["scheduled"] == 0 && queue["ready"] == 0 && queue["running"] == 0).then_some(queue)
    });
    let ran = slots(&here, "edited", "completed");
    // A job that has ended leaves its id to another one, so its queue counts better.
    assert_eq!(
        queue["completed_total"],
        ran.len(),
        "{payload} changes, {queue:#}"
    );
    let (first, last) = (
        ran.keys().next().expect("slots"),
        ran.keys().last().expect("slots"),
    );
    assert_eq!(
        last - first + 1,
        ran.len() as u64,
        "{payload} changes: {:?}",
        ran.keys()
    );
}

fn deleted_file_schedule_is_recreated_and_an_idle_runner_exits(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    fs::write(
        here.handlers().join("schedules.toml"),
        format!("[filed]\ncron = '{}'\nkind = 'echo'\n", yearly()),
    )
    .expect("written");
    let waiting = || here.all_jobs(&["--state", "scheduled"]).len();
    let mut runner = here.runner(&[]);
    eventually("the file's schedule has its job", || {
        (waiting() == 1).then_some(())
    });
    here.ok(&["queue", "purge", "echo", "--yes"]);
    assert_eq!(waiting(), 1, "the next time is not lost");
    store.wipe();
    eventually("the schedule comes again", || {
        // The runner makes a file anew when it needs one.
        (here.run(&["stats"]).status.success() && waiting() == 1).then_some(())
    });
    runner.stop();
    here.ok(&["enqueue", "echo", "1", "--id", "one"]);
    here.ok(&["run", "--until-idle"]);
    assert_eq!(
        (here.job("one")["state"].clone(), waiting()),
        (json!("completed"), 1)
    );
}

fn a_job_that_has_not_started_in_time_is_cancelled(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["queue", "pause", "echo"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "late",
        "--expires-in",
        "300ms",
    ]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "early",
        "--expires-in",
        "1h",
    ]);
    std::thread::sleep(Duration::from_millis(400));
    let _runner = here.runner(&[]);
    here.ok(&["queue", "resume", "echo"]);
    here.job_in("early", "completed");
    let late = here.job_in("late", "cancelled");
    assert_eq!(
        (&late["error"]["reason"], &late["started_at"]),
        (&json!("expired"), &Value::Null),
        "{late:#}"
    );
    here.ok(&["job", "retry", "late"]);
    here.job_in("late", "completed");
    let refused = here.run(&["enqueue", "echo", "--delay", "2h", "--expires-in", "1h"]);
    assert_eq!(refused.status.code(), Some(2));
}

#[test]
fn a_runner_that_ends_when_idle_makes_up_the_last_time() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    here.ok(&["run", "--until-idle"]);
    here.ok(&["cron", "add", "rare", "@every 3s", "nonce"]);
    std::thread::sleep(Duration::from_secs(14));
    let began = hourhand_core::clock::wall_ms() / 1_000;
    here.ok(&["run", "--until-idle"]);
    let ran = slots(&here, "rare", "completed");
    // The runner may come up only after another slot has passed.
    let (first, job) = ran.first_key_value().expect("a slot has run");
    let is_made_up = ms(&job["enqueued_at"]) >= first * 1_000;
    assert!(
        is_made_up && first + 3 > began,
        "the last until {began}: {ran:#?}"
    );
}

#[test]
fn a_slot_is_left_out_while_the_job_before_has_not_ended() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let _runner = here.runner(&KEEP);
    here.ok(&[
        "cron",
        "add",
        "alone",
        "@every 1s",
        HELD,
        WAITS,
        "--overlap",
        "skip",
    ]);
    gate.started(1);
    eventually("two slots are left out", || {
        let says_why = |job: &&Value| {
            let text = job["error"]["message"].as_str().unwrap_or_default();
            text.starts_with("job alone@") && text.ends_with(" had not ended")
        };
        slots(&here, "alone", "cancelled")
            .values()
            .filter(says_why)
            .nth(1)
            .map(drop)
    });
    assert_eq!(gate.starts().len(), 1);
    gate.open();
    gate.started(2);
}

#[test]
fn files_bring_their_schedules_and_take_them_away() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "tick"]);
    let file = here.handlers().join("schedules.toml");
    let write = |text: &str| {
        let staged = here.handlers().join(".schedules.staged");
        fs::write(&staged, text).expect("written");
        fs::rename(staged, &file).expect("renamed");
    };
    let names = || -> Vec<String> {
        let list = here.json(&["cron", "list"]);
        let items = list["items"].as_array().expect("items");
        items
            .iter()
            .map(|item| format!("{} {}", item["name"], item["cron"]).replace('"', ""))
            .collect()
    };
    let become_these = |wanted: &[&str]| {
        eventually("the schedules follow the file", || {
            (names() == wanted).then_some(())
        });
    };
    write("[a]\ncron = '@daily'\nkind = 'echo'\n[b]\ncron = '@hourly'\nkind = 'echo'\n");
    let mut runner = here.runner(&[]);
    become_these(&["a @daily", "b @hourly", "tick @every 10s"]);
    // A mistake stops no other, and keeps what was there.
    write("[a]\ncron = '61 * * * *'\n[c]\ncron = '@weekly'\nkind = 'echo'\n");
    become_these(&["a @daily", "c @weekly", "tick @every 10s"]);
    runner.logs("schedules.toml:2: a.cron: minute: expected 0 to 59");
    write("[a\n");
    eventually("it is reported", || {
        runner
            .log()
            .contains("schedules.toml:1: not valid TOML")
            .then_some(())
    });
    assert_eq!(names().len(), 3);
    // A broken module keeps its schedule, and so does one that is away for a moment.
    let module = fs::read(here.handlers().join("tick.wasm")).expect("read");
    here.ok(&["cron", "pause", "tick"]);
    assert!(runner.stop().success());
    fs::write(here.handlers().join("tick.wasm"), b"no module").expect("written");
    let runner = here.runner(&["--cache-dir", "off"]);
    eventually("it is reported", || {
        runner.log().contains("does not load").then_some(())
    });
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(names().len(), 3, "{}", runner.log());
    fs::write(here.handlers().join("tick.wasm"), module).expect("written");
    eventually("it loads", || {
        (here.json(&["handler", "list"])["items"].as_array()?.len() == 2).then_some(())
    });
    assert_eq!(here.json(&["cron", "list"])["items"][2]["paused"], true);
    // The file goes before the module.
    write("[tick]\ncron = '@monthly'\n");
    become_these(&["tick @monthly"]);
    let refused = here.run(&["cron", "remove", "tick"]);
    assert_eq!(refused.status.code(), Some(4));

    // Another directory has another one: the newer counts, and stays while its runner lives.
    let other = Hourhand::patient(&store.url(), &["tick"]);
    fs::write(
        other.handlers().join("schedules.toml"),
        format!("[tick]\ncron = '{}'\n", yearly()),
    )
    .expect("written");
    let mut second = other.runner(&["--name", "second"]);
    let of_second = format!("tick {}", yearly());
    become_these(&[&of_second]);
    assert_eq!(
        here.json(&["cron", "list"])["items"][0]["paused"],
        true,
        "it stays paused"
    );
    fs::remove_file(&file).expect("removed");
    fs::remove_file(here.handlers().join("tick.wasm")).expect("removed");
    eventually("the handler is gone", || {
        (here.json(&["handler", "list"])["items"].as_array()?.len() == 1).then_some(())
    });
    assert_eq!(names(), [of_second]);
    second.stop();
}

#[test]
fn schedules_are_kept_over_http_too() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let body = r#"{"name":"n","cron":"{yearly}","tz":"Europe/Berlin","kind":"echo","payload":{"b": 1,"a":2}}"#;
    let added = api.post("/v1/schedules", &body.replace(YEARLY, yearly()));
    assert_eq!(
        (added.status, added.json()),
        (200, json!({"name": "n", "result": "added", "warnings": []}))
    );
    let shown = api.get("/v1/schedules/n").json();
    assert_eq!(
        (&shown["payload"], &shown["source"]),
        (&json!(r#"{"b": 1,"a":2}"#), &json!("http:local")),
        "{shown:#}"
    );
    assert_eq!(shown["next"].as_array().expect("times").len(), 5);
    let mut listed = here.json(&["cron", "list"])["items"][0].clone();
    listed["next"] = shown["next"].clone();
    listed["broken"] = json!([]);
    assert_eq!(listed, shown, "as the command prints it");
    for (body, part) in [
        (r#"{"name":"n","cron":"0 2 * *"}"#, "cron: expected"),
        (
            r#"{"name":"n","cron":"@daily","tz":"Berlin/Europe"}"#,
            "tz: expected",
        ),
        (r#"{"name":"a b","cron":"@daily"}"#, "name: "),
        (
            r#"{"name":"n","cron":"@daily","zone":"UTC"}"#,
            "unknown field",
        ),
    ] {
        let refused = api.post("/v1/schedules", body);
        let detail = refused.json()["detail"]
            .as_str()
            .expect("a text")
            .to_owned();
        assert!(
            refused.status == 400 && detail.contains(part),
            "{refused:?}"
        );
    }
    let other = api.with_token(&here, "other", &["--role", "admin", "--queues", "other"]);
    assert_eq!(other.get("/v1/schedules").json()["items"], json!([]));
    assert_eq!(
        other.send("DELETE", "/v1/schedules/n", &[], None).status,
        404
    );
    assert_eq!(
        other
            .post(
                "/v1/schedules",
                r#"{"name":"n","cron":"@daily","queue":"other"}"#
            )
            .status,
        409
    );
    let triggered = api
        .send("POST", "/v1/schedules/n/trigger", &[], None)
        .json();
    here.job_in(triggered["id"].as_str().expect("an id"), "completed");
    assert_eq!(
        api.send("DELETE", "/v1/schedules/n", &[], None).json()["result"],
        "removed"
    );
    assert_eq!(api.get("/v1/schedules/n").status, 404);
}

#[test]
fn a_runner_stores_the_schedules_of_its_files_before_it_is_idle() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let declared = format!("[rare]\ncron = '{}'\nkind = 'report'", yearly());
    fs::write(here.handlers().join("schedules.toml"), declared).expect("a file");

    here.ok(&["run", "--until-idle"]);
    assert_eq!(here.json(&["cron", "list"])["items"][0]["name"], "rare");
}
