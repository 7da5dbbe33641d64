//! The sandbox alone: context, instance, call, drop, for a handler that does next to nothing.
//!
//! `cargo bench -p hourhand --bench sandbox`. The module is target/guests/noop.wasm, or the file that
//! `HOURHAND_BENCH_HANDLER` names. It also prints how much longer a job takes while another thread does the same.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use hourhand_core::clock::monotonic;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{
    GuestJob, HandlerModule, JobLimits, JobLog, Sandbox, SandboxConfig, StopSignal,
};

/// Pairs of measurements on each of two threads, and the jobs of each measurement.
const PAIRS: usize = 500;
const JOBS: u64 = 300;

/// A payload of 150 bytes: as large as in most comparisons of queues.
fn payload() -> Vec<u8> {
    let (before, after) = (r#"{"n":1,"text":""#, r#""}"#);
    format!(
        "{before}{}{after}",
        "x".repeat(150 - before.len() - after.len())
    )
    .into_bytes()
}

fn module(sandbox: &Sandbox) -> HandlerModule {
    let built = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/guests/noop.wasm");
    let file = std::env::var("HOURHAND_BENCH_HANDLER").unwrap_or_else(|_| built.to_owned());
    let bytes = std::fs::read(&file)
        .unwrap_or_else(|error| panic!("{file}: {error}: run make guests first"));
    sandbox.load("noop", &bytes).expect("loads")
}

async fn run_many(sandbox: Arc<Sandbox>, module: HandlerModule, jobs: u64) {
    let job = GuestJob {
        id: "1234-abcdefghijkl".to_owned(),
        kind: "noop".to_owned(),
        queue: "noop".to_owned(),
        attempt: 1,
        max_attempts: 5,
        enqueued_ms: 1,
        due_ms: 1,
        payload: payload().into(),
        ..GuestJob::default()
    };
    let limits = JobLimits::default();
    for _ in 0..jobs {
        let log = Arc::new(JobLog::new(limits.log_bytes));
        let report = sandbox
            .run(&module, job.clone(), &limits, StopSignal::new(), log)
            .await;
        assert!(
            matches!(report.outcome, SandboxOutcome::Completed(_)),
            "{report:?}"
        );
    }
}

#[allow(clippy::print_stdout, reason = "a benchmark's figures")]
fn jobs(criterion: &mut Criterion) {
    let sandbox = Sandbox::new(SandboxConfig::default()).expect("a sandbox");
    let module = module(&sandbox);
    let timed = timer(&sandbox, &module);
    criterion.bench_function("sandbox", |bench| bench.iter_custom(&timed));

    let turns = Barrier::new(2);
    let mut ratios = std::thread::scope(|scope| {
        let other = scope.spawn(|| pairs(1, &turns, timer(&sandbox, &module)));
        [pairs(0, &turns, timed), other.join().expect("it ends")].concat()
    });
    ratios.sort_unstable_by(f64::total_cmp);
    let [low, median, high] = [1, 2, 3].map(|quarter| ratios[ratios.len() * quarter / 4]);
    println!(
        "beside another thread, a job takes {median:.2} times as long (quartiles: {low:.2} and {high:.2})"
    );
}

/// Measures how long a number of jobs take on this thread.
fn timer(sandbox: &Arc<Sandbox>, module: &HandlerModule) -> impl Fn(u64) -> Duration {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    move |jobs| {
        let start = monotonic();
        runtime.block_on(run_many(Arc::clone(sandbox), module.clone(), jobs));
        start.elapsed()
    }
}

/// The times of one of two threads beside the other, each divided by its time alone a moment before. The speed of a virtual
/// core changes within seconds, and differs from that of the next one.
fn pairs(thread: usize, turns: &Barrier, timed: impl Fn(u64) -> Duration) -> Vec<f64> {
    let pair = |_| {
        let mut alone = Duration::ZERO;
        for turn in 0..2 {
            turns.wait();
            if turn == thread {
                alone = timed(JOBS);
            }
        }
        turns.wait();
        timed(JOBS).div_duration_f64(alone)
    };
    (0..PAIRS).map(pair).collect()
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(20).measurement_time(Duration::from_secs(5));
    targets = jobs
}
criterion_main!(benches);
