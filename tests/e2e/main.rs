//! End to end: the real binary, a real store, real modules built from `guest-examples`.
//!
//! What ran is counted by what the guests returned, never by the product's own counters.

#![allow(unreachable_pub, reason = "a test program exports nothing")]
#![allow(clippy::print_stdout, reason = "seeds and figures of a test")]

mod commands;
mod crossings;
mod databases;
mod examples;
mod faults;
mod handlers;
mod javascript_engine;
mod jobs;
mod languages;
mod neighbours;
mod outbox;
mod projects;
mod repeats;
mod runners;
mod shipping;
mod steps;
mod stores;
mod web;
