//! The servers of webhooks, by origin. A job is claimed only when its server has capacity for it.
//! The other jobs wait in the store, where they use no attempt, slot or timeout.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::{DependencyDownOrBusy, MESSAGE_BYTES_MAX};
use hourhand_fleet::origin_wait::KindsWaitingForWebhookServer;
use hourhand_handlers::{Handler, HandlersSnapshot};
use hourhand_sandbox::WebhookProbeResult;
use hourhand_sandbox::grants::OriginPattern;
use parking_lot::Mutex;

use self::isolation::WebhookCrashIsolationLocks;
pub(crate) use self::isolation::{WebhookCrashIsolationGuard, WebhookCrashIsolationPeriod};
pub(crate) use self::server::{OpenWebhookRequest, WebhookRequestResult};
use self::server::{WebhookKindDemand, WebhookServerState};
use crate::shared::claim_limits::{ClaimDemand, ClaimLimits, OversubscribedServer};
use crate::shared::earliest;

mod isolation;
mod limit;
mod outage;
mod server;
#[cfg(test)]
mod tests;

/// How long a server counts as busy after it had no capacity for a claim. A waiting claimer polls
/// once a second.
const BUSY_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct WebhookServerStatesByOrigin(Mutex<HashMap<OriginPattern, WebhookServerState>>);

pub(crate) fn webhook_origin(handler: &Handler) -> Option<&OriginPattern> {
    Some(&handler.grants.webhook.as_ref()?.url.origin)
}

impl WebhookServerStatesByOrigin {
    /// Limits each claimable kind that is a webhook to its share of its server's capacity.
    pub(super) fn share_capacity(&self, claim: &ClaimDemand<'_>, limits: &mut ClaimLimits) {
        let ClaimDemand {
            lanes,
            kind_limit,
            snapshot,
            in_flight,
        } = *claim;
        let kinds = lanes.claimable_kinds();

        let mut demands_by_origin: HashMap<&OriginPattern, Vec<WebhookKindDemand<'_>>> =
            HashMap::new();
        for (kind, versions) in kinds.filter_map(|kind| snapshot.kinds.get_key_value(kind)) {
            let handler = &versions.stable;
            let Some(origin) = webhook_origin(handler) else {
                continue;
            };

            let demand = WebhookKindDemand {
                kind,
                manifest: &handler.name,
                weight: handler.weight,
                max_jobs: kind_limit(kind).unwrap_or(u32::MAX),
                claimed: in_flight.active_count(kind),
            };
            limits.max_jobs.insert(kind.clone(), 0);
            if demand.max_jobs > 0 {
                demands_by_origin.entry(origin).or_default().push(demand);
            }
        }

        for (origin, mut demands) in demands_by_origin {
            let origin_handlers = || {
                snapshot
                    .handlers()
                    .filter(|(_, handler)| webhook_origin(handler) == Some(origin))
            };
            let fixed_limit = origin_handlers()
                .filter_map(|(_, handler)| handler.grants.webhook.as_ref()?.parallel)
                .min();
            let claimed = origin_handlers()
                .map(|(kind, _)| in_flight.active_count(kind))
                .sum();

            let now = monotonic();
            let capacity = self.with_server(origin, |server| {
                let capacity = server.allocate_capacity(&mut demands, claimed, fixed_limit, now);
                limits.pause_ends_at = earliest(limits.pause_ends_at, server.pause_ends_at(now));
                capacity
            });

            for demand in &demands {
                limits.max_jobs.insert(demand.kind.clone(), demand.max_jobs);
            }
            let total_demand: u32 = demands.iter().map(|demand| demand.max_jobs).sum();
            if total_demand > capacity {
                let kinds = demands.iter().map(|demand| demand.kind.clone()).collect();
                limits
                    .oversubscribed
                    .push(OversubscribedServer { capacity, kinds });
            }
        }
    }

    fn with_server<T>(
        &self,
        origin: &OriginPattern,
        action: impl FnOnce(&mut WebhookServerState) -> T,
    ) -> T {
        action(self.0.lock().entry(origin.clone()).or_default())
    }

    /// Counts a request, until [`Self::end_request`].
    pub(crate) fn begin_request(
        &self,
        origin: &OriginPattern,
        kind: &Name,
        manifest: &str,
    ) -> OpenWebhookRequest {
        self.with_server(origin, |server| {
            server.begin_request(kind, manifest, monotonic())
        })
    }

    /// Closes a request. Returns whether its job was refused so often that it may block the other jobs.
    pub(crate) fn end_request(
        &self,
        origin: &OriginPattern,
        request: &OpenWebhookRequest,
        end: Option<WebhookRequestResult>,
    ) -> bool {
        self.with_outage_logging(origin, &request.manifest, |server| {
            server.end_request(request, end, monotonic())
        })
    }

    pub(crate) fn isolation_locks(&self, origin: &OriginPattern) -> WebhookCrashIsolationLocks {
        self.with_server(origin, |server| server.isolation_locks.clone())
    }

    /// Records the result of a probe. Returns the reason if the probe's job must not be sent.
    pub(crate) fn record_probe(
        &self,
        origin: &OriginPattern,
        manifest: &str,
        probe: WebhookProbeResult,
    ) -> Option<String> {
        self.with_outage_logging(origin, manifest, |server| {
            server.record_probe(manifest, probe, monotonic())
        })
    }

    /// Like [`Self::with_server`], and logs the beginning and the end of an outage.
    fn with_outage_logging<T>(
        &self,
        origin: &OriginPattern,
        handler: &str,
        action: impl FnOnce(&mut WebhookServerState) -> T,
    ) -> T {
        self.with_server(origin, |server| {
            let was_down = server.outage_cause(handler).is_some();
            let result = action(server);

            match server.outage_cause(handler) {
                Some(cause) if !was_down => {
                    tracing::warn!(%origin, handler, why = cause, "application unavailable: its jobs wait")
                }
                None if was_down => tracing::info!(%origin, handler, "application available again"),
                _ => {}
            }
            result
        })
    }

    /// The servers that kinds wait for. Also forgets those that are idle.
    pub(crate) fn waits(
        &self,
        snapshot: &HandlersSnapshot,
        now: Monotonic,
    ) -> Vec<KindsWaitingForWebhookServer> {
        let mut servers = self.0.lock();
        servers.retain(|_, server| server.forget_idle_kinds(now));

        let mut waits = BTreeMap::new();
        for (origin, server) in &*servers {
            let busy_message = format!(
                "it takes no more requests now, with {} open",
                server.open_requests()
            );

            for (name, kind) in &server.kinds {
                let Some(handler) = snapshot.handler(name) else {
                    continue;
                };
                if webhook_origin(handler) != Some(origin) {
                    continue;
                }

                let failure = server.outage_cause(&handler.name).or(kind.stuck_job(now));
                let was_held_back = kind.held_back_at.is_some_and(|at| now < at + BUSY_FOR);
                let (state, cause) = match failure {
                    Some(cause) => (DependencyDownOrBusy::Unavailable, cause),
                    None if server.keeps_refusing() || was_held_back => {
                        (DependencyDownOrBusy::Busy, &*busy_message)
                    }
                    None => continue,
                };

                let key = (state, origin.to_string(), cause.to_owned());
                let wait = waits
                    .entry(key)
                    .or_insert_with(|| KindsWaitingForWebhookServer {
                        origin: origin.to_string(),
                        state,
                        kinds: Vec::new(),
                        message: capped(cause.to_owned(), MESSAGE_BYTES_MAX),
                    });
                wait.kinds.push(name.clone());
            }
        }
        waits.into_values().collect()
    }
}
