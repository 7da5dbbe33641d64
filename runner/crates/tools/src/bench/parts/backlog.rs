//! Measures how a backlog of scheduled jobs affects throughput: the same load on an empty store and a full one, interleaved.

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::Due;

use super::throughput::drain;
use crate::bench::Bench;
use crate::bench::figures::Figures;
use crate::bench::load::FAR;
use crate::bench::site::World;

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let jobs = bench.plan.jobs;
    let backlog = bench.plan.backlog;
    bench
        .site
        .check_room(jobs + backlog, bench.plan.payload_bytes())?;

    let empty = bench.site.world()?;
    let full = bench.site.world()?;
    bench.say("backlog", 0, "schedules the backlog");
    let scheduled = bench.load().bulk(&*full.store, backlog, |_| FAR).await?;

    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        // The order alternates, so that neither store always runs first.
        let (without, with) = if round % 2 == 0 {
            let without = one(bench, round, &empty, "without").await?;
            (without, one(bench, round, &full, "with").await?)
        } else {
            let with = one(bench, round, &full, "with").await?;
            (one(bench, round, &empty, "without").await?, with)
        };

        rounds.push(vec![
            ("without_per_second", without),
            ("with_per_second", with),
            ("ratio", with / without),
            ("scheduled_jobs", backlog as f64),
            ("schedule_per_second", scheduled.per_second),
        ]);
        bench.round_over();
    }

    bench.site.end(empty).await?;
    bench.site.end(full).await?;
    Ok(rounds)
}

async fn one(
    bench: &Bench,
    round: u32,
    scratch: &World,
    step_name: &str,
) -> Result<f64, ActionError> {
    bench.say("backlog", round, step_name);
    let load = bench.load();
    scratch.store.pause(load.kind).await?;
    load.bulk(&*scratch.store, bench.plan.jobs, |_| Due::NOW)
        .await?;

    let drained = drain(bench, scratch, bench.plan.jobs, None).await?;
    Ok(drained.per_second())
}
