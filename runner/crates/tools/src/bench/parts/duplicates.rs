//! Counts jobs that run twice while two runners claim from one queue. Each run returns a random nonce that identifies it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::Due;

use crate::bench::dice::Dice;
use crate::bench::figures::Figures;
use crate::bench::load::Load;
use crate::bench::plan::Measured;
use crate::bench::tally::{Run, Tally, completed};
use crate::bench::{Bench, modules};

/// Due times are spread at random over this many milliseconds, from the seed.
const SPREAD_MS: u64 = 2_000;
/// Extra wait after the last completion, as a duplicate run may come a moment later.
const AFTERWARDS: Duration = Duration::from_millis(200);

pub(crate) async fn run(bench: &Bench) -> Result<Vec<Figures>, ActionError> {
    let handler = Measured::built_in(modules::nonce())?;
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.say("duplicates", round, "two runners");
        rounds.push(one(bench, &handler, round).await?);
        bench.round_over();
    }
    Ok(rounds)
}

async fn one(bench: &Bench, handler: &Measured, round: u32) -> Result<Figures, ActionError> {
    let jobs = bench.plan.jobs;
    bench.site.check_room(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.site.world()?;
    let recorder = Arc::new(Tally::default());
    let first_runner = bench
        .site
        .runner(&scratch, handler, Some(recorder.clone()))
        .await?;
    let second_runner = bench
        .site
        .runner(&scratch, handler, Some(recorder.clone()))
        .await?;

    let mut rng = Dice::new(bench.plan.seed.wrapping_add(u64::from(round)));
    let delays: Vec<Due> = (0..jobs).map(|_| Due::In(rng.below(SPREAD_MS))).collect();
    let load = Load {
        kind: &handler.kind,
        ..bench.load()
    };
    load.bulk(&*scratch.store, jobs, |number| delays[number])
        .await?;

    completed(&*scratch.store, &handler.kind, jobs, None).await?;
    tokio::time::sleep(AFTERWARDS).await;

    first_runner.end().await?;
    second_runner.end().await?;
    bench.site.end(scratch).await?;
    Ok(judge(&recorder.runs(), jobs))
}

fn judge(runs: &[Run], jobs: usize) -> Figures {
    let mut completions = 0;
    let mut completed_jobs = HashSet::new();
    let mut nonces = HashSet::new();
    for run in runs {
        if let Some(nonce) = run.result.as_deref() {
            completions += 1;
            completed_jobs.insert(run.record);
            nonces.insert(nonce);
        }
    }

    vec![
        ("jobs", jobs as f64),
        ("runs", runs.len() as f64),
        (
            "duplicate_jobs",
            (completions - completed_jobs.len()) as f64,
        ),
        ("duplicate_nonces", (completions - nonces.len()) as f64),
        (
            "missing_jobs",
            jobs.saturating_sub(completed_jobs.len()) as f64,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;

    #[test]
    fn a_job_or_a_nonce_that_is_there_twice_counts_and_so_does_a_job_that_is_not_there() {
        let run = |record: u64, nonce: Option<&'static str>| Run {
            record,
            at: monotonic(),
            lateness_us: 0,
            result: nonce.map(bytes::Bytes::from),
        };
        let counts = |runs: &[Run], jobs| {
            judge(runs, jobs)
                .iter()
                .map(|(_, n)| *n as u64)
                .collect::<Vec<_>>()
        };
        let one = run(1, Some("a"));
        let two = run(2, Some("b"));

        assert_eq!(counts(&[one.clone(), two.clone()], 2), [2, 2, 0, 0, 0]);
        // A run without a result, such as a released one, is not a duplicate.
        assert_eq!(
            counts(&[run(2, None), one.clone(), two.clone()], 2),
            [2, 3, 0, 0, 0]
        );
        assert_eq!(
            counts(&[one.clone(), two.clone(), run(2, Some("c"))], 2),
            [2, 3, 1, 0, 0]
        );
        assert_eq!(
            counts(&[one.clone(), two, run(3, Some("a"))], 3),
            [3, 3, 0, 1, 0]
        );
        assert_eq!(counts(&[one], 2), [2, 1, 0, 0, 1]);
    }
}
