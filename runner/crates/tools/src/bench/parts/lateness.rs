//! Measures the start delay of jobs with evenly spaced due times: on an idle runner, and at half of its throughput.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Due;
use hourhand_store::Counted;

use crate::bench::Bench;
use crate::bench::figures::{Figures, at};
use crate::bench::site::World;
use crate::bench::tally::{Tally, counts, until};

/// The number of jobs for the idle runner, and the interval between their due times in milliseconds.
const IDLE_JOBS: usize = 1_000;
const IDLE_APART_MS: f64 = 10.0;
/// The load as a fraction of the measured throughput, and its duration in seconds.
const LOAD: f64 = 0.5;
const LOAD_SECONDS: f64 = 10.0;
/// The minimum time from the start of enqueueing to the first due time, in milliseconds.
const LEAD_MS: f64 = 500.0;
/// How long jobs may take to finish after the last due time.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        let show_step = |step: &str| bench.say("lateness", round, step);
        show_step("jobs far apart");
        let idle = spread(bench, IDLE_JOBS.min(bench.plan.jobs), IDLE_APART_MS).await?;

        show_step("what this machine can do");
        let rate = super::throughput::rate(bench).await? * LOAD;

        show_step("half of what it can do");
        let jobs = ((rate * LOAD_SECONDS) as usize).clamp(1, bench.plan.jobs * 4);
        bench.site.check_room(jobs, bench.plan.payload_bytes())?;
        let loaded = spread(bench, jobs, 1_000.0 / rate).await?;

        rounds.push(vec![
            ("idle_p50_ms", at(&idle, 0.5)),
            ("idle_p99_ms", at(&idle, 0.99)),
            ("idle_max_ms", at(&idle, 1.0)),
            ("loaded_p50_ms", at(&loaded, 0.5)),
            ("loaded_p99_ms", at(&loaded, 0.99)),
            ("loaded_max_ms", at(&loaded, 1.0)),
            ("load_per_second", rate),
            ("load_jobs", jobs as f64),
        ]);
        bench.round_over();
    }
    Ok(rounds)
}

/// Runs `jobs` jobs that are due `interval_ms` apart. Returns their start delays in milliseconds,
/// sorted.
async fn spread(bench: &Bench, jobs: usize, interval_ms: f64) -> Result<Vec<f64>, ActionError> {
    let mut lead_ms = LEAD_MS + jobs as f64 / 20.0;
    loop {
        let scratch = bench.site.world()?;
        let delays_ms = try_spread(bench, &scratch, jobs, interval_ms, lead_ms).await?;
        bench.site.end(scratch).await?;
        if let Some(delays_ms) = delays_ms {
            return Ok(delays_ms);
        }

        // Enqueueing ended too close to the first due time, or after it: retry with a longer lead.
        lead_ms *= 3.0;
    }
}

/// Measures start delays with the first job due in `lead_ms`. `None` if enqueueing took too long.
async fn try_spread(
    bench: &Bench,
    scratch: &World,
    jobs: usize,
    interval_ms: f64,
    lead_ms: f64,
) -> Result<Option<Vec<f64>>, ActionError> {
    let store = &*scratch.store;
    let load = bench.load();
    let recorder = Arc::new(Tally::default());
    let runner = bench
        .site
        .runner(scratch, &bench.plan.handler, Some(recorder.clone()))
        .await?;

    // The first due time, by the store's clock.
    let first_due_ms = store.counts_of(Counted::None).await?.now_ms as f64 + lead_ms;
    let started = monotonic();
    load.bulk(store, jobs, |number| {
        Due::At((first_due_ms + number as f64 * interval_ms) as u64)
    })
    .await?;

    let enqueueing_ms = started.elapsed().as_secs_f64() * 1_000.0;
    if enqueueing_ms > lead_ms - LEAD_MS / 2.0 {
        runner.end().await?;
        return Ok(None);
    }

    let until_last_due = Duration::from_secs_f64((lead_ms + jobs as f64 * interval_ms) / 1_000.0);
    let have_all_run = async || {
        if recorder.count() >= jobs {
            return Ok(true);
        }
        // Polls the tally and not the store, so that the wait adds no load to the store.
        tokio::time::sleep(Duration::from_millis(20)).await;
        Ok(false)
    };
    until(
        "not all jobs have run",
        until_last_due + PATIENCE,
        have_all_run,
    )
    .await?;

    let counts = counts(store, load.kind).await?;
    runner.end().await?;
    if counts.failed_total > 0 || recorder.runs().iter().any(|run| run.result.is_none()) {
        return Err(ActionError::failed(
            "a job failed: only handlers that complete are measured",
        ));
    }
    Ok(Some(recorder.lateness_ms()))
}
