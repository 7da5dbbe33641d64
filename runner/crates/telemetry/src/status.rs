//! The observable state of a runner from its start to its end, also while it waits for its store.

use std::sync::{Arc, OnceLock};

use hourhand_config::SpoolSettings;
use hourhand_fleet::reporter::RunnerRoleElection;
use hourhand_handlers::{HandlerRegistry, HandlersSnapshot};
use hourhand_store::Store;
use tokio::sync::watch;

use crate::metrics::RunnerMetrics;
use crate::traces::SpanExportCounts;

mod claim_health;
mod ends;

pub use claim_health::{ClaimHealth, NotReadyReason, READY_FOR};
pub use ends::JobEndNotifier;

type ReadinessCheck = Box<dyn Fn() -> Result<(), NotReadyReason> + Send + Sync>;

/// Created before the runner starts. Clones share the same state.
#[derive(Clone)]
pub struct RunnerStatus {
    /// Whether its claims succeed.
    pub claims: Arc<ClaimHealth>,
    /// What it has measured.
    pub metrics: Arc<RunnerMetrics>,
    /// Whether it reports what is wrong with the store.
    pub reporter: Arc<RunnerRoleElection>,
    /// Signals the ends of jobs to requests that wait for them.
    pub job_ends: Arc<JobEndNotifier>,
    /// The numbers of exported and dropped spans, if it exports traces.
    pub spans: Arc<OnceLock<Arc<SpanExportCounts>>>,
    /// The settings of the spool, once they were read again.
    pub spool: watch::Sender<Option<SpoolSettings>>,
    /// Its store, once that is opened, and a runtime on which its calls run.
    opened: watch::Sender<Option<StoreWithRuntime>>,
    registry: Arc<OnceLock<HandlerRegistry>>,
    /// Set when the handlers of its start are loaded.
    handler_readiness: Arc<OnceLock<ReadinessCheck>>,
    /// False in a process that only monitors a store.
    pub runs_jobs: bool,
}

/// The store of a runner. It need not have answered yet.
#[derive(Clone)]
pub struct StoreWithRuntime {
    /// The store.
    pub store: Arc<dyn Store>,
    /// Where the runner's own loops run.
    pub io: tokio::runtime::Handle,
}

impl Default for RunnerStatus {
    fn default() -> Self {
        Self {
            claims: Arc::default(),
            metrics: Arc::default(),
            reporter: Arc::default(),
            job_ends: Arc::default(),
            spans: Arc::default(),
            spool: watch::Sender::new(None),
            opened: watch::Sender::new(None),
            registry: Arc::default(),
            handler_readiness: Arc::default(),
            runs_jobs: true,
        }
    }
}

impl RunnerStatus {
    /// The status of a process that runs no jobs.
    pub fn without_runner() -> Self {
        Self {
            runs_jobs: false,
            ..Self::default()
        }
    }

    /// Publishes the opened store, together with the current runtime.
    pub fn set_store(&self, store: Arc<dyn Store>) {
        self.opened.send_replace(Some(StoreWithRuntime {
            store,
            io: tokio::runtime::Handle::current(),
        }));
    }

    /// Publishes the handler registry. Only the first call counts.
    pub fn set_registry(&self, registry: &HandlerRegistry) {
        let _ = self.registry.set(registry.clone());
    }

    /// Marks the first handlers as loaded. From now on, `check` decides whether they are ready.
    pub fn set_handler_readiness(
        &self,
        check: impl Fn() -> Result<(), NotReadyReason> + Send + Sync + 'static,
    ) {
        let _ = self.handler_readiness.set(Box::new(check));
    }

    /// Whether the runner would start a job that is due now.
    ///
    /// # Errors
    /// Why it would not.
    pub fn check_ready(&self) -> Result<(), NotReadyReason> {
        self.claims.check_ready()?;
        match self.handler_readiness.get() {
            Some(check_handlers) => check_handlers(),
            None => Err(NotReadyReason::Loading),
        }
    }

    /// The handlers that serve now; `None` while the runner starts.
    pub fn handlers(&self) -> Option<Arc<HandlersSnapshot>> {
        self.registry.get().map(HandlerRegistry::snapshot)
    }

    /// Where the runner's loops run; `None` while it starts.
    pub fn io_runtime(&self) -> Option<tokio::runtime::Handle> {
        self.opened
            .borrow()
            .as_ref()
            .map(|opened| opened.io.clone())
    }

    /// Waits until the store is opened. That may never happen: a runner that cannot open it ends.
    pub async fn wait_for_store(&self) -> StoreWithRuntime {
        let mut receiver = self.opened.subscribe();
        let opened = match receiver.wait_for(Option::is_some).await {
            Ok(opened) => opened.clone(),
            Err(_) => None,
        };

        match opened {
            Some(opened) => opened,
            // Unreachable: `self` keeps the sender alive.
            None => std::future::pending().await,
        }
    }
}
