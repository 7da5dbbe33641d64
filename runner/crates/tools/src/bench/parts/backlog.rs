//! Measures how a backlog of scheduled jobs affects throughput: the same load on an empty store and a full one, interleaved.

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::DueTime;

use super::throughput::drain_queue;
use crate::bench::BenchmarkRun;
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::DUE_FAR_AHEAD;
use crate::bench::workspace::ScratchStore;

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let jobs = bench.plan.jobs;
    let backlog = bench.plan.backlog;
    bench
        .workspace
        .check_free_space(jobs + backlog, bench.plan.payload_bytes())?;

    let empty = bench.workspace.create_store()?;
    let full = bench.workspace.create_store()?;
    bench.show_step("backlog", 0, "schedules the backlog");
    let scheduled = bench
        .load_generator()
        .enqueue_in_bulk(&*full.store, backlog, |_| DUE_FAR_AHEAD)
        .await?;

    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        // The order alternates, so that neither store always runs first.
        let (without, with) = if round % 2 == 0 {
            let without = measure_throughput(bench, round, &empty, "without").await?;
            (
                without,
                measure_throughput(bench, round, &full, "with").await?,
            )
        } else {
            let with = measure_throughput(bench, round, &full, "with").await?;
            (
                measure_throughput(bench, round, &empty, "without").await?,
                with,
            )
        };

        rounds.push(vec![
            ("without_per_second", without),
            ("with_per_second", with),
            ("ratio", with / without),
            ("scheduled_jobs", backlog as f64),
            ("schedule_per_second", scheduled.per_second),
        ]);
        bench.finish_round();
    }

    bench.workspace.delete_store(empty).await?;
    bench.workspace.delete_store(full).await?;
    Ok(rounds)
}

async fn measure_throughput(
    bench: &BenchmarkRun,
    round: u32,
    scratch: &ScratchStore,
    step_name: &str,
) -> Result<f64, ActionError> {
    bench.show_step("backlog", round, step_name);
    let load = bench.load_generator();
    scratch.store.pause(load.kind).await?;
    load.enqueue_in_bulk(&*scratch.store, bench.plan.jobs, |_| DueTime::NOW)
        .await?;

    let drained = drain_queue(bench, scratch, bench.plan.jobs, None).await?;
    Ok(drained.per_second())
}
