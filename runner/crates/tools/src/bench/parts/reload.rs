//! Measures the time from installing a new handler until a job that was waiting for it has completed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::in_process_runner::InProcessRunner;
use hourhand_core::clock::monotonic;
use hourhand_core::job::DueTime;
use hourhand_handlers::HandlerRegistry;

use crate::bench::completion::{AttemptTimingRecorder, poll_until, queue_counts};
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::LoadGenerator;
use crate::bench::plan::BenchmarkedHandler;
use crate::bench::{BenchmarkRun, modules};

/// How many times a handler is installed in each round.
const INSTALLS_PER_ROUND: u32 = 3;
/// The timeout for loading or unloading a handler.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let large = if bench.plan.handler.is_built_in {
        Some(BenchmarkedHandler::built_in(modules::large_module())?)
    } else {
        None
    };
    let handler = large.as_ref().unwrap_or(&bench.plan.handler);

    let scratch = bench.workspace.create_store()?;
    let recorder = Arc::new(AttemptTimingRecorder::default());
    let settings = bench.workspace.runner_settings(&scratch, None)?;
    let handlers_dir = settings.handlers.clone();
    let mut runner =
        InProcessRunner::start("the measurement", settings, None, Some(recorder.clone()))?;
    let registry = runner.wait_until_ready().await?;

    let store = &*scratch.store;
    let kind = &handler.kind;
    let load = LoadGenerator {
        kind,
        ..bench.load_generator()
    };

    let mut figures = Vec::new();
    for install in 0..bench.plan.rounds * INSTALLS_PER_ROUND {
        bench.show_step("reload", install / INSTALLS_PER_ROUND, "a new file");
        load.enqueue_in_bulk(store, 1, |_| DueTime::NOW).await?;

        // A different hash each time, so that no cache has the module.
        let module = modules::with_custom_section(
            &handler.module,
            &format!("{} {install}", bench.plan.seed),
        );
        let module_bytes = module.len();
        let new_version = BenchmarkedHandler {
            module,
            ..handler.clone()
        };

        let started = monotonic();
        crate::bench::workspace::install_handler(&new_version, &handlers_dir)?;
        let jobs = u64::from(install) + 1;
        poll_until("the first job has not ended", RELOAD_TIMEOUT, async || {
            Ok(recorder.finished_count() as u64 >= jobs
                && queue_counts(store, kind).await?.completed_total >= jobs)
        })
        .await?;
        let elapsed = started.elapsed();

        if recorder
            .finished_attempts()
            .iter()
            .any(|run| run.result.is_none())
        {
            return Err(ActionError::failed(
                "a job failed: only handlers that complete are measured",
            ));
        }
        figures.push(vec![
            ("drop_to_first_job_ms", elapsed.as_secs_f64() * 1_000.0),
            ("file_bytes", module_bytes as f64),
        ]);

        uninstall_handler(handler, &handlers_dir, &registry).await?;
        if (install + 1) % INSTALLS_PER_ROUND == 0 {
            bench.finish_round();
        }
    }

    // The registry must end with its runner, before its directory is deleted.
    drop(registry);
    runner.shut_down().await?;
    bench.workspace.delete_store(scratch).await?;
    Ok(figures)
}

/// Deletes the handler's module, and waits until the runner has stopped serving its kind.
async fn uninstall_handler(
    handler: &BenchmarkedHandler,
    handlers_dir: &Path,
    registry: &HandlerRegistry,
) -> Result<(), ActionError> {
    std::fs::remove_file(handlers_dir.join(format!("{}.wasm", handler.stem)))
        .map_err(|error| ActionError::failed(format!("cannot delete a handler: {error}")))?;

    let is_unloaded = async || Ok(!registry.snapshot().kinds.contains_key(&handler.kind));
    poll_until(
        "a handler that is gone still serves",
        RELOAD_TIMEOUT,
        is_unloaded,
    )
    .await
}
