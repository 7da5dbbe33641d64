//! Manifests: what each key of limits, turns, retries and retention does to jobs on a real runner.

use std::fs;

use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        no_more_of_a_kind_run_at_once_than_its_concurrency_and_others_are_not_kept_waiting
        a_kind_has_turns_by_its_weight;
    Sqlite:
        limits_of_a_manifest_hold_and_a_ceiling_holds_them
        retries_and_retention_are_the_manifest_s;
}

pub(crate) fn write_manifest(here: &Hourhand, kind: &str, text: &str) {
    // As an editor or a deployment does it.
    let staged = here.handlers().join(".manifest.staged");
    fs::write(&staged, text).expect("a manifest");
    fs::rename(&staged, here.handlers().join(format!("{kind}.toml"))).expect("in its place");
}

fn completed(here: &Hourhand, kind: &str) -> Vec<Value> {
    here.all_jobs(&["--queue", kind, "--state", "completed"])
}

fn limits_of_a_manifest_hold_and_a_ceiling_holds_them(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap", "grow", "echo", "shout"]);
    here.settings("[ceiling]\nmemory = '48MiB'\nattempts = 2\n");
    let once = "[retry]\nattempts = 1\nbase = '1h'\nmax = '1h'\n";
    write_manifest(&here, "nap", &format!("timeout = '300ms'\n{once}"));
    write_manifest(
        &here,
        "grow",
        &format!("memory = '1GiB'\non_limit = 'retry'\n{once}"),
    );
    write_manifest(&here, "echo", &format!("output = '10B'\n{once}"));
    write_manifest(&here, "shout", "logs = '2KiB'\n");
    let runner = here.runner(&[]);
    for (kind, payload, reason) in [
        ("nap", r#"{"ms":3600000}"#, "timeout"),
        ("grow", r#"{"mib":64}"#, "memory"),
        ("echo", "\"eleven bytes\"", "output"),
    ] {
        here.ok(&["enqueue", kind, payload, "--id", kind]);
        let job = here.job_in(kind, "dead");
        assert_eq!(
            (&job["error"]["reason"], &job["max_attempts"]),
            (&reason.into(), &1.into()),
            "{job:#}"
        );
    }
    // What is within the limits goes on as before.
    for (kind, payload) in [("grow", r#"{"mib":8}"#), ("echo", "\"short\"")] {
        here.ok(&["enqueue", kind, payload, "--wait"]);
    }
    here.ok(&["enqueue", "shout", r#"{"bytes":1000000}"#, "--id", "loud"]);
    here.job_in("loud", "completed");
    let log = here.ok(&["job", "logs", "loud"]);
    assert!(
        (1_000..4_000).contains(&log.len()),
        "{} bytes of log",
        log.len()
    );
    // The job's own attempts go before the manifest's, and the ceiling before all.
    here.ok(&[
        "enqueue",
        "grow",
        r#"{"mib":64}"#,
        "--id",
        "stubborn",
        "--max-attempts",
        "900",
    ]);
    let capped = eventually("it has failed once", || {
        let job = here.job("stubborn");
        (job["attempt"] == 1 && job["state"] != "running").then_some(job)
    });
    assert_eq!(
        capped["history"].as_array().unwrap().last().unwrap()["event"],
        "retry",
        "{capped:#}"
    );
    here.ok(&["job", "reschedule", "stubborn", "--delay", "0"]);
    assert_eq!(here.job_in("stubborn", "dead")["attempt"], 2);

    let note = "grow.toml: memory: 1GiB is more than the operator's limit of 48MiB";
    assert_eq!(runner.log().matches(note).count(), 1, "{}", runner.log());
    let list = here.json(&["handler", "list"]);
    let of = |kind: &str| {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|h| h["kind"] == kind)
            .unwrap()
            .clone()
    };
    assert_eq!(of("grow")["limits"]["memory_bytes"], 48 << 20);
    assert!(
        of("grow")["notes"][0].as_str().unwrap().starts_with(note),
        "{list:#}"
    );
    assert_eq!(of("nap")["limits"]["timeout_ms"], 300);
    assert_eq!(of("echo")["limits"]["output_bytes"], 10);
    assert_eq!(of("shout")["limits"]["log_bytes"], 2048);
}

/// When a nap began and ended, in microseconds since 1970.
fn naps(here: &Hourhand) -> Vec<(u64, u64)> {
    let mut naps: Vec<(u64, u64)> = completed(here, "nap")
        .iter()
        .map(|job| {
            let result: Value =
                serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
            (
                result["began_us"].as_u64().unwrap(),
                result["ended_us"].as_u64().unwrap(),
            )
        })
        .collect();
    naps.sort_unstable();
    naps
}

fn no_more_of_a_kind_run_at_once_than_its_concurrency_and_others_are_not_kept_waiting(
    on: StoreKind,
) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap", "echo"]);
    write_manifest(&here, "nap", "concurrency = 2\n");
    // A job that waits for a slot is woken when one is free. Otherwise the next look would come a second later, each
    // time, and these jobs would not end in minutes.
    let mut lines = "{\"kind\":\"nap\",\"payload\":{\"ms\":2}}\n".repeat(394);
    // Some of them are held for their moment.
    lines.push_str(&"{\"kind\":\"nap\",\"delay\":\"900ms\",\"payload\":{\"ms\":100}}\n".repeat(6));
    here.enqueue_ndjson(&lines);
    let _runner = here.runner(&[]);
    here.counts("nap", "all have napped", |q| q["completed"] == 400);
    let naps = naps(&here);
    assert_eq!(naps.len(), 400);
    for (began, _) in &naps {
        let together = naps
            .iter()
            .filter(|(other, ended)| other <= began && began < ended)
            .count();
        assert!(together <= 2, "{together} at once: {naps:?}");
    }

    here.enqueue_ndjson("{\"kind\":\"nap\",\"payload\":{\"ms\":3000000}}\n".repeat(3));
    let has_running = |wanted: u64| {
        here.counts("nap", "naps run", |q| {
            q["running"] == wanted && q["ready"] == 3 - wanted
        });
    };
    has_running(2);
    here.enqueue_ndjson("{\"kind\":\"echo\",\"payload\":1}\n".repeat(20));
    here.counts("echo", "the others go on", |q| q["completed"] == 20);
    has_running(2);
    // The bound is lifted by the manifest alone.
    write_manifest(&here, "nap", "concurrency = 20\n");
    has_running(3);
}

fn a_kind_has_turns_by_its_weight(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap", "echo"]);
    write_manifest(&here, "echo", "weight = 3\n");
    // One slot: each claim brings a single job, so that turns are taken over many claims. Both kinds are served, and all
    // jobs are there, before the first one may start.
    here.ok(&["queue", "pause", "both"]);
    let mut lines = "{\"kind\":\"nap\",\"queue\":\"both\",\"payload\":{\"ms\":2}}\n".repeat(60);
    lines.push_str(&"{\"kind\":\"echo\",\"queue\":\"both\",\"payload\":1}\n".repeat(60));
    here.enqueue_ndjson(&lines);
    let _runner = here.runner(&["--concurrency", "1"]);
    here.ok(&["queue", "resume", "both"]);
    here.counts("both", "all are done", |q| q["completed"] == 120);
    let jobs = completed(&here, "both");
    let mut started = Vec::from_iter(
        jobs.iter()
            .map(|job| (job["started_at"].as_str(), job["kind"].as_str().unwrap())),
    );
    started.sort_unstable();
    let echoes = started[..60]
        .iter()
        .filter(|(_, kind)| *kind == "echo")
        .count();
    assert!(
        (41..=49).contains(&echoes),
        "three of four should be: {echoes} of the first 60"
    );
}

fn retries_and_retention_are_the_manifest_s(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["boom", "echo", "nap", "files"]);
    write_manifest(
        &here,
        "boom",
        "[retry]\nattempts = 3\nbase = '20ms'\nmax = '40ms'\njitter = 0.0\n",
    );
    write_manifest(
        &here,
        "echo",
        "[retention]\ncompleted_count = 2\nresults = false\n",
    );
    write_manifest(
        &here,
        "nap",
        "[retention]\ncompleted_age = '0'\n[retry]\nattempts = 1\n",
    );
    write_manifest(
        &here,
        "files",
        "[retention]\nresults = true\n[allow.env]\nLARGE = '%'\n"
            .replace('%', &"x".repeat(6_000))
            .as_str(),
    );
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "boom", r#"{"msg":"no"}"#, "--id", "b"]);
    let dead = here.job_in("b", "dead");
    assert_eq!(
        (&dead["attempt"], &dead["max_attempts"]),
        (&3.into(), &3.into()),
        "{dead:#}"
    );
    let waits: Vec<&Value> = dead["history"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|event| event["event"] == "retry")
        .collect();
    assert_eq!(waits.len(), 2, "{dead:#}");
    here.ok(&[
        "enqueue",
        "boom",
        r#"{"msg":"no"}"#,
        "--id",
        "own",
        "--max-attempts",
        "1",
    ]);
    assert_eq!(
        here.job_in("own", "dead")["attempt"],
        1,
        "the job's own word comes first"
    );

    let large = format!("\"{}\"", "x".repeat(5_000));
    here.ok(&["enqueue", "echo", &large, "--id", "large"]);
    assert_eq!(
        here.job_in("large", "completed")["result"],
        Value::Null,
        "the module keeps them, the manifest does not"
    );
    here.ok(&["enqueue", "files", r#"[{"env":"LARGE"}]"#, "--id", "kept"]);
    let kept = here.job_in("kept", "completed");
    assert!(
        kept["result"]
            .as_str()
            .is_some_and(|result| result.len() > 6_000),
        "{kept:#}"
    );

    for n in 0..6 {
        here.ok(&["enqueue", "echo", "1", "--id", &format!("e{n}"), "--wait"]);
    }
    eventually("only the last two are kept", || {
        (completed(&here, "echo").len() == 2).then_some(())
    });
    here.ok(&["enqueue", "nap", r#"{"ms":1}"#, "--id", "fleeting"]);
    eventually("nothing is kept of it", || {
        (here.run(&["job", "show", "fleeting"]).status.code() == Some(3)).then_some(())
    });
}
