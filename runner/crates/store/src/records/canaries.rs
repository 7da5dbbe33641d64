//! The stored form of canaries: one record for all kinds. The module `canary` interprets it.

pub use super::own::check_canaries;

/// Longest record without its [list of releases](super::own), in bytes.
pub const CANARIES_BYTES_MAX: usize = 1 << 20;

/// All canaries of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredCanaries {
    /// Counts up with each change; 0 before the first.
    pub version: u64,
    /// The state of all canaries and the list of releases, as JSON; empty before the first change.
    pub record: String,
}
