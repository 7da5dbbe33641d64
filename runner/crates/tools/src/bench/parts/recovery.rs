//! Measures the time from killing a runner until a second runner reruns its jobs.
//!
//! The second runner has its own state directory, so it behaves like a runner on another machine.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::in_process_runner::InProcessRunner;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::DueTime;
use hourhand_handlers::HandlerRegistry;

use crate::bench::child::RunnerChildProcess;
use crate::bench::completion::{AttemptTimingRecorder, poll_until, queue_counts};
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::LoadGenerator;
use crate::bench::plan::BenchmarkedHandler;
use crate::bench::{BenchmarkRun, modules};

/// The number of running jobs when the runner is killed, unless it has fewer slots.
const JOBS: u32 = 64;
/// How long the second runner may take, in addition to the lease and the run time of the jobs.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let handler = BenchmarkedHandler::built_in(modules::sleeping_module())?;
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.show_step("recovery", round, "a runner is killed");
        rounds.push(measure_round(bench, &handler).await?);
        bench.finish_round();
    }
    Ok(rounds)
}

async fn measure_round(
    bench: &BenchmarkRun,
    handler: &BenchmarkedHandler,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let scratch = bench.workspace.create_store()?;
    let jobs = JOBS.min(bench.workspace.concurrency());
    let first_runner =
        RunnerChildProcess::start(bench, &scratch, handler, bench.workspace.concurrency()).await?;

    // The second runner gets the handler only after the first has claimed all jobs.
    let recorder = Arc::new(AttemptTimingRecorder::default());
    let settings = bench.workspace.runner_settings(&scratch, None)?;
    let handlers_dir = settings.handlers.clone();
    let mut second_runner =
        InProcessRunner::start("the measurement", settings, None, Some(recorder.clone()))?;
    let registry = second_runner.wait_until_ready().await?;

    let load = LoadGenerator {
        kind: &handler.kind,
        ..bench.load_generator()
    };
    load.enqueue_in_bulk(&*scratch.store, jobs as usize, |_| DueTime::NOW)
        .await?;
    let queue = &handler.kind;
    poll_until("not all jobs run", TIMEOUT, async || {
        Ok(queue_counts(&*scratch.store, queue).await?.running == u64::from(jobs))
    })
    .await?;

    crate::bench::workspace::install_handler(handler, &handlers_dir)?;
    wait_until_served(&registry, handler).await?;

    let running = queue_counts(&*scratch.store, queue).await?.running;
    let killed_at = monotonic();
    first_runner.kill()?;
    if running == 0 {
        return Err(ActionError::failed(
            "this machine is too slow: all jobs had ended before their runner was killed",
        ));
    }

    let timeout =
        Duration::from_millis(2 * bench.workspace.lease_ms() + 2 * modules::SLEEP_MS) + TIMEOUT;
    poll_until("not all jobs have run again", timeout, async || {
        let counts = queue_counts(&*scratch.store, queue).await?;
        Ok(counts.completed_total == u64::from(jobs))
    })
    .await?;
    let start_times = recorder.start_times();
    let attempts = recorder.finished_attempts();

    // The registry must end with its runner, before its directory is deleted.
    drop(registry);
    second_runner.shut_down().await?;
    bench.workspace.delete_store(scratch).await?;

    let ms_since_kill = |time: Option<&Monotonic>| match time {
        Some(time) => time.saturating_duration_since(killed_at).as_secs_f64() * 1_000.0,
        None => f64::NAN,
    };
    let last_end = attempts.iter().map(|attempt| &attempt.ended_at).max();
    Ok(vec![
        ("first_again_ms", ms_since_kill(start_times.iter().min())),
        ("all_again_ms", ms_since_kill(start_times.iter().max())),
        ("all_done_ms", ms_since_kill(last_end)),
        ("ran_twice_jobs", start_times.len() as f64),
        ("lease_ms", bench.workspace.lease_ms() as f64),
    ])
}

/// Waits until a runner serves the handler that was placed in its directory.
async fn wait_until_served(
    registry: &HandlerRegistry,
    handler: &BenchmarkedHandler,
) -> Result<(), ActionError> {
    poll_until("the handler does not load", TIMEOUT, async || {
        Ok(registry.snapshot().kinds.contains_key(&handler.kind))
    })
    .await
}
