//! The servers of webhooks, by origin. A job is claimed only when its server has a place for it, so the others wait in
//! the store, where they use no attempt, slot or timeout.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::{DatabaseState as State, MESSAGE_BYTES_MAX};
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
use super::in_flight::{InFlight, Room};
use super::served::Served;

mod limit;
mod outage;
mod server;
#[cfg(test)]
mod tests;
mod turns;

/// How long a server counts as busy after a claim got no place. A claimer that waits looks once a second.
const BUSY_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Origins(Mutex<HashMap<Origin, Server>>);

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
        act(self.0.lock().entry(origin.clone()).or_default())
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

    /// Returns why the job of this probe must not be sent, if so.
    pub(crate) fn probed(&self, origin: &Origin, manifest: &str, probe: Probe) -> Option<String> {
        self.with_log(origin, manifest, |server| {
            server.probed(manifest, probe, monotonic())
        })
    }

    /// Like [`Self::with`], and logs the beginning and the end of an outage.
    fn with_log<T>(&self, origin: &Origin, handler: &str, act: impl FnOnce(&mut Server) -> T) -> T {
        self.with(origin, |server| {
            let was_down = server.outage_cause(handler).is_some();
            let result = act(server);
            match server.outage_cause(handler) {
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
        let (mut servers, mut waits) = (self.0.lock(), BTreeMap::new());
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
                let (state, why) = match server.outage_cause(&handler.name).or(kind.stuck_job(now))
                {
                    Some(why) => (State::Unavailable, why),
                    None if server.keeps_refusing()
                        || kind.refused.is_some_and(|at| now < at + BUSY_FOR) =>
                    {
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
