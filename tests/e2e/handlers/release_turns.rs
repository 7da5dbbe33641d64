//! Releases that take a turn: lost files and silent runners.

use std::fs;

use hourhand_core::names::Name;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{FileHash, RELEASES_KEPT};
use serde_json::{Value, json};

use super::deploy_fleet::{ends, module, prints, store_runner, write_set};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

/// Overwrites the first piece of a file.
fn damage(store: &TestStore, hash: &FileHash) {
    let (bucket, key) = (
        Name::new("hourhand.releases").expect("a name"),
        format!("{hash}/0"),
    );
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime
        .block_on(async { store.open().set_state(&bucket, &key, b"damaged").await })
        .expect("written");
}

fn pinned_set(store: &TestStore, name: &str) -> FileHash {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stored = runtime
        .block_on(async { store.open().canaries().await })
        .expect("the record");
    let canaries = CanariesRecord::parse(&stored.record).expect("a record");
    canaries.releases.current().expect("a release").pins[name]
        .set
        .clone()
}

/// A machine with the directories `v1` to `v3`, in each of which all three modules differ.
fn machine(store: &TestStore) -> Hourhand {
    let here = Hourhand::patient(&store.url(), &[]);
    here.settings("handlers_from = 'store'\n");
    for dir in ["v1", "v2", "v3"] {
        let bytes = module(&guests::echo(), dir, 0);
        write_set(
            &here,
            dir,
            &[("a.wasm", &bytes), ("b.wasm", &bytes), ("c.wasm", &bytes)],
        );
    }
    here
}

#[track_caller]
fn run(here: &Hourhand, line: &str, code: i32, words: &[&str]) {
    ends(
        here.spawn_logged(here.command(&Vec::from_iter(line.split(' '))), |_| ()),
        code,
        words,
    );
}

#[test]
fn runners_restore_missing_release_files_and_an_unsigned_pin_blocks_only_its_module() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store);
    let (mut runner, _) = store_runner(&here, "lax");
    run(&here, "deploy v1", 0, &[]);
    run(&here, "deploy v2", 0, &[]);
    damage(
        &store,
        &FileHash::from_contents(&module(&guests::echo(), "v1", 0)),
    );
    run(
        &here,
        "deploy rollback",
        0,
        &["a runner to restore", "release 3 serves on 1 runner"],
    );
    run(&here, "handler pin a", 0, &[]);
    damage(&store, &pinned_set(&store, "a"));
    run(&here, "deploy v2", 0, &["held by a pin: a"]);
    assert!(runner.stop().success());

    let key = here.ok(&["deploy", "key", "key.pem"]);
    run(
        &here,
        "deploy v3 --sign key.pem",
        4,
        &["a is pinned to a version that this key has not signed"],
    );
    damage(&store, &pinned_set(&store, "a"));
    run(
        &here,
        "deploy v3",
        4,
        &["the store has lost", "handler unpin a"],
    );
    run(&here, "handler unpin a", 0, &["a is not pinned"]);
    run(&here, "deploy v3 --sign key.pem", 0, &["changed: a, b, c"]);

    // Two modules go back to unsigned versions, before any runner has the key.
    run(&here, "handler rollback a", 0, &[]);
    run(&here, "handler rollback b", 0, &[]);
    write_set(
        &here,
        "tried",
        &[("c.wasm", &module(&guests::echo(), "tried", 0))],
    );
    run(&here, "deploy tried --candidate --sign key.pem", 0, &[]);
    let settings = format!(
        "handlers_from = 'store'\ndeploy_keys = ['{}']\n",
        key.trim()
    );
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    let (strict, _) = store_runner(&here, "strict");
    assert!(
        strict.log().contains("kinds=\"c\"") && strict.log().contains("handler unpin b"),
        "{}",
        strict.log()
    );
    let is_named = || {
        here.run(&["doctor"])
            .stdout
            .windows(15)
            .any(|it| it == b"handler unpin a")
            .then_some(())
    };
    eventually("the doctor names the pin", is_named);
    let listed = here.json(&["handler", "list"])["items"].take();
    for (kind, status) in [("a", "broken"), ("b", "broken"), ("c", "active")] {
        let is_it = |item: &Value| item["kind"] == kind && item["status"] == status;
        assert!(
            listed.as_array().expect("a list").iter().any(is_it),
            "{listed}"
        );
    }

    // The runner follows each release that costs it no module, and stops only deploys.
    let part = "warning: runner strict: it serves only a part of the release: ";
    run(
        &here,
        "deploy rollback",
        0,
        &[
            "candidates ended: c",
            "fully serves on 0 of 1 runners",
            part,
        ],
    );
    run(
        &here,
        "handler rollback c",
        1,
        &["strict cannot load the release: ", "no switch was made"],
    );
    run(
        &here,
        "deploy tried --candidate --sign key.pem",
        1,
        &["strict cannot load the release: "],
    );
    run(&here, "handler unpin b", 0, &[part, "handler unpin a"]);
    let fleet = here.json(&["runner", "list"]);
    assert_eq!(fleet["items"][0]["kinds"], json!(["b", "c"]), "{fleet}");
    assert!(
        fleet["differences"]
            .to_string()
            .contains("a part of release "),
        "{fleet}"
    );
    run(&here, "handler unpin a", 0, &["serves on 1 runner"]);
}

#[test]
fn the_oldest_kept_release_has_no_known_changes() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store);
    here.ok(&["deploy", "v1"]);
    for _ in 0..RELEASES_KEPT / 2 {
        ["pin", "unpin"]
            .iter()
            .for_each(|verb| _ = here.ok(&["handler", verb, "a"]));
    }
    let oldest = here.json(&["deploy", "list"])["items"][RELEASES_KEPT - 1].take();
    assert_eq!(
        [&oldest["number"], &oldest["changes"]["added"]],
        [&json!(2), &json!([])]
    );
}

#[test]
fn a_registered_runner_counts_although_its_heartbeat_is_old() {
    let store = StoreKind::Redis.start();
    let here = machine(&store);
    let (runner, _) = store_runner(&here, "late");
    // As after an outage of the store, nobody has seen it fall silent.
    runner.signal(libc::SIGSTOP);
    let is_silent =
        || (here.json(&["runner", "list"])["items"][0]["live"] == Value::Bool(false)).then_some(());
    eventually("it is silent", is_silent);
    let deploy = here.spawn_logged(here.command(&["deploy", "v1"]), |_| ());
    prints(&deploy, "loading on 1 of 1 runners: late");
    runner.signal(libc::SIGCONT);
    ends(deploy, 0, &["release 1 serves on 1 runner"]);
}
