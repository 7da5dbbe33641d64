//! End to end: the real binary, a real store, real modules built from `guest-examples`.
//!
//! What ran is counted by what the guests returned, never by the product's own counters.

#![allow(unreachable_pub, reason = "the harness is shared between test binaries by path")]
#![allow(clippy::print_stdout, reason = "seeds and figures of a test")]

#[path = "../harness/mod.rs"]
mod harness;

#[path = "../../runner/tests/guests/mod.rs"]
mod guests;

mod alerts;
mod api;
mod api_load;
mod api_rights;
mod architecture;
mod asleep;
mod bench;
mod browser;
mod canaries;
mod canary_rule;
mod cancelling;
mod cli;
mod cli_input;
mod cli_jobs;
mod clients;
mod cluster;
mod contention;
mod copying;
mod cost;
mod dashboard;
mod data_lost;
mod demo;
mod deploys;
mod dev;
mod docs;
mod docs_log_lines;
mod doctor;
mod doctor_server;
mod doctor_smoke;
mod effects;
mod embedded;
mod exactly_once;
mod faults;
mod first_job;
mod fixed_ids;
mod gradual;
mod half_dead;
mod half_open;
mod handler_check;
mod handler_new;
mod handler_run;
mod http;
mod keys;
mod languages;
mod limits;
mod lost_replies;
mod manifest;
mod manifest_reach;
mod many_runners;
mod metrics;
mod minutes;
mod not_stuck;
mod on_time;
mod order_service;
mod outages;
mod outcomes;
mod packaging;
mod pictures;
mod pills;
mod planning;
mod promotions;
mod readme;
mod recovery;
mod released;
mod reload;
mod reload_files;
mod replays;
mod reports;
mod schedules;
mod sentinel;
mod service;
mod shards;
mod soak_handlers;
mod spooling;
mod spooling_runner;
mod stopping;
mod stopping_early;
mod tls;
mod twins;
mod unsettled;
mod webhook;
