//! Kinds that wait for a database: how a runner reports them in its heartbeat.

use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::delay::ProblemCause;

/// Longest cause in a heartbeat, in bytes: all runners read it once a second.
pub const MESSAGE_BYTES_MAX: usize = 500;

spelled! {
    /// Why a runner cannot use a database or a webhook's server now. The worse state comes first.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DependencyDownOrBusy: Serialize, Deserialize {
        /// It is down, rejects the login, takes no writes, or lacks the table for receipts.
        Unavailable = "unavailable",
        /// All of the runner's connections are in use.
        Busy = "busy",
    }
}

impl DependencyDownOrBusy {
    /// The reason of jobs that wait for a database in this state.
    pub fn delay_cause(self) -> ProblemCause {
        match self {
            Self::Unavailable => ProblemCause::UnavailableDatabase,
            Self::Busy => ProblemCause::BusyDatabase,
        }
    }
}

/// A database that kinds of one runner wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KindsWaitingForDatabase {
    /// Its name in the settings.
    #[schemars(with = "schema::NameSchema")]
    pub database: Name,
    /// `busy` means that all of the runner's connections are in use.
    #[schemars(with = "String", extend("enum" = DependencyDownOrBusy::ALL))]
    pub state: DependencyDownOrBusy,
    /// The kinds that wait.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: Vec<Name>,
    /// The cause.
    pub message: String,
}

impl KindsWaitingForDatabase {
    /// Whether the database is unavailable, and not just busy.
    pub fn is_unavailable(&self) -> bool {
        self.state == DependencyDownOrBusy::Unavailable
    }
}
