//! What a runner reports about the databases of its handlers, in its heartbeat and as metrics.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::{
    DependencyDownOrBusy, KindsWaitingForDatabase, MESSAGE_BYTES_MAX,
};
use hourhand_sql::PoolUsage;
use hourhand_telemetry::metrics::DatabaseMetricsSample;

use crate::shared::served::ServedHandlers;

/// Kinds with the same cause share one entry of the heartbeat. Entries are sorted by these fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DatabaseWaitCause {
    state: DependencyDownOrBusy,
    database: Name,
    message: String,
}

impl ServedHandlers {
    /// The databases that kinds wait for.
    pub(crate) fn database_waits(&self) -> Vec<KindsWaitingForDatabase> {
        let mut waits: BTreeMap<DatabaseWaitCause, BTreeSet<Name>> = BTreeMap::new();

        for waiting in self.waiting_for_databases() {
            let cause = DatabaseWaitCause {
                state: DependencyDownOrBusy::Unavailable,
                database: waiting.database,
                message: capped(waiting.outage.message, MESSAGE_BYTES_MAX),
            };
            waits.entry(cause).or_default().insert(waiting.kind);
        }

        for (database, _) in self.databases_in_use() {
            let name = database.name();
            let PoolUsage {
                busy, max, reserve, ..
            } = database.usage();
            if busy + reserve < max {
                continue;
            }

            let message = format!(
                "{busy} of {max} connections are in use, by slow jobs or by jobs that wait for locks"
            );
            let cause = DatabaseWaitCause {
                state: DependencyDownOrBusy::Busy,
                database: name.clone(),
                message,
            };

            let uses_database = |kind: &Name| {
                self.handler(kind).is_some_and(|handler| {
                    handler.grants.sql.iter().any(|grant| grant.name == *name)
                })
            };
            let kinds = self.kinds().into_iter().filter(uses_database).collect();
            waits.insert(cause, kinds);
        }

        waits
            .into_iter()
            .map(|(cause, kinds)| KindsWaitingForDatabase {
                database: cause.database,
                state: cause.state,
                kinds: Vec::from_iter(kinds),
                message: cause.message,
            })
            .collect()
    }

    /// The databases in use, for the metrics.
    pub(crate) fn database_samples(&self) -> Vec<DatabaseMetricsSample> {
        let waiting = self.waiting_for_databases();
        let databases = self.databases_in_use();

        let samples = databases.iter().map(|(database, _)| DatabaseMetricsSample {
            name: database.name().clone(),
            is_up: waiting.iter().all(|kind| kind.database != *database.name()),
            usage: database.usage(),
        });
        samples.collect()
    }
}
