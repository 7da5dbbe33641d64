//! End to end: the real binary, a real store, real modules built from `guest-examples`.
//!
//! What ran is counted by what the guests returned, never by the product's own counters.

#![allow(
    unreachable_pub,
    reason = "the harness is shared between test binaries by path"
)]
#![allow(clippy::print_stdout, reason = "seeds and figures of a test")]

mod commands;
mod crossings;
mod databases;
mod examples;
mod handlers;
#[path = "../harness/mod.rs"]
mod harness;
mod javascript_engine;
mod jobs;
mod languages;
mod outbox;
mod projects;
mod runners;
mod shipping;
mod steps;
mod stores;
mod web;

#[path = "../../runner/tests/guests/mod.rs"]
mod guests;

mod faults;
