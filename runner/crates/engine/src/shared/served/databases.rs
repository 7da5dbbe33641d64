//! The databases of the kinds that this runner serves, and how many jobs they let start.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_handlers::Handler;
use hourhand_sql::{Database, DatabaseAccess, DatabaseGrant, DatabaseOutage, PoolUsage};

use super::ServedHandlers;
use crate::shared::in_flight::InFlightJobs;

/// A served kind whose jobs can't start because a database is unavailable.
pub(crate) struct KindAwaitingDatabase {
    pub(crate) kind: Name,
    pub(crate) database: Name,
    pub(crate) outage: DatabaseOutage,
}

/// The number of writing jobs of each database. One claim counts them once, for all of its kinds.
#[derive(Default)]
pub(crate) struct WritingJobCounts(RefCell<BTreeMap<Name, usize>>);

impl WritingJobCounts {
    fn get_or_count(&self, database: &Name, count: impl FnOnce() -> usize) -> usize {
        let mut counts = self.0.borrow_mut();
        *counts.entry(database.clone()).or_insert_with(count)
    }
}

impl ServedHandlers {
    fn granted_databases<'a>(
        &'a self,
        handler: &'a Handler,
    ) -> impl Iterator<Item = (Arc<Database>, DatabaseAccess)> + 'a {
        handler.grants.sql.iter().filter_map(|grant| {
            let database = self.databases.get(grant.settings.as_ref()?);
            Some((database, grant.access))
        })
    }

    /// The databases of all served kinds and their candidates, each with the highest access granted.
    pub(crate) fn databases_in_use(&self) -> Vec<(Arc<Database>, DatabaseAccess)> {
        let snapshot = self.registry.snapshot();
        let handlers = snapshot
            .handlers_and_candidates()
            .filter(|(kind, _)| self.allows_kind(kind));

        let mut in_use: Vec<(Arc<Database>, DatabaseAccess)> = Vec::new();
        for (database, access) in handlers.flat_map(|(_, handler)| self.granted_databases(handler))
        {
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

    /// Records for each database whether several served kinds use it. A kind whose module is loading or broken may use any.
    pub(crate) fn mark_shared_databases(&self) {
        let snapshot = self.registry.snapshot();
        let is_unloaded = |kind| self.allows_kind(kind) && !snapshot.kinds.contains_key(kind);
        let has_unloaded_kinds = snapshot.reserved_kinds.iter().any(is_unloaded);

        for (database, _) in self.databases_in_use() {
            let users = snapshot.handlers().filter(|(kind, handler)| {
                let mut grants = handler.grants.sql.iter();
                self.allows_kind(kind) && grants.any(|grant| grant.name == *database.name())
            });
            database.set_shared(users.count() > 1 || has_unloaded_kinds);
        }
    }

    /// The served kinds that wait for a database, each with its first unavailable one.
    pub(crate) fn waiting_for_databases(&self) -> Vec<KindAwaitingDatabase> {
        let snapshot = self.registry.snapshot();
        let mut waiting = Vec::new();

        for (kind, handler) in snapshot
            .handlers()
            .filter(|(kind, _)| self.allows_kind(kind))
        {
            for (database, access) in self.granted_databases(handler) {
                if let Some(outage) = database.outage(access) {
                    waiting.push(KindAwaitingDatabase {
                        kind: kind.clone(),
                        database: database.name().clone(),
                        outage,
                    });
                    break;
                }
            }
        }
        waiting
    }

    /// How many more jobs the databases of a handler let start; `None` if it has none.
    pub(crate) fn database_capacity(
        &self,
        handler: &Handler,
        in_flight: &InFlightJobs,
        writing_jobs: &WritingJobCounts,
    ) -> Option<u32> {
        let capacities = self.granted_databases(handler).map(|(database, access)| {
            let usage = database.usage();
            if database.outage(access).is_some() {
                return 0;
            }

            let claimed = match access {
                DatabaseAccess::Write if !handler.has_steps => {
                    let count = || self.count_writing_jobs(&database, in_flight);
                    writing_jobs.get_or_count(database.name(), count)
                }
                DatabaseAccess::Read | DatabaseAccess::Autocommit | DatabaseAccess::Write => {
                    usage.waiting
                }
            };
            let capacity = pool_capacity(usage, claimed, in_flight.slots());

            // The runner's own statements can use the reserve too, and their end doesn't wake the claimer.
            let is_next_in_line = usage.busy < usage.max || usage.waiting == 0;
            if is_next_in_line && in_flight.active_count(&handler.kind) == 0 {
                return capacity.max(usage.reserve) as u32;
            }
            capacity as u32
        });
        capacities.min()
    }

    /// Counts the claimed jobs that hold a connection to `database` from their start to their end.
    fn count_writing_jobs(&self, database: &Database, in_flight: &InFlightJobs) -> usize {
        let writes_to_database = |grant: &DatabaseGrant| {
            grant.access == DatabaseAccess::Write && grant.name == *database.name()
        };
        let snapshot = self.registry.snapshot();

        snapshot
            .handlers()
            .filter(|(_, handler)| {
                !handler.has_steps && handler.grants.sql.iter().any(writes_to_database)
            })
            .map(|(kind, _)| in_flight.active_count(kind) as usize)
            .sum()
    }
}

/// How many jobs may be claimed for a connection pool that `claimed` jobs already count on.
///
/// While transactions are short, the runner claims more jobs than there are connections, in
/// batches. So no connection waits for a claim, and the store gets fewer calls.
fn pool_capacity(usage: PoolUsage, claimed: usize, slots: usize) -> usize {
    let are_transactions_short = usage.recent_returns > usage.max;
    let extra_jobs = if are_transactions_short {
        usage.recent_returns.min(slots / 2)
    } else {
        0
    };

    let capacity = (usage.max - usage.reserve + extra_jobs).saturating_sub(claimed);
    let min_batch = extra_jobs / 2;
    if capacity >= min_batch { capacity } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_jobs_than_connections_are_claimed_only_while_those_come_back_quickly() {
        let at = |recent_returns, claimed| {
            let usage = PoolUsage {
                max: 10,
                recent_returns,
                ..PoolUsage::default()
            };
            pool_capacity(usage, claimed, 128)
        };

        assert_eq!([at(0, 0), at(10, 9), at(10, 10), at(0, 50)], [10, 1, 0, 0]);
        assert_eq!(
            [at(40, 10), at(40, 30), at(40, 31), at(500, 0)],
            [40, 20, 0, 74]
        );
    }
}
