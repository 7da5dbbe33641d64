//! The command line with a runner: cancel, logs, dead letters and who is served.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_running_job_is_cancelled_and_cannot_be_deleted_or_moved
        the_logs_of_a_retried_job_come_behind_those_before_it
        dead_letters_are_listed_counted_brought_back_and_deleted
        waiting_prints_the_outcome_and_the_result;
    Sqlite:
        following_a_log_ends_with_the_job_and_shows_what_it_wrote
        enqueue_warns_only_of_unserved_kinds
        a_waiting_job_shows_what_it_waits_for
        no_text_of_a_job_or_a_file_steers_a_terminal_and_a_pipe_gets_it_as_it_is;
}

/// Cancels a running job, and waits for its end. `cancel` returns the answer for it, which waits two seconds for the runner.
#[track_caller]
pub(crate) fn cancels(here: &Hourhand, id: &str, cancel: impl FnOnce() -> Value) {
    let (began, answer) = (monotonic(), cancel());
    let has_given_up = answer["result"] == "asked" && began.elapsed() >= Duration::from_secs(2);
    let (result, state) = if has_given_up {
        ("asked", "running")
    } else {
        ("cancelled", "cancelled")
    };
    let queue = here.job_in(id, "cancelled")["queue"].take();
    assert_eq!(
        answer,
        json!({"id": id, "queue": queue, "result": result, "state": state, "started": true, "id_taken_until": null})
    );
}

fn a_running_job_is_cancelled_and_cannot_be_deleted_or_moved(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    here.job_in("n", "running");
    for args in [
        &["job", "delete", "n"][..],
        &["job", "retry", "n"],
        &["job", "reschedule", "n", "--delay", "1s"],
        &["enqueue", "nap", "--id", "n", "--on-conflict", "replace"],
    ] {
        assert_eq!(here.run(args).status.code(), Some(4), "{args:?}");
    }
    cancels(&here, "n", || {
        here.json(&["job", "cancel", "n"])["items"][0].take()
    });
    let job = here.job("n");
    let asked = &job["history"].as_array().expect("events")[2];
    assert_eq!(asked["event"], "cancelling", "{job:#}");
    assert!(
        asked["message"]
            .as_str()
            .is_some_and(|message| message.starts_with("by cli:")),
        "{job:#}"
    );
}

fn following_a_log_ends_with_the_job_and_shows_what_it_wrote(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    here.ok(&["enqueue", "nonce", "--id", "n", "--delay", "1s"]);
    let _runner = here.runner(&[]);
    let followed = here.ok(&["job", "logs", "n", "--follow"]);
    assert!(
        followed.starts_with("== attempt 1 ==\n") && followed.contains("n "),
        "{followed}"
    );
    let logs = here.json(&["job", "logs", "n"]);
    let text = logs["items"][0]["text"].as_str().expect("text");
    assert_eq!(followed, format!("== attempt 1 ==\n{text}"));
    assert_eq!(here.ok(&["job", "logs", "n"]), text);
}

fn the_logs_of_a_retried_job_come_behind_those_before_it(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "[retry]\nbase = '10ms'\nmax = '10ms'\n");
    let _runner = here.runner(&[]);
    here.ok(&[
        "enqueue",
        "command",
        "do exit 1 hello",
        "--id",
        "x",
        "--max-attempts",
        "2",
    ]);
    here.job_in("x", "dead");
    here.ok(&["job", "retry", "x"]);
    here.job_in("x", "dead");
    let logs = here.json(&["job", "logs", "x"]);
    let told: Vec<_> = logs["items"]
        .as_array()
        .expect("logs")
        .iter()
        .map(|log| (&log["life"], &log["attempt"]))
        .collect();
    let number = |n: u32| json!(n);
    let expected =
        [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(life, attempt)| (number(life), number(attempt)));
    assert_eq!(
        told,
        expected
            .iter()
            .map(|(life, attempt)| (life, attempt))
            .collect::<Vec<_>>()
    );
    let text = here.ok(&["job", "logs", "x"]);
    assert!(
        text.contains("== attempt 2 ==\nhello\n== attempt 1, after job retry ==\nhello\n"),
        "{text}"
    );
}

fn dead_letters_are_listed_counted_brought_back_and_deleted(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["boom"]);
    let (began, mut runner) = (monotonic(), here.runner(&[]));
    let lines: String = (0..620)
        .map(|n| {
            let what = if n % 4 == 0 { "apple" } else { "pear" };
            format!("{{\"kind\":\"boom\",\"id\":\"{n}\",\"max_attempts\":1,\"payload\":{{\"msg\":\"{what} {n}\"}}}}\n")
        })
        .collect();
    std::fs::write(here.dir.path().join("jobs"), lines).unwrap();
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    here.counts("boom", "all are dead", |q| q["dead"] == 620);

    let by_error = here.json(&["dead", "list", "--by", "error"]);
    let counts: Vec<(&Value, &Value)> = by_error["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|i| (&i["error"], &i["count"]))
        .collect();
    assert_eq!(
        counts,
        [
            (&json!("error: pear #"), &json!(465)),
            (&json!("error: apple #"), &json!(155))
        ],
        "messages that differ in a number are one error"
    );
    assert_eq!(
        here.json(&["dead", "list", "--by", "kind"])["items"][0]["kind"],
        "boom"
    );
    let filtered = here.json(&["dead", "list", "--error", "apple", "--limit", "1000"]);
    assert_eq!(filtered["items"].as_array().unwrap().len(), 155);

    for verb in ["delete", "retry"] {
        for filter in ["--error", "--queue", "--kind", "--since"] {
            check(
                &here.run(&["dead", verb, filter, ""]),
                2,
                "an empty filter: name what is meant",
            );
        }
    }
    assert_eq!(
        here.json(&["dead", "delete", "--error", "pear"]),
        json!({"deleted": 465, "skipped": 0})
    );
    here.ok(&["queue", "pause", "boom"]);
    assert_eq!(
        here.json(&["dead", "retry", "--all", "--queue", "boom"]),
        json!({"requeued": 155, "skipped": 0})
    );
    let waiting = here.json(&["queue", "show", "boom"]);
    assert_eq!(
        (&waiting["dead"], &waiting["ready"]),
        (&json!(0), &json!(155)),
        "paused ones wait"
    );
    assert_eq!(here.job("0")["attempt"], 0);
    here.ok(&["queue", "resume", "boom"]);
    here.counts("boom", "all are dead again", |q| q["dead"] == 155);
    here.ok(&["dead", "retry", "0"]);
    here.job_in("0", "dead");
    assert_eq!(
        here.json(&["dead", "delete", "--since", "1h"])["deleted"],
        155
    );

    // The log has a few of them, and how many more there were.
    assert!(runner.stop().success());
    let log = runner.log();
    let lines = |what: &str| log.lines().filter(|line| line.contains(what)).count();
    // Ten lines in ten seconds.
    let most = 10 * (began.elapsed().as_secs() as usize / 10 + 1);
    assert!(
        (10..=most).contains(&lines("a job became a dead letter")),
        "{log}"
    );
    assert!(lines("more jobs became dead letters") > 0, "{log}");
    let more = log
        .lines()
        .filter(|line| line.contains("more jobs became dead letters"));
    let counted: usize = more
        .filter_map(|line| {
            line.split("jobs=")
                .nth(1)?
                .split(' ')
                .next()?
                .parse::<usize>()
                .ok()
        })
        .sum();
    assert_eq!(
        lines("a job became a dead letter") + counted,
        620 + 155 + 1,
        "{log}"
    );
}

fn enqueue_warns_only_of_unserved_kinds(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&["--name", "r1"]);
    let stderr = |kind: &str| {
        let output = here.run(&["enqueue", kind, "1"]);
        assert!(output.status.success());
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let runner = eventually("the runner has shown itself", || {
        let runner = here.json(&["runner", "list"])["items"].get(0)?.clone();
        (runner["kinds"] == json!(["echo"])).then_some(runner)
    });
    assert_eq!(stderr("echo"), "");
    assert!(stderr("other").contains("no live runner serves kind other"));
    assert_eq!(
        (&runner["runner"], &runner["live"]),
        (&json!("r1"), &json!(true))
    );
    let stats = here.json(&["stats"]);
    let served: Vec<&Value> = stats["queues"]
        .as_array()
        .unwrap()
        .iter()
        .map(|q| &q["served"])
        .collect();
    assert_eq!(served, [&json!(true), &json!(false)]);
}

fn waiting_prints_the_outcome_and_the_result(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom", "command", "spin"]);
    // A command that waits has its answer, whatever retention keeps.
    let _runner = here.runner(&["--completed-age", "0"]);
    let told = here.ok(&["enqueue", "echo", "hello", "--id", "e", "--wait"]);
    let lines: Vec<&str> = told.lines().collect();
    assert!(
        lines[0] == "e" && lines[1].starts_with("completed in ") && lines[2] == "hello",
        "{told}"
    );
    let job = here.json(&["enqueue", "echo", "again", "--wait"]);
    assert_eq!(
        (&job["state"], &job["result"]),
        (&json!("completed"), &json!("again"))
    );
    let output = here.run(&[
        "enqueue",
        "boom",
        r#"{"msg":"no"}"#,
        "--max-attempts",
        "1",
        "--wait",
        "--json",
    ]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["error"]["message"],
        "no"
    );
    let again = here.run(&["enqueue", "echo", "hello", "--id", "e", "--wait", "--json"]);
    assert_eq!(
        again.status.code(),
        Some(0),
        "a finished job is kept, and had completed"
    );
    assert!(
        here.ok(&["doctor", "--smoke=echo"])
            .contains("a job of kind echo completed")
    );
    let large = here.run(&["enqueue", "command", "do print 5000", "--wait"]);
    assert!(
        large.status.success() && large.stdout.len() >= 5_000,
        "{large:?}"
    );
    let late = here.run(&[
        "enqueue",
        "spin",
        "--timeout",
        "300ms",
        "--max-attempts",
        "1",
        "--wait",
    ]);
    assert_eq!(late.status.code(), Some(1));
    let told = String::from_utf8_lossy(&late.stdout).into_owned();
    assert!(
        told.contains("timeout after 300 ms, mostly computing (the job's own timeout)"),
        "{told}"
    );
}

fn a_waiting_job_shows_what_it_waits_for(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let waits = |id: &str, reasons: &str, words: &str| {
        eventually(&format!("{id} waits for {reasons}"), || {
            let waits = here.job(id)["waits_for"]
                .as_array()
                .expect("a list")
                .clone();
            let told: Vec<&str> = waits
                .iter()
                .filter_map(|wait| wait["reason"].as_str())
                .collect();
            (told.join(" ") == reasons).then_some(())
        });
        let text = here.ok(&["job", "show", id]);
        assert!(
            text.lines()
                .any(|line| line.starts_with("waits for ") && line.contains(words)),
            "{text}"
        );
    };
    for (kind, id, delay) in [
        ("nap", "1", "0s"),
        ("nap", "2", "1h"),
        ("other", "3", "0s"),
        ("bad", "4", "0s"),
    ] {
        here.ok(&[
            "enqueue",
            kind,
            r#"{"ms":3000000}"#,
            "--id",
            id,
            "--delay",
            delay,
        ]);
    }
    waits("1", "no_runner", "none is live");
    waits("2", "due_time no_runner", "its due time, 20");
    std::fs::write(here.handlers().join("bad.wasm"), "no module").expect("a file");
    let _runner = here.runner(&["--concurrency", "1", "--name", "r1"]);
    here.job_in("1", "running");
    assert_eq!(here.job("1")["waits_for"], json!([]));
    waits("2", "due_time", "its due time, 20");
    waits("3", "no_handler", "no live runner serves kind other");
    waits("4", "broken_module", "that of kind bad does not on r1: ");
    here.ok(&["enqueue", "nap", "--id", "5"]);
    waits("5", "full_runners", "a free slot: all 1 of r1 are busy");
    here.ok(&["queue", "pause", "nap"]);
    waits("5", "paused_queue", "hourhand queue resume nap");
    assert_eq!(
        here.all_jobs(&["--queue", "other"])[0]["waits_for"],
        Value::Null,
        "lists do not look for it"
    );
}

fn no_text_of_a_job_or_a_file_steers_a_terminal_and_a_pipe_gets_it_as_it_is(on: StoreKind) {
    const TITLE: &str = "\u{1b}]0;title\u{7}mine\u{9b}2J";
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    let piped = here.ok(&["enqueue", "echo", TITLE, "--id", "e", "--wait"]);
    assert!(piped.ends_with(&format!("\n{TITLE}\n")), "{piped:?}");
    for args in [
        &["enqueue", "echo", TITLE, "--wait"][..],
        &["enqueue", "echo", TITLE, "--wait", "--json"],
        &["job", "show", "e"],
        &["job", "list", "--json"],
        // A file that is not there, and an argument too many.
        &["enqueue", "echo", "--payload-file", TITLE],
        &["handler", "check", TITLE],
        &["handler", "check", "a.wasm", TITLE],
    ] {
        let shown = here.on_terminal(args);
        assert!(shown.contains("mine"), "{args:?}: {shown:?}");
        assert!(
            !shown.contains(['\u{1b}', '\u{7}', '\u{9b}']),
            "{args:?}: {shown:?}"
        );
    }
}
