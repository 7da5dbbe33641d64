//! The ids and results of outbox rows, which stores and databases share.

use std::fmt;

use crate::spelled;

/// Identifies an outbox row. `seq` alone can repeat in a table that was emptied or restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OutboxRowId {
    /// The column `seq`.
    pub seq: i64,
    /// The column `created_at`, in milliseconds since 1970 on the database's clock.
    pub created_ms: u64,
}

impl OutboxRowId {
    /// Reads `SEQ/CREATED`.
    pub fn parse(text: &str) -> Option<Self> {
        let (seq, created_ms) = text.split_once('/')?;
        Some(Self {
            seq: seq.parse().ok()?,
            created_ms: created_ms.parse().ok()?,
        })
    }

    /// Whether this row is `row` or a later one, both by number and by time.
    pub fn is_at_or_after(self, row: Self) -> bool {
        self.seq >= row.seq && self.created_ms >= row.created_ms
    }
}

impl fmt::Display for OutboxRowId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.seq, self.created_ms)
    }
}

spelled! {
    /// What became of a row: the optional column `result`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum OutboxRowResult {
        /// It made a job.
        Created = "created",
        /// Its job replaced one with the same id.
        Replaced = "replaced",
        /// It changed a due time.
        Rescheduled = "rescheduled",
        /// Its job is cancelled.
        Cancelled = "cancelled",
        /// Its job was running, or may have committed. A runner was asked to stop it, but it may still complete.
        Asked = "asked",
        /// A later row, enqueue or action of an operator overrides it.
        Superseded = "superseded",
        /// It made no job, because the id was taken.
        Kept = "kept",
        /// No job had its id.
        NotFound = "not_found",
        /// Its job had started or ended.
        TooLate = "too_late",
    }
}

impl OutboxRowResult {
    /// The results of ignored rows: those that had no effect.
    pub const IGNORED: [Self; 3] = [Self::Kept, Self::NotFound, Self::TooLate];

    /// The result with this word.
    pub fn parse(word: &str) -> Option<Self> {
        crate::words::named(&Self::ALL, Self::as_str, word)
    }

    /// Whether the row has made or changed a job.
    pub fn has_effect(self) -> bool {
        matches!(
            self,
            Self::Created | Self::Replaced | Self::Rescheduled | Self::Cancelled | Self::Asked
        )
    }

    /// The column `error` of an ignored row.
    pub fn ignored_reason(self) -> Option<&'static str> {
        match self {
            Self::Kept => Some("kept: an earlier job has this id"),
            Self::NotFound => Some("not_found: no job had this id"),
            Self::TooLate => Some("too_late: the job had already started or ended"),
            _ => None,
        }
    }
}
