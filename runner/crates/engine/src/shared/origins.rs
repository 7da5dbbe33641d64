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
use hourhand_sandbox::grants::Origin;
use parking_lot::Mutex;

pub(crate) use self::server::{End, Request, Verdict};
use self::server::{Server, Want};
use super::in_flight::InFlight;
use super::served::Served;

mod health;
mod limit;
mod server;
#[cfg(test)]
mod tests;

/// How long a server counts as busy after a claim got no place. A claimer that waits looks once a second.
const BUSY_FOR: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Origins(Mutex<HashMap<Origin, Server>>);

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
    ) -> BTreeMap<Name, u32> {
        let (snapshot, mut shares) = (self.registry.snapshot(), BTreeMap::new());
        let mut all: HashMap<&Origin, Vec<Want<'_>>> = HashMap::new();
        for (kind, handler) in kinds.filter_map(|kind| snapshot.handlers.get_key_value(kind)) {
            let Some(origin) = origin_of(handler) else { continue };
            let (most, busy) = (most(kind).unwrap_or(u32::MAX), in_flight.busy(kind));
            shares.insert(kind.clone(), 0);
            if most > 0 {
                all.entry(origin).or_default().push(Want {
                    kind,
                    weight: handler.weight,
                    busy,
                    most,
                    share: 0,
                });
            }
        }
        for (origin, mut wants) in all {
            let its = || snapshot.handlers.iter().filter(|(_, handler)| origin_of(handler) == Some(origin));
            let fixed = its().filter_map(|(_, handler)| handler.grants.webhook.as_ref()?.parallel).min();
            let busy = its().map(|(kind, _)| in_flight.busy(kind)).sum();
            self.origins.with(origin, |server| server.share(&mut wants, busy, fixed, monotonic()));
            shares.extend(wants.iter().map(|want| (want.kind.clone(), want.share)));
        }
        shares
    }
}

impl Origins {
    fn with<T>(&self, origin: &Origin, act: impl FnOnce(&mut Server) -> T) -> T {
        act(self.0.lock().entry(origin.clone()).or_default())
    }

    /// Counts the request of the job with this record number, until [`Self::end`].
    pub(crate) fn begin(&self, origin: &Origin, kind: &Name, record: u64) -> Request {
        self.with(origin, |server| server.begin(kind, record, monotonic()))
    }

    /// Closes a request, and logs the beginning and the end of an outage.
    pub(crate) fn end(&self, origin: &Origin, request: Request, end: Option<End>) -> Verdict {
        self.with(origin, |server| {
            let kind = &request.kind;
            let was_down = server.kinds[kind].health.trouble().is_some();
            let verdict = server.end(&request, end, monotonic());
            match server.kinds[kind].health.trouble() {
                Some(why) if !was_down => {
                    tracing::warn!(%origin, %kind, why, "application unavailable: its jobs wait")
                }
                None if was_down => tracing::info!(%origin, %kind, "application available again"),
                _ => {}
            }
            verdict
        })
    }

    /// The servers that kinds wait for. Also forgets those that are idle.
    pub(crate) fn waits(&self, snapshot: &Snapshot, now: Monotonic) -> Vec<OriginWait> {
        let (mut servers, mut waits) = (self.0.lock(), BTreeMap::new());
        servers.retain(|_, server| server.tidy(now));
        for (origin, server) in &*servers {
            let busy = format!("it takes no more requests now, with {} open", server.open());
            for (name, kind) in &server.kinds {
                let (state, why) = match kind.health.trouble() {
                    _ if snapshot.handlers.get(name).and_then(|it| origin_of(it)) != Some(origin) => continue,
                    Some(why) => (State::Unavailable, why),
                    None if kind.refused.is_some_and(|at| now < at + BUSY_FOR) => (State::Busy, &*busy),
                    None => continue,
                };
                let (origin, message) = (origin.to_string(), capped(why.to_owned(), MESSAGE_BYTES_MAX));
                let new = OriginWait { origin: origin.clone(), state, kinds: Vec::new(), message };
                waits.entry((state, origin)).or_insert(new).kinds.push(name.clone());
            }
        }
        waits.into_values().collect()
    }
}
