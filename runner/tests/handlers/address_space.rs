//! With too little address space for the pool (`ulimit -v`), jobs still run.

use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{
    JobLimits, JobLog, Sandbox, SandboxConfig, StopSignal, set_compiler_binary,
};

use crate::own_process::in_a_process_with;
use hourhand_test_guests::{echo, job};

fn run_echo(concurrency: u32, pooled: bool) {
    // The compile process has no pool, and makes the same code.
    set_compiler_binary(env!("CARGO_BIN_EXE_hourhand").into());
    let sandbox = Sandbox::new(SandboxConfig {
        concurrency,
        ..SandboxConfig::default()
    })
    .unwrap();
    assert_eq!(sandbox.is_pooled(), pooled);
    let module = sandbox.load("echo", &echo().build()).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut jobs = Vec::new();
        for _ in 0..64 {
            let (sandbox, module) = (Arc::clone(&sandbox), module.clone());
            jobs.push(tokio::spawn(async move {
                let log = Arc::new(JobLog::new(10));
                sandbox
                    .run(
                        &module,
                        job("x"),
                        &JobLimits::default(),
                        StopSignal::new(),
                        log,
                    )
                    .await
            }));
        }
        for job in jobs {
            assert_eq!(
                job.await.unwrap().outcome,
                SandboxOutcome::Completed(Bytes::from_static(b"x"))
            );
        }
    });
}

#[test]
fn with_8_gib_of_address_space_jobs_run_without_a_pool() {
    in_a_process_with(
        Some(8 << 30),
        "address_space::with_8_gib_of_address_space_jobs_run_without_a_pool",
        || run_echo(1_000, false),
    );
}

#[test]
fn with_less_than_4_gib_a_slot_the_pool_is_a_tighter_one() {
    in_a_process_with(
        Some(64 << 30),
        "address_space::with_less_than_4_gib_a_slot_the_pool_is_a_tighter_one",
        || run_echo(8, true),
    );
}

#[test]
fn a_thousand_jobs_at_once_have_a_pool() {
    run_echo(1_000, true);
}
