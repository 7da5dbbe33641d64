//! The stored form of canaries: one record for all kinds. The module `canary` interprets it.

use crate::StoreError;

/// Longest record, in bytes.
pub const CANARIES_BYTES_MAX: usize = 1 << 20;

/// All canaries of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredCanaries {
    /// Counts up with each change; 0 before the first.
    pub version: u64,
    /// The state of all canaries, as JSON of at most [`CANARIES_BYTES_MAX`]; empty before the first change.
    pub record: String,
}

/// Checks a new record.
pub fn check_canaries(record: &str) -> Result<(), StoreError> {
    let bytes = record.len();
    if bytes > CANARIES_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "record of {bytes} bytes for canaries: expected at most {CANARIES_BYTES_MAX}"
        )));
    }
    Ok(())
}
