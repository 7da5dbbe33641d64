//! What a runner reports about the databases of its handlers, in its heartbeat and as metrics.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::database_wait::{DatabaseState, DatabaseWait, MESSAGE_BYTES_MAX};
use hourhand_sql::Usage;
use hourhand_telemetry::metrics::DatabaseSample;

use super::served::Served;

impl Served {
    /// The databases that kinds wait for.
    pub(crate) fn database_waits(&self) -> Vec<DatabaseWait> {
        let mut waits: BTreeMap<(DatabaseState, Name, String), BTreeSet<Name>> = BTreeMap::new();
        for (kind, database, trouble) in self.waiting_for_databases() {
            let message = capped(trouble.message, MESSAGE_BYTES_MAX);
            waits
                .entry((DatabaseState::Unavailable, database, message))
                .or_default()
                .insert(kind);
        }
        for (database, _) in self.databases_in_use() {
            let (name, Usage { busy, max, .. }) = (database.name(), database.usage());
            if busy < max {
                continue;
            }
            let message = format!(
                "{busy} of {max} connections are in use: shorten the statements and transactions, or raise \
                 `connections` in [databases.{name}]"
            );
            let uses_it = |kind: &Name| {
                self.handler(kind).is_some_and(|handler| {
                    handler.grants.sql.iter().any(|grant| grant.name == *name)
                })
            };
            waits.insert(
                (DatabaseState::Busy, name.clone(), message),
                self.kinds().into_iter().filter(uses_it).collect(),
            );
        }
        let wait = |((state, database, message), kinds)| DatabaseWait {
            database,
            state,
            kinds: Vec::from_iter(kinds),
            message,
        };
        waits.into_iter().map(wait).collect()
    }

    /// The databases in use, for the metrics.
    pub(crate) fn database_samples(&self) -> Vec<DatabaseSample> {
        let waiting = self.waiting_for_databases();
        let databases = self.databases_in_use();
        let samples = databases.iter().map(|(database, _)| DatabaseSample {
            name: database.name().clone(),
            is_up: waiting.iter().all(|(_, name, _)| name != database.name()),
            usage: database.usage(),
        });
        samples.collect()
    }
}
