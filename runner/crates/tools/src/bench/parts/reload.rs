//! Measures the time from installing a new handler until a job that was waiting for it has completed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::own_runner::OwnRunner;
use hourhand_core::clock::monotonic;
use hourhand_core::job::Due;
use hourhand_handlers::Registry;

use crate::bench::figures::Figures;
use crate::bench::load::Load;
use crate::bench::plan::Measured;
use crate::bench::tally::{Tally, counts, until};
use crate::bench::{Bench, modules};

/// How many times a handler is installed in each round.
const DROPS: u32 = 3;
/// The timeout for loading or unloading a handler.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let large = if bench.plan.handler.built_in {
        Some(Measured::built_in(modules::large())?)
    } else {
        None
    };
    let handler = large.as_ref().unwrap_or(&bench.plan.handler);

    let scratch = bench.site.world()?;
    let recorder = Arc::new(Tally::default());
    let settings = bench.site.runner_settings(&scratch, None)?;
    let handlers_dir = settings.handlers.clone();
    let mut runner = OwnRunner::start("the measurement", settings, None, Some(recorder.clone()))?;
    let registry = runner.ready().await?;

    let store = &*scratch.store;
    let kind = &handler.kind;
    let load = Load {
        kind,
        ..bench.load()
    };

    let mut figures = Vec::new();
    for install in 0..bench.plan.rounds * DROPS {
        bench.say("reload", install / DROPS, "a new file");
        load.bulk(store, 1, |_| Due::NOW).await?;

        // A different hash each time, so that no cache has the module.
        let module = modules::marked(&handler.module, &format!("{} {install}", bench.plan.seed));
        let module_bytes = module.len();
        let new_version = Measured {
            module,
            ..handler.clone()
        };

        let started = monotonic();
        crate::bench::site::place(&new_version, &handlers_dir)?;
        let jobs = u64::from(install) + 1;
        until("the first job has not ended", PATIENCE, async || {
            Ok(recorder.count() as u64 >= jobs
                && counts(store, kind).await?.completed_total >= jobs)
        })
        .await?;
        let elapsed = started.elapsed();

        if recorder.runs().iter().any(|run| run.result.is_none()) {
            return Err(ActionError::failed(
                "a job failed: only handlers that complete are measured",
            ));
        }
        figures.push(vec![
            ("drop_to_first_job_ms", elapsed.as_secs_f64() * 1_000.0),
            ("file_bytes", module_bytes as f64),
        ]);

        uninstall_handler(handler, &handlers_dir, &registry).await?;
        if (install + 1) % DROPS == 0 {
            bench.round_over();
        }
    }

    // The registry must end with its runner, before its directory is deleted.
    drop(registry);
    runner.end().await?;
    bench.site.end(scratch).await?;
    Ok(figures)
}

/// Deletes the handler's module, and waits until the runner has stopped serving its kind.
async fn uninstall_handler(
    handler: &Measured,
    handlers_dir: &Path,
    registry: &Registry,
) -> Result<(), ActionError> {
    std::fs::remove_file(handlers_dir.join(format!("{}.wasm", handler.stem)))
        .map_err(|error| ActionError::failed(format!("cannot delete a handler: {error}")))?;

    let is_unloaded = async || Ok(!registry.snapshot().kinds.contains_key(&handler.kind));
    until("a handler that is gone still serves", PATIENCE, is_unloaded).await
}
