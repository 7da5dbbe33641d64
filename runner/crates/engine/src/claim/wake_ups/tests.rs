//! A signal of the store reaches the claimer. No heartbeat runs here, so nothing else can find the job.

use std::path::Path;
use std::time::Duration;

use hourhand_config::machine::MachineInfo;
use hourhand_config::{RunnerSettings, SettingLayers};
use hourhand_core::job::{DueTime, NewJob};
use hourhand_core::names::Name;
use hourhand_handlers::{HandlerRegistry, HandlerRegistryConfig};
use hourhand_sandbox::{Sandbox, SandboxConfig};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{SessionId, Store};
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::time::timeout;

use super::*;
use crate::liveness::contact::StoreContactTracker;
use crate::liveness::heartbeat::HeartbeatDependencies;
use crate::liveness::session::RunnerSession;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::served::ServedHandlers;
use crate::shared::shutdown::ShutdownSignal;

const HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// A module that exports a memory and an empty `_start`.
const MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Starts the listener of a runner that serves the kind `k` from this directory.
async fn start_listener(store: &Arc<dyn Store>, handlers: &Path) -> Arc<DueLaneWatcher> {
    std::fs::write(handlers.join("k.wasm"), MODULE).expect("written");
    let sandbox = Sandbox::new(SandboxConfig {
        concurrency: 1,
        ..SandboxConfig::default()
    })
    .expect("a sandbox");
    let registry = HandlerRegistry::start(HandlerRegistryConfig::new(handlers.to_owned()), sandbox)
        .expect("a directory");
    registry.wait_for_startup().await;

    let settings = RunnerSettings::resolve(&SettingLayers::default(), &MachineInfo::read())
        .expect("the defaults");
    let lane_watcher = Arc::new(DueLaneWatcher::new(Arc::new(ServedHandlers::new(
        registry, &settings,
    ))));
    assert_eq!(lane_watcher.served.kinds(), [name("k")]);

    let status = RunnerStatus::default();
    let store_handle = Arc::new(StoreHandle::new(store.clone(), &status));
    let identity = store.identity().await.expect("a new store");
    let session = RunnerSession::new(
        SessionId("s".into()),
        StoreContactTracker::new(settings.lease),
    );
    let parts = HeartbeatDependencies {
        store_handle: store_handle.clone(),
        session: Arc::new(session),
        in_flight: Arc::new(InFlightJobs::new(1)),
        lane_watcher: lane_watcher.clone(),
        shutdown: Arc::new(ShutdownSignal::new()),
        election: status.reporter.clone(),
    };
    let heartbeat = HeartbeatSender::new(&settings, identity, parts);

    let monitored = LoopMonitor::default().register("wakes");
    tokio::spawn(listen_to_store(
        store_handle,
        lane_watcher.clone(),
        Arc::new(heartbeat),
        monitored,
    ));
    lane_watcher
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_signal_of_a_new_job_wakes_the_claimer_with_its_due_time() {
    let data = tempfile::tempdir().expect("a directory");
    let handlers = tempfile::tempdir().expect("a directory");
    let store = SqliteStore::open(
        &data.path().join("jobs.db"),
        &name("test"),
        SqliteOptions::default(),
    );
    let store: Arc<dyn Store> = Arc::new(store.expect("a path"));
    let lane_watcher = start_listener(&store, handlers.path()).await;

    timeout(HANG_TIMEOUT, lane_watcher.changed())
        .await
        .expect("a subscription begins with `Missed`");
    let requested = lane_watcher.requested_refresh();
    assert_eq!(
        (requested.reread_list, requested.recheck_all),
        (true, true),
        "all lanes are to be checked"
    );

    lane_watcher
        .read_lane_list(&*store)
        .await
        .expect("the lanes");
    assert_eq!(lane_watcher.lanes().next_check_ms(), None);

    let job = NewJob {
        queue: name("other"),
        due: DueTime::In(3_600_000),
        ..NewJob::new(name("k"))
    };
    let due_ms = store.enqueue(&[job]).await.expect("taken")[0].due_ms;
    timeout(HANG_TIMEOUT, lane_watcher.changed())
        .await
        .expect("the claimer is woken");
    assert_eq!(lane_watcher.lanes().next_check_ms(), Some(due_ms));
}
