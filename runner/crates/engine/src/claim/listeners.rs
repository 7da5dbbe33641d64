//! What wakes a runner: the store's signals, and changes of the handlers.

use std::sync::Arc;

use hourhand_store::Wake;
use hourhand_telemetry::metrics::{Loads, Metrics};
use hourhand_util::loop_monitor::MonitoredLoop;

use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_link::StoreLink;
use crate::run::executor::Executor;
use crate::shared::next_due::NextDue;

#[cfg(test)]
mod tests;

/// Turns the store's signals into earlier claims and heartbeats.
pub(crate) async fn listen_to_store(
    link: Arc<StoreLink>,
    next_due: Arc<NextDue>,
    heartbeat: Arc<Heartbeat>,
    monitored: MonitoredLoop,
) {
    let mut wakes = link.store.wakes();
    loop {
        let idle = monitored.idle();
        let Some(wake) = wakes.recv().await else {
            return;
        };
        drop(idle);

        match wake {
            Wake::Due { lane, due_ms } => next_due.signalled(&lane, due_ms),
            Wake::Heads(heads) => next_due.told(&heads),
            Wake::Recall(session) if session == *heartbeat.session() => heartbeat.request(),
            Wake::Recall(_) => {}
            Wake::Missed => {
                heartbeat.request();
                next_due.look_at_all();
            }
        }
    }
}

/// Reacts to each change of the handlers: wakes the claimer for new kinds, and releases prefetched
/// jobs that may no longer start.
pub(crate) async fn follow_handlers(
    executor: Arc<Executor>,
    next_due: Arc<NextDue>,
    heartbeat: Arc<Heartbeat>,
    metrics: Arc<Metrics>,
    monitored: MonitoredLoop,
) {
    let registry = &executor.served.registry;
    let mut generations = registry.subscribe();
    let mut loads = Loads::default();

    loop {
        metrics.handlers(
            &executor.served.kinds(),
            loads.count(&registry.snapshot().files),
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
                && executor.in_flight.busy(kind) > limit
            {
                executor.release_prefetched(|job| job.job.kind == *kind);
            }
        }

        next_due.wake();
        heartbeat.request();
    }
}
