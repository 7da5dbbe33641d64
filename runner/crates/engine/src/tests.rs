//! A runner for the unit tests of single loops. Time is paused, and the store fails on demand.
//!
//! No loop runs until a test spawns it. No handler runs either, so a job keeps its slot until the
//! test ends it.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use hourhand_config::machine::MachineInfo;
use hourhand_config::{RunnerSettings, SettingLayers};
use hourhand_core::job::{DueTime, JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners::read_live;
use hourhand_handlers::{HandlerRegistry, HandlerRegistryConfig};
use hourhand_sandbox::{Sandbox, SandboxConfig};
use hourhand_store::{EnqueueJobs, FindJobs, Store, StoreError};
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::LoopMonitor;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use self::failing_store::FailingStore;
use crate::process::starting::RunnerStartupResult;
use crate::settle::outcome_writer::OutcomeReceiver;
use crate::shared::active_job::ActiveJob;
use crate::wiring::RunnerComponents;
use crate::wiring::features::OptionalListeners;

mod failing_store;

/// A module that exports a memory and an empty `_start`.
const MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

/// No thread drives this runtime.
static GUEST_RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().build().expect("a runtime"));

/// Serves the kind `k`.
pub(crate) struct TestRunner {
    pub(crate) parts: RunnerComponents,
    pub(crate) store: Arc<FailingStore>,
    pub(crate) settings: RunnerSettings,
    pub(crate) status: RunnerStatus,
    outcomes: Option<OutcomeReceiver>,
    _directory: TempDir,
}

impl TestRunner {
    pub(crate) async fn with_slots(slots: u32) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let handlers = directory.path().join("handlers");
        std::fs::create_dir(&handlers).expect("a directory");
        std::fs::write(handlers.join("k.wasm"), MODULE).expect("a module");

        let config = SandboxConfig {
            concurrency: 1,
            ..SandboxConfig::default()
        };
        let sandbox = Sandbox::new(config).expect("a sandbox");
        let registry =
            HandlerRegistry::start(HandlerRegistryConfig::new(handlers), sandbox.clone())
                .expect("a registry");
        registry.wait_for_startup().await;

        let mut settings = RunnerSettings::resolve(&SettingLayers::default(), &MachineInfo::read())
            .expect("the defaults");
        settings.concurrency = slots;
        settings.state_dir = directory.path().join("state");
        // The lease is on the boot clock, which is not paused.
        settings.lease = Duration::from_secs(3_600);

        tokio::time::pause();
        let store = Arc::new(FailingStore::open(directory.path()));
        let identity = store.identity().await.expect("a new store");
        let status = RunnerStatus::default();
        let (parts, outcomes) = RunnerComponents::new(
            &settings,
            RunnerStartupResult {
                sandbox,
                registry,
                identity,
            },
            store.clone(),
            GUEST_RUNTIME.handle().clone(),
            OptionalListeners::default(),
            &status,
            &LoopMonitor::default(),
        )
        .expect("a runner");

        Self {
            parts,
            store,
            settings,
            status,
            outcomes: Some(outcomes),
            _directory: directory,
        }
    }

    /// A runner whose slots are filled by these jobs. Its claimer has stopped.
    pub(crate) async fn with_running_jobs(ids: &[&str]) -> Self {
        let runner = Self::with_slots(ids.len() as u32).await;
        runner.enqueue(ids, 0).await;

        let claimer = runner.spawn_claimer();
        pass_ms(100).await;
        claimer.abort();

        assert_eq!(runner.ids_in_flight(), ids);
        runner.store.take_calls();
        runner
    }

    pub(crate) fn spawn_claimer(&self) -> JoinHandle<()> {
        tokio::spawn(self.parts.claimer().run())
    }

    pub(crate) fn spawn_outcome_writer(&mut self) -> JoinHandle<()> {
        let outcomes = self.outcomes.take().expect("the first outcome writer");
        tokio::spawn(self.parts.outcome_writer().run(outcomes))
    }

    pub(crate) async fn enqueue(&self, ids: &[&str], delay_ms: u64) {
        for id in ids {
            let job = NewJob {
                id: Some(JobId::new(id).expect("an id")),
                due: DueTime::In(delay_ms),
                ..NewJob::new(Name::new("k").expect("a name"))
            };
            self.store.enqueue(&[job]).await.expect("a stored job");
        }
    }

    /// Sorted.
    pub(crate) fn ids_in_flight(&self) -> Vec<String> {
        let jobs = self.parts.shared.in_flight.all_jobs();
        let mut ids: Vec<_> = jobs.iter().map(|job| job.job.id.to_string()).collect();
        ids.sort();
        ids
    }

    pub(crate) fn running_job(&self, id: &str) -> Arc<ActiveJob> {
        let mut jobs = self.parts.shared.in_flight.running_jobs().into_iter();
        jobs.find(|job| job.job.id.as_str() == id)
            .expect("a running job")
    }

    pub(crate) fn complete(&self, id: &str) {
        self.end(id, Outcome::Completed { result: None });
    }

    /// Frees the job's slot, and sends its outcome to the outcome writer.
    pub(crate) fn end(&self, id: &str, outcome: Outcome) {
        let job = self.running_job(id);
        let executor = &self.parts.executor;
        let settlement = executor.settlement_without_run(&job, outcome);

        executor.in_flight.free_slot(job.token(), 0);
        executor.outcomes.send(settlement, Some(job));
    }

    pub(crate) async fn stored_job(&self, id: &str) -> Option<JobView> {
        let id = JobId::new(id).expect("an id");
        self.store.find(None, &id).await.expect("an answer").pop()
    }

    pub(crate) async fn stored_state(&self, id: &str) -> &'static str {
        let view = self.stored_job(id).await;
        view.map_or("missing", |view| view.state_word())
    }

    /// This runner as others see it after its next heartbeat.
    pub(crate) async fn reported(&self) -> LiveRunner {
        self.parts.heartbeat.send(None).await.expect("a reply");
        let mut runners = read_live(&*self.store).await.expect("an answer");
        runners.pop().expect("a live runner")
    }
}

/// Lets the spawned loops do all that they do in this time.
pub(crate) async fn pass_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

pub(crate) fn unavailable() -> StoreError {
    StoreError::not_ready("no connection".to_owned())
}
