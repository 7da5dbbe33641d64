//! The databases of the kinds that this runner serves, and how many jobs they let start.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_handlers::Handler;
use hourhand_sql::{Access, Database, Grant, Trouble, Usage};

use super::Served;
use crate::shared::in_flight::InFlight;

/// A served kind whose jobs can't start because a database is unavailable.
pub(crate) struct KindAwaitingDatabase {
    pub(crate) kind: Name,
    pub(crate) database: Name,
    pub(crate) trouble: Trouble,
}

impl Served {
    fn databases_of<'a>(
        &'a self,
        handler: &'a Handler,
    ) -> impl Iterator<Item = (Arc<Database>, Access)> + 'a {
        handler.grants.sql.iter().filter_map(|grant| {
            let database = self.databases.get(grant.settings.as_ref()?);
            Some((database, grant.access))
        })
    }

    /// The databases of all served kinds and their candidates, each with the highest access granted.
    pub(crate) fn databases_in_use(&self) -> Vec<(Arc<Database>, Access)> {
        let snapshot = self.registry.snapshot();
        let handlers = snapshot
            .handlers_and_candidates()
            .filter(|(kind, _)| self.wants(kind));

        let mut in_use: Vec<(Arc<Database>, Access)> = Vec::new();
        for (database, access) in handlers.flat_map(|(_, handler)| self.databases_of(handler)) {
            let existing = in_use
                .iter_mut()
                .find(|(other, _)| Arc::ptr_eq(other, &database));
            match existing {
                Some((_, max_access)) => *max_access = access.max(*max_access),
                None => in_use.push((database, access)),
            }
        }
        in_use
    }

    /// The served kinds that wait for a database, each with its first unavailable one.
    pub(crate) fn waiting_for_databases(&self) -> Vec<KindAwaitingDatabase> {
        let snapshot = self.registry.snapshot();
        let mut waiting = Vec::new();

        for (kind, handler) in snapshot.handlers().filter(|(kind, _)| self.wants(kind)) {
            for (database, access) in self.databases_of(handler) {
                if let Some(trouble) = database.trouble(access) {
                    waiting.push(KindAwaitingDatabase {
                        kind: kind.clone(),
                        database: database.name().clone(),
                        trouble,
                    });
                    break;
                }
            }
        }
        waiting
    }

    /// How many more jobs the databases of a handler let start; `None` if it has none.
    pub(crate) fn room_in_databases(&self, handler: &Handler, in_flight: &InFlight) -> Option<u32> {
        let capacities = self.databases_of(handler).map(|(database, access)| {
            let usage = database.usage();
            if database.trouble(access).is_some() {
                return 0;
            }

            let reserved = match access {
                Access::Write if !handler.steps => self.count_writing_jobs(&database, in_flight),
                Access::Read | Access::Autocommit | Access::Write => usage.waiting,
            };
            room(usage, reserved, in_flight.slots()) as u32
        });
        capacities.min()
    }

    /// Counts the claimed jobs that hold a connection to `database` from their start to their end.
    fn count_writing_jobs(&self, database: &Database, in_flight: &InFlight) -> usize {
        let writes_to_database =
            |grant: &Grant| grant.access == Access::Write && grant.name == *database.name();
        let snapshot = self.registry.snapshot();

        snapshot
            .handlers()
            .filter(|(_, handler)| {
                !handler.steps && handler.grants.sql.iter().any(writes_to_database)
            })
            .map(|(kind, _)| in_flight.busy(kind) as usize)
            .sum()
    }
}

/// How many jobs may be claimed for a connection pool that `reserved` jobs already count on.
///
/// While transactions are short, the runner claims more jobs than there are connections, in
/// batches. So no connection waits for a claim, and the store gets fewer calls.
fn room(usage: Usage, reserved: usize, slots: usize) -> usize {
    let are_transactions_short = usage.pace > usage.max;
    let extra_jobs = if are_transactions_short {
        usage.pace.min(slots / 2)
    } else {
        0
    };

    let capacity = (usage.max + extra_jobs).saturating_sub(reserved);
    let min_batch = extra_jobs / 2;
    if capacity >= min_batch { capacity } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_jobs_than_connections_are_claimed_only_while_those_come_back_quickly() {
        let at = |pace, reserved| {
            let usage = Usage {
                max: 10,
                pace,
                ..Usage::default()
            };
            room(usage, reserved, 128)
        };

        assert_eq!([at(0, 0), at(10, 9), at(10, 10), at(0, 50)], [10, 1, 0, 0]);
        assert_eq!(
            [at(40, 10), at(40, 30), at(40, 31), at(500, 0)],
            [40, 20, 0, 74]
        );
    }
}
