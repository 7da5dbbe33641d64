//! The test cases, the journals and the state directory of the fourth release.

use hourhand_harness::backing::{StoreKind, on_both_stores};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FOURTH, FOURTH_JOURNALS};
use hourhand_harness::waiting::{PATIENCE, eventually};
use sha2::{Digest, Sha256};

on_both_stores! {
    the_stored_journal_of_a_step_replays_the_same
}

fn the_stored_journal_of_a_step_replays_the_same(on: StoreKind) {
    let stored = FOURTH_JOURNALS.store(on);
    let here = Hourhand::new(&stored.store.url(), &[]);
    FOURTH_JOURNALS.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
    FOURTH_JOURNALS.copy("flow.toml", &here.handlers().join("flow.toml"), &[]);
    FOURTH.copy(
        "handlers/flow.wasm",
        &here.handlers().join("flow.wasm"),
        &[],
    );

    FOURTH_JOURNALS.assert_answers(&here, "replay");
}

#[test]
fn the_record_of_the_last_start_reveals_an_emptied_redis() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::new(&store.url(), &[]);

    // The release names the record after the store's address.
    let hash = format!("{:x}", Sha256::digest(store.open().describe()));
    let record = here.dir.path().join("state/stores").join(&hash[..16]);
    FOURTH.copy("last-start.json", &record, &[]);

    let _runner = here.runner(&[]);
    let event = eventually("the runner records the loss", PATIENCE, || {
        let events = here.json(&["events", "--only", "data_lost"]);
        events["items"].get(0).cloned()
    });
    here.ok(&["events", "ack", event["id"].as_str().expect("an id")]);
}

#[test]
fn a_test_case_with_events_and_calls_passes() {
    let here = Hourhand::new("sqlite://jobs.db", &[]);
    FOURTH.copy("files", here.dir.path(), &[]);
    for file in ["handlers/flow.wasm", "handlers/flow.toml"] {
        FOURTH.copy(file, &here.dir.path().join(file), &[]);
    }
    here.settings("[databases.shop]\nurl = \"sqlite:shop.db\"\n");

    here.ok(&[
        "handler",
        "test",
        "handlers/flow.wasm",
        "--fixtures",
        "cases",
    ]);
}
