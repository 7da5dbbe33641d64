//! The embedded store as `hourhand::queue::sqlite` exports it, with the names that released
//! programs use.

#[doc(hidden)]
pub use self::SqlFaultInjection as SqlEdit;
pub use crate::{
    Durability, SqlFaultInjection, SqliteOptions, SqliteStore, copy_if_older, path_of,
};

pub mod spool {
    #[doc(hidden)]
    pub use self::{
        SpoolCounts as SpoolRest, SpoolDeleteOutcome as SpoolDeleted, SpoolDrainLock as Drainer,
        SpoolRowKey as RowKey, SpoolStoreStatus as Outlook, WaitingSpoolRow as Waiting,
    };
    pub use crate::spool::*;
}
