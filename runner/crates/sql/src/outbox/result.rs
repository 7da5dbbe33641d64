//! What became of a sent row.

use hourhand_core::spelled;

spelled! {
    /// The optional column `result`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum RowResult {
        /// It made a job.
        Created = "created",
        /// Its job replaced one with the same id.
        Replaced = "replaced",
        /// It changed a due time.
        Rescheduled = "rescheduled",
        /// Its job is cancelled, or its runner was asked to stop it.
        Cancelled = "cancelled",
        /// A later row with its id overrides it.
        Superseded = "superseded",
        /// It made no job, because the id was taken.
        Kept = "kept",
        /// No job had its id.
        NotFound = "not_found",
        /// Its job had started or ended.
        TooLate = "too_late",
    }
}

impl RowResult {
    /// The results of ignored rows: those that had no effect.
    pub const IGNORED: [Self; 3] = [Self::Kept, Self::NotFound, Self::TooLate];

    /// The column `error` of an ignored row.
    pub fn why_ignored(self) -> Option<&'static str> {
        match self {
            Self::Kept => {
                Some("kept: another job has this id: use a new id, on_conflict or id_until")
            }
            Self::NotFound => Some("not_found: no job had this id"),
            Self::TooLate => Some("too_late: the job had already started or ended"),
            _ => None,
        }
    }
}
