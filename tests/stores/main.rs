//! Tests of the stores: what all of them do (`conformance`), and what concerns only one of them. They are one program,
//! because each program takes its time to link.

#![allow(unreachable_pub, reason = "modules that the end-to-end tests share")]

#[path = "../harness/servers/cluster.rs"]
mod cluster;
#[path = "../harness/disk.rs"]
mod disk;
#[path = "../harness/not_tried.rs"]
mod not_tried;
#[path = "../harness/servers/proxy.rs"]
mod proxy;
#[path = "../harness/servers/redis_server.rs"]
mod redis_server;
#[allow(dead_code, reason = "the end-to-end tests use the rest")]
#[path = "../harness/waiting.rs"]
mod waiting;

mod conformance;
mod protocol_python;
mod redis_access;
mod redis_faults;
mod redis_late_repeats;
mod redis_scale;
#[path = "../harness/size.rs"]
mod size;
mod sqlite;
