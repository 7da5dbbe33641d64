//! Measures jobs/s: first of enqueueing, then of claiming, running (each job in a fresh sandbox) and settling.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::print::output::note;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Due;

use crate::bench::Bench;
use crate::bench::figures::Figures;
use crate::bench::site::World;
use crate::bench::tally::{Counter, counts};

/// The time limit for enqueueing jobs one by one: on a slow disk each call may take milliseconds.
const ONE_BY_ONE: Duration = Duration::from_secs(2);
/// With `--seconds`, the number of enqueued jobs is this multiple of the number that is expected to run.
const MORE: f64 = 1.5;

/// How many jobs a drain completed, and how long it took.
pub(crate) struct Drained {
    pub(crate) jobs: usize,
    pub(crate) seconds: f64,
}

impl Drained {
    pub(crate) fn per_second(&self) -> f64 {
        self.jobs as f64 / self.seconds
    }
}

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        rounds.push(one(bench, round).await?);
        bench.round_over();
    }
    Ok(rounds)
}

async fn one(bench: &Bench, round: u32) -> Result<Figures, ActionError> {
    let show_step = |step: &str| bench.say("throughput", round, step);
    let jobs = bench.plan.jobs;
    let total_jobs = match bench.plan.seconds {
        Some(seconds) => {
            show_step("what this machine can do");
            let needed = (rate(bench).await? * f64::from(seconds) * MORE) as usize;
            needed.max(jobs)
        }
        None => jobs,
    };
    bench
        .site
        .check_room(total_jobs, bench.plan.payload_bytes())?;

    let scratch = bench.site.world()?;
    let load = bench.load();
    // The queue is paused during all enqueue measurements. Its jobs run afterwards.
    scratch.store.pause(load.kind).await?;

    show_step("enqueues");
    let single = load.single(&*scratch.store, jobs / 10, ONE_BY_ONE).await?;
    let pipelined = load
        .pipelined(&*scratch.store, jobs * 3 / 10, ONE_BY_ONE)
        .await?;
    let bulk_jobs = jobs - single.jobs - pipelined.jobs;
    let bulk = load.bulk(&*scratch.store, bulk_jobs, |_| Due::NOW).await?;
    if total_jobs > jobs {
        load.bulk(&*scratch.store, total_jobs - jobs, |_| Due::NOW)
            .await?;
    }

    show_step("runs");
    let drained = drain(bench, &scratch, total_jobs, bench.plan.seconds).await?;
    bench.site.end(scratch).await?;
    if let Some(seconds) = bench.plan.seconds
        && drained.seconds < f64::from(seconds) * 0.99
    {
        note(&format!(
            "warning: all {total_jobs} jobs had run after {:.1} s",
            drained.seconds
        ));
    }

    bench.rate.set(Some(drained.per_second()));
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
pub(crate) async fn rate(bench: &Bench) -> Result<f64, ActionError> {
    if let Some(rate) = bench.rate.get() {
        return Ok(rate);
    }

    let jobs = bench.plan.jobs;
    bench.site.check_room(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.site.world()?;
    let load = bench.load();
    scratch.store.pause(load.kind).await?;
    load.bulk(&*scratch.store, jobs, |_| Due::NOW).await?;
    let drained = drain(bench, &scratch, jobs, None).await?;
    bench.site.end(scratch).await?;

    bench.rate.set(Some(drained.per_second()));
    Ok(drained.per_second())
}

/// Starts a runner, resumes the paused queue, and waits until `jobs` jobs have completed or `seconds` have passed.
/// The timing starts at the resume.
pub(crate) async fn drain(
    bench: &Bench,
    scratch: &World,
    jobs: usize,
    seconds: Option<u32>,
) -> Result<Drained, ActionError> {
    let queue = &bench.plan.handler.kind;
    let counter = Arc::new(Counter::default());
    let runner = bench
        .site
        .runner(scratch, &bench.plan.handler, Some(counter.clone()))
        .await?;
    scratch.rest().await?;
    let completed_before = counts(&*scratch.store, queue).await?.completed_total as usize;

    let started = monotonic();
    scratch.store.resume(queue).await?;
    let deadline = seconds.map(|seconds| started + Duration::from_secs(seconds.into()));
    let completed_after = counter
        .settled(&*scratch.store, queue, completed_before, jobs, deadline)
        .await?;
    let seconds = started.elapsed().as_secs_f64();

    if deadline.is_some() {
        scratch.store.pause(queue).await?;
    }
    runner.end().await?;
    Ok(Drained {
        jobs: completed_after - completed_before,
        seconds,
    })
}
