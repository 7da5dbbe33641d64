//! Measures memory: of a scheduled job in the store, and of a runner in a child process.

use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Due;

use crate::bench::child::ChildRunner;
use crate::bench::figures::Figures;
use crate::bench::load::{FAR, Load};
use crate::bench::plan::Measured;
use crate::bench::tally::{completed, counts};
use crate::bench::{Bench, modules};

/// The number of concurrent jobs, each with its own sandbox memory.
const SLOTS: u32 = 1_000;
/// Time for a runner to finish its startup work.
const SETTLED: Duration = Duration::from_secs(1);

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.say("memory", round, "of a scheduled job");
        let mut figures = scheduled(bench).await?;

        bench.say("memory", round, "of a runner");
        figures.extend(worked(bench).await?);

        bench.say("memory", round, "of a runner with 1,000 jobs at once");
        figures.extend(crowded(bench).await?);

        rounds.push(figures);
        bench.round_over();
    }
    Ok(rounds)
}

/// The growth of the store per scheduled job, in bytes. Other clients of the same server affect the figure.
async fn scheduled(bench: &Bench) -> Result<Figures, ActionError> {
    let jobs = bench.plan.backlog;
    bench.site.check_room(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.site.world()?;
    // The server may still be freeing memory of the previous measurement.
    scratch.rest().await?;
    let before = scratch.used_bytes().await?;

    bench.load().bulk(&*scratch.store, jobs, |_| FAR).await?;
    scratch.rest().await?;
    let after = scratch.used_bytes().await?;
    bench.site.end(scratch).await?;

    let bytes_per_job = after.saturating_sub(before) as f64 / jobs as f64;
    Ok(vec![
        ("scheduled_job_bytes", bytes_per_job),
        ("scheduled_jobs", jobs as f64),
    ])
}

/// Resident memory of a runner: before its first job, and after its last.
async fn worked(bench: &Bench) -> Result<Figures, ActionError> {
    let scratch = bench.site.world()?;
    let handler = &bench.plan.handler;
    let jobs = bench.plan.jobs;

    let runner = ChildRunner::start(bench, &scratch, handler, bench.site.concurrency()).await?;
    tokio::time::sleep(SETTLED).await;
    let idle = runner.resident_bytes()?;

    bench
        .load()
        .bulk(&*scratch.store, jobs, |_| Due::NOW)
        .await?;
    completed(&*scratch.store, &handler.kind, jobs, None).await?;
    let after = runner.resident_bytes()?;

    runner.kill()?;
    bench.site.end(scratch).await?;
    Ok(vec![
        ("runner_idle_bytes", idle as f64),
        ("runner_after_bytes", after as f64),
    ])
}

/// Resident memory of a runner while it runs up to `SLOTS` jobs at once.
pub(crate) async fn crowded(bench: &Bench) -> Result<Figures, ActionError> {
    let scratch = bench.site.world()?;
    let handler = Measured::built_in(modules::nap())?;
    let runner = ChildRunner::start(bench, &scratch, &handler, SLOTS).await?;

    let load = Load {
        kind: &handler.kind,
        ..bench.load()
    };
    load.bulk(&*scratch.store, SLOTS as usize, |_| Due::NOW)
        .await?;

    let deadline = monotonic() + Duration::from_millis(4 * modules::NAP_MS);
    let mut peak_running = 0;
    let mut peak_bytes = 0;
    // Samples memory only while the number of running jobs is at its peak so far.
    while peak_running < u64::from(SLOTS) && monotonic() < deadline {
        let running = counts(&*scratch.store, &handler.kind).await?.running;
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
    tokio::time::sleep(Duration::from_millis(modules::NAP_MS / 6)).await;
    peak_bytes = peak_bytes.max(runner.resident_bytes()?);

    runner.kill()?;
    bench.site.end(scratch).await?;
    Ok(vec![
        ("runner_crowded_bytes", peak_bytes as f64),
        ("crowd_jobs", peak_running as f64),
    ])
}
