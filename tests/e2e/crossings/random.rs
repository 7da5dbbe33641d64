//! Whole runners in worlds that a seed draws: manifests, jobs and operators' verbs in any mix, judged by the handlers' own logbook.
//!
//! Many jobs run until the test lets them end, and most rates allow only their burst. So after each step the world comes to rest, in
//! a state that doesn't depend on the speed of the machine. Each start must be allowed, and at rest each waiting job needs a reason.

mod book;
mod enqueues;
mod events;
mod job;
mod plan;
mod rest;
mod rules;
mod runs;
mod schedule;
mod steps;
mod ticks;
mod verbs;
mod world;

use std::sync::Mutex;
use std::thread;

use hourhand_harness::seeds::seeds_or;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    order_and_limits_hold_and_no_job_waits_without_a_reason
    each_step_of_a_run_writes_once_and_in_order
}

/// The worlds of `make test-all`. Together they notice each fault of `tests/mutants/crossings.json`, in a binary
/// that `HOURHAND_TEST_BIN` names.
const SEEDS: [u64; 3] = [163, 6_959, 10_690];
/// Worlds mostly wait.
const WORLDS_AT_ONCE: usize = 3;

fn each_step_of_a_run_writes_once_and_in_order(on: StoreKind) {
    seeds_or(1..small_or_full(2, 21)).for_each(|seed| runs::play(on, seed));
}

fn order_and_limits_hold_and_no_job_waits_without_a_reason(on: StoreKind) {
    let seeds = Mutex::new(seeds_or(
        SEEDS.into_iter().chain(1_000..small_or_full(1_000, 1_030)),
    ));
    let next = || seeds.lock().expect("the seeds").next();
    thread::scope(|scope| {
        for _ in 0..WORLDS_AT_ONCE {
            scope.spawn(|| std::iter::from_fn(next).for_each(|seed| steps::play(on, seed)));
        }
    });
}
