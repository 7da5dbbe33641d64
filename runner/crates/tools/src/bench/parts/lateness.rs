//! Measures the start delay of jobs with evenly spaced due times: on an idle runner, and at half of its throughput.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::monotonic;
use hourhand_core::job::DueTime;
use hourhand_store::QueueSelection;

use crate::bench::BenchmarkRun;
use crate::bench::completion::{AttemptTimingRecorder, poll_until, queue_counts};
use crate::bench::figures::{BenchmarkRoundFigures, quantile};
use crate::bench::workspace::ScratchStore;

/// The number of jobs for the idle runner, and the interval between their due times in milliseconds.
const IDLE_JOBS: usize = 1_000;
const IDLE_INTERVAL_MS: f64 = 10.0;
/// The load as a fraction of the measured throughput, and its duration in seconds.
const LOAD_FRACTION: f64 = 0.5;
const LOAD_SECONDS: f64 = 10.0;
/// The minimum time from the start of enqueueing to the first due time, in milliseconds.
const LEAD_MS_MIN: f64 = 500.0;
/// How long jobs may take to finish after the last due time.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        let show_step = |step: &str| bench.show_step("lateness", round, step);
        show_step("jobs far apart");
        let idle =
            measure_start_delays(bench, IDLE_JOBS.min(bench.plan.jobs), IDLE_INTERVAL_MS).await?;

        show_step("what this machine can do");
        let rate = super::throughput::jobs_per_second(bench).await? * LOAD_FRACTION;

        show_step("half of what it can do");
        let jobs = ((rate * LOAD_SECONDS) as usize).clamp(1, bench.plan.jobs * 4);
        bench
            .workspace
            .check_free_space(jobs, bench.plan.payload_bytes())?;
        let loaded = measure_start_delays(bench, jobs, 1_000.0 / rate).await?;

        rounds.push(vec![
            ("idle_p50_ms", quantile(&idle, 0.5)),
            ("idle_p99_ms", quantile(&idle, 0.99)),
            ("idle_max_ms", quantile(&idle, 1.0)),
            ("loaded_p50_ms", quantile(&loaded, 0.5)),
            ("loaded_p99_ms", quantile(&loaded, 0.99)),
            ("loaded_max_ms", quantile(&loaded, 1.0)),
            ("load_per_second", rate),
            ("load_jobs", jobs as f64),
        ]);
        bench.finish_round();
    }
    Ok(rounds)
}

/// Runs `jobs` jobs that are due `interval_ms` apart. Returns their start delays in milliseconds,
/// sorted.
async fn measure_start_delays(
    bench: &BenchmarkRun,
    jobs: usize,
    interval_ms: f64,
) -> Result<Vec<f64>, ActionError> {
    let mut lead_ms = LEAD_MS_MIN + jobs as f64 / 20.0;
    loop {
        let scratch = bench.workspace.create_store()?;
        let delays_ms =
            try_measure_start_delays(bench, &scratch, jobs, interval_ms, lead_ms).await?;
        bench.workspace.delete_store(scratch).await?;
        if let Some(delays_ms) = delays_ms {
            return Ok(delays_ms);
        }

        // Enqueueing ended too close to the first due time, or after it: retry with a longer lead.
        lead_ms *= 3.0;
    }
}

/// Measures start delays with the first job due in `lead_ms`. `None` if enqueueing took too long.
async fn try_measure_start_delays(
    bench: &BenchmarkRun,
    scratch: &ScratchStore,
    jobs: usize,
    interval_ms: f64,
    lead_ms: f64,
) -> Result<Option<Vec<f64>>, ActionError> {
    let store = &*scratch.store;
    let load = bench.load_generator();
    let recorder = Arc::new(AttemptTimingRecorder::default());
    let runner = bench
        .workspace
        .start_runner(scratch, &bench.plan.handler, Some(recorder.clone()))
        .await?;

    // The first due time, by the store's clock.
    let first_due_ms = store.counts_of(QueueSelection::None).await?.now_ms as f64 + lead_ms;
    let started = monotonic();
    load.enqueue_in_bulk(store, jobs, |number| {
        DueTime::At((first_due_ms + number as f64 * interval_ms) as u64)
    })
    .await?;

    let enqueueing_ms = started.elapsed().as_secs_f64() * 1_000.0;
    if enqueueing_ms > lead_ms - LEAD_MS_MIN / 2.0 {
        runner.shut_down().await?;
        return Ok(None);
    }

    let until_last_due = Duration::from_secs_f64((lead_ms + jobs as f64 * interval_ms) / 1_000.0);
    let have_all_run = async || {
        if recorder.finished_count() >= jobs {
            return Ok(true);
        }
        // Polls the recorder and not the store, so that the wait adds no load to the store.
        tokio::time::sleep(Duration::from_millis(20)).await;
        Ok(false)
    };
    poll_until(
        "not all jobs have run",
        until_last_due + FINISH_TIMEOUT,
        have_all_run,
    )
    .await?;

    let counts = queue_counts(store, load.kind).await?;
    runner.shut_down().await?;
    if counts.failed_total > 0
        || recorder
            .finished_attempts()
            .iter()
            .any(|attempt| attempt.result.is_none())
    {
        return Err(ActionError::failed(
            "a job failed: only handlers that complete are measured",
        ));
    }
    Ok(Some(recorder.sorted_start_delays_ms()))
}
