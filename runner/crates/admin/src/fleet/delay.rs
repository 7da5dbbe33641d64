//! Why a job waits, or something else is wrong: the words that `job show` and the list of problems share.

use serde::{Serialize, Serializer};

/// Why a job has not started, or the cause of another problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
    /// The store does not answer, or does not take the rows of an outbox table.
    UnavailableStore,
    /// The store answers, but takes no new jobs.
    RefusingStore,
    /// Its kind keeps to its rate.
    Rate,
    /// Its kind keeps to its other limits over all runners.
    FleetLimit,
    /// A dead letter holds its ordering key.
    HeldKey,
    /// Jobs have just failed for good.
    DeadLetters,
    /// An outbox table has refused rows.
    RefusedRows,
    /// A schedule is rejected.
    BrokenSchedule,
    /// The runners differ in their versions.
    Versions,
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
            Self::RefusingStore => "refusing_store",
            Self::Rate => "rate",
            Self::FleetLimit => "fleet_limit",
            Self::HeldKey => "held_key",
            Self::DeadLetters => "dead_letters",
            Self::RefusedRows => "refused_rows",
            Self::BrokenSchedule => "broken_schedule",
            Self::Versions => "versions",
        }
    }

    /// Whether its explanation can name runners, modules and databases.
    pub fn is_about_runners(self) -> bool {
        !matches!(self, Self::DueTime | Self::Key | Self::PausedQueue | Self::Rate | Self::FleetLimit)
    }
}

impl Serialize for Delay {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}
