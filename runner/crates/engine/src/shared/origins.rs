//! The servers of webhooks, by origin. A job is claimed only when its server has capacity for it.
//! The other jobs wait in the store, where they use no attempt, slot or timeout.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::{DatabaseState, MESSAGE_BYTES_MAX};
use hourhand_fleet::origin_wait::OriginWait;
use hourhand_handlers::{Handler, Snapshot};
use hourhand_sandbox::Probe;
use hourhand_sandbox::grants::Origin;
use hourhand_store::LaneClaim;
use parking_lot::Mutex;

pub(crate) use self::server::{End, Request};
use self::server::{Server, Want};
use self::turns::Turns;
pub(crate) use self::turns::{HeldTurn, Turn};
use super::earliest;
use super::in_flight::{InFlight, Room};
use super::served::Served;

mod limit;
mod outage;
mod server;
#[cfg(test)]
mod tests;
mod turns;

/// How long a server counts as busy after it had no capacity for a claim. A waiting claimer polls
/// once a second.
const BUSY_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Origins(Mutex<HashMap<Origin, Server>>);

/// How many webhook jobs one claim may take.
#[derive(Default)]
pub(crate) struct Shares {
    /// By kind.
    pub(crate) most: BTreeMap<Name, u32>,
    contested: Vec<OversubscribedOrigin>,
    /// When the first pause ends that holds a kind back.
    pub(crate) opens_at: Option<Monotonic>,
}

/// An origin whose kinds together could take more jobs than it has capacity for.
struct OversubscribedOrigin {
    capacity: u32,
    /// In the order in which they get the capacity.
    kinds: Vec<Name>,
}

impl Shares {
    /// Cuts a claim down to the capacity of oversubscribed origins, and sorts their lanes. The
    /// store then picks jobs by priority, and otherwise in the lanes' order.
    pub(crate) fn bound(&self, capacity: &mut Room, lanes: &mut [LaneClaim]) {
        for origin in &self.contested {
            capacity.due = capacity.due.min(origin.capacity as usize);
            capacity.ahead = 0;

            let rank = |claim: &LaneClaim| {
                origin
                    .kinds
                    .iter()
                    .position(|kind| *kind == claim.lane.kind)
            };
            let mut sorted: Vec<LaneClaim> = lanes
                .iter()
                .filter(|claim| rank(claim).is_some())
                .cloned()
                .collect();
            sorted.sort_by_cached_key(rank);

            // All other lanes keep their positions.
            let positions = lanes.iter_mut().filter(|claim| rank(claim).is_some());
            for (position, claim) in positions.zip(sorted) {
                *position = claim;
            }
        }
    }
}

pub(crate) fn origin_of(handler: &Handler) -> Option<&Origin> {
    Some(&handler.grants.webhook.as_ref()?.url.origin)
}

impl Served {
    /// How many jobs one claim may take of each of these kinds that is a webhook. `other_limit`
    /// returns a kind's limit without regard to its server.
    pub(crate) fn shares_of_origins<'a>(
        &self,
        kinds: impl Iterator<Item = &'a Name>,
        other_limit: impl Fn(&Name) -> Option<u32>,
        in_flight: &InFlight,
    ) -> Shares {
        let snapshot = self.registry.snapshot();
        let mut limits = Shares::default();

        let mut demands_by_origin: HashMap<&Origin, Vec<Want<'_>>> = HashMap::new();
        for (kind, versions) in kinds.filter_map(|kind| snapshot.kinds.get_key_value(kind)) {
            let handler = &versions.stable;
            let Some(origin) = origin_of(handler) else {
                continue;
            };

            let demand = Want {
                kind,
                manifest: &handler.name,
                weight: handler.weight,
                most: other_limit(kind).unwrap_or(u32::MAX),
                busy: in_flight.busy(kind),
            };
            limits.most.insert(kind.clone(), 0);
            if demand.most > 0 {
                demands_by_origin.entry(origin).or_default().push(demand);
            }
        }

        for (origin, mut demands) in demands_by_origin {
            let origin_handlers = || {
                snapshot
                    .handlers()
                    .filter(|(_, handler)| origin_of(handler) == Some(origin))
            };
            let fixed_limit = origin_handlers()
                .filter_map(|(_, handler)| handler.grants.webhook.as_ref()?.parallel)
                .min();
            let claimed = origin_handlers()
                .map(|(kind, _)| in_flight.busy(kind))
                .sum();

            let now = monotonic();
            let capacity = self.origins.with(origin, |server| {
                let capacity = server.share(&mut demands, claimed, fixed_limit, now);
                limits.opens_at = earliest(limits.opens_at, server.opens_at(now));
                capacity
            });

            for demand in &demands {
                limits.most.insert(demand.kind.clone(), demand.most);
            }
            let total_demand: u32 = demands.iter().map(|demand| demand.most).sum();
            if total_demand > capacity {
                let kinds = demands.iter().map(|demand| demand.kind.clone()).collect();
                limits
                    .contested
                    .push(OversubscribedOrigin { capacity, kinds });
            }
        }
        limits
    }
}

impl Origins {
    fn with<T>(&self, origin: &Origin, action: impl FnOnce(&mut Server) -> T) -> T {
        action(self.0.lock().entry(origin.clone()).or_default())
    }

    /// Counts a request, until [`Self::end`].
    pub(crate) fn begin(&self, origin: &Origin, kind: &Name, manifest: &str) -> Request {
        self.with(origin, |server| server.begin(kind, manifest, monotonic()))
    }

    /// Closes a request. Returns whether its job was refused so often that it may block the other jobs.
    pub(crate) fn end(&self, origin: &Origin, request: &Request, end: Option<End>) -> bool {
        self.with_log(origin, &request.manifest, |server| {
            server.end(request, end, monotonic())
        })
    }

    pub(crate) fn turns(&self, origin: &Origin) -> Turns {
        self.with(origin, |server| server.turns.clone())
    }

    /// Records the result of a probe. Returns the reason if the probe's job must not be sent.
    pub(crate) fn probed(&self, origin: &Origin, manifest: &str, probe: Probe) -> Option<String> {
        self.with_log(origin, manifest, |server| {
            server.probed(manifest, probe, monotonic())
        })
    }

    /// Like [`Self::with`], and logs the beginning and the end of an outage.
    fn with_log<T>(
        &self,
        origin: &Origin,
        handler: &str,
        action: impl FnOnce(&mut Server) -> T,
    ) -> T {
        self.with(origin, |server| {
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
    pub(crate) fn waits(&self, snapshot: &Snapshot, now: Monotonic) -> Vec<OriginWait> {
        let mut servers = self.0.lock();
        servers.retain(|_, server| server.tidy(now));

        let mut waits = BTreeMap::new();
        for (origin, server) in &*servers {
            let busy_message =
                format!("it takes no more requests now, with {} open", server.open());

            for (name, kind) in &server.kinds {
                let Some(handler) = snapshot.handler(name) else {
                    continue;
                };
                if origin_of(handler) != Some(origin) {
                    continue;
                }

                let failure = server.outage_cause(&handler.name).or(kind.stuck_job(now));
                let was_held_back = kind.refused.is_some_and(|at| now < at + BUSY_FOR);
                let (state, cause) = match failure {
                    Some(cause) => (DatabaseState::Unavailable, cause),
                    None if server.keeps_refusing() || was_held_back => {
                        (DatabaseState::Busy, &*busy_message)
                    }
                    None => continue,
                };

                let key = (state, origin.to_string(), cause.to_owned());
                let wait = waits.entry(key).or_insert_with(|| OriginWait {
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
