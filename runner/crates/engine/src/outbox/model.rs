//! Random rows, crashes and losses of data, against the real drainer, store and table. It judges by the writes that jobs make.
//!
//! The ignored tests need servers: `make test-all` runs them. `HOURHAND_TEST_SECONDS` draws new seeds for so long.

#![allow(clippy::print_stdout, reason = "the seeds and stories of a test")]

mod crashing;
mod job_batches;
mod judge;
mod rows;
mod site;
mod worker;
mod world;

use std::time::Duration;

use hourhand_core::outbox::OutboxRowResult;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seeds_or;
use hourhand_harness::servers::database::DatabaseKind;
use serde_json::json;

use self::judge::ReportedRowStatus;
use self::rows::{
    RandomOutboxRowGenerator, SimulatedDeadlines, SimulatedOutboxRow, SimulatedRowAction,
};
use self::site::{RestorableTestStore, TestOutboxDatabase};
use self::world::OutboxSimulation;

const STEPS: usize = 24;

/// Runs the random steps of one seed, and checks the writes of the jobs.
async fn simulate_seed(stores: &mut RestorableTestStore, table: &TestOutboxDatabase, seed: u64) {
    let mut rng = SeededRng::new(seed);
    let generator = RandomOutboxRowGenerator::new(&mut rng, SimulatedDeadlines::MayPass)
        .with_rule_of_seed(seed);
    let mut simulation = OutboxSimulation::begin(stores, table, rng.fork()).await;
    simulation.log_step(format!("HOURHAND_TEST_SEED={seed} {generator:?}"));

    for _ in 0..STEPS {
        match rng.below(21) {
            0..=5 => simulation.commit(generator.transaction(&mut rng)),
            6..=9 => simulation.drain().await,
            10..=12 => simulation.take_turn_with_crash(rng.in_range(1..=8)).await,
            13..=15 => simulation.run_due_jobs().await,
            16 => simulation.back_up().await,
            17 | 18 => simulation.lose_data().await,
            19 => simulation.let_deadlines_pass().await,
            _ => simulation.resend_all(),
        }
    }
    simulation.finish_and_check().await;
}

async fn simulate_seeds(mut stores: RestorableTestStore, table: TestOutboxDatabase, count: u64) {
    let mut played = 0;
    for seed in seeds_or(0..count) {
        simulate_seed(&mut stores, &table, seed).await;
        played += 1;
    }
    println!("{played} seeds");
}

#[tokio::test]
async fn each_row_does_its_work_once_through_crashes_and_losses() {
    simulate_seeds(
        RestorableTestStore::embedded().await,
        TestOutboxDatabase::embedded(),
        150,
    )
    .await;
}

/// In this story, a crash undoes the refusal of a last job after a loss of data.
#[tokio::test]
async fn a_refused_row_that_is_tried_again_leaves_a_later_job_its_id() {
    let mut stores = RestorableTestStore::embedded().await;
    simulate_seed(&mut stores, &TestOutboxDatabase::embedded(), 3_010_187_012).await;
}

/// In this story, two rows for a batch's last job and their cancel are committed just before a loss of data.
#[tokio::test]
async fn a_cancel_ends_a_last_job_that_was_enqueued_twice_before_a_loss() {
    let mut stores = RestorableTestStore::embedded().await;
    simulate_seed(&mut stores, &TestOutboxDatabase::embedded(), 1_355_944_164).await;
}

/// In these stories, a crash undoes the refusal of a row. It makes its job at the second try, and a later row replaces that.
#[tokio::test]
async fn the_job_of_a_row_that_is_tried_again_can_be_replaced() {
    let mut stores = RestorableTestStore::embedded().await;
    for seed in [1_092_974_982, 2_718_315_001] {
        simulate_seed(&mut stores, &TestOutboxDatabase::embedded(), seed).await;
    }
}

/// In this story, a job that had ended before a loss of data is running again when a new row has its id.
#[tokio::test]
async fn a_new_row_does_not_merge_into_a_lost_job_that_is_running() {
    let mut stores = RestorableTestStore::embedded().await;
    simulate_seed(&mut stores, &TestOutboxDatabase::embedded(), 647_153_335).await;
}

/// In this story, the table has no column for results, and a superseded reschedule is resent to a job with a short deadline.
#[tokio::test]
async fn a_resent_reschedule_without_an_effect_is_not_refused() {
    let mut stores = RestorableTestStore::embedded().await;
    simulate_seed(&mut stores, &TestOutboxDatabase::embedded(), 1_564_447_892).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn each_row_works_once_on_redis_with_postgres() {
    simulate_seeds(
        RestorableTestStore::redis().await,
        TestOutboxDatabase::start_server(DatabaseKind::Postgres),
        10,
    )
    .await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn each_row_works_once_on_redis() {
    simulate_seeds(
        RestorableTestStore::redis().await,
        TestOutboxDatabase::embedded(),
        100,
    )
    .await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn each_row_works_once_with_shards() {
    simulate_seeds(
        RestorableTestStore::shards().await,
        TestOutboxDatabase::embedded(),
        30,
    )
    .await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn each_row_works_once_with_mariadb() {
    simulate_seeds(
        RestorableTestStore::embedded().await,
        TestOutboxDatabase::start_server(DatabaseKind::MariaDb),
        10,
    )
    .await;
}

#[derive(Clone, Copy, PartialEq)]
enum OutboxDrainMode {
    AllRowsTogether,
    RowByRow,
}

/// The jobs, results and writes of random rows, after earlier rows whose jobs have partly run.
async fn drain_random_rows(
    stores: &mut RestorableTestStore,
    table: &TestOutboxDatabase,
    seed: u64,
    mode: OutboxDrainMode,
) -> impl PartialEq + std::fmt::Debug + use<> {
    let mut rng = SeededRng::new(seed);
    let generator = RandomOutboxRowGenerator::new(&mut rng, SimulatedDeadlines::NeverPass)
        .with_rule_of_seed(seed);
    let mut simulation = OutboxSimulation::begin(stores, table, rng.fork()).await;
    simulation.works_between_calls = false;

    // Both modes must start the same job of a limit key here. In one batch, any of them may be due first.
    for row in generator.transaction(&mut rng) {
        simulation.commit(vec![row]);
        simulation.drain().await;
        simulation.let_rows_fall_due().await;
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    simulation.run_due_jobs().await;

    let rows: Vec<SimulatedOutboxRow> = (0..4)
        .flat_map(|_| generator.transaction(&mut rng))
        .collect();
    for row in rows {
        simulation.commit(vec![row]);
        // Rows of the same millisecond tie in the order of a key, and only a batch has such rows. And a row isn't due until
        // the margin of the clocks has passed, so a faster drain would move a debounced job to the end of its key.
        tokio::time::sleep(Duration::from_millis(6)).await;
        if mode == OutboxDrainMode::RowByRow {
            simulation.drain().await;
        }
    }
    simulation.drain().await;

    let jobs = simulation.jobs().await;
    (
        jobs,
        simulation.results(),
        simulation.run_and_list_ordered_writes().await,
    )
}

async fn compare_with_one_by_one(mut stores: RestorableTestStore, count: u64) {
    let table = TestOutboxDatabase::embedded();
    for seed in seeds_or(0..count) {
        let together =
            drain_random_rows(&mut stores, &table, seed, OutboxDrainMode::AllRowsTogether).await;
        let one_by_one =
            drain_random_rows(&mut stores, &table, seed, OutboxDrainMode::RowByRow).await;
        assert_eq!(together, one_by_one, "HOURHAND_TEST_SEED={seed}");
    }
}

#[tokio::test]
async fn a_batch_has_the_effect_of_its_rows_one_by_one() {
    compare_with_one_by_one(RestorableTestStore::embedded().await, 40).await;
}

#[tokio::test]
#[ignore = "it needs servers"]
async fn a_batch_has_the_effect_of_its_rows_one_by_one_on_redis() {
    compare_with_one_by_one(RestorableTestStore::redis().await, 40).await;
}

#[tokio::test]
async fn overdue_jobs_of_a_key_run_by_their_due_times_across_batches() {
    let mut stores = RestorableTestStore::embedded().await;
    let table = TestOutboxDatabase::embedded();
    for seed in seeds_or(0..20) {
        let mut rng = SeededRng::new(seed);
        let mut simulation = OutboxSimulation::begin(&mut stores, &table, rng.fork()).await;
        simulation.disable_faults();

        let minutes: Vec<u64> = (0..12).map(|_| rng.below(5)).collect();
        let rows = minutes
            .iter()
            .enumerate()
            .map(|(number, minute)| SimulatedOutboxRow::overdue(number, *minute));
        simulation.commit(rows.collect());
        simulation.drain().await;

        let mut expected: Vec<usize> = (0..minutes.len()).collect();
        expected.sort_by_key(|row| minutes[*row]);
        assert_eq!(
            simulation.run_and_list_ordered_writes().await,
            expected,
            "HOURHAND_TEST_SEED={seed}"
        );
    }
}

#[tokio::test]
async fn overdue_jobs_of_a_key_keep_their_order_if_other_ids_fill_the_batch() {
    let mut stores = RestorableTestStore::embedded().await;
    let table = TestOutboxDatabase::embedded();
    let mut simulation = OutboxSimulation::begin(&mut stores, &table, SeededRng::new(1)).await;
    simulation.works_between_calls = false;

    // The cancels fill the batch. Two jobs are due before the first: the last of the first rows, and the last row.
    let cancel = SimulatedOutboxRow::new("busy", SimulatedRowAction::Cancel, json!({}));
    let mut rows = vec![
        SimulatedOutboxRow::overdue(0, 30),
        cancel.clone(),
        SimulatedOutboxRow::overdue(1, 10),
    ];
    rows.extend(std::iter::repeat_n(cancel, 4_000));
    rows.push(SimulatedOutboxRow::overdue(2, 20));
    simulation.commit(rows);
    simulation.send_first_rows(3).await;

    let results = simulation.results();
    let created = Some(ReportedRowStatus::Sent(OutboxRowResult::Created));
    assert_eq!([results[2], results[4_003]], [created, created]);
}
