//! Measures the cost of a job, from which `hourhand plan` calculates.
//!
//! The cost is bytes in the store (waiting job, finished job, remembered id, log, journal), and CPU time of runner and store at a constant rate.

use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::no_op::NO_OP;
use hourhand_core::job::Due;
use hourhand_store::IdMemory;

use super::{attached, memory, throughput};
use crate::bench::Bench;
use crate::bench::child::ChildRunner;
use crate::bench::figures::Figures;
use crate::bench::load::{FAR, Load};
use crate::bench::plan::Measured;
use crate::bench::tally::completed;

/// The number of jobs for measuring bytes. Large payloads reduce it to [`BYTES`] in total, but not
/// below [`JOBS_MIN`].
const JOBS: usize = 10_000;
const JOBS_MIN: usize = 100;
const BYTES: usize = 32 << 20;
/// How long jobs are enqueued at a constant rate, in seconds.
const PACED_SECONDS: f64 = 8.0;
/// A rate above [`FAST`] jobs/s is capped at this fraction of the machine's measured throughput.
const LOAD: f64 = 0.5;
const FAST: f64 = 2_000.0;
/// Time for a runner to finish its startup work.
const SETTLED: Duration = Duration::from_secs(1);
/// Manifests that override retention: `KEEP_ALL` keeps all finished jobs, `KEEP_IDS` only their ids.
const KEEP_ALL: &[u8] =
    b"[retention]\ncompleted_age = \"none\"\ncompleted_count = \"none\"\ncompleted_bytes = \"none\"\n";
const KEEP_IDS: &[u8] = b"[retention]\ncompleted_age = \"0\"\n";
const ALL_IDS: IdMemory = IdMemory {
    age_ms: 86_400_000,
    bytes: u64::MAX,
};

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        let show_step = |step: &str| bench.say("cost", round, step);
        show_step("bytes in the store");
        let mut figures = vec![
            ("waiting_job_bytes", bytes(bench, None).await?),
            ("finished_job_bytes", bytes(bench, Some(KEEP_ALL)).await?),
            ("remembered_id_bytes", bytes(bench, Some(KEEP_IDS)).await?),
        ];
        figures.extend(attached::bytes(bench).await?);

        show_step("time of runner and store");
        figures.extend(paced(bench).await?);

        show_step("memory of a runner");
        figures.extend(memory::crowded(bench).await?);

        rounds.push(figures);
        bench.round_over();
    }
    Ok(rounds)
}

/// The growth of the store per job, in bytes: for waiting jobs, or for jobs that a handler with `manifest` has run.
async fn bytes(bench: &Bench, manifest: Option<&[u8]>) -> Result<f64, ActionError> {
    let jobs = (BYTES / bench.plan.payload_bytes().max(1)).clamp(JOBS_MIN, JOBS);
    bench.site.check_room(jobs, bench.plan.payload_bytes())?;

    let mut scratch = bench.site.world()?;
    scratch.settings.id_memory = ALL_IDS;
    // The server may still be freeing memory of the previous measurement.
    scratch.rest().await?;
    let before = scratch.used_bytes().await?;

    let handler = Measured {
        manifest: manifest.map(<[u8]>::to_vec),
        ..Measured::built_in(NO_OP.to_vec())?
    };
    let load = Load {
        kind: &handler.kind,
        named: true,
        ..bench.load()
    };
    let due = if manifest.is_some() { Due::NOW } else { FAR };
    load.bulk(&*scratch.store, jobs, |_| due).await?;
    if manifest.is_some() {
        let runner = bench.site.runner(&scratch, &handler, None).await?;
        completed(&*scratch.store, &handler.kind, jobs, None).await?;
        runner.end().await?;
    }

    scratch.rest().await?;
    let after = scratch.used_bytes().await?;
    bench.site.end(scratch).await?;

    if after <= before {
        return Err(ActionError::failed(
            "the store takes no more room with jobs than without: do other programs use the server?",
        ));
    }
    Ok((after - before) as f64 / jobs as f64)
}

/// CPU time per job of a child runner and of the server, with jobs enqueued one per call at a constant rate.
async fn paced(bench: &Bench) -> Result<Figures, ActionError> {
    let mut rate = bench.plan.pace;
    if rate > FAST {
        rate = rate.min(throughput::rate(bench).await? * LOAD);
    }

    let scratch = bench.site.world()?;
    let handler = &bench.plan.handler;
    let runner = ChildRunner::start(bench, &scratch, handler, bench.site.concurrency()).await?;
    tokio::time::sleep(SETTLED).await;
    let runner_before_ms = runner.cpu_ms()?;
    let store_before_ms = scratch.cpu_ms().await?;

    let load = Load {
        named: true,
        ..bench.load()
    };
    let enqueued = load.paced(&*scratch.store, rate, PACED_SECONDS).await?;
    completed(&*scratch.store, &handler.kind, enqueued.jobs, None).await?;

    let runner_cpu_ms = runner.cpu_ms()? - runner_before_ms;
    let store_cpu_ms = scratch.cpu_ms().await? - store_before_ms;
    let resident = runner.resident_bytes()?;

    runner.kill()?;
    bench.site.end(scratch).await?;

    Ok(vec![
        ("runner_cpu_ms", runner_cpu_ms / enqueued.jobs as f64),
        ("store_cpu_ms", store_cpu_ms / enqueued.jobs as f64),
        ("pace_per_second", enqueued.per_second),
        ("runner_bytes", resident as f64),
    ])
}
