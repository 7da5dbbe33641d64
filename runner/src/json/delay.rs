//! Why a job waits or is late: the words that `job show`, alerts and the dashboard share.

use serde::{Serialize, Serializer};

/// Why a job has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delay {
    /// Its due time has not come.
    DueTime,
    /// Its ordering key, limit key or batch blocks it.
    Key,
    /// Its queue is paused.
    PausedQueue,
    /// No live runner takes jobs of its queue.
    NoRunner,
    /// No live runner has a handler for its kind.
    NoHandler,
    /// The module of its kind does not load.
    BrokenModule,
    /// A database of its handler is unavailable on all its runners.
    UnavailableDatabase,
    /// Its runners use all their connections to a database of its handler.
    BusyDatabase,
    /// All slots of its runners are busy.
    FullRunners,
    /// It is due, and its runners have free slots.
    Turn,
    /// A limit of its kind, or the memory for jobs, is used up.
    Limit,
    /// This runner's claims fail.
    FailingClaims,
    /// More attempts fail than complete.
    Failing,
    /// Its runners complete jobs, but too few.
    TooSlow,
    /// It is a row of an outbox table, and the store does not take it.
    UnavailableStore,
}

impl Delay {
    /// The word in JSON and in logs. Programs rely on it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DueTime => "due_time",
            Self::Key => "key",
            Self::PausedQueue => "paused_queue",
            Self::NoRunner => "no_runner",
            Self::NoHandler => "no_handler",
            Self::BrokenModule => "broken_module",
            Self::UnavailableDatabase => "unavailable_database",
            Self::BusyDatabase => "busy_database",
            Self::FullRunners => "full_runners",
            Self::Turn => "turn",
            Self::Limit => "limit",
            Self::FailingClaims => "failing_claims",
            Self::Failing => "failing",
            Self::TooSlow => "too_slow",
            Self::UnavailableStore => "unavailable_store",
        }
    }

    /// Whether its explanation names a database.
    pub fn is_about_a_database(self) -> bool {
        matches!(self, Self::UnavailableDatabase | Self::BusyDatabase)
    }

    /// Whether its explanation can name runners, modules and databases.
    pub fn is_about_runners(self) -> bool {
        match self {
            Self::DueTime | Self::Key | Self::PausedQueue => false,
            Self::NoRunner
            | Self::NoHandler
            | Self::BrokenModule
            | Self::UnavailableDatabase
            | Self::BusyDatabase
            | Self::FullRunners
            | Self::Turn
            | Self::Limit
            | Self::FailingClaims
            | Self::Failing
            | Self::TooSlow
            | Self::UnavailableStore => true,
        }
    }
}

impl Serialize for Delay {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
