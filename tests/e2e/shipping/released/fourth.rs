//! The journals and the state directory of the fourth release.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FOURTH, FOURTH_JOURNALS, copy_last_start};
use hourhand_harness::test_store::{StoreKind, on_both_stores};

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
    copy_last_start(FOURTH, "last-start.json", &here, &store);

    super::acknowledge_the_loss_that_a_runner_finds(&here);
}
