//! One id over several enqueues: its kind, its expiry, its order, its key and its batch.

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_job_waits_for_the_retry_of_the_earlier_job_of_its_id
    a_debounced_job_supersedes_the_retry_of_the_earlier_one
    a_follow_up_job_with_a_conflict_is_a_dead_letter_until_its_id_is_free
    a_lowered_limit_of_attempts_applies_to_a_waiting_retry
    only_a_live_job_of_the_same_kind_is_a_duplicate
    a_due_job_keeps_its_time
    a_replaced_job_keeps_its_key_and_its_batch
    a_batch_waits_for_rescheduled_and_retried_jobs
}

/// The options of a job whose attempts fail.
const FAILS: &str = "--meta early=7";

/// A deployment with the handler `command` as the kind `c`. A retry waits for an hour.
fn site(store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    here.install("command", "c");
    here.manifest("c", "[retry]\nbase = '1h'\n");
    here
}

/// Returns the result, also for a conflict.
fn enqueue(here: &Hourhand, words: &str) -> Value {
    let output = here.run(&Vec::from_iter(
        ["--json", "enqueue"].into_iter().chain(words.split(' ')),
    ));
    if output.status.code() == Some(4) {
        return "conflict".into();
    }
    let answer: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    answer["result"].clone()
}

/// The payload of the job `last`, once it has completed.
fn counts(here: &Hourhand) -> Value {
    let last = here.job_in("last", "completed");
    serde_json::from_str(last["payload"].as_str().expect("a payload")).expect("JSON")
}

fn awaits_retry(here: &Hourhand, id: &str) {
    eventually("an attempt has failed", || {
        here.job(id)["error"].is_object().then_some(())
    });
}

fn a_job_waits_for_the_retry_of_the_earlier_job_of_its_id(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    let _runner = here.runner(&[]);
    let follow = |id: &str| {
        let event = format!("c --id {id} --id-until started");
        let replacement = format!("{event} --on-conflict replace");
        enqueue(&here, &format!("{event} {FAILS}"));
        awaits_retry(&here, id);
        assert_eq!(
            [enqueue(&here, &event), enqueue(&here, &replacement)],
            ["created", "replaced"]
        );
        let due = here.job(id)["due_at"].clone();
        let job = eventually("a claim postpones it", || {
            Some(here.job(id)).filter(|job| job["due_at"] != due)
        });
        assert_eq!(job["attempt"], 0);
        let earlier = here
            .all_jobs(&["--state", "scheduled"])
            .into_iter()
            .find(|job| job["attempt"] == 1);
        let name = earlier.expect("the retry")["id"]
            .as_str()
            .expect("a name")
            .to_owned();
        assert!(
            job["waits_for"][0]
                .to_string()
                .contains(&format!("{name} goes first")),
            "{job}"
        );
        name
    };
    here.ok(&["job", "cancel", &follow("price")]);
    here.job_in("price", "completed");

    let earlier = follow("stock");
    here.ok(&["job", "cancel", "stock"]);
    assert_eq!(here.job(&earlier)["state"], "cancelled");

    // Postponing it would let the other jobs of its key overtake.
    follow("order");
    enqueue(&here, "c --id order --on-conflict replace --ordering-key k");
    here.job_in("order", "completed");
}

fn a_debounced_job_supersedes_the_retry_of_the_earlier_one(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    let _runner = here.runner(&[]);
    let event = "c --id price --id-until started --on-conflict replace";
    enqueue(&here, &format!("{event} {FAILS}"));
    awaits_retry(&here, "price");

    enqueue(&here, event);
    here.job_in("price", "completed");

    let waiting = here.all_jobs(&["--state", "scheduled"]);
    let earlier = waiting[0]["id"].as_str().expect("a name");
    here.ok(&["job", "reschedule", earlier, "--delay", "0s"]);
    let ended = here.job_in(earlier, "cancelled");
    assert!(ended.to_string().contains("superseded"), "{ended}");
}

fn a_follow_up_job_with_a_conflict_is_a_dead_letter_until_its_id_is_free(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["reach", "echo"]);
    here.manifest("reach", "[allow]\nenqueue = ['echo']");
    let _runner = here.runner(&[]);
    enqueue(&here, "echo old --id order --delay 1h");

    let step = json!({"do": "enqueue", "kind": "echo", "id": "order", "payload": "new", "delay_ms": 7_200_000});
    let steps = json!({"strict": true, "steps": [step]}).to_string();
    here.ok(&["enqueue", "reach", &steps, "--wait"]);
    let letter = eventually("a dead letter", || {
        here.all_jobs(&["--state", "dead"]).pop()
    });
    let stand_in = letter["id"].as_str().expect("an id");

    // Even an equal job doesn't count as its work.
    enqueue(
        &here,
        r#"echo "new" --id order --delay 1h --on-conflict replace"#,
    );
    here.ok(&["job", "retry", stand_in]);
    here.job_in(stand_in, "dead");

    here.ok(&["job", "delete", "order"]);
    here.ok(&["job", "retry", stand_in]);
    here.job_in(stand_in, "cancelled");
    assert_eq!(here.job_in("order", "scheduled")["payload"], r#""new""#);
}

fn a_lowered_limit_of_attempts_applies_to_a_waiting_retry(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    let mut runner = here.runner(&[]);
    enqueue(&here, &format!("c --id once {FAILS}"));
    awaits_retry(&here, "once");
    runner.stop();

    here.manifest("c", "[retry]\nattempts = 1\n");
    here.ok(&["job", "reschedule", "once", "--delay", "0s"]);
    let _runner = here.runner(&[]);
    assert_eq!(here.job_in("once", "dead")["attempt"], 1);
}

fn only_a_live_job_of_the_same_kind_is_a_duplicate(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    for limit in ["deadline", "expires-in"] {
        enqueue(&here, &format!("c --id {limit} --{limit} 1ms"));
        let again = || enqueue(&here, &format!("c --id {limit} --{limit} 1h"));
        eventually("the id is free", || (again() == "created").then_some(()));
        assert_eq!(again(), "kept");
    }
    assert_eq!(enqueue(&here, "other --queue c --id deadline"), "conflict");
    let later = "c --id deadline --on-conflict reschedule --delay 2h";
    assert_eq!(enqueue(&here, later), "conflict");
    assert_eq!(
        enqueue(&here, &format!("{later} --deadline 3h")),
        "rescheduled"
    );
}

fn a_due_job_keeps_its_time(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    for how in ["replace", "reschedule"] {
        let event = format!("c --id {how} --on-conflict {how}");
        enqueue(&here, &format!("{event} --delay 1h --at-latest 1ms"));
        let due = here.job_in(how, "ready")["due_at"].clone();
        enqueue(&here, &format!("{event} --delay 1h --at-latest 1ms"));
        enqueue(&here, &event);
        assert!(due.is_string() && here.job(how)["due_at"] == due, "{how}");
    }
}

fn a_replaced_job_keeps_its_key_and_its_batch(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    let _runner = here.runner(&[]);
    enqueue(
        &here,
        &format!("c --id a --ordering-key k --batch import {FAILS}"),
    );
    enqueue(&here, "c --id b --ordering-key k");
    enqueue(&here, "c --id last --meta hourhand.after_batch=import");
    awaits_retry(&here, "a");
    assert_eq!(
        enqueue(
            &here,
            "c --id a --ordering-key k --on-conflict replace --delay 1h"
        ),
        "replaced"
    );
    here.ok(&["job", "reschedule", "a", "--delay", "2h"]);
    assert_eq!(
        ["b", "last"].map(|id| here.job(id)["state"].clone()),
        ["blocked"; 2]
    );
    enqueue(&here, "c --id a --ordering-key k --on-conflict replace");
    here.job_in("b", "completed");
    assert_eq!(counts(&here)["completed"], 1);
}

fn a_batch_waits_for_rescheduled_and_retried_jobs(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url());
    enqueue(&here, "c --id a --delay 1h");
    assert_eq!(
        enqueue(&here, "c --id a --on-conflict reschedule --batch import"),
        "rescheduled"
    );
    enqueue(&here, "c --id last --meta hourhand.after_batch=import");
    assert_eq!(here.job("last")["state"], "blocked");
    for (verb, state) in [("cancel", "ready"), ("retry", "blocked")] {
        here.ok(&["job", verb, "a"]);
        assert_eq!(here.job("last")["state"], state);
    }
    let _runner = here.runner(&[]);
    let counts = counts(&here);
    assert_eq!([&counts["jobs"], &counts["completed"]], [1, 1]);
}
