//! Prunes what retention does not keep, in bounded steps. Runs while this runner has jobs, and when the store expects something
//! to expire.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_store::Pruned;
use hourhand_util::loop_monitor::MonitoredLoop;

use crate::liveness::store_link::StoreLink;
use crate::shared::in_flight::InFlight;
use crate::shared::shutdown::Shutdown;

mod dropped;

use dropped::Dropped;

/// The interval between steps while this runner has jobs, or something has expired.
const PRUNE_EVERY: Duration = Duration::from_secs(5);
/// The longest interval between steps: other runners may have finished jobs and exited.
const PRUNE_AT_LEAST: Duration = Duration::from_secs(300);
/// The pause between steps while there is more to prune.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// Prunes until shutdown is complete.
pub(crate) async fn prune(
    link: Arc<StoreLink>,
    in_flight: Arc<InFlight>,
    shutdown: Arc<Shutdown>,
    monitored: MonitoredLoop,
) {
    let mut dropped = Dropped::default();
    let mut next_prune = monotonic();

    while !shutdown.is_over() {
        monitored.step();
        let mut pause = PRUNE_EVERY;
        if in_flight.has_worked() || next_prune <= monotonic() {
            next_prune = monotonic();
            let blocked = monitored.blocked_on_os();
            let pruned = link.store.prune().await;
            drop(blocked);

            match pruned {
                Ok(pruned) => {
                    link.health.succeeded("prune");
                    log_dropped(&mut dropped, &pruned);

                    let until_expiry = pruned.again_ms.map(Duration::from_millis);
                    next_prune += until_expiry.unwrap_or(PRUNE_AT_LEAST).min(PRUNE_AT_LEAST);
                    if pruned.more {
                        pause = BACKLOG_PAUSE;
                    }
                }
                Err(error) => link.health.failed("prune", &error),
            }
        }

        let _idle = monitored.idle();
        tokio::time::sleep(pause).await;
    }
}

fn log_dropped(dropped: &mut Dropped, pruned: &Pruned) {
    if let Some(line) = dropped.take_in(pruned, monotonic()) {
        tracing::warn!(
            dropped = line.dropped, queues = line.queues, queue = %line.queue, total = line.total,
            "dead letters were dropped by a limit (dead_count, dead_bytes) before their age"
        );
    }
}
