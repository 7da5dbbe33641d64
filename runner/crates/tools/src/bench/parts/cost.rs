//! Measures the cost of a job, from which `hourhand plan` calculates.
//!
//! The cost is bytes in the store (waiting job, finished job, remembered id, log, journal), and CPU time of runner and store at a constant rate.

use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::no_op::NO_OP_MODULE;
use hourhand_core::job::DueTime;
use hourhand_store::IdRetention;

use super::{logs_and_journals, memory, throughput};
use crate::bench::BenchmarkRun;
use crate::bench::child::RunnerChildProcess;
use crate::bench::completion::wait_until_completed;
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::{DUE_FAR_AHEAD, LoadGenerator};
use crate::bench::plan::BenchmarkedHandler;

/// The number of jobs for measuring bytes. Large payloads reduce it to [`TOTAL_BYTES_MAX`] in total, but not
/// below [`JOBS_MIN`].
const JOBS_MAX: usize = 10_000;
const JOBS_MIN: usize = 100;
const TOTAL_BYTES_MAX: usize = 32 << 20;
/// How long jobs are enqueued at a constant rate, in seconds.
const PACED_SECONDS: f64 = 8.0;
/// A rate above [`UNCAPPED_RATE_MAX`] jobs/s is capped at this fraction of the machine's measured throughput.
const THROUGHPUT_FRACTION_MAX: f64 = 0.5;
const UNCAPPED_RATE_MAX: f64 = 2_000.0;
/// Time for a runner to finish its startup work.
const STARTUP_WAIT: Duration = Duration::from_secs(1);
/// Manifests that override retention: `KEEP_ALL` keeps all finished jobs, `KEEP_IDS` only their ids.
const KEEP_ALL: &[u8] =
    b"[retention]\ncompleted_age = \"none\"\ncompleted_count = \"none\"\ncompleted_bytes = \"none\"\n";
const KEEP_IDS: &[u8] = b"[retention]\ncompleted_age = \"0\"\n";
const REMEMBER_ALL_IDS: IdRetention = IdRetention {
    age_ms: 86_400_000,
    bytes: u64::MAX,
};

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        let show_step = |step: &str| bench.show_step("cost", round, step);
        show_step("bytes in the store");
        let mut figures = vec![
            (
                "waiting_job_bytes",
                stored_bytes_per_job(bench, None).await?,
            ),
            (
                "finished_job_bytes",
                stored_bytes_per_job(bench, Some(KEEP_ALL)).await?,
            ),
            (
                "remembered_id_bytes",
                stored_bytes_per_job(bench, Some(KEEP_IDS)).await?,
            ),
        ];
        figures.extend(logs_and_journals::measure_stored_bytes(bench).await?);

        show_step("time of runner and store");
        figures.extend(measure_cpu_per_job(bench).await?);

        show_step("memory of a runner");
        figures.extend(memory::measure_saturated_runner(bench).await?);

        rounds.push(figures);
        bench.finish_round();
    }
    Ok(rounds)
}

/// The growth of the store per job, in bytes: for waiting jobs, or for jobs that a handler with `manifest` has run.
async fn stored_bytes_per_job(
    bench: &BenchmarkRun,
    manifest: Option<&[u8]>,
) -> Result<f64, ActionError> {
    let jobs = (TOTAL_BYTES_MAX / bench.plan.payload_bytes().max(1)).clamp(JOBS_MIN, JOBS_MAX);
    bench
        .workspace
        .check_free_space(jobs, bench.plan.payload_bytes())?;

    let mut scratch = bench.workspace.create_store()?;
    scratch.settings.id_memory = REMEMBER_ALL_IDS;
    // The server may still be freeing memory of the previous measurement.
    scratch.wait_until_idle().await?;
    let before = scratch.used_bytes().await?;

    let handler = BenchmarkedHandler {
        manifest: manifest.map(<[u8]>::to_vec),
        ..BenchmarkedHandler::built_in(NO_OP_MODULE.to_vec())?
    };
    let load = LoadGenerator {
        kind: &handler.kind,
        sets_job_ids: true,
        ..bench.load_generator()
    };
    let due = if manifest.is_some() {
        DueTime::NOW
    } else {
        DUE_FAR_AHEAD
    };
    load.enqueue_in_bulk(&*scratch.store, jobs, |_| due).await?;
    if manifest.is_some() {
        let runner = bench
            .workspace
            .start_runner(&scratch, &handler, None)
            .await?;
        wait_until_completed(&*scratch.store, &handler.kind, jobs, None).await?;
        runner.shut_down().await?;
    }

    scratch.wait_until_idle().await?;
    let after = scratch.used_bytes().await?;
    bench.workspace.delete_store(scratch).await?;

    if after <= before {
        return Err(ActionError::failed(
            "the store takes no more room with jobs than without: do other programs use the server?",
        ));
    }
    Ok((after - before) as f64 / jobs as f64)
}

/// CPU time per job of a child runner and of the server, with jobs enqueued one per call at a constant rate.
async fn measure_cpu_per_job(bench: &BenchmarkRun) -> Result<BenchmarkRoundFigures, ActionError> {
    let mut rate = bench.plan.cost_rate;
    if rate > UNCAPPED_RATE_MAX {
        rate = rate.min(throughput::jobs_per_second(bench).await? * THROUGHPUT_FRACTION_MAX);
    }

    let scratch = bench.workspace.create_store()?;
    let handler = &bench.plan.handler;
    let runner =
        RunnerChildProcess::start(bench, &scratch, handler, bench.workspace.concurrency()).await?;
    tokio::time::sleep(STARTUP_WAIT).await;
    let runner_before_ms = runner.cpu_ms()?;
    let store_before_ms = scratch.cpu_ms().await?;

    let load = LoadGenerator {
        sets_job_ids: true,
        ..bench.load_generator()
    };
    let enqueued = load
        .enqueue_at_rate(&*scratch.store, rate, PACED_SECONDS)
        .await?;
    wait_until_completed(&*scratch.store, &handler.kind, enqueued.jobs, None).await?;

    let runner_cpu_ms = runner.cpu_ms()? - runner_before_ms;
    let store_cpu_ms = scratch.cpu_ms().await? - store_before_ms;
    let resident = runner.resident_bytes()?;

    runner.kill()?;
    bench.workspace.delete_store(scratch).await?;

    Ok(vec![
        ("runner_cpu_ms", runner_cpu_ms / enqueued.jobs as f64),
        ("store_cpu_ms", store_cpu_ms / enqueued.jobs as f64),
        ("pace_per_second", enqueued.per_second),
        ("runner_bytes", resident as f64),
    ])
}
