//! Counts jobs that run twice while two runners claim from one queue. Each run returns a random nonce that identifies it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::DueTime;

use crate::bench::completion::{AttemptTimingRecorder, MeasuredAttempt, wait_until_completed};
use crate::bench::figures::BenchmarkRoundFigures;
use crate::bench::load::LoadGenerator;
use crate::bench::plan::BenchmarkedHandler;
use crate::bench::{BenchmarkRun, modules};

/// Due times are spread at random over this many milliseconds, from the seed.
const SPREAD_MS: u64 = 2_000;
/// Extra wait after the last completion, as a duplicate run may come a moment later.
const LATE_DUPLICATE_WAIT: Duration = Duration::from_millis(200);

pub(crate) async fn measure(
    bench: &BenchmarkRun,
) -> Result<Vec<BenchmarkRoundFigures>, ActionError> {
    let handler = BenchmarkedHandler::built_in(modules::nonce_module())?;
    let mut rounds = Vec::new();
    for round in 0..bench.plan.rounds {
        bench.show_step("duplicates", round, "two runners");
        rounds.push(measure_round(bench, &handler, round).await?);
        bench.finish_round();
    }
    Ok(rounds)
}

async fn measure_round(
    bench: &BenchmarkRun,
    handler: &BenchmarkedHandler,
    round: u32,
) -> Result<BenchmarkRoundFigures, ActionError> {
    let jobs = bench.plan.jobs;
    bench
        .workspace
        .check_free_space(jobs, bench.plan.payload_bytes())?;

    let scratch = bench.workspace.create_store()?;
    let recorder = Arc::new(AttemptTimingRecorder::default());
    let first_runner = bench
        .workspace
        .start_runner(&scratch, handler, Some(recorder.clone()))
        .await?;
    let second_runner = bench
        .workspace
        .start_runner(&scratch, handler, Some(recorder.clone()))
        .await?;

    let mut rng = fastrand::Rng::with_seed(bench.plan.seed.wrapping_add(u64::from(round)));
    let delays: Vec<DueTime> = (0..jobs)
        .map(|_| DueTime::In(rng.u64(..SPREAD_MS)))
        .collect();
    let load = LoadGenerator {
        kind: &handler.kind,
        ..bench.load_generator()
    };
    load.enqueue_in_bulk(&*scratch.store, jobs, |number| delays[number])
        .await?;

    wait_until_completed(&*scratch.store, &handler.kind, jobs, None).await?;
    tokio::time::sleep(LATE_DUPLICATE_WAIT).await;

    first_runner.shut_down().await?;
    second_runner.shut_down().await?;
    bench.workspace.delete_store(scratch).await?;
    Ok(count_duplicates(&recorder.finished_attempts(), jobs))
}

fn count_duplicates(attempts: &[MeasuredAttempt], jobs: usize) -> BenchmarkRoundFigures {
    let mut completions = 0;
    let mut completed_jobs = HashSet::new();
    let mut nonces = HashSet::new();
    for attempt in attempts {
        if let Some(nonce) = attempt.result.as_deref() {
            completions += 1;
            completed_jobs.insert(attempt.record);
            nonces.insert(nonce);
        }
    }

    vec![
        ("jobs", jobs as f64),
        ("runs", attempts.len() as f64),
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
    fn duplicate_jobs_duplicate_nonces_and_missing_jobs_are_counted() {
        let run = |record: u64, nonce: Option<&'static str>| MeasuredAttempt {
            record,
            ended_at: monotonic(),
            start_delay_us: 0,
            result: nonce.map(bytes::Bytes::from),
        };
        let counts = |runs: &[MeasuredAttempt], jobs| {
            count_duplicates(runs, jobs)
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
