//! Tests of the sandbox and of the registry. They are one program, because each program links the whole runner.

#![allow(unreachable_pub, reason = "modules that the end-to-end tests share")]

#[path = "../../../tests/harness/guests.rs"]
mod built;
#[path = "../../../tests/harness/not_tried.rs"]
mod not_tried;
#[path = "../../../tests/harness/servers/tunnel.rs"]
mod tunnel;
#[path = "../../../tests/harness/waiting.rs"]
mod waiting;
#[allow(dead_code, reason = "the end-to-end tests use the rest")]
#[path = "../../../tests/harness/servers/web.rs"]
mod web;

#[path = "../guests/mod.rs"]
mod guests;

mod address_space;
mod checkpoints;
mod commands;
mod compile_process;
mod direct;
mod ends;
mod engines;
mod examples;
mod guest_examples;
mod host_usage;
mod hostile;
mod http;
mod isolation;
mod limits;
mod modules;
mod odd;
mod outside;
mod own_process;
mod random;
mod reach;
mod registry;
mod returns;
#[path = "../../../tests/harness/size.rs"]
mod size;
mod sql;
