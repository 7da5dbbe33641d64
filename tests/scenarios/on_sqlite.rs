//! The central promises, end to end, on the embedded store: the real binary with real modules.
//!
//! `cargo test` runs these scenarios, so they may start no server and no tool that a user must install.
//! `on_redis.rs` has the same list.

#![allow(clippy::print_stdout, reason = "seeds and figures of a test")]

mod database;
mod effects;
mod enqueuing;
mod exactly_once;
mod first_job;
mod order;
mod outcomes;
mod recovery;
mod released;
mod reload;
mod rollback;
mod sandbox;
mod schedules;
mod steps;
mod timing;
mod webhook;

use hourhand_harness::not_tried::announce;
use hourhand_harness::test_store::StoreKind;

const STORE: StoreKind = StoreKind::Sqlite;

#[test]
fn the_next_tier_has_the_same_scenarios() {
    let modules = |source: &'static str| {
        let declarations = source.lines().filter(|line| line.starts_with("mod "));
        declarations.collect::<Vec<_>>()
    };
    assert_eq!(
        modules(include_str!("on_redis.rs")),
        modules(include_str!("on_sqlite.rs"))
    );

    announce(
        "\n`cargo test` leaves out the lints and Redis (`make test`), \
         and most end-to-end tests (`make test-all`).",
    );
}
