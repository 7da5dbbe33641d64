//! Kinds that wait for a database: how a runner reports them in its heartbeat, and what follows for the whole fleet.

use hourhand_core::names::Name;
use hourhand_core::spelled;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::delay::Delay;
use super::report::LiveRunner;
use crate::json::schema;

/// Longest cause in a heartbeat, in bytes: all runners read it once a second.
pub const MESSAGE_BYTES_MAX: usize = 500;

spelled! {
    /// Why a runner cannot use a database now. The worse state comes first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DatabaseState: Serialize, Deserialize {
        /// It is down, rejects the login, takes no writes, or lacks the table for receipts.
        Unavailable = "unavailable",
        /// All of the runner's connections are in use.
        Busy = "busy",
    }
}

impl DatabaseState {
    /// The reason of jobs that wait for a database in this state.
    pub fn delay(self) -> Delay {
        match self {
            Self::Unavailable => Delay::UnavailableDatabase,
            Self::Busy => Delay::BusyDatabase,
        }
    }
}

/// A database that kinds of one runner wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DatabaseWait {
    /// Its name in the settings.
    #[schemars(with = "schema::Name")]
    pub database: Name,
    /// `busy` means that all of the runner's connections are in use.
    #[schemars(with = "String", extend("enum" = DatabaseState::ALL))]
    pub state: DatabaseState,
    /// The kinds that wait.
    #[schemars(with = "Vec<schema::Name>")]
    pub kinds: Vec<Name>,
    /// The cause, and what to do.
    pub message: String,
}

impl DatabaseWait {
    /// Whether the database is unavailable, and not just busy.
    pub fn is_unavailable(&self) -> bool {
        self.state == DatabaseState::Unavailable
    }
}

/// Why a kind waits for a database, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job. If one has only run out of connections, that is the reason.
pub(crate) fn waits_for_database<'a>(
    kind: &Name,
    runners: &[&'a LiveRunner],
) -> Option<(Delay, String)> {
    let wait_of = |runner: &&'a LiveRunner| {
        let waits = runner
            .database_waits()
            .filter(|wait| wait.kinds.contains(kind));
        Some((&runner.info, waits.min_by_key(|wait| wait.state)?))
    };
    let waits: Option<Vec<_>> = runners.iter().map(wait_of).collect();
    let (info, wait) = waits?.into_iter().max_by_key(|(_, wait)| wait.state)?;
    let DatabaseWait {
        database,
        state,
        message,
        ..
    } = wait;
    Some((
        state.delay(),
        format!(
            "database {database}, which is {} on {}: {message}",
            state.as_str(),
            info.name
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::report::Report;
    use crate::fleet::report::tests::{runner, wait};
    use crate::samples::name;

    #[test]
    fn a_kind_waits_if_no_runner_can_start_it() {
        use DatabaseState::{Busy, Unavailable};
        let with = |databases| {
            runner(
                &["a", "b", "c"],
                Report {
                    databases,
                    ..Report::default()
                },
            )
        };
        let down = with(vec![
            wait("reports", Busy, &["a"]),
            wait("shop", Unavailable, &["a", "b"]),
        ]);
        let (busy, well) = (
            with(vec![wait("shop", Busy, &["a", "b"])]),
            with(Vec::new()),
        );
        let of = |kind, runners: &[&LiveRunner]| waits_for_database(&name(kind), runners);
        let text = "database shop, which is unavailable on host:7: why".to_owned();
        assert_eq!(
            of("a", &[&down, &down]),
            Some((Delay::UnavailableDatabase, text))
        );
        assert_eq!(
            of("b", &[&busy, &down]).map(|wait| wait.0),
            Some(Delay::BusyDatabase)
        );
        assert_eq!(
            [of("c", &[&down]), of("a", &[&down, &well]), of("a", &[])],
            [None, None, None]
        );
    }
}
