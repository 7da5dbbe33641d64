//! Measures jobs/s: first of enqueueing, then of claiming, running (each job in a fresh sandbox) and settling.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::print::output::print_note;
use hourhand_core::clock::monotonic;
use hourhand_core::job::DueTime;

use crate::bench::BenchmarkRun;
use crate::bench::completion::{CompletedJobCounter, queue_counts};
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::workspace::ScratchStore;

/// The time limit for enqueueing jobs one by one: on a slow disk each call may take milliseconds.
const ONE_BY_ONE_TIME_LIMIT: Duration = Duration::from_secs(2);
/// With `--seconds`, the number of enqueued jobs is this multiple of the number that is expected to run.
const JOB_SURPLUS_FACTOR: f64 = 1.5;

/// How many jobs a drain completed, and how long it took.
pub(crate) struct QueueDrainThroughput {
    pub(crate) jobs: usize,
    pub(crate) seconds: f64,
}

impl QueueDrainThroughput {
    pub(crate) fn per_second(&self) -> f64 {
        self.jobs as f64 / self.seconds
    }
}

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        rounds.push(measure_round(bench, round).await?);
        bench.finish_round();
    }
    Ok(rounds)
}

async fn measure_round(
    bench: &BenchmarkRun,
    round: u32,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let show_step = |step: &str| bench.show_step("throughput", round, step);
    let jobs = bench.plan.jobs;
    let total_jobs = match bench.plan.seconds {
        Some(seconds) => {
            show_step("what this machine can do");
            let needed =
                (jobs_per_second(bench).await? * f64::from(seconds) * JOB_SURPLUS_FACTOR) as usize;
            needed.max(jobs)
        }
        None => jobs,
    };
    bench
        .workspace
        .check_free_space(total_jobs, bench.plan.payload_bytes())?;

    let scratch = bench.workspace.create_store()?;
    let load = bench.load_generator();
    // The queue is paused during all enqueue measurements. Its jobs run afterwards.
    scratch.store.pause(load.kind).await?;

    show_step("enqueues");
    let single = load
        .enqueue_sequentially(&*scratch.store, jobs / 10, ONE_BY_ONE_TIME_LIMIT)
        .await?;
    let pipelined = load
        .enqueue_pipelined(&*scratch.store, jobs * 3 / 10, ONE_BY_ONE_TIME_LIMIT)
        .await?;
    let bulk_jobs = jobs - single.jobs - pipelined.jobs;
    let bulk = load
        .enqueue_in_bulk(&*scratch.store, bulk_jobs, |_| DueTime::NOW)
        .await?;
    if total_jobs > jobs {
        load.enqueue_in_bulk(&*scratch.store, total_jobs - jobs, |_| DueTime::NOW)
            .await?;
    }

    show_step("runs");
    let drained = drain_queue(bench, &scratch, total_jobs, bench.plan.seconds).await?;
    bench.workspace.delete_store(scratch).await?;
    if let Some(seconds) = bench.plan.seconds
        && drained.seconds < f64::from(seconds) * 0.99
    {
        print_note(&format!(
            "warning: all {total_jobs} jobs had run after {:.1} s",
            drained.seconds
        ));
    }

    bench.last_throughput.set(Some(drained.per_second()));
    Ok(vec![
        ("enqueue_single_per_second", single.per_second),
        ("enqueue_pipelined_per_second", pipelined.per_second),
        ("enqueue_bulk_per_second", bulk.per_second),
        ("jobs_per_second", drained.per_second()),
        ("ran_jobs", drained.jobs as f64),
        ("ran_seconds", drained.seconds),
    ])
}

/// This machine's throughput in jobs/s: the last measured value, or a new measurement if there is none.
pub(crate) async fn jobs_per_second(bench: &BenchmarkRun) -> Result<f64, ActionError> {
    if let Some(rate) = bench.last_throughput.get() {
        return Ok(rate);
    }

    let jobs = bench.plan.jobs;
    bench
        .workspace
        .check_free_space(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.workspace.create_store()?;
    let load = bench.load_generator();
    scratch.store.pause(load.kind).await?;
    load.enqueue_in_bulk(&*scratch.store, jobs, |_| DueTime::NOW)
        .await?;
    let drained = drain_queue(bench, &scratch, jobs, None).await?;
    bench.workspace.delete_store(scratch).await?;

    bench.last_throughput.set(Some(drained.per_second()));
    Ok(drained.per_second())
}

/// Starts a runner, resumes the paused queue, and waits until `jobs` jobs have completed or `seconds` have passed.
/// The timing starts at the resume.
pub(crate) async fn drain_queue(
    bench: &BenchmarkRun,
    scratch: &ScratchStore,
    jobs: usize,
    seconds: Option<u32>,
) -> Result<QueueDrainThroughput, ActionError> {
    let queue = &bench.plan.handler.kind;
    let counter = Arc::new(CompletedJobCounter::default());
    let runner = bench
        .workspace
        .start_runner(scratch, &bench.plan.handler, Some(counter.clone()))
        .await?;
    scratch.wait_until_idle().await?;
    let completed_before = queue_counts(&*scratch.store, queue).await?.completed_total as usize;

    let started = monotonic();
    scratch.store.resume(queue).await?;
    let deadline = seconds.map(|seconds| started + Duration::from_secs(seconds.into()));
    let completed_after = counter
        .wait_until_settled(&*scratch.store, queue, completed_before, jobs, deadline)
        .await?;
    let seconds = started.elapsed().as_secs_f64();

    if deadline.is_some() {
        scratch.store.pause(queue).await?;
    }
    runner.shut_down().await?;
    Ok(QueueDrainThroughput {
        jobs: completed_after - completed_before,
        seconds,
    })
}
