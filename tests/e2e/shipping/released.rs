//! The records that each release has stored still open, and programs for the last release keep working (tests/released).
//!
//! tests/scenarios/released.rs runs the stored jobs.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FIFTH, FOURTH};
use hourhand_harness::waiting::eventually;

mod doctor;
mod fifth;
mod first;
mod fourth;
mod migration;
mod programs;
mod second;
mod tables;
mod third;

#[test]
fn a_test_case_of_a_workflow_passes() {
    for release in [FOURTH, FIFTH] {
        let here = Hourhand::new("sqlite://jobs.db", &[]);
        release.copy("files", here.dir.path(), &[]);
        for file in ["handlers/flow.wasm", "handlers/flow.toml"] {
            release.copy(file, &here.dir.path().join(file), &[]);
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
}

/// Starts a runner, and fails unless it records a new loss of data. The doctor would report that loss until it is acknowledged.
fn acknowledge_the_loss_that_a_runner_finds(here: &Hourhand) {
    let _runner = here.runner(&[]);

    let loss = eventually("the runner records the loss", || {
        let events = here.json(&["events", "--only", "data_lost"]);
        let losses = events["items"].as_array().expect("events");
        losses
            .iter()
            .find(|loss| loss["acknowledged_by"].is_null())
            .cloned()
    });
    here.ok(&["events", "ack", loss["id"].as_str().expect("an id")]);
}
