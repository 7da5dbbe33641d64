//! Running a guest, in a sandbox that the tests of a file share.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    GuestJob, HandlerModule, JobLimits, JobLog, Sandbox, SandboxAttemptReport, SandboxConfig,
    StopSignal,
};

use super::Guest;

pub const CONCURRENCY: u32 = 8;

/// Shared by all tests of this program: a pool for each would cost time.
pub fn sandbox() -> Arc<Sandbox> {
    static SANDBOX: OnceLock<Arc<Sandbox>> = OnceLock::new();
    let config = SandboxConfig {
        concurrency: CONCURRENCY,
        ..SandboxConfig::default()
    };
    Arc::clone(SANDBOX.get_or_init(|| Sandbox::new(config).expect("a sandbox")))
}

/// Settings with the cache of compiled code that all tests share, so that each example is compiled once.
///
/// Generated guests do without it: each is loaded once, and they would fill it.
pub fn with_shared_cache(concurrency: u32) -> SandboxConfig {
    let cache_dir = Some(hourhand_harness::cache_dir::shared_code());
    SandboxConfig {
        concurrency,
        cache_dir,
        ..SandboxConfig::default()
    }
}

/// As [`sandbox`], for the modules of `guest-examples`.
pub fn sandbox_of_examples() -> Arc<Sandbox> {
    static SANDBOX: OnceLock<Arc<Sandbox>> = OnceLock::new();
    // Under `cargo test`, each test thread may have a job in it.
    Arc::clone(SANDBOX.get_or_init(|| Sandbox::new(with_shared_cache(128)).expect("a sandbox")))
}

pub fn load(guest: &Guest) -> HandlerModule {
    sandbox().load("test", &guest.build()).expect("loads")
}

pub fn job(payload: impl Into<Bytes>) -> GuestJob {
    GuestJob {
        id: "1".to_owned(),
        kind: "k".to_owned(),
        queue: "k".to_owned(),
        attempt: 1,
        max_attempts: 5,
        enqueued_ms: 1,
        due_ms: 2,
        meta: vec![("a".to_owned(), "b".to_owned())],
        facts: Vec::new(),
        payload: payload.into(),
        weight: 1,
        attempt_id: hourhand_sandbox::AttemptId::default(),
        steps: None,
        aliases: Default::default(),
    }
}

pub fn limits(timeout_ms: u64) -> JobLimits {
    JobLimits {
        timeout_ms,
        ..JobLimits::default()
    }
}

pub async fn run_logged(guest: &Guest, limits: &JobLimits) -> (SandboxAttemptReport, Arc<JobLog>) {
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let module = load(guest);
    let report = sandbox()
        .run(
            &module,
            job("hello"),
            limits,
            StopSignal::new(),
            Arc::clone(&log),
        )
        .await;
    (report, log)
}

pub async fn run(guest: &Guest, limits: &JobLimits) -> SandboxAttemptReport {
    run_logged(guest, limits).await.0
}

#[track_caller]
pub fn assert_failed(report: &SandboxAttemptReport, wanted: FailureReason, words: &str) {
    let is_at_limit = matches!(wanted, FailureReason::Memory | FailureReason::Output);
    match &report.outcome {
        SandboxOutcome::Failed {
            reason,
            message,
            after_ms: None,
        } if *reason == wanted && !is_at_limit => {
            assert!(message.contains(words), "{message}");
        }
        SandboxOutcome::Permanent { reason, message } if *reason == wanted && is_at_limit => {
            assert!(message.contains(words), "{message}");
        }
        other => panic!("wanted {wanted} with {words:?}, got {other:?}"),
    }
}

/// What the handler has returned, even if its attempt has then failed for ignoring a limit.
#[track_caller]
pub fn returned_json(outcome: &SandboxOutcome, log: &str) -> serde_json::Value {
    let result = match (outcome, log.rsplit_once("INFO the handler has returned: ")) {
        (SandboxOutcome::Completed(result), _) => result,
        (SandboxOutcome::Permanent { .. }, Some((_, result))) => result.as_bytes(),
        _ => panic!("{outcome:?}, log:\n{log}"),
    };
    serde_json::from_slice(result).expect("JSON")
}

pub fn in_a_guest_runtime<F: Future>(body: F) -> F::Output {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_time()
        .build()
        .unwrap()
        .block_on(body)
}
