//! The jobs that a procedure must keep, and the proof that each of them runs once.

use std::fs;

use serde_json::{Value, json};

use super::machine::Machine;
use hourhand_harness::hourhand::Hourhand;

/// Due in an hour, in the queue `orders`.
pub(super) const LATER: [&str; 3] = ["later-1", "later-2", "later-3"];
/// Due, with one ordering key, in the paused queue `held`.
pub(super) const HELD: [&str; 3] = ["held-1", "held-2", "held-3"];

/// Enqueues a job of `ledger`, whose runs are written down under its id.
pub(super) fn enqueue(store: &Hourhand, id: &str, flags: &[&str]) {
    store.ok(&[
        &[
            "enqueue",
            "ledger",
            &json!({"key": id}).to_string(),
            "--id",
            id,
        ],
        flags,
    ]
    .concat());
}

/// Lets the runner complete the job `done`, and adds [`LATER`], [`HELD`] and state. Returns the [`contents`].
pub(super) fn fill(store: &Hourhand) -> Value {
    enqueue(store, "done", &[]);
    store.job_in("done", "completed");
    for id in LATER {
        enqueue(
            store,
            id,
            &[
                "--queue",
                "orders",
                "--delay",
                "1h",
                "--priority",
                "high",
                "--meta",
                "from=shop",
            ],
        );
    }
    // Only a queue that exists can be paused.
    enqueue(
        store,
        HELD[0],
        &["--queue", "held", "--ordering-key", "k", "--delay", "1h"],
    );
    store.ok(&["queue", "pause", "held"]);
    store.ok(&["job", "retry", HELD[0]]);
    for id in &HELD[1..] {
        enqueue(store, id, &["--queue", "held", "--ordering-key", "k"]);
    }
    store.ok(&["state", "set", "orders", "n", "7"]);
    contents(store)
}

/// The jobs of a store by their ids, and its state.
pub(super) fn contents(store: &Hourhand) -> Value {
    let mut all = json!({"state": store.ok(&["state", "get", "orders", "n"])});
    for job in store.all_jobs(&[]) {
        let kept = [
            "queue",
            "state",
            "priority",
            "payload",
            "payload_base64",
            "due_at",
            "meta",
        ]
        .map(|key| job[key].clone());
        all[job["id"].as_str().expect("an id")] = json!(kept);
    }
    all
}

/// The ids of all runs on these machines, in their order.
pub(super) fn runs(machines: &[&Machine]) -> Vec<String> {
    let files = machines
        .iter()
        .flat_map(|machine| fs::read_dir(machine.path("/srv/ledger")).expect("a ledger"));
    let mut runs: Vec<(String, String)> = files
        .map(|file| {
            let name = file.expect("a file").file_name().display().to_string();
            let [id, _attempt, _runner, began, ..] = name.split('~').collect::<Vec<_>>()[..] else {
                panic!("{name}")
            };
            (began.to_owned(), id.to_owned())
        })
        .collect();
    runs.sort();
    runs.into_iter().map(|(_, id)| id).collect()
}

/// Lets the waiting jobs of [`fill`] run. Fails unless the jobs of `fill` and these `others` have then run once, and no more.
#[track_caller]
pub(super) fn assert_each_runs_once(store: &Hourhand, machines: &[&Machine], others: &[&str]) {
    store.ok(&["queue", "resume", "held"]);
    store.ok(&[&["job", "retry"][..], &LATER].concat());
    for id in LATER.iter().chain(&HELD) {
        store.job_in(id, "completed");
    }
    let mut ran = runs(machines);
    assert_eq!(
        Vec::from_iter(ran.iter().filter(|id| id.starts_with("held"))),
        HELD,
        "the order of a key"
    );
    let mut wanted = [&["done"][..], &LATER, &HELD, others].concat();
    ran.sort();
    wanted.sort_unstable();
    assert_eq!(ran, wanted);
}
