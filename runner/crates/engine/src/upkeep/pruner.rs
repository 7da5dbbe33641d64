//! Prunes what retention does not keep, in bounded steps. Runs while this runner has jobs, and when the store expects something
//! to expire.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_store::PruneProgress;
use hourhand_util::loop_monitor::LoopProgressReporter;

use crate::shared::runner_state::SharedRunnerState;

mod dropped;

use dropped::DroppedDeadLetterTracker;

/// The interval between steps while this runner has jobs, or something has expired.
const PRUNE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest interval between steps: other runners may have finished jobs and exited.
const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The pause between steps while there is more to prune.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// Prunes until shutdown is complete.
pub(crate) async fn run_pruner(runner: SharedRunnerState, monitored: LoopProgressReporter) {
    let store_handle = runner.store_handle;
    let in_flight = runner.in_flight;
    let shutdown = runner.shutdown;

    let mut dropped = DroppedDeadLetterTracker::default();
    let mut next_prune = monotonic();

    while !shutdown.is_finished() {
        monitored.step();
        let mut pause = PRUNE_INTERVAL;
        if in_flight.take_was_used() || next_prune <= monotonic() {
            next_prune = monotonic();
            let blocked = monitored.blocked_on_os();
            let pruned = store_handle.store.prune().await;
            drop(blocked);

            match pruned {
                Ok(pruned) => {
                    store_handle.health.record_success("prune");
                    log_dropped(&mut dropped, &pruned);

                    let until_expiry = pruned.again_ms.map(Duration::from_millis);
                    next_prune += until_expiry
                        .unwrap_or(PRUNE_INTERVAL_MAX)
                        .min(PRUNE_INTERVAL_MAX);
                    if pruned.more {
                        pause = BACKLOG_PAUSE;
                    }
                }
                Err(error) => store_handle.health.record_failure("prune", &error),
            }
        }

        let _idle = monitored.idle();
        tokio::time::sleep(pause).await;
    }
}

fn log_dropped(dropped: &mut DroppedDeadLetterTracker, pruned: &PruneProgress) {
    if let Some(line) = dropped.record_totals(pruned, monotonic()) {
        tracing::warn!(
            dropped = line.dropped, queues = line.queues, queue = %line.queue, total = line.total,
            "dead letters were dropped by a limit (dead_count, dead_bytes) before their age"
        );
    }
}
