//! Limits over all runners together with keys, expiry and a changed manifest. The rates are so slow that only their bursts
//! count, so the numbers don't depend on the machine.

use serde_json::{Value, json};

use hourhand_harness::doctor::assert_healthy;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_payload_without_a_key_has_the_limits_of_its_kind_alone
        expired_jobs_use_no_rate
        a_priority_decides_between_keys_and_not_within_one
        a_raised_rate_of_keys_applies_at_once_also_in_a_paused_queue;
    Sqlite:
        jobs_get_their_keys_whatever_the_rate_and_start_at_the_rate
        a_job_without_a_key_gets_one_under_a_corrected_manifest
        jobs_with_and_without_keys_start_by_their_due_times
        a_raised_rate_applies_at_once
        a_job_whose_ordering_key_would_pass_the_limits_of_its_key_is_refused;
}

fn with_manifest(store: &str, manifest: &str) -> Hourhand {
    let here = Hourhand::patient(store, &["command"]);
    here.manifest("command", manifest);
    here
}

fn enqueue(here: &Hourhand, jobs: impl Iterator<Item = Value>) {
    here.enqueue_all(jobs.map(|mut job| {
        job["kind"] = "command".into();
        job
    }));
}

/// Waits until at least so many jobs are in a state, and returns the ids of all that are, sorted.
fn ids_in(here: &Hourhand, state: &str, count: usize) -> Vec<String> {
    let mut ids: Vec<String> = eventually(&format!("{count} jobs are {state}"), || {
        let jobs = here.all_jobs(&["--state", state]);
        (jobs.len() >= count).then(|| {
            jobs.iter()
                .map(|job| job["id"].as_str().expect("an id").to_owned())
                .collect()
        })
    });
    ids.sort();
    ids
}

fn jobs_get_their_keys_whatever_the_rate_and_start_at_the_rate(on: StoreKind) {
    let store = on.start();
    let manifest = "[fleet]\nrate = '1/h'\nburst = 3\n[fleet.key]\nfrom = '/customer'\nrate = '1/h'\nburst = 2";
    let here = with_manifest(&store.url(), manifest);
    let customer = |n: usize| if n < 598 { "large" } else { "small" };
    enqueue(
        &here,
        (0..600).map(|n| json!({"id": format!("{n:03}"), "payload": {"customer": customer(n)}})),
    );
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "completed", 3), ["000", "001", "598"]);
    assert_eq!(ids_in(&here, "blocked", 596).len(), 596);
    assert_eq!(
        here.job("599")["state"],
        "ready",
        "it waits for the rate of its kind"
    );
}

fn a_payload_without_a_key_has_the_limits_of_its_kind_alone(on: StoreKind) {
    let store = on.start();
    let manifest = "[fleet]\nrate = '1/h'\nburst = 3\n[fleet.key]\nfrom = '/customer'\nrate = '1/h'\nburst = 1\n\
                    [retry]\nattempts = 3\nbase = '1ms'";
    let here = with_manifest(&store.url(), manifest);
    here.ok(&["enqueue", "command", "do exit 7", "--id", "fails"]);
    let _runner = here.runner(&[]);
    assert_eq!(here.job_in("fails", "dead")["attempt"], 3);
    here.ok(&["enqueue", "command", "no JSON", "--id", "waits"]);
    here.ok(&["enqueue", "command", r#"{"customer": 1}"#, "--id", "later"]);
    eventually("the later job has its key", || {
        let job = here.job("later");
        (job.to_string().contains("limit_key") && job["state"] == "ready").then_some(())
    });
    let waits = here.job("waits");
    assert_eq!(
        (&waits["state"], &waits["attempt"]),
        (&json!("ready"), &json!(0)),
        "{waits}"
    );
    assert_healthy(here.command(&[]));
}

fn a_job_without_a_key_gets_one_under_a_corrected_manifest(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(
        &store.url(),
        "[fleet]\nrate = '1/h'\n[fleet.key]\nfrom = '/typo'\nrate = '1/h'",
    );
    enqueue(&here, (0..7).map(|_| json!({"payload": {"customer": 1}})));
    let _runner = here.runner(&[]);
    ids_in(&here, "completed", 1);
    here.manifest("command", "[fleet.key]\nfrom = '/customer'\nrate = '1/h'");
    assert_eq!(
        (
            ids_in(&here, "blocked", 5).len(),
            ids_in(&here, "completed", 2).len()
        ),
        (5, 2)
    );
}

fn expired_jobs_use_no_rate(on: StoreKind) {
    let store = on.start();
    let manifest =
        "[fleet]\nrate = '1/h'\nburst = 2\nconcurrency = 1\n[fleet.key]\nrate = '1/h'\nburst = 1";
    let here = with_manifest(&store.url(), manifest);
    let key = |n: usize| {
        if n.is_multiple_of(2) {
            json!("k")
        } else {
            Value::Null
        }
    };
    enqueue(
        &here,
        (0..20).map(|n| json!({"expires_in": "1ms", "limit_key": key(n)})),
    );
    enqueue(
        &here,
        (0..4).map(|n| json!({"id": format!("fresh-{n}"), "limit_key": key(n)})),
    );
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "cancelled", 20).len(), 20);
    let ran = ids_in(&here, "completed", 2);
    assert!(
        ran.len() == 2 && ran.contains(&"fresh-1".to_owned()),
        "{ran:?}"
    );
}

fn jobs_with_and_without_keys_start_by_their_due_times(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(
        &store.url(),
        "[fleet]\nrate = '1/h'\nburst = 4\nconcurrency = 1",
    );
    let key = |n: usize| {
        if n.is_multiple_of(3) {
            json!(n.to_string())
        } else {
            Value::Null
        }
    };
    enqueue(
        &here,
        (0..10).map(|n| json!({"id": n.to_string(), "ordering_key": key(n)})),
    );
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "completed", 4), ["0", "1", "2", "3"]);
}

fn a_priority_decides_between_keys_and_not_within_one(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(
        &store.url(),
        "[fleet]\nrate = '1/h'\nburst = 2\n[fleet.key]\nrate = '1/h'",
    );
    let jobs = [
        ("a1", "a", "normal"),
        ("b", "b", "normal"),
        ("a2", "a", "high"),
        ("c", "c", "high"),
    ];
    enqueue(
        &here,
        jobs.into_iter()
            .map(|(id, key, priority)| json!({"id": id, "limit_key": key, "priority": priority})),
    );
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "completed", 2), ["a1", "c"]);
}

fn a_raised_rate_applies_at_once(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(&store.url(), "[fleet]\nrate = '5/h'\nburst = 3");
    enqueue(&here, (0..30).map(|_| json!({})));
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "completed", 3).len(), 3);
    here.manifest("command", "[fleet]\nrate = '100/s'");
    assert_eq!(ids_in(&here, "completed", 30).len(), 30);
}

fn a_raised_rate_of_keys_applies_at_once_also_in_a_paused_queue(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(&store.url(), "[fleet.key]\nrate = '1/h'");
    let queue = |n: usize| if n < 3 { "open" } else { "paused" };
    enqueue(
        &here,
        (0..6).map(|n| json!({"limit_key": "k", "queue": queue(n)})),
    );
    let _runner = here.runner(&[]);
    assert_eq!(ids_in(&here, "completed", 2).len(), 2);
    here.ok(&["queue", "pause", "paused"]);
    here.manifest("command", "[fleet.key]\nrate = '100/s'");
    assert_eq!(ids_in(&here, "completed", 4).len(), 4);
    here.ok(&["queue", "resume", "paused"]);
    assert_eq!(ids_in(&here, "completed", 6).len(), 6);
}

fn a_job_whose_ordering_key_would_pass_the_limits_of_its_key_is_refused(on: StoreKind) {
    let store = on.start();
    let here = with_manifest(
        &store.url(),
        "[fleet.key]\nfrom = '/customer'\nconcurrency = 1",
    );
    enqueue(
        &here,
        (0..3).map(|n| json!({"ordering_key": n.to_string(), "payload": {"customer": 1}})),
    );
    let _runner = here.runner(&[]);

    // The job with the ordering key 1 keeps within the limit anyway.
    ids_in(&here, "completed", 1);
    ids_in(&here, "dead", 2);
    here.ok(&["dead", "retry", "--all"]);
    ids_in(&here, "completed", 3);
}

#[test]
fn rates_go_on_when_the_clock_of_redis_is_set_back_and_batches_are_forgotten_when_it_moves_on() {
    let Some(clock) = FakeClock::new() else {
        return;
    };
    let redis = RedisServer::start_with_env(clock.variables_without_allocator());
    let here = with_manifest(
        &redis.url(),
        "[fleet]\nrate = '2/s'\n[fleet.key]\nrate = '1/s'",
    );
    let _runner = here.runner(&[]);
    let job = || json!({"limit_key": "k", "batch": "b"});
    enqueue(&here, [job()].into_iter());
    ids_in(&here, "completed", 1);
    clock.set(-3_600);
    enqueue(&here, [job(), job()].into_iter());
    ids_in(&here, "completed", 3);
    assert_eq!(here.json(&["batch", "show", "b"])["completed"], 3);
    clock.set(13 * 3_600);
    eventually("the batch is forgotten", || {
        (here.json(&["batch", "list"])["items"] == json!([])).then_some(())
    });
}
