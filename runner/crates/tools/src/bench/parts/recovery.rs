//! Measures the time from killing a runner until a second runner reruns its jobs.
//!
//! The second runner has its own state directory, so it behaves like a runner on another machine.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::own_runner::OwnRunner;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::Due;
use hourhand_handlers::Registry;

use crate::bench::child::ChildRunner;
use crate::bench::figures::Figures;
use crate::bench::load::Load;
use crate::bench::plan::Measured;
use crate::bench::tally::{Tally, counts, until};
use crate::bench::{Bench, modules};

/// The number of running jobs when the runner is killed, unless it has fewer slots.
const JOBS: u32 = 64;
/// How long the second runner may take, in addition to the lease and the run time of the jobs.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let handler = Measured::built_in(modules::nap())?;
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.say("recovery", round, "a runner is killed");
        rounds.push(one(bench, &handler).await?);
        bench.round_over();
    }
    Ok(rounds)
}

async fn one(bench: &Bench, handler: &Measured) -> Result<Figures, ActionError> {
    let scratch = bench.site.world()?;
    let jobs = JOBS.min(bench.site.concurrency());
    let first_runner =
        ChildRunner::start(bench, &scratch, handler, bench.site.concurrency()).await?;

    // The second runner gets the handler only after the first has claimed all jobs.
    let recorder = Arc::new(Tally::default());
    let settings = bench.site.runner_settings(&scratch, None)?;
    let handlers_dir = settings.handlers.clone();
    let mut second_runner =
        OwnRunner::start("the measurement", settings, None, Some(recorder.clone()))?;
    let registry = second_runner.ready().await?;

    let load = Load {
        kind: &handler.kind,
        ..bench.load()
    };
    load.bulk(&*scratch.store, jobs as usize, |_| Due::NOW)
        .await?;
    let queue = &handler.kind;
    until("not all jobs run", PATIENCE, async || {
        Ok(counts(&*scratch.store, queue).await?.running == u64::from(jobs))
    })
    .await?;

    crate::bench::site::place(handler, &handlers_dir)?;
    serves(&registry, handler).await?;

    let running = counts(&*scratch.store, queue).await?.running;
    let killed_at = monotonic();
    first_runner.kill()?;
    if running == 0 {
        return Err(ActionError::failed(
            "this machine is too slow: all jobs had ended before their runner was killed",
        ));
    }

    let timeout = Duration::from_millis(2 * bench.site.lease_ms() + 2 * modules::NAP_MS) + PATIENCE;
    until("not all jobs have run again", timeout, async || {
        let counts = counts(&*scratch.store, queue).await?;
        Ok(counts.completed_total == u64::from(jobs))
    })
    .await?;
    let start_times = recorder.start_times();
    let runs = recorder.runs();

    // The registry must end with its runner, before its directory is deleted.
    drop(registry);
    second_runner.end().await?;
    bench.site.end(scratch).await?;

    let ms_since_kill = |time: Option<&Monotonic>| match time {
        Some(time) => time.saturating_duration_since(killed_at).as_secs_f64() * 1_000.0,
        None => f64::NAN,
    };
    let last_end = runs.iter().map(|run| &run.at).max();
    Ok(vec![
        ("first_again_ms", ms_since_kill(start_times.iter().min())),
        ("all_again_ms", ms_since_kill(start_times.iter().max())),
        ("all_done_ms", ms_since_kill(last_end)),
        ("ran_twice_jobs", start_times.len() as f64),
        ("lease_ms", bench.site.lease_ms() as f64),
    ])
}

/// Waits until a runner serves the handler that was placed in its directory.
async fn serves(registry: &Registry, handler: &Measured) -> Result<(), ActionError> {
    until("the handler does not load", PATIENCE, async || {
        Ok(registry.snapshot().kinds.contains_key(&handler.kind))
    })
    .await
}
