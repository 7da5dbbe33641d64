//! The modules of this crate as the library `hourhand` exports them, with the names and types that
//! released programs use. Product code imports nothing from here.

pub mod outcome;

/// The clocks of this machine, and the estimate of a store's clock.
pub mod clock {
    #[doc(hidden)]
    pub use self::StoreClockEstimator as ClockTracker;
    pub use crate::clock::*;
}

/// The jobs and state that a handler writes.
pub mod effects {
    #[doc(hidden)]
    pub use self::{
        HandlerEffects as Effects, JobProgress as Progress, StateBucketSummary as BucketSeen,
        StateSnapshot as StateFound, StoredProgress as ProgressSeen,
    };
    pub use crate::effects::*;
}

/// What a job is: its parts, states and limits.
pub mod job {
    #[doc(hidden)]
    pub use self::{
        BlockedByKey as Blocked, ConcurrencyKey as Key, DueTime as Due, IdReservation as IdUntil,
        JobState as State, StoredProgress as ProgressSeen, TokenBatchNameSuffix as BatchScope,
    };
    pub use crate::job::id_until::id_until;
    pub use crate::job::{
        AGE_MS_MAX, BATCH_BYTES_MAX, BLOCKED, BlockedByKey, CRASHES_MAX, ConcurrencyKey,
        DELAY_MS_MAX, DUE_MS_MAX, DueTime, IdReservation, Job, JobState, JobView, KEY_BYTES_MAX,
        MAX_ATTEMPTS_DEFAULT, MAX_ATTEMPTS_MAX, META_BYTES_MAX, META_EXPIRES, META_LIMIT_KEY,
        META_ORDERING_KEY, NewJob, OnConflict, PAYLOAD_BYTES_MAX, Priority, StoredProgress,
        TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX, TokenBatchNameSuffix, awaited, facts, notes,
    };

    pub mod id_until {
        #[doc(hidden)]
        pub use self::IdReservation as IdUntil;
        pub use crate::job::id_until::*;
    }

    /// The former names of items in [`facts`] and [`notes`].
    #[deprecated = "use `facts`"]
    pub mod hidden {
        pub use super::facts::{
            MAY_HAVE_WORKED, META_CALLER, META_COMPLETED, META_FOLLOWS, META_OUTBOX_AFTER,
            META_STEPPED, META_SUMMARY, META_UNKEPT, META_UNSURE, awaited, has_life, is_hidden,
            set_awaited, set_made_ids, set_request,
        };
        pub use super::notes::{WARNINGS_NOTE, warnings_note};
    }

    /// The former names of items in [`facts`].
    #[deprecated = "use `facts`"]
    pub mod reserved {
        pub use super::facts::{
            META_AFTER_BATCH, META_AT_LATEST, META_BATCH, META_BATCHES, META_DEADLINE, META_DEPTH,
            META_EDITED_FROM, META_EVENT, META_EXPIRES, META_ID_UNTIL, META_LIMIT_KEY,
            META_ORDERING_KEY, META_OUTBOX_ROW, META_OVERLAP, META_PARENT, META_RECEIPT,
            META_SCHEDULE, META_SCHEDULED_FOR, META_TO, PREFIX, accept_given, check_given, set,
            value,
        };

        /// The keys of all facts that show.
        pub fn keys() -> impl Iterator<Item = &'static str> {
            let keys = super::facts::RESERVED_KEYS.iter().map(|fact| fact.key);
            keys.filter(|key| !super::facts::is_hidden(key))
        }
    }
}

/// The names of kinds and queues, and the ids of jobs.
pub mod names {
    #[doc(hidden)]
    pub use self::InvalidNameError as InvalidName;
    pub use crate::names::*;
}

/// Rate-limits repeated log messages.
pub mod throttled {
    #[doc(hidden)]
    pub use self::LogThrottle as Throttled;
    pub use crate::throttled::*;
}
