//! The scenarios of `on_sqlite.rs`, on Redis.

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

use hourhand_harness::test_store::StoreKind;

const STORE: StoreKind = StoreKind::Redis;
