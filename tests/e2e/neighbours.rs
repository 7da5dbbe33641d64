//! Overload only delays jobs, and a bad kind's backlog fails no job of another kind.
//!
//! Each runner has one core, so the same work overloads it on every machine.

mod backlogs;
mod endless_loops;
mod table;

use std::iter::repeat_n;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;

/// Rounds of the `compute` step that take about 50 ms in Rust.
const RUST_ROUNDS: u64 = 10_000_000;

/// Enqueues equal jobs that take these steps of the `sql_steps` handler.
fn enqueue(here: &Hourhand, kind: &str, count: usize, steps: &Value) {
    let job = json!({"kind": kind, "payload": {"steps": steps}});
    here.enqueue_all(repeat_n(&job, count));
}

#[track_caller]
fn wait_until_running(here: &Hourhand, kind: &str, min: u64) {
    here.counts(kind, &format!("{min} jobs of {kind} run"), |queue| {
        queue["running"].as_u64().expect("a count") >= min
    });
}

#[track_caller]
fn assert_complete_without_failure(here: &Hourhand, kind: &str, count: usize) {
    here.counts(kind, &format!("the jobs of {kind} end"), |queue| {
        queue["completed"] == count || queue["failed_total"] != 0
    });

    let jobs = here.all_jobs(&["--kind", kind]);
    assert_eq!(jobs.len(), count);

    for job in &jobs {
        assert!(job["error"].is_null(), "{job:#}");
    }
    for job in &jobs {
        assert_eq!(job["state"], "completed", "{job:#}");
        assert_eq!(job["attempt"], 1, "{job:#}");
    }
}
