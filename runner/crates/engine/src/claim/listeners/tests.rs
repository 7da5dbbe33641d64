//! A signal of the store reaches the claimer. No heartbeat runs here, so nothing else can find the job.

use std::path::Path;
use std::time::Duration;

use hourhand_config::machine::Machine;
use hourhand_config::{Layers, RunSettings};
use hourhand_core::job::{Due, NewJob};
use hourhand_core::names::Name;
use hourhand_handlers::{Registry, RegistryConfig};
use hourhand_sandbox::{Sandbox, SandboxConfig};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{SessionId, Store};
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::time::timeout;

use super::*;
use crate::liveness::contact::Contact;
use crate::liveness::heartbeat::HeartbeatDependencies;
use crate::liveness::session::Session;
use crate::shared::in_flight::InFlight;
use crate::shared::served::Served;
use crate::shared::shutdown::Shutdown;

const PATIENCE: Duration = Duration::from_secs(120);
/// A module that exports a memory and an empty `_start`.
const MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\
    \x07\x13\x02\x06memory\x02\0\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Starts the listener of a runner that serves the kind `k` from this directory.
async fn listening(store: &Arc<dyn Store>, handlers: &Path) -> Arc<NextDue> {
    std::fs::write(handlers.join("k.wasm"), MODULE).expect("written");
    let sandbox = Sandbox::new(SandboxConfig {
        concurrency: 1,
        ..SandboxConfig::default()
    })
    .expect("a sandbox");
    let registry =
        Registry::start(RegistryConfig::new(handlers.to_owned()), sandbox).expect("a directory");
    registry.settled().await;

    let settings =
        RunSettings::resolve(&Layers::default(), &Machine::read(), false).expect("the defaults");
    let next_due = Arc::new(NextDue::new(Arc::new(Served::new(registry, &settings))));
    assert_eq!(next_due.served.kinds(), [name("k")]);

    let status = RunnerStatus::default();
    let link = Arc::new(StoreLink::new(store.clone(), &status));
    let identity = store.identity().await.expect("a new store");
    let session = Session::new(SessionId("s".into()), Contact::new(settings.lease));
    let parts = HeartbeatDependencies {
        link: link.clone(),
        session: Arc::new(session),
        in_flight: Arc::new(InFlight::new(1)),
        next_due: next_due.clone(),
        shutdown: Arc::new(Shutdown::new()),
        reporter: status.reporter.clone(),
    };
    let heartbeat = Heartbeat::new(&settings, identity, parts);

    let monitored = LoopMonitor::default().enter("wakes");
    tokio::spawn(listen_to_store(
        link,
        next_due.clone(),
        Arc::new(heartbeat),
        monitored,
    ));
    next_due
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
    let next_due = listening(&store, handlers.path()).await;

    timeout(PATIENCE, next_due.changed())
        .await
        .expect("a subscription begins with `Missed`");
    let requested = next_due.wanted();
    assert_eq!(
        (requested.reread_list, requested.recheck_all),
        (true, true),
        "all lanes are to be checked"
    );

    next_due.read_list(&*store).await.expect("the lanes");
    assert_eq!(next_due.lanes().next_ms(), None);

    let job = NewJob {
        queue: name("other"),
        due: Due::In(3_600_000),
        ..NewJob::new(name("k"))
    };
    let due_ms = store.enqueue(&[job]).await.expect("taken")[0].due_ms;
    timeout(PATIENCE, next_due.changed())
        .await
        .expect("the claimer is woken");
    assert_eq!(next_due.lanes().next_ms(), Some(due_ms));
}
