//! Announces that a runner has started to serve.

use std::sync::Arc;

use hourhand_telemetry::status::RunnerStatus;

use super::systemd::{RunnerReadiness, SystemdNotifier, SystemdStatusSources};
use crate::liveness::heartbeat::HeartbeatSender;

/// Reports readiness to the log, `/readyz` and the service manager once every module found at
/// startup has loaded or failed. Then keeps the service manager up to date.
pub(crate) async fn report_readiness(
    runner: SystemdStatusSources,
    heartbeat: Arc<HeartbeatSender>,
    systemd: Arc<SystemdNotifier>,
    status: RunnerStatus,
) {
    tokio::select! {
        () = runner.served.registry.wait_for_startup() => {}
        () = systemd.run_watchdog(&runner, RunnerReadiness::Loading) => {}
    }

    // Heartbeat first, so that a job enqueued after the log line below finds its kind served.
    if let Err(error) = heartbeat.send(None).await {
        runner
            .store_handle
            .health
            .record_failure("heartbeat", &error);
    }

    let served = Arc::clone(&runner.served);
    status.set_handler_readiness(move || served.check_ready());

    let kinds = runner.served.kinds();
    let kinds: Vec<String> = kinds.iter().map(ToString::to_string).collect();
    tracing::info!(kinds = kinds.join(","), session = %heartbeat.session_id(), "the runner serves");

    systemd.notify_ready(&runner);
    systemd
        .run_watchdog(&runner, RunnerReadiness::Serving)
        .await;
}
