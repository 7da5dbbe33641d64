//! What wakes a runner: the store's signals, and changes of the handlers.

use std::sync::Arc;

use hourhand_store::WakeSignal;
use hourhand_telemetry::metrics::ModuleLoadCounter;
use hourhand_util::loop_monitor::LoopProgressReporter;

use crate::liveness::heartbeat::HeartbeatSender;
use crate::run::executor::JobExecutor;
use crate::shared::runner_state::SharedRunnerState;

#[cfg(test)]
mod tests;

/// Turns the store's signals into earlier claims and heartbeats.
pub(crate) async fn listen_to_store(
    runner: SharedRunnerState,
    heartbeat: Arc<HeartbeatSender>,
    monitored: LoopProgressReporter,
) {
    let store_handle = runner.store_handle;
    let lane_watcher = runner.lane_watcher;

    let mut wakes = store_handle.store.wakes();
    loop {
        let idle = monitored.idle();
        let Some(wake) = wakes.recv().await else {
            return;
        };
        drop(idle);

        match wake {
            WakeSignal::Due { lane, due_ms } => lane_watcher.on_due_signal(&lane, due_ms),
            WakeSignal::Heads(heads) => lane_watcher.on_heads_signal(&heads),
            WakeSignal::Recall(session) if session == *heartbeat.session_id() => {
                heartbeat.request()
            }
            WakeSignal::Recall(_) => {}
            WakeSignal::Missed => {
                heartbeat.request();
                lane_watcher.recheck_all_lanes();
            }
        }
    }
}

/// Reacts to each change of the handlers: wakes the claimer for new kinds, and releases prefetched
/// jobs that may no longer start.
pub(crate) async fn listen_to_handler_changes(
    runner: SharedRunnerState,
    executor: Arc<JobExecutor>,
    heartbeat: Arc<HeartbeatSender>,
    monitored: LoopProgressReporter,
) {
    let lane_watcher = runner.lane_watcher;
    let metrics = runner.store_handle.metrics.clone();

    let registry = &executor.served.registry;
    let mut generations = registry.subscribe();
    let mut loads = ModuleLoadCounter::default();

    loop {
        metrics.record_handler_loads(
            &executor.served.kinds(),
            loads.count_new(&registry.snapshot().files),
        );

        let idle = monitored.idle();
        if generations.changed().await.is_err() {
            return;
        }
        drop(idle);

        let snapshot = registry.snapshot();
        executor.release_prefetched(|job| !snapshot.kinds.contains_key(&job.job.kind));
        for (kind, handler) in snapshot.handlers() {
            // If a kind's limit was lowered, only its running jobs continue.
            if let Some(limit) = handler.concurrency
                && executor.in_flight.active_count(kind) > limit
            {
                executor.release_prefetched(|job| job.job.kind == *kind);
            }
        }

        lane_watcher.wake_claimer();
        heartbeat.request();
    }
}
