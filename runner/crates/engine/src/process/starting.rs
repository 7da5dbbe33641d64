//! Starts a runner up to its first claim: creates the sandbox and handler registry, waits for the store, and reclaims the jobs
//! of earlier runners on this host.

use std::sync::Arc;

use anyhow::Context;
use hourhand_config::{RunnerSettings, setup};
use hourhand_fleet::events;
use hourhand_handlers::manifest::RuntimeOperatorSettings;
use hourhand_handlers::{
    HandlerRegistry, HandlerRegistryConfig, HandlerVersionCache, PAIRING_TIMEOUT,
};
use hourhand_sandbox::{Sandbox, SandboxConfig};
use hourhand_store::{ExamineStore, Retention, SessionId, Store, StoreError, StoreErrorCause};
use hourhand_telemetry::metrics::RunnerMetrics;
use hourhand_telemetry::status::{ClaimHealth, RunnerStatus};
use hourhand_util::loop_monitor::LoopMonitor;

use super::moved_store;
use super::systemd::SystemdNotifier;
use crate::liveness::loss_recorder::checkpoint_path;
use crate::liveness::store_health::{RetryDelay, StoreHealth};
use crate::upkeep::leases;
use crate::upkeep::session_lock::DeadLocalSessions;

// The compiler process may use as much memory as all guests together, within these bounds.
const COMPILE_BYTES_MIN: u64 = 1 << 30;
const COMPILE_BYTES_MAX: u64 = 4 << 30;

pub(crate) struct RunnerStartupResult {
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) registry: HandlerRegistry,
    /// The store's identity.
    pub(crate) identity: String,
}

/// Opens the store without connecting. If a runner of this machine has used it, it isn't new even if its Redis is empty.
pub(crate) fn open_store(settings: &RunnerSettings) -> Result<Arc<dyn Store>, StoreError> {
    // The checkpoint's name comes from the opened store.
    let store = setup::open_store(&settings.store)?;
    if checkpoint_path(settings, &*store).is_some_and(|path| path.exists()) {
        return setup::open_store_even_if_empty(&settings.store);
    }
    Ok(store)
}

/// Creates the sandbox and the registry, waits for the store, and reclaims this host's lost jobs.
pub(crate) async fn start(
    settings: &RunnerSettings,
    operator: Arc<RuntimeOperatorSettings>,
    store: &dyn Store,
    systemd: &SystemdNotifier,
    status: &RunnerStatus,
    loops: &LoopMonitor,
    warns_about_store: bool,
) -> anyhow::Result<RunnerStartupResult> {
    let for_sandbox = sandbox_config(settings, loops);
    let for_registry = registry_config(settings, operator, loops);
    let is_from_store = settings.deploy.is_from_store();

    // On a blocking thread: the file system may be slow.
    let created = tokio::task::spawn_blocking(move || {
        let sandbox = Sandbox::new(for_sandbox)?;
        let registry = if is_from_store {
            HandlerRegistry::for_releases(for_registry, Arc::clone(&sandbox))
        } else {
            HandlerRegistry::start(for_registry, Arc::clone(&sandbox))?
        };
        anyhow::Ok((sandbox, registry))
    });
    let (sandbox, registry) = created.await.context("the start was interrupted")??;

    let identity = wait_for_store(store, systemd, &status.claims).await?;
    if warns_about_store {
        log_store_warnings(store).await;
    }
    reclaim_local_sessions(store, settings, &identity, &status.metrics).await;

    Ok(RunnerStartupResult {
        sandbox,
        registry,
        identity,
    })
}

fn sandbox_config(settings: &RunnerSettings, loops: &LoopMonitor) -> SandboxConfig {
    SandboxConfig {
        allows_development_builds: settings.allows_development_builds,
        concurrency: settings.concurrency,
        memory_bytes_max: setup::memory_bytes_max(&settings.operator),
        memory_bytes_total: settings.memory_bytes_total,
        cores: settings.cores,
        cache_dir: settings.cache_dir.clone(),
        compile_memory_bytes_max: settings
            .memory_bytes_total
            .clamp(COMPILE_BYTES_MIN, COMPILE_BYTES_MAX),
        io_runtime: Some(tokio::runtime::Handle::current()),
        resolver: None,
        proxy: settings.proxy.clone(),
        loops: loops.clone(),
        ..SandboxConfig::default()
    }
}

fn registry_config(
    settings: &RunnerSettings,
    operator: Arc<RuntimeOperatorSettings>,
    loops: &LoopMonitor,
) -> HandlerRegistryConfig {
    HandlerRegistryConfig {
        scan_interval: settings.handlers_scan,
        uses_events: settings.handlers_events,
        // `run --until-idle` and `dev` are to run the newest code.
        serves_last_while_compiling: !settings.until_idle
            && settings.handlers_pairing_timeout.is_none(),
        pairing_timeout: settings.handlers_pairing_timeout.unwrap_or(PAIRING_TIMEOUT),
        versions: settings
            .cache_dir
            .as_deref()
            .map(|dir| HandlerVersionCache::for_directory(dir, &settings.handlers)),
        operator,
        loops: loops.clone(),
        ..HandlerRegistryConfig::new(settings.handlers.clone())
    }
}

/// Waits until the store answers, and returns its identity. Fails if its jobs have moved, or if it needs a migration.
async fn wait_for_store(
    store: &dyn Store,
    systemd: &SystemdNotifier,
    claims: &ClaimHealth,
) -> anyhow::Result<String> {
    let health = StoreHealth::default();
    let mut delay = RetryDelay::default();

    loop {
        let identity = async {
            moved_store::check(store).await?;
            store.identity().await
        };
        match identity.await {
            Ok(identity) => {
                health.record_success("identity");
                health.log_pending();
                systemd.notify_status("loading the handlers");
                return Ok(identity);
            }
            Err(error)
                if error.is_passing() && !error.is_caused_by(StoreErrorCause::OlderFormat) =>
            {
                health.record_failure("identity", &error);
                claims.record_failure(&error);
                systemd.notify_status("waiting for the store");
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(delay.after_failure()).await;
    }
}

/// Logs warnings about the store's configuration. The runner starts in any case.
async fn log_store_warnings(store: &dyn ExamineStore) {
    match store.warnings().await {
        Ok(warnings) => {
            for warning in warnings {
                tracing::warn!("{warning}");
            }
        }
        Err(error) => tracing::warn!(%error, "cannot check how the store is set up"),
    }
}

/// Reclaims at once the jobs of earlier runners on this host: their locks are free, so they are gone. If that fails, the jobs
/// are reclaimed when their leases expire.
async fn reclaim_local_sessions(
    store: &dyn Store,
    settings: &RunnerSettings,
    identity: &str,
    metrics: &RunnerMetrics,
) {
    let gone = match DeadLocalSessions::find(&settings.state_dir, identity) {
        Ok(gone) => gone,
        Err(error) => {
            tracing::warn!(
                %error, dir = %settings.state_dir.display(),
                "cannot look for earlier sessions of this host"
            );
            return;
        }
    };

    let retention = settings.retention.dead.without_size_limits();
    match reclaim_sessions(store, &gone.sessions(), retention, metrics).await {
        Ok(()) => gone.remove_files(),
        Err(error) => {
            tracing::warn!(%error, "earlier sessions of this host are left to their lease")
        }
    }
}

async fn reclaim_sessions(
    store: &dyn Store,
    sessions: &[SessionId],
    retention: Retention,
    metrics: &RunnerMetrics,
) -> Result<(), StoreError> {
    if sessions.is_empty() {
        return Ok(());
    }

    let leases = leases::list_all(store).await?;
    for session in sessions {
        let event =
            leases::reclaim_session(store, session, None, &leases, retention, "restart", metrics)
                .await?;
        if let Some(event) = event {
            events::record_or_warn(store, event).await;
        }
    }
    Ok(())
}
