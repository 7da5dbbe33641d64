//! A random test against a model. The store and a small model in memory (`state`) take the same random steps of runners
//! and operators. After each step, the answer and the data of the store must agree with the model. So the rules are
//! tested in unexpected orders.
//!
//! The store has its own clock. The model only knows that a step happened between two readings of it. If a due time
//! lies between them, both answers are right, but all answers of one call must be right at one moment.
//!
//! A failed run prints its seed and its last steps; HOURHAND_TEST_SEED=<seed> repeats it. `make soak` tries new seeds
//! for a given time.

mod actors;
mod claim;
mod driver;
mod enqueue;
mod generate;
mod generate_effects;
mod generate_jobs;
mod history;
mod job;
mod look;
mod offer;
mod operate;
mod ops;
mod remember;
mod retain;
mod settle;
mod state;
mod window;

use hourhand_core::clock::monotonic;

use self::driver::World;
use crate::conformance::fixture::Fixture;
use crate::conformance::on_cluster::cluster_fixture::ClusterFixture;
use crate::conformance::random::{given_seed, new_seed};
use crate::size::small_or_full;

/// Steps of one run at full size.
const STEPS: u64 = 2_600;
/// Steps of one run in `make test`.
const FEW_STEPS: u64 = 500;
/// How long `make soak` runs, in seconds.
const SOAK_VARIABLE: &str = "HOURHAND_SOAK_SECONDS";

/// One run on a fresh store.
async fn run<B: Fixture>(fixture: &B, seed: u64, steps: u64) {
    let mut world = World::new(fixture, seed).await;
    for step in 0..steps {
        world.step(step).await;
    }
    world.end().await;
}

/// A test for each seed, so that they run in parallel.
macro_rules! runs {
    ($($claim:ident $seed:literal)+) => {
        $(
            pub(crate) async fn $claim<B: Fixture>(fixture: B) {
                run(&fixture, given_seed().unwrap_or($seed), small_or_full(FEW_STEPS, STEPS)).await;
            }
        )+
    };
}

runs! {
    every_step_agrees_with_the_model_1 1
    every_step_agrees_with_the_model_2 2
    every_step_agrees_with_the_model_3 3
    every_step_agrees_with_the_model_4 4
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_step_agrees_on_a_cluster_whose_slot_moves_and_whose_primary_dies() {
    let fixture = ClusterFixture::<1>::start().await;
    let cluster = &fixture.cluster;
    let mut world = World::new(&fixture, given_seed().unwrap_or(5)).await;
    let quarter: u64 = small_or_full(80, 200);
    for step in 0..4 * quarter {
        match (step / quarter, step % quarter) {
            (1, 0) => cluster.lock().move_slot(0),
            (2, 0) => cluster.lock().move_slot(2),
            (3, 0) => {
                cluster.lock().kill_primary();
                cluster.lock().wait_for_promotion();
            }
            _ => {}
        }
        world.step(step).await;
    }
    world.end().await;
}

/// Tries new seeds for the given time.
pub(crate) async fn soak<B: Fixture>(store: &str) {
    let seconds = std::env::var(SOAK_VARIABLE).ok().and_then(|text| text.parse().ok()).unwrap_or(60.0);
    let (begun, mut steps) = (monotonic(), 0);
    while begun.elapsed().as_secs_f64() < seconds {
        let seed = given_seed().unwrap_or_else(new_seed);
        run(&B::start().await, seed, STEPS).await;
        steps += STEPS;
        #[allow(clippy::print_stdout, reason = "whoever waits for it sees that it goes on")]
        {
            let passed = begun.elapsed().as_secs();
            println!("{store}: seed {seed}: {STEPS} steps agree; {steps} in {passed} s");
        }
    }
}
