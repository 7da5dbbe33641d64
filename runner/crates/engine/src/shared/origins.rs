//! The servers of webhooks, by origin. A job is claimed only when its server has a place for it, so the others wait in
//! the store, where they use no attempt, slot or timeout.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_admin::fleet::database_wait::{DatabaseState as State, MESSAGE_BYTES_MAX};
use hourhand_admin::fleet::origin_wait::OriginWait;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_handlers::{Handler, Snapshot};
use hourhand_sandbox::Probe;
use hourhand_sandbox::grants::Origin;
use hourhand_store::LaneClaim;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::outage::Outage;
pub(crate) use self::server::{End, Request};
use self::server::{Server, Want};
use super::in_flight::{InFlight, Room};
use super::served::Served;

mod limit;
mod outage;
mod server;
#[cfg(test)]
mod tests;

/// How long a server counts as busy after a claim got no place. A claimer that waits looks once a second.
const BUSY_FOR: Duration = Duration::from_secs(3);
/// A long job keeps the other suspects waiting for at most this time.
const TURN_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Origins {
    servers: Mutex<HashMap<Origin, Server>>,
    /// Notified when a request fails, because a probe may be due then.
    pub(crate) failed: Notify,
}

/// What one claim may take of the kinds that are webhooks.
#[derive(Default)]
pub(crate) struct Shares {
    /// The most jobs of each kind.
    pub(crate) most: BTreeMap<Name, u32>,
    /// For each origin whose kinds could take more than it has: its places, and those kinds by their turn.
    contested: Vec<(u32, Vec<Name>)>,
    /// When a pause ends that holds a kind back.
    pub(crate) opens_at: Option<Monotonic>,
}

impl Shares {
    /// Cuts a claim down to contested places. The store then gives them out by priority, and else in the lanes' order.
    pub(crate) fn bound(&self, room: &mut Room, lanes: &mut [LaneClaim]) {
        for (places, kinds) in &self.contested {
            (room.due, room.ahead) = (room.due.min(*places as usize), 0);
            // All other lanes keep their positions.
            let turn = |claim: &LaneClaim| kinds.iter().position(|kind| *kind == claim.lane.kind);
            let mut own: Vec<LaneClaim> = lanes
                .iter()
                .filter(|it| turn(it).is_some())
                .cloned()
                .collect();
            own.sort_by_cached_key(turn);
            lanes
                .iter_mut()
                .filter(|it| turn(it).is_some())
                .zip(own)
                .for_each(|(at, claim)| *at = claim);
        }
    }
}

pub(crate) fn origin_of(handler: &Handler) -> Option<&Origin> {
    Some(&handler.grants.webhook.as_ref()?.url.origin)
}

impl Served {
    /// How many jobs one claim may take of each of these kinds that is a webhook. `most` has their other limits.
    pub(crate) fn shares_of_origins<'a>(
        &self,
        kinds: impl Iterator<Item = &'a Name>,
        most: impl Fn(&Name) -> Option<u32>,
        in_flight: &InFlight,
    ) -> Shares {
        let (snapshot, mut shares) = (self.registry.snapshot(), Shares::default());
        let mut all: HashMap<&Origin, Vec<Want<'_>>> = HashMap::new();
        for (kind, versions) in kinds.filter_map(|kind| snapshot.kinds.get_key_value(kind)) {
            let handler = &versions.stable;
            let Some(origin) = origin_of(handler) else {
                continue;
            };
            let (most, busy) = (most(kind).unwrap_or(u32::MAX), in_flight.busy(kind));
            shares.most.insert(kind.clone(), 0);
            if most > 0 {
                all.entry(origin).or_default().push(Want {
                    kind,
                    weight: handler.weight,
                    busy,
                    most,
                    manifest: &handler.name,
                });
            }
        }
        for (origin, mut wants) in all {
            let its = || {
                snapshot
                    .handlers()
                    .filter(|(_, handler)| origin_of(handler) == Some(origin))
            };
            let fixed = its()
                .filter_map(|(_, handler)| handler.grants.webhook.as_ref()?.parallel)
                .min();
            let busy = its().map(|(kind, _)| in_flight.busy(kind)).sum();
            let now = monotonic();
            let (free, opens_at) = self.origins.with(origin, |it| {
                (it.share(&mut wants, busy, fixed, now), it.opens_at(now))
            });
            shares.opens_at = shares.opens_at.into_iter().chain(opens_at).min();
            shares
                .most
                .extend(wants.iter().map(|want| (want.kind.clone(), want.most)));
            if wants.iter().map(|want| want.most).sum::<u32>() > free {
                shares
                    .contested
                    .push((free, wants.iter().map(|want| want.kind.clone()).collect()));
            }
        }
        shares
    }
}

impl Origins {
    fn with<T>(&self, origin: &Origin, act: impl FnOnce(&mut Server) -> T) -> T {
        act(self.servers.lock().entry(origin.clone()).or_default())
    }

    /// Counts a request, until [`Self::end`].
    pub(crate) fn begin(&self, origin: &Origin, kind: &Name, manifest: &str) -> Request {
        self.with(origin, |server| server.begin(kind, manifest, monotonic()))
    }

    /// Closes a request. Returns how often in a row the receiver was busy although it had no request of this runner.
    pub(crate) fn end(&self, origin: &Origin, request: &Request, end: Option<End>) -> u32 {
        self.with_log(origin, &request.manifest, |server| {
            server.end(request, end, monotonic());
            if server.outages.contains_key(&request.manifest) {
                self.failed.notify_one();
            }
            server.lone_refusals
        })
    }

    /// Lets one suspect run at a time. Returns the end of its turn, or `None` if another one has the turn.
    pub(crate) fn take_turn(&self, origin: &Origin) -> Option<Monotonic> {
        let now = monotonic();
        self.with(origin, |server| {
            let is_free = server.turn_until.is_none_or(|until| until <= now);
            is_free.then(|| *server.turn_until.insert(now + TURN_MAX))
        })
    }

    pub(crate) fn end_turn(&self, origin: &Origin, turn: Monotonic) {
        self.with(origin, |server| {
            server.turn_until.take_if(|until| *until == turn);
        });
    }

    /// The origins and manifests to probe now.
    pub(crate) fn take_due_probes(&self, now: Monotonic) -> Vec<(Origin, String)> {
        let mut due = Vec::new();
        for (origin, server) in &mut *self.servers.lock() {
            for (manifest, outage) in &mut server.outages {
                if outage.take_due_probe(now) {
                    due.push((origin.clone(), manifest.clone()));
                }
            }
        }
        due
    }

    pub(crate) fn next_probe_at(&self) -> Option<Monotonic> {
        let servers = self.servers.lock();
        let outages = servers.values().flat_map(|server| server.outages.values());
        outages.filter_map(Outage::next_probe_at).min()
    }

    pub(crate) fn probed(&self, origin: &Origin, manifest: &str, probe: Probe) {
        self.with_log(origin, manifest, |server| {
            let outage = server.outages.get_mut(manifest);
            if outage.is_some_and(|outage| outage.probed(probe, monotonic())) {
                server.outages.remove(manifest);
            }
        });
    }

    /// Like [`Self::with`], and logs the beginning and the end of an outage.
    fn with_log<T>(&self, origin: &Origin, handler: &str, act: impl FnOnce(&mut Server) -> T) -> T {
        self.with(origin, |server| {
            let was_down = server.trouble(handler).is_some();
            let result = act(server);
            match server.trouble(handler) {
                Some(why) if !was_down => {
                    tracing::warn!(%origin, handler, why, "application unavailable: its jobs wait")
                }
                None if was_down => tracing::info!(%origin, handler, "application available again"),
                _ => {}
            }
            result
        })
    }

    /// The servers that kinds wait for. Also forgets those that are idle.
    pub(crate) fn waits(&self, snapshot: &Snapshot, now: Monotonic) -> Vec<OriginWait> {
        let (mut servers, mut waits) = (self.servers.lock(), BTreeMap::new());
        servers.retain(|_, server| server.tidy(now));
        for (origin, server) in &*servers {
            let busy = format!("it takes no more requests now, with {} open", server.open());
            for (name, kind) in &server.kinds {
                let Some(handler) = snapshot
                    .handler(name)
                    .filter(|it| origin_of(it) == Some(origin))
                else {
                    continue;
                };
                let (state, why) = match server.trouble(&handler.name) {
                    Some(why) => (State::Unavailable, why),
                    None if kind.refused.is_some_and(|at| now < at + BUSY_FOR) => {
                        (State::Busy, &*busy)
                    }
                    None => continue,
                };
                let (origin, message) = (
                    origin.to_string(),
                    capped(why.to_owned(), MESSAGE_BYTES_MAX),
                );
                let new = OriginWait {
                    origin: origin.clone(),
                    state,
                    kinds: Vec::new(),
                    message,
                };
                waits
                    .entry((state, origin, why.to_owned()))
                    .or_insert(new)
                    .kinds
                    .push(name.clone());
            }
        }
        waits.into_values().collect()
    }
}
