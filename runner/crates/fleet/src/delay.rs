//! The causes of waiting jobs and of other problems, which `job show` and the list of problems share.

use hourhand_core::spelled;
use serde::Serialize;

spelled! {
    /// Why a job has not started, or the cause of another problem.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum ProblemCause: Serialize {
        /// Its due time has not come.
        DueTime = "due_time",
        /// It is a run that sleeps, or waits for an event or for child jobs.
        Step = "step",
        /// Its ordering key, limit key or batch blocks it, or an earlier job of its id.
        Key = "key",
        /// Its queue is paused.
        PausedQueue = "paused_queue",
        /// No live runner takes jobs of its queue.
        NoRunner = "no_runner",
        /// No live runner has a handler for its kind.
        NoHandler = "no_handler",
        /// The module of its kind does not load.
        BrokenModule = "broken_module",
        /// A database of its handler is unavailable on all its runners.
        UnavailableDatabase = "unavailable_database",
        /// Its runners use all their connections to a database of its handler.
        BusyDatabase = "busy_database",
        /// No request of its webhook gets through.
        UnavailableOrigin = "unavailable_origin",
        /// Its runners have as many requests open as its webhook's server can take.
        BusyOrigin = "busy_origin",
        /// An outbox table that may have its cancel is not drained.
        Outbox = "outbox",
        /// The slots or the cores of its runners are busy.
        FullRunners = "full_runners",
        /// It is due, and its runners have free slots.
        Turn = "turn",
        /// A limit of its kind, or the memory for jobs, is used up.
        Limit = "limit",
        /// This runner's claims fail.
        FailingClaims = "failing_claims",
        /// Many attempts fail.
        Failing = "failing",
        /// Jobs keep retrying, or wait long for a retry.
        Retrying = "retrying",
        /// Jobs keep snoozing.
        Snoozing = "snoozing",
        /// It is too late to start the jobs.
        Expired = "expired",
        /// Its runners complete jobs, but too few.
        TooSlow = "too_slow",
        /// The store does not answer, or does not take the rows of an outbox table.
        UnavailableStore = "unavailable_store",
        /// The store answers, but takes no new jobs.
        RefusingStore = "refusing_store",
        /// Its kind is at its rate limit.
        Rate = "rate",
        /// Its kind is at another of its fleet-wide limits.
        FleetLimit = "fleet_limit",
        /// A dead letter holds its ordering key.
        HeldKey = "held_key",
        /// Jobs have just failed permanently.
        DeadLetters = "dead_letters",
        /// An outbox table has refused rows.
        RefusedRows = "refused_rows",
        /// A schedule is rejected.
        BrokenSchedule = "broken_schedule",
        /// The runners differ in their versions.
        Versions = "versions",
        /// A module or a manifest in a handlers directory has no effect.
        IgnoredFile = "ignored_file",
        /// A runner can't do a part of its work.
        Trouble = "trouble",
        /// A handler doesn't get a grant or a limit that it asks for.
        NotGranted = "not_granted",
        /// No live runner would start the jobs of a schedule.
        UnservedSchedule = "unserved_schedule",
        /// The store is about to refuse or lose jobs.
        StoreAtRisk = "store_at_risk",
        /// The store has lost writes, and no operator has acknowledged that.
        DataLost = "data_lost",
        /// Runners have vanished without stopping.
        LostRunner = "lost_runner",
        /// A schedule skips its times, because one of its jobs doesn't end.
        SkippedSchedule = "skipped_schedule",
        /// The HTTP API keeps refusing enqueues.
        RefusedEnqueues = "refused_enqueues",
    }
}

impl ProblemCause {
    /// Whether its explanation can name runners, modules and databases.
    pub fn is_about_runners(self) -> bool {
        !matches!(
            self,
            Self::DueTime
                | Self::Step
                | Self::Key
                | Self::PausedQueue
                | Self::Rate
                | Self::FleetLimit
        )
    }
}
