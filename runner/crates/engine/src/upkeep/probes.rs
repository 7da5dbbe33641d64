//! Probes the applications that webhook jobs wait for.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_sandbox::grants::Origin;
use hourhand_sandbox::{Probe, Sandbox};
use tokio::task::JoinSet;

use crate::shared::next_due::NextDue;
use crate::shared::origins::origin_of;

/// The longest sleep while no probe is due.
const IDLE_SLEEP: Duration = Duration::from_secs(3_600);

/// Runs until it is dropped.
pub(crate) async fn probe_origins(sandbox: Arc<Sandbox>, next_due: Arc<NextDue>) {
    let origins = &next_due.served.origins;
    let mut probes = JoinSet::new();
    loop {
        let now = monotonic();
        for (origin, manifest) in origins.take_due_probes(now) {
            probes.spawn(probe(sandbox.clone(), next_due.clone(), origin, manifest));
        }

        let next_at = origins.next_probe_at().unwrap_or(now + IDLE_SLEEP);
        tokio::select! {
            () = tokio::time::sleep_until(next_at.into()) => {}
            () = origins.failed.notified() => {}
            Some(_) = probes.join_next() => {}
        }
    }
}

async fn probe(sandbox: Arc<Sandbox>, next_due: Arc<NextDue>, origin: Origin, manifest: String) {
    let served = &next_due.served;
    let snapshot = served.registry.snapshot();
    let mut handlers = snapshot.handlers().map(|(_, handler)| handler);
    let handler = handlers.find(|it| it.name == manifest && origin_of(it) == Some(&origin));

    let probe = match handler {
        Some(handler) => sandbox.probe(&handler.module, &handler.grants).await,
        None => None,
    };
    // An edited manifest may take no probes any more. Its jobs must not wait for one.
    let probe = probe.unwrap_or(Probe::Marked);

    served.origins.probed(&origin, &manifest, probe);
    next_due.wake();
}
