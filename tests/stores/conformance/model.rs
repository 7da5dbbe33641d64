//! A random test against a model. The store and a small model in memory (`state`) take the same random steps of runners
//! and operators. After each step, the answer and the data of the store must agree with the model. So the rules are
//! tested in unexpected orders.
//!
//! Runners may leave a commit in doubt, and prune with the retention that is in force.
//!
//! Some runs also mix keys, limits, batches, `id_until`, `at_latest`, deadlines and schedules. They print how often each
//! of these rules decided something (`coverage`), and go on until each has.
//!
//! The store has its own clock. The model only knows that a step happened between two readings of it. If a due time
//! lies between them, both answers are right, but all answers of one call must be right at one moment.
//!
//! A failed run prints its seed and its last steps; HOURHAND_TEST_SEED=<seed> repeats it. `make soak` tries new seeds
//! for a given time.

mod actors;
mod claim;
mod coverage;
mod driver;
mod effects;
mod enqueue;
mod gates;
mod generate;
mod heartbeat;
mod history;
mod job;
mod offer;
mod operate;
mod ops;
mod queries;
mod reclaim;
mod retention;
mod schedules;
mod settle;
mod state;
mod window;

use hourhand_core::clock::monotonic;
use hourhand_harness::seeds::{seed, seed_or};
use hourhand_harness::size::small_or_full;

use self::actors::FeatureMix;
use self::driver::ModelRun;
use crate::fixture::Fixture;
use crate::fixtures::cluster::ClusterFixture;

/// Steps of one run at full size.
const STEPS: u64 = 2_600;
/// Steps of one run in `make test`.
const FEW_STEPS: u64 = 500;
/// A run with all features goes on until it has reached each rule, for at most this many steps.
const STEPS_MAX: u64 = 10_000;
/// How long `make soak` runs, in seconds.
const SOAK_VARIABLE: &str = "HOURHAND_SOAK_SECONDS";

/// One run on a fresh store.
async fn run<B: Fixture>(fixture: &B, seed: u64, mix: FeatureMix, steps: u64) {
    let mut model_run = ModelRun::new(fixture, seed, mix).await;
    let mut step = 0;

    while step < steps || (mix == FeatureMix::AllFeatures && !model_run.has_covered_all_rules()) {
        assert!(
            step < STEPS_MAX,
            "seed {seed} does not reach each rule: {:?}",
            model_run.coverage()
        );
        model_run.step(step).await;
        step += 1;
    }
    model_run.end().await;

    #[allow(
        clippy::print_stdout,
        reason = "it shows which rules a run tests rarely"
    )]
    if mix == FeatureMix::AllFeatures {
        println!(
            "seed {seed}: hits in {step} steps: {:?}",
            model_run.coverage()
        );
    }
}

/// A test for each seed, so that they run in parallel.
macro_rules! runs {
    ($($claim:ident $mix:ident $seed:literal)+) => {
        $(
            pub async fn $claim<B: Fixture>(fixture: B) {
                run(&fixture, seed_or($seed), FeatureMix::$mix, small_or_full(FEW_STEPS, STEPS)).await;
            }
        )+
    };
}

runs! {
    every_step_agrees_with_the_model_1 Basic 1
    every_step_agrees_with_the_model_2 Basic 2
    every_step_agrees_with_the_model_3 AllFeatures 3
    every_step_agrees_with_the_model_4 AllFeatures 4
}

/// One run while the slot of the store moves twice, and then its primary dies.
pub async fn run_on_a_changing_cluster(fixture: ClusterFixture<1>) {
    let cluster = &fixture.cluster;
    let mut model_run = ModelRun::new(&fixture, seed_or(5), FeatureMix::Basic).await;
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
        model_run.step(step).await;
    }
    model_run.end().await;
}

/// Tries new seeds for the given time.
pub async fn soak<B: Fixture>(store: &str) {
    let seconds = std::env::var(SOAK_VARIABLE)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(60.0);
    let started = monotonic();
    let mut steps = 0;

    while started.elapsed().as_secs_f64() < seconds {
        let seed = seed();
        for mix in [FeatureMix::Basic, FeatureMix::AllFeatures] {
            run(&B::start().await, seed, mix, STEPS).await;
            steps += STEPS;
        }

        #[allow(clippy::print_stdout, reason = "it shows the progress of a long run")]
        {
            let elapsed = started.elapsed().as_secs();
            println!("{store}: seed {seed}: all steps agree; {steps} in {elapsed} s");
        }
    }
}
