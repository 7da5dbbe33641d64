//! The stored form of journals: the inputs and actions of an attempt, for replays. Only the sandbox
//! parses them.

use bytes::Bytes;
use hourhand_core::effects::JOURNAL_BYTES_MAX;

use crate::{Lease, StoreError};

/// How long a journal is kept at most, in milliseconds: 7 days. It is deleted earlier if its job
/// is.
pub const JOURNAL_MS_MAX: u64 = 7 * 86_400_000;

/// The journal of an attempt that has ended, and is not settled yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JournalWrite {
    /// The lease of the job.
    pub lease: Lease,
    /// The attempt.
    pub attempt: u32,
    /// The journal.
    pub journal: Bytes,
}

/// A journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredJournal {
    /// The attempt. After a requeue, attempts count from 1 again, and overwrite earlier journals
    /// with the same number.
    pub attempt: u32,
    /// When it was written, in milliseconds since 1970.
    pub at_ms: u64,
    /// The journal.
    pub journal: Bytes,
}

/// Checks the size of each journal.
pub fn check_journals(journals: &[JournalWrite]) -> Result<(), StoreError> {
    let longest = journals
        .iter()
        .map(|write| write.journal.len())
        .max()
        .unwrap_or(0);
    if longest > JOURNAL_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "recording of {longest} bytes: expected at most {JOURNAL_BYTES_MAX}"
        )));
    }
    Ok(())
}
