//! Random rows, crashes and losses of data, against the real drainer, store and table. It judges by the writes that jobs make.
//!
//! The ignored tests need servers: `make test-all` runs them. `HOURHAND_TEST_SECONDS` draws new seeds for so long.

#![allow(clippy::print_stdout, reason = "the seeds and stories of a test")]

mod crashing;
mod judge;
mod rows;
mod site;
mod worker;
mod world;

use std::time::Duration;

use hourhand_harness::scenario::dice::Dice;
use hourhand_harness::seeds::seeds_or;
use hourhand_harness::servers::database::DatabaseKind;

use self::rows::{Draw, ModelRow};
use self::site::{StoreSite, TableSite};
use self::world::World;

const STEPS: usize = 24;

/// Runs the random steps of one seed, and checks the writes of the jobs.
async fn play(stores: &mut StoreSite, table: &TableSite, seed: u64) {
    let mut dice = Dice::new(seed);
    let generator = Draw::new(&mut dice);
    let mut simulation = World::begin(stores, table, dice.apart()).await;
    simulation.say(format!("HOURHAND_TEST_SEED={seed} {generator:?}"));

    for _ in 0..STEPS {
        match dice.below(20) {
            0..=5 => simulation.commit(generator.transaction(&mut dice)),
            6..=9 => simulation.drain().await,
            10..=12 => simulation.take_turn_with_crash(dice.of(1..=8)).await,
            13..=15 => simulation.work().await,
            16 => simulation.back_up().await,
            17 | 18 => simulation.lose_data().await,
            _ => simulation.resend_all(),
        }
    }
    simulation.end().await;
}

async fn play_seeds(mut stores: StoreSite, table: TableSite, count: u64) {
    let mut played = 0;
    for seed in seeds_or(0..count) {
        play(&mut stores, &table, seed).await;
        played += 1;
    }
    println!("{played} seeds");
}

#[tokio::test]
async fn each_row_does_its_work_once_through_crashes_and_losses() {
    play_seeds(StoreSite::embedded().await, TableSite::embedded(), 150).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn the_same_holds_on_redis_with_postgres() {
    play_seeds(
        StoreSite::redis().await,
        TableSite::of(DatabaseKind::Postgres),
        10,
    )
    .await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn the_same_holds_on_redis() {
    play_seeds(StoreSite::redis().await, TableSite::embedded(), 100).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn the_same_holds_with_shards() {
    play_seeds(StoreSite::shards().await, TableSite::embedded(), 30).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn the_same_holds_with_mariadb() {
    play_seeds(
        StoreSite::embedded().await,
        TableSite::of(DatabaseKind::MariaDb),
        10,
    )
    .await;
}

#[derive(Clone, Copy, PartialEq)]
enum OutboxDrainMode {
    AllRowsTogether,
    RowByRow,
}

/// The jobs, results and writes of random rows, after a transaction whose jobs have partly run.
async fn outcome(
    stores: &mut StoreSite,
    table: &TableSite,
    seed: u64,
    mode: OutboxDrainMode,
) -> impl PartialEq + std::fmt::Debug + use<> {
    let mut dice = Dice::new(seed);
    let generator = Draw::new(&mut dice);
    let mut simulation = World::begin(stores, table, dice.apart()).await;
    simulation.works_between_calls = false;

    simulation.commit(generator.transaction(&mut dice));
    simulation.drain().await;
    simulation.let_rows_fall_due().await;
    simulation.work().await;

    let rows: Vec<ModelRow> = (0..4)
        .flat_map(|_| generator.transaction(&mut dice))
        .collect();
    for row in rows {
        // Rows of the same millisecond tie in the order of a key, and only a batch has such rows.
        tokio::time::sleep(Duration::from_millis(2)).await;
        simulation.commit(vec![row]);
        if mode == OutboxDrainMode::RowByRow {
            simulation.drain().await;
        }
    }
    simulation.drain().await;

    let jobs = simulation.jobs().await;
    (jobs, simulation.results(), simulation.run_keys().await)
}

async fn compare_with_one_by_one(mut stores: StoreSite, count: u64) {
    let table = TableSite::embedded();
    for seed in seeds_or(0..count) {
        let together = outcome(&mut stores, &table, seed, OutboxDrainMode::AllRowsTogether).await;
        let one_by_one = outcome(&mut stores, &table, seed, OutboxDrainMode::RowByRow).await;
        assert_eq!(together, one_by_one, "HOURHAND_TEST_SEED={seed}");
    }
}

#[tokio::test]
async fn a_batch_has_the_effect_of_its_rows_one_by_one() {
    compare_with_one_by_one(StoreSite::embedded().await, 40).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn a_batch_has_that_effect_on_redis() {
    compare_with_one_by_one(StoreSite::redis().await, 40).await;
}

#[tokio::test]
async fn overdue_jobs_of_a_key_run_by_their_due_times_across_batches() {
    let mut stores = StoreSite::embedded().await;
    let table = TableSite::embedded();
    for seed in seeds_or(0..20) {
        let mut dice = Dice::new(seed);
        let mut simulation = World::begin(&mut stores, &table, dice.apart()).await;
        simulation.never_fails();

        let minutes: Vec<u64> = (0..12).map(|_| dice.below(5)).collect();
        let rows = minutes
            .iter()
            .enumerate()
            .map(|(number, minute)| ModelRow::overdue(number, *minute));
        simulation.commit(rows.collect());
        simulation.drain().await;

        let mut expected: Vec<usize> = (0..minutes.len()).collect();
        expected.sort_by_key(|row| minutes[*row]);
        assert_eq!(
            simulation.run_keys().await,
            expected,
            "HOURHAND_TEST_SEED={seed}"
        );
    }
}
