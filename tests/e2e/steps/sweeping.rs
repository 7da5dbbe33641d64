//! Nothing of a run stays in the store after it, and no run that can continue loses a step.

use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_core::steps::stored::{WorkflowStateEntryHeader, bucket};
use hourhand_store::Page;
use serde_json::json;
use tokio::runtime::Runtime;

use super::{Sagas, event, saga};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! { the_sweep_deletes_only_the_entries_of_ended_runs }

fn entries(sagas: &Sagas) -> BTreeMap<String, Bytes> {
    let (store, bucket) = (sagas.store.open(), bucket());
    let all = Runtime::new()
        .unwrap()
        .block_on(Page::all(|cursor| store.state_page(&bucket, cursor)));
    all.unwrap()
        .into_iter()
        .map(|entry| (entry.key, entry.found.value))
        .collect()
}

fn set(sagas: &Sagas, key: &str, value: &[u8]) {
    Runtime::new()
        .unwrap()
        .block_on(sagas.store.open().set_state(&bucket(), key, value))
        .unwrap();
}

/// Lets a new runner make a pass. Returns the job of each first page and event, with `!` if that is marked.
fn pass(sagas: &Sagas) -> String {
    // A pass ends by removing the marks without an entry.
    set(sagas, "!none", b"[1,1]");
    let mut runner = sagas.here.runner(&[]);
    eventually("a pass", || {
        let all = entries(sagas);
        let is_stale =
            |(key, mark): (&String, &Bytes)| key.starts_with('!') && mark.ends_with(b",1]");
        (!all.iter().any(is_stale)).then_some(())
    });
    runner.stop();
    let all = entries(sagas);
    let mut ids = Vec::from_iter(all.iter().filter_map(|(key, value)| {
        let mark = if all.contains_key(&format!("!{key}")) {
            "!"
        } else {
            ""
        };
        Some(format!(
            "{}{mark}",
            WorkflowStateEntryHeader::split(value)?.0.id
        ))
    }));
    ids.sort();
    ids.join(" ")
}

fn let_an_hour_pass(sagas: &Sagas) {
    for (key, mark) in entries(sagas)
        .iter()
        .filter(|(key, _)| key.starts_with('!'))
    {
        let (version, _): (u64, u64) = serde_json::from_slice(mark).unwrap();
        set(sagas, key, format!("[{version},1]").as_bytes());
    }
}

fn the_sweep_deletes_only_the_entries_of_ended_runs(store: StoreKind) {
    let sagas = Sagas::new(store);
    let run = |line: &str| sagas.here.ok(&Vec::from_iter(line.split(' ')));
    let mut runner = sagas.here.runner(&[]);
    let ids = [
        "purged",
        "renamed",
        "cancelled",
        "completed",
        "dead",
        "deleted",
        "parked",
        "replaced",
        "retried",
    ];
    let mut jobs = ids.map(|id| {
        saga(id, json!([{"step": "two pages", "bytes": 70_000}, {"wait": "go"}, {"step": "end", "fail_for_good": id == "dead"}]))
    });
    jobs[0]["queue"] = "other".into();
    jobs[1]["id_until"] = "started".into();
    sagas.enqueue(&jobs);
    ids.iter().for_each(|id| drop(sagas.parked(id, 2)));
    for id in ["completed", "retried", "dead"] {
        sagas.enqueue(&[event(id, "unused", 1)]);
        sagas.ended(&format!("{id}@unused"));
        let before_end = entries(&sagas);
        sagas.enqueue(&[event(id, "go", 1)]);
        sagas.ended(id);
        sagas.ended(&format!("{id}@go"));

        // Stores of 0.4 have the unread events of completed runs.
        for (key, value) in before_end
            .iter()
            .filter(|(key, _)| key.ends_with("@unused"))
        {
            set(&sagas, key, value);
        }
    }
    runner.stop();
    run("queue pause saga");
    run("job cancel cancelled");
    run("job delete deleted");
    run("queue purge other --yes");
    run("enqueue saga [] --id replaced --on-conflict replace");
    run("enqueue saga [] --id renamed");
    // As after a copy, the record in its head finds no job.
    for (key, value) in entries(&sagas) {
        if let Some((mut head, body)) = WorkflowStateEntryHeader::split(&value)
            .filter(|(head, _)| head.id.as_str() == "renamed")
        {
            head.record = 0;
            set(&sagas, &key, &head.with(body));
        }
    }

    let marked = "cancelled completed! dead dead dead dead deleted! parked purged! renamed replaced! retried!";
    assert_eq!([pass(&sagas), pass(&sagas)], [marked; 2]);
    run("job retry --again retried");
    let_an_hour_pass(&sagas);
    assert_eq!(
        pass(&sagas),
        "cancelled dead dead dead dead parked renamed retried"
    );
    ["cancelled", "dead", "parked"]
        .iter()
        .for_each(|id| assert_eq!(sagas.steps(id).len(), 2));

    run("job delete cancelled dead");
    run("queue purge saga --yes");
    pass(&sagas);
    let_an_hour_pass(&sagas);
    pass(&sagas);
    assert_eq!(entries(&sagas), BTreeMap::new());
}
