//! Starts a runner up to its first claim: creates the sandbox and handler registry, waits for the store, and reclaims the jobs
//! of earlier runners on this host.

use std::sync::Arc;

use anyhow::Context;
use hourhand_config::{RunSettings, setup};
use hourhand_core::hex;
use hourhand_fleet::events;
use hourhand_handlers::manifest::Operator;
use hourhand_handlers::{FOLLOW, Registry, RegistryConfig, Versions};
use hourhand_sandbox::{Sandbox, SandboxConfig};
use hourhand_store::{ExamineStore, Retention, SessionId, Store, StoreError};
use hourhand_telemetry::metrics::Metrics;
use hourhand_telemetry::status::{ClaimHealth, RunnerStatus};
use hourhand_util::loop_monitor::LoopMonitor;

use super::systemd::ServiceManager;
use crate::liveness::store_health::{RetryDelay, StoreHealth};
use crate::upkeep::leases;
use crate::upkeep::session_lock::GoneSessions;

// The compiler process may use as much memory as all guests together, within these bounds.
const COMPILE_BYTES_MIN: u64 = 1 << 30;
const COMPILE_BYTES_MAX: u64 = 4 << 30;

pub(crate) struct Started {
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) registry: Registry,
    /// The store's identity.
    pub(crate) identity: String,
}

/// Creates the sandbox and the registry, waits for the store, and reclaims this host's lost jobs.
pub(crate) async fn start(
    settings: &RunSettings,
    operator: Arc<Operator>,
    store: &dyn Store,
    manager: &ServiceManager,
    status: &RunnerStatus,
    loops: &LoopMonitor,
    warns_about_store: bool,
) -> anyhow::Result<Started> {
    let for_sandbox = sandbox_config(settings, loops);
    let for_registry = registry_config(settings, operator, loops);
    let is_from_store = settings.deploy.is_from_store();

    // On a blocking thread: the file system may be slow.
    let created = tokio::task::spawn_blocking(move || {
        let sandbox = Sandbox::new(for_sandbox)?;
        let registry = if is_from_store {
            Registry::of_releases(for_registry, Arc::clone(&sandbox))
        } else {
            Registry::start(for_registry, Arc::clone(&sandbox))?
        };
        anyhow::Ok((sandbox, registry))
    });
    let (sandbox, registry) = created.await.context("the start was interrupted")??;

    let identity = first_contact(store, manager, &status.claims).await?;
    if warns_about_store {
        log_warnings(store).await;
    }
    reclaim_own(store, settings, &identity, &status.metrics).await;

    Ok(Started {
        sandbox,
        registry,
        identity,
    })
}

fn sandbox_config(settings: &RunSettings, loops: &LoopMonitor) -> SandboxConfig {
    SandboxConfig {
        concurrency: settings.concurrency,
        memory_bytes_max: setup::memory_bytes_max(&settings.operator),
        memory_bytes_total: settings.memory_bytes_total,
        cache_dir: settings.cache_dir.clone(),
        compile_memory_bytes_max: settings
            .memory_bytes_total
            .clamp(COMPILE_BYTES_MIN, COMPILE_BYTES_MAX),
        io: Some(tokio::runtime::Handle::current()),
        resolver: None,
        proxy: settings.proxy.clone(),
        loops: loops.clone(),
        ..SandboxConfig::default()
    }
}

fn registry_config(
    settings: &RunSettings,
    operator: Arc<Operator>,
    loops: &LoopMonitor,
) -> RegistryConfig {
    RegistryConfig {
        scan_every: settings.handlers_scan,
        events: settings.handlers_events,
        // `run --until-idle` and `dev` are to run the newest code.
        stands_in: !settings.until_idle && settings.handlers_follow.is_none(),
        follow: settings.handlers_follow.unwrap_or(FOLLOW),
        versions: settings
            .cache_dir
            .as_deref()
            .map(|dir| Versions::of_folder(dir, &settings.handlers)),
        operator,
        loops: loops.clone(),
        ..RegistryConfig::new(settings.handlers.clone())
    }
}

/// Waits until the store answers, and returns its identity.
async fn first_contact(
    store: &dyn Store,
    manager: &ServiceManager,
    claims: &ClaimHealth,
) -> anyhow::Result<String> {
    let health = StoreHealth::default();
    let mut delay = RetryDelay::default();

    loop {
        match store.identity().await {
            Ok(identity) => {
                health.succeeded("identity");
                health.log_pending();
                manager.status("loading the handlers");
                return Ok(identity);
            }
            Err(error) if error.is_passing() => {
                health.failed("identity", &error);
                claims.failed(&error);
                manager.status("waiting for the store");
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(delay.after_failure()).await;
    }
}

/// Logs warnings about the store's configuration. The runner starts in any case.
async fn log_warnings(store: &dyn ExamineStore) {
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
async fn reclaim_own(store: &dyn Store, settings: &RunSettings, identity: &str, metrics: &Metrics) {
    let gone = match GoneSessions::find(&settings.state_dir, identity) {
        Ok(gone) => gone,
        Err(error) => {
            tracing::warn!(
                %error, dir = %settings.state_dir.display(),
                "cannot look for earlier sessions of this host"
            );
            return;
        }
    };

    match reclaim_all(store, &gone.sessions(), settings.retention.dead, metrics).await {
        Ok(()) => gone.forget(),
        Err(error) => {
            tracing::warn!(%error, "earlier sessions of this host are left to their lease")
        }
    }
}

async fn reclaim_all(
    store: &dyn Store,
    sessions: &[SessionId],
    retention: Retention,
    metrics: &Metrics,
) -> Result<(), StoreError> {
    if sessions.is_empty() {
        return Ok(());
    }

    let leases = leases::all(store).await?;
    for session in sessions {
        let event =
            leases::reclaim(store, session, None, &leases, retention, "restart", metrics).await?;
        if let Some(event) = event {
            events::note(store, event).await;
        }
    }
    Ok(())
}

/// A new, random session id.
pub(crate) fn new_session() -> anyhow::Result<SessionId> {
    let mut bytes = [0u8; 12];
    getrandom::fill(&mut bytes)
        .map_err(|error| anyhow::anyhow!("no randomness from the system: {error}"))?;
    let text = hex::encode(bytes);
    Ok(SessionId(text.into()))
}
