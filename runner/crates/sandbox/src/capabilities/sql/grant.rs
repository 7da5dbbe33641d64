//! The key `sql` in `[allow]` and `[ceiling.allow]`, and the grants that follow from both.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_sql::DatabaseAccess;
use hourhand_util::document::{LocatedTomlValue, TomlTableReader};

use crate::capabilities::state::grant::StateAllowSettings;
use crate::grants::narrowing::GrantNarrower;

/// The key `sql`, as a manifest or the operator wrote it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SqlAllowSettings {
    /// The access to each database; `None` if the key is missing.
    pub databases: Option<BTreeMap<Name, DatabaseAccess>>,
    /// The location of the key (file and line), for messages. Only manifests have it.
    pub origin: String,
}

impl SqlAllowSettings {
    /// Reads the rule from `[allow]`. `state` is the same manifest's rule for state.
    pub fn from_manifest(allow: &TomlTableReader<'_>, state: &StateAllowSettings) -> Self {
        let read = |item: LocatedTomlValue<'_>| {
            let databases = read_databases(item)?;
            let writable: Vec<&str> = databases
                .iter()
                .filter(|(_, access)| **access == DatabaseAccess::Write)
                .map(|(name, _)| name.as_str())
                .collect();

            if writable.len() > 1 {
                return item.report_error(&format!(
                    "expected \"write\" for at most one database, got it for {}: an attempt is one transaction; \
                     write to the others in a follow-up job, or with \"autocommit\"",
                    writable.join(" and ")
                ));
            }
            if !writable.is_empty() && state.allowed == Some(true) {
                return item.report_error(
                    "expected \"write\" or allow.state, got both: a conflict of state reruns the job after the \
                     database has committed; keep the state in the database",
                );
            }

            Some(Self {
                databases: Some(databases),
                origin: item.origin(),
            })
        };
        allow.take("sql", read).unwrap_or_default()
    }

    /// Reads it from `[ceiling.allow]`.
    pub fn from_ceiling(allow: &TomlTableReader<'_>) -> Self {
        Self {
            databases: allow.take("sql", read_databases),
            origin: String::new(),
        }
    }

    /// What this rule of a manifest grants under the operator's `ceiling`, ordered by name. `requested` is the most that the
    /// handler's code wants.
    ///
    /// Access above the ceiling or the manifest becomes `read`. It never becomes `autocommit`: a handler that was written for one
    /// transaction would then leave half of its writes, and repeat them.
    pub fn grant(
        &self,
        ceiling: &Self,
        mut requested: Option<DatabaseAccess>,
        narrower: &mut GrantNarrower<'_>,
    ) -> Vec<(&Name, DatabaseAccess)> {
        let highest = self
            .databases
            .iter()
            .flat_map(BTreeMap::values)
            .max()
            .copied();
        if let Some(access) = requested.filter(|_| requested > highest) {
            narrower.note_ungranted("allow.sql", &format!("\"{access}\""));
            requested = Some(DatabaseAccess::Read);
        }

        let mut granted = Vec::new();
        for (name, &access) in self.databases.iter().flatten() {
            let access = requested.map_or(access, |requested| requested.min(access));
            let access_max = match &ceiling.databases {
                Some(allowed) => allowed.get(name).copied(),
                None => Some(DatabaseAccess::Write),
            };

            match access_max {
                None => narrower.note(&format!(
                    "allow.sql: {name} is not allowed by [ceiling.allow] sql"
                )),
                Some(access_max) if access_max < access => {
                    narrower.note(&format!(
                        "allow.sql: \"{access}\" for {name} is not allowed by [ceiling.allow] sql, which leaves \"read\""
                    ));
                    granted.push((name, DatabaseAccess::Read));
                }
                Some(_) => granted.push((name, access)),
            }
        }
        granted
    }
}

/// Validates the name of a database. An invalid name is not quoted in the error, because it may be a URL.
pub fn database_name(item: &LocatedTomlValue<'_>, text: &str) -> Option<Name> {
    Name::new(text).ok().or_else(|| {
        item.report_error(
            "expected the name of a database: 1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _",
        )
    })
}

fn read_databases(item: LocatedTomlValue<'_>) -> Option<BTreeMap<Name, DatabaseAccess>> {
    const WHAT: &str = "\"read\", \"write\" or \"autocommit\"";
    let keys = item.table_reader("a table such as { shop = \"write\", reports = \"read\" }")?;
    let databases = keys.read_entries(|key, entry| {
        let name = database_name(&entry, key)?;
        let text = entry.text(WHAT)?;
        let access = DatabaseAccess::ALL
            .into_iter()
            .find(|access| access.as_str() == text);
        match access {
            Some(access) => Some((name, access)),
            None => entry.report_error(&format!("expected {WHAT}, got another text")),
        }
    });
    Some(databases.into_iter().collect())
}
