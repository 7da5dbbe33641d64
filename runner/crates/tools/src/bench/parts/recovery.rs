//! Measures the time from killing a runner until a second runner reruns its jobs.
//!
//! The second runner has its own state directory, so it behaves like a runner on another machine.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::own_runner::OwnRunner;
use hourhand_core::clock::monotonic;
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
    let world = bench.site.world()?;
    let jobs = JOBS.min(bench.site.concurrency());
    let first = ChildRunner::start(bench, &world, handler, bench.site.concurrency()).await?;
    // The second runner gets the handler only after the first has claimed all jobs.
    let tally = Arc::new(Tally::default());
    let settings = bench.site.runner_settings(&world, None)?;
    let folder = settings.handlers.clone();
    let mut second = OwnRunner::start("the measurement", settings, None, Some(tally.clone()))?;
    let registry = second.ready().await?;
    let load = Load {
        kind: &handler.kind,
        ..bench.load()
    };
    load.bulk(&*world.store, jobs as usize, |_| Due::NOW)
        .await?;
    let queue = &handler.kind;
    until("not all jobs run", PATIENCE, async || {
        Ok(counts(&*world.store, queue).await?.running == u64::from(jobs))
    })
    .await?;
    crate::bench::site::place(handler, &folder)?;
    serves(&registry, handler).await?;
    let running = counts(&*world.store, queue).await?.running;
    let killed = monotonic();
    first.kill()?;
    if running == 0 {
        return Err(ActionError::failed(
            "this machine is too slow: all jobs had ended before their runner was killed",
        ));
    }
    let within = Duration::from_millis(2 * bench.site.lease_ms() + 2 * modules::NAP_MS) + PATIENCE;
    until("not all jobs have run again", within, async || {
        let counts = counts(&*world.store, queue).await?;
        Ok(counts.completed_total == u64::from(jobs))
    })
    .await?;
    let (begun, runs) = (tally.begun(), tally.runs());
    // The registry must end with its runner, before its directory is deleted.
    drop(registry);
    second.end().await?;
    bench.site.end(world).await?;
    let ms = |at: Option<&hourhand_core::clock::Monotonic>| {
        at.map_or(f64::NAN, |at| {
            at.saturating_duration_since(killed).as_secs_f64() * 1_000.0
        })
    };
    Ok(vec![
        ("first_again_ms", ms(begun.iter().min())),
        ("all_again_ms", ms(begun.iter().max())),
        ("all_done_ms", ms(runs.iter().map(|run| &run.at).max())),
        ("ran_twice_jobs", begun.len() as f64),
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
