//! Measures memory: of a scheduled job in the store, and of a runner in a child process.

use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::monotonic;
use hourhand_core::job::DueTime;

use crate::bench::child::RunnerChildProcess;
use crate::bench::completion::{queue_counts, wait_until_completed};
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::{DUE_FAR_AHEAD, LoadGenerator};
use crate::bench::plan::BenchmarkedHandler;
use crate::bench::{BenchmarkRun, modules};

/// The number of concurrent jobs, each with its own sandbox memory.
const SLOTS: u32 = 1_000;
/// Time for a runner to finish its startup work.
const STARTUP_WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.show_step("memory", round, "of a scheduled job");
        let mut figures = measure_scheduled_job(bench).await?;

        bench.show_step("memory", round, "of a runner");
        figures.extend(measure_runner_before_and_after(bench).await?);

        bench.show_step("memory", round, "of a runner with 1,000 jobs at once");
        figures.extend(measure_saturated_runner(bench).await?);

        rounds.push(figures);
        bench.finish_round();
    }
    Ok(rounds)
}

/// The growth of the store per scheduled job, in bytes. Other clients of the same server affect the figure.
async fn measure_scheduled_job(bench: &BenchmarkRun) -> Result<BenchmarkRoundFigures, ActionError> {
    let jobs = bench.plan.backlog;
    bench
        .workspace
        .check_free_space(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.workspace.create_store()?;
    // The server may still be freeing memory of the previous measurement.
    scratch.wait_until_idle().await?;
    let before = scratch.used_bytes().await?;

    bench
        .load_generator()
        .enqueue_in_bulk(&*scratch.store, jobs, |_| DUE_FAR_AHEAD)
        .await?;
    scratch.wait_until_idle().await?;
    let after = scratch.used_bytes().await?;
    bench.workspace.delete_store(scratch).await?;

    let bytes_per_job = after.saturating_sub(before) as f64 / jobs as f64;
    Ok(vec![
        ("scheduled_job_bytes", bytes_per_job),
        ("scheduled_jobs", jobs as f64),
    ])
}

/// Resident memory of a runner: before its first job, and after its last.
async fn measure_runner_before_and_after(
    bench: &BenchmarkRun,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let scratch = bench.workspace.create_store()?;
    let handler = &bench.plan.handler;
    let jobs = bench.plan.jobs;

    let runner =
        RunnerChildProcess::start(bench, &scratch, handler, bench.workspace.concurrency()).await?;
    tokio::time::sleep(STARTUP_WAIT).await;
    let idle = runner.resident_bytes()?;

    bench
        .load_generator()
        .enqueue_in_bulk(&*scratch.store, jobs, |_| DueTime::NOW)
        .await?;
    wait_until_completed(&*scratch.store, &handler.kind, jobs, None).await?;
    let after = runner.resident_bytes()?;

    runner.kill()?;
    bench.workspace.delete_store(scratch).await?;
    Ok(vec![
        ("runner_idle_bytes", idle as f64),
        ("runner_after_bytes", after as f64),
    ])
}

/// Resident memory of a runner while it runs up to `SLOTS` jobs at once.
pub(crate) async fn measure_saturated_runner(
    bench: &BenchmarkRun,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let scratch = bench.workspace.create_store()?;
    let handler = BenchmarkedHandler::built_in(modules::sleeping_module())?;
    let runner = RunnerChildProcess::start(bench, &scratch, &handler, SLOTS).await?;

    let load = LoadGenerator {
        kind: &handler.kind,
        ..bench.load_generator()
    };
    load.enqueue_in_bulk(&*scratch.store, SLOTS as usize, |_| DueTime::NOW)
        .await?;

    let deadline = monotonic() + Duration::from_millis(4 * modules::SLEEP_MS);
    let mut peak_running = 0;
    let mut peak_bytes = 0;
    // Samples memory only while the number of running jobs is at its peak so far.
    while peak_running < u64::from(SLOTS) && monotonic() < deadline {
        let running = queue_counts(&*scratch.store, &handler.kind).await?.running;
        if running > peak_running {
            peak_running = running;
            peak_bytes = 0;
        }
        if running == peak_running {
            peak_bytes = peak_bytes.max(runner.resident_bytes()?);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    // The store counts jobs as running once they are claimed. Wait a moment until all of them have started.
    tokio::time::sleep(Duration::from_millis(modules::SLEEP_MS / 6)).await;
    peak_bytes = peak_bytes.max(runner.resident_bytes()?);

    runner.kill()?;
    bench.workspace.delete_store(scratch).await?;
    Ok(vec![
        ("runner_crowded_bytes", peak_bytes as f64),
        ("crowd_jobs", peak_running as f64),
    ])
}
