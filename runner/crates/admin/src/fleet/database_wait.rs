//! Kinds that wait for a database: how a runner reports them in its heartbeat, and what follows for the whole fleet.
//!
//! A heartbeat has a fixed set of fields, so such a report is an entry of [`RunnerInfo::broken`]. Its `kind` is
//! `database/NAME/STATE/KIND,KIND`. The name of a module never has a slash. Versions 0.1 and 0.2 ignore the entry, or
//! show it as a module that does not load.

use hourhand_core::names::Name;
use hourhand_store::{BrokenModule, RunnerInfo};
use serde::Serialize;

use super::delay::Delay;

pub(super) const PREFIX: &str = "database/";
/// Longest cause in a heartbeat, in bytes: all runners read it once a second.
pub const MESSAGE_BYTES_MAX: usize = 500;

/// Why a runner cannot use a database now. The worse state comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseState {
    /// It is down, rejects the login, takes no writes, or lacks the table for receipts.
    Unavailable,
    /// All of the runner's connections are in use.
    Busy,
}

impl DatabaseState {
    /// The name used in all output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unavailable => "unavailable",
            Self::Busy => "busy",
        }
    }

    /// The reason of jobs that wait for a database in this state.
    pub fn delay(self) -> Delay {
        match self {
            Self::Unavailable => Delay::UnavailableDatabase,
            Self::Busy => Delay::BusyDatabase,
        }
    }
}

/// A database that kinds of one runner wait for. Its fields are keys of `runner list --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DatabaseWait<'a> {
    /// Its name in the settings.
    pub database: &'a str,
    /// Its state.
    pub state: DatabaseState,
    /// The kinds that wait.
    pub kinds: Vec<&'a str>,
    /// The cause, and what to do.
    pub message: &'a str,
}

impl<'a> DatabaseWait<'a> {
    /// The entry for a heartbeat.
    pub fn entry(&self) -> BrokenModule {
        let kind = format!("{PREFIX}{}/{}/{}", self.database, self.state.as_str(), self.kinds.join(","));
        BrokenModule { kind, error: self.message.to_owned() }
    }

    fn of_entry(entry: &'a BrokenModule) -> Option<Self> {
        let mut parts = entry.kind.strip_prefix(PREFIX)?.split('/');
        let (database, state, kinds) = (parts.next()?, parts.next()?, parts.next()?);
        let state =
            [DatabaseState::Unavailable, DatabaseState::Busy].into_iter().find(|s| s.as_str() == state)?;
        Some(Self { database, state, kinds: kinds.split(',').collect(), message: &entry.error })
    }

    /// Whether the database is unavailable, and not just busy.
    pub fn is_unavailable(&self) -> bool {
        self.state == DatabaseState::Unavailable
    }
}

/// The databases that kinds of a runner wait for.
pub(crate) fn database_waits(info: &RunnerInfo) -> impl Iterator<Item = DatabaseWait<'_>> {
    info.broken.iter().filter_map(DatabaseWait::of_entry)
}

/// The modules that a runner cannot load.
pub fn broken_modules(info: &RunnerInfo) -> impl Iterator<Item = &BrokenModule> + Clone {
    info.broken.iter().filter(|entry| !entry.kind.starts_with(PREFIX))
}

fn wait_of<'a>(info: &'a RunnerInfo, kind: &Name) -> Option<DatabaseWait<'a>> {
    database_waits(info).filter(|wait| wait.kinds.contains(&kind.as_str())).min_by_key(|wait| wait.state)
}

/// Whether a runner has a handler for a kind, and the databases that the handler needs.
pub fn can_run(info: &RunnerInfo, kind: &Name) -> bool {
    info.kinds.contains(kind) && !wait_of(info, kind).is_some_and(|wait| wait.is_unavailable())
}

/// Why a kind waits for a database, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job. If one has only run out of connections, that is the reason.
pub(crate) fn waits_for_database<'a>(
    kind: &Name,
    runners: impl IntoIterator<Item = &'a RunnerInfo>,
) -> Option<(Delay, String)> {
    let waits: Option<Vec<_>> = runners.into_iter().map(|info| Some((info, wait_of(info, kind)?))).collect();
    let (info, wait) = waits?.into_iter().max_by_key(|(_, wait)| wait.state)?;
    let DatabaseWait { database, state, message, .. } = wait;
    Some((
        state.delay(),
        format!("database {database}, which is {} on {}: {message}", state.as_str(), info.name),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{name, session};

    fn runner(waits: &[(&str, DatabaseState, &[&str])]) -> RunnerInfo {
        let mut info = session(&["a", "b", "c"], 0).info.expect("info");
        for &(database, state, kinds) in waits {
            info.broken.push(DatabaseWait { database, state, kinds: kinds.to_vec(), message: "why" }.entry());
        }
        info
    }

    #[test]
    fn a_kind_waits_if_no_runner_can_start_it() {
        use DatabaseState::{Busy, Unavailable};
        let down = runner(&[("reports", Busy, &["a"]), ("shop", Unavailable, &["a", "b"])]);
        let (busy, well) = (runner(&[("shop", Busy, &["a", "b"])]), runner(&[]));
        let of = |kind, runners: &[&RunnerInfo]| waits_for_database(&name(kind), runners.iter().copied());
        let text = "database shop, which is unavailable on host:7: why".to_owned();
        assert_eq!(of("a", &[&down, &down]), Some((Delay::UnavailableDatabase, text)));
        assert_eq!(of("b", &[&busy, &down]).map(|wait| wait.0), Some(Delay::BusyDatabase));
        assert_eq!([of("c", &[&down]), of("a", &[&down, &well]), of("a", &[])], [None, None, None]);
        let can = |info, kind| can_run(info, &name(kind));
        assert_eq!(
            [can(&down, "a"), can(&down, "c"), can(&busy, "a"), can(&well, "d")],
            [false, true, true, false]
        );
    }

    #[test]
    fn modules_and_databases_are_kept_apart() {
        let mut info = runner(&[("shop", DatabaseState::Busy, &["a"])]);
        for kind in ["database", "database/", "database/shop/a-later-state/a"] {
            info.broken.push(BrokenModule { kind: kind.to_owned(), error: String::new() });
        }
        assert_eq!(broken_modules(&info).map(|module| &module.kind).collect::<Vec<_>>(), ["database"]);
        assert_eq!(database_waits(&info).map(|wait| wait.database).collect::<Vec<_>>(), ["shop"]);
    }
}
