//! Copies a namespace between any two stores: all its data, except runner sessions.
//!
//! A copy is a three-way merge. It reads both stores ([`StoreInventory`]) and the last copy between them
//! ([`CopyBaseline`]). [`merge()`] decides about each item, a [`CopyPlan`] applies the rules that span several
//! items, and [`CopyWriter`] writes the result. The stores only read and write.
//!
//! A copied id always counts as chosen by the caller, even if the source generated it. So the
//! target keeps it reserved after the job's end, and never generates it again.

use async_trait::async_trait;

pub use self::baseline::CopyBaseline;
pub use self::inventory::{
    CANARY, CopyItem, CopyJobSummary, RELEASE, SCHEDULE, StoreInventory, TOKEN, VersionedCopyItem,
};
pub use self::items::{
    ExportedHandlerStateEntry, ExportedItem, ExportedJob, ExportedJobIdReservation, ExportedQueue,
    ImportOutcome, ImportWrite, JobEnd,
};
pub use self::ledger::CopyLedger;
pub use self::merge::{CopyItemVersion, MergeDecision, digest, merge};
pub use self::plan::{CopyOptions, CopyPlan, CopyPlanStep};
pub(crate) use self::series::prepend_to_list_note;
pub use self::series::{CopySeries, MARK, SequenceNumberMap, marks_of};
pub use self::writer::{CHANGED, CopyWriter};
use crate::checks::{UNIQUE_TEXT_CHARS, random_text};
use crate::{MaintenanceStore, Store, StoreError};

mod baseline;
mod inventory;
mod items;
mod ledger;
mod merge;
pub mod moved;
mod plan;
mod runs;
mod series;
mod stage;
mod writer;

/// Most bytes in one call of [`put`](crate::ImportJobs::put) with more than one item. A
/// larger item gets a call of its own.
pub const IMPORT_BYTES_MAX: usize = 1 << 20;

/// The store that a copy is made from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySource {
    /// The target's name for the [`CopySeries`] of copies.
    pub name: String,
    /// The last number of its sequence.
    pub last: u64,
    /// Whether it is a backup of the target. Then jobs that are due by now may have run since.
    pub backup: bool,
}

/// What a store reports about itself as the source of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySourceInfo {
    /// Its name, if it has one (see [`Store::identity`]).
    pub name: Option<String>,
    /// The last number of its sequence.
    pub last: u64,
    /// The marks of copies that were made from it, the latest first.
    pub marks: Vec<String>,
}

/// Key-value storage for the bookkeeping of copies. A note's key has two parts:
///
/// - `series` is the name of a [`CopySeries`] or a mark, or empty for the store itself.
/// - `topic` is empty, the name of a queue, or begins with a colon.
#[async_trait]
pub trait CopyBookkeepingStore: Send + Sync {
    /// Reads a note.
    async fn copy_note(&self, series: &str, topic: &str) -> Result<Option<String>, StoreError>;

    /// Writes or deletes a note, also if the store is at its limit.
    async fn set_copy_note(
        &self,
        series: &str,
        topic: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError>;
}

/// Begins a copy. Returns the source and the target's series of copies; `None` when both are one
/// store.
///
/// # Errors
/// When a store is unavailable, or the target refuses.
pub async fn begin(
    from: &dyn MaintenanceStore,
    to: &dyn Store,
) -> Result<Option<(CopySource, CopySeries)>, StoreError> {
    // Contact the target first, so that the source stays unchanged if the target is unavailable.
    let target_identity = to.identity().await?;
    let source_info = from.export_source().await?;
    let is_backup = source_info.name.as_ref() == Some(&target_identity);
    let last_number = source_info.last;
    let earlier_marks = series::earlier_marks(source_info);

    let mut mark = random_text(UNIQUE_TEXT_CHARS)?;
    let mark_written = from.export_begin(&mark).await;
    let target_marks = to.export_source().await?.marks;
    match mark_written {
        Ok(()) if target_marks.contains(&mark) => return Ok(None),
        Ok(()) => {}
        // The source is read-only. The next copy will find the same marks.
        Err(StoreError::Refused { .. } | StoreError::Full(_) | StoreError::NotReady { .. }) => {
            mark = earlier_marks.first().cloned().unwrap_or(mark);
        }
        Err(error) => return Err(error),
    }

    let series = to.import_begin(&mark, &earlier_marks).await?;
    let source = CopySource {
        name: series.name.clone(),
        last: last_number,
        backup: is_backup,
    };
    Ok(Some((source, series)))
}
