//! Prunes what retention does not keep, in bounded steps. Runs while this runner has jobs, when limits may have changed, and
//! when the store expects something to expire.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_store::{PruneProgress, RetentionInForce};
use hourhand_util::loop_monitor::LoopProgressReporter;

use crate::shared::peer_retention::PeerLimits;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::served::ServedHandlers;

mod dropped;

use dropped::DroppedDeadLetterTracker;

/// The interval between steps while this runner has jobs, or something has expired.
const PRUNE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest interval between steps: other runners may have finished jobs and exited.
const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The pause between steps while there is more to prune, or the runner starts.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// What the limits in force depend on, besides this runner's settings.
#[derive(PartialEq, Eq)]
struct LimitSources {
    handlers_generation: u64,
    peers: Arc<PeerLimits>,
}

impl LimitSources {
    /// `None` while the runner starts. A prune then could remove jobs that a longer limit keeps.
    fn current(served: &ServedHandlers) -> Option<Self> {
        if !served.registry.is_startup_complete() {
            return None;
        }
        Some(Self {
            handlers_generation: served.registry.snapshot().generation,
            peers: served.retention.peers.limits()?,
        })
    }
}

/// Prunes until shutdown is complete.
pub(crate) async fn run_pruner(runner: SharedRunnerState, monitored: LoopProgressReporter) {
    let store_handle = runner.store_handle;
    let in_flight = runner.in_flight;
    let shutdown = runner.shutdown;

    let served = runner.served.clone();
    let in_force = RetentionInForce::new(move |lane| {
        served
            .retention
            .in_force(lane)
            .filter(|_| served.serves_lane(lane))
    });

    let mut dropped = DroppedDeadLetterTracker::default();
    let mut next_prune = monotonic();
    let mut applied = None;

    while !shutdown.is_finished() {
        monitored.step();
        let mut pause = PRUNE_INTERVAL;
        let sources = LimitSources::current(&runner.served);
        if sources.is_none() {
            pause = BACKLOG_PAUSE;
        } else if in_flight.take_was_used() || next_prune <= monotonic() || sources != applied {
            applied = sources;
            next_prune = monotonic();
            let blocked = monitored.blocked_on_os();
            let pruned = store_handle.store.prune(&in_force).await;
            drop(blocked);

            match pruned {
                Ok(pruned) => {
                    store_handle.health.record_success("prune");
                    log_dropped(&mut dropped, &pruned);

                    // The next step reports the dead letters that this one has removed.
                    if pruned.jobs == 0 {
                        let until_expiry = pruned.again_ms.map(Duration::from_millis);
                        next_prune += until_expiry
                            .unwrap_or(PRUNE_INTERVAL_MAX)
                            .min(PRUNE_INTERVAL_MAX);
                    }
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
            "dead letters were dropped by a limit (dead_age, dead_count or dead_bytes)"
        );
    }
}
