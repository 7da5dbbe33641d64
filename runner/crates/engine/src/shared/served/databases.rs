//! The databases of the kinds that this runner serves, and how many jobs they let start.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_handlers::Handler;
use hourhand_sql::{Access, Database, Grant, Trouble, Usage};

use super::Served;
use crate::shared::in_flight::InFlight;

impl Served {
    fn databases_of<'a>(
        &'a self,
        handler: &'a Handler,
    ) -> impl Iterator<Item = (Arc<Database>, Access)> + 'a {
        let database =
            |grant: &Grant| Some((self.databases.get(grant.settings.as_ref()?), grant.access));
        handler.grants.sql.iter().filter_map(database)
    }

    /// The databases of all served kinds and their candidates, each with the most access that one has.
    pub(crate) fn databases_in_use(&self) -> Vec<(Arc<Database>, Access)> {
        let snapshot = self.registry.snapshot();
        let handlers = snapshot
            .handlers_and_candidates()
            .filter(|(kind, _)| self.wants(kind));
        let mut all: Vec<(Arc<Database>, Access)> = Vec::new();
        for (database, access) in handlers.flat_map(|(_, handler)| self.databases_of(handler)) {
            match all
                .iter_mut()
                .find(|(known, _)| Arc::ptr_eq(known, &database))
            {
                Some((_, most)) => *most = access.max(*most),
                None => all.push((database, access)),
            }
        }
        all
    }

    /// The served kinds that wait for a database: the kind, the database, and why.
    pub(crate) fn waiting_for_databases(&self) -> Vec<(Name, Name, Trouble)> {
        let snapshot = self.registry.snapshot();
        let waiting = |(kind, handler): (&Name, &Arc<Handler>)| {
            self.databases_of(handler).find_map(|(database, access)| {
                Some((
                    kind.clone(),
                    database.name().clone(),
                    database.trouble(access)?,
                ))
            })
        };
        snapshot
            .handlers()
            .filter(|(kind, _)| self.wants(kind))
            .filter_map(waiting)
            .collect()
    }

    /// How many more jobs the databases of a handler let start; `None` if it has none.
    pub(crate) fn room_in_databases(&self, handler: &Handler, in_flight: &InFlight) -> Option<u32> {
        let room_in = |(database, access): (Arc<Database>, Access)| {
            let usage = database.usage();
            let taken = match access {
                _ if database.trouble(access).is_some() => return 0,
                // Such a job has a connection from its start to its end.
                Access::Write if !handler.steps => {
                    let is_same =
                        |grant: &Grant| grant.access == access && grant.name == *database.name();
                    let snapshot = self.registry.snapshot();
                    let writers = snapshot
                        .handlers()
                        .filter(|(_, it)| !it.steps && it.grants.sql.iter().any(is_same));
                    writers.map(|(kind, _)| in_flight.busy(kind) as usize).sum()
                }
                Access::Read | Access::Autocommit | Access::Write => usage.waiting,
            };
            room(usage, taken, in_flight.slots()) as u32
        };
        self.databases_of(handler).map(room_in).min()
    }
}

/// How many jobs may be claimed for a pool in which `taken` have a place. While transactions are short, the jobs of the next
/// moment are claimed too, in batches: so no connection waits for a claim, and the store gets fewer calls.
fn room(usage: Usage, taken: usize, slots: usize) -> usize {
    let ahead = if usage.pace > usage.max {
        usage.pace.min(slots / 2)
    } else {
        0
    };
    Some((usage.max + ahead).saturating_sub(taken))
        .filter(|room| *room >= ahead / 2)
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_jobs_than_connections_are_claimed_only_while_those_come_back_quickly() {
        let at = |pace, taken| {
            room(
                Usage {
                    max: 10,
                    pace,
                    ..Usage::default()
                },
                taken,
                128,
            )
        };
        assert_eq!([at(0, 0), at(10, 9), at(10, 10), at(0, 50)], [10, 1, 0, 0]);
        assert_eq!(
            [at(40, 10), at(40, 30), at(40, 31), at(500, 0)],
            [40, 20, 0, 74]
        );
    }
}
