//! Copies a namespace between any two stores: all its data, except runner sessions.
//!
//! A copy is a three-way merge. It reads both stores ([`Survey`]) and the last copy between them
//! ([`Past`]). [`merge`] decides about each item, a [`Plan`] applies the rules that span several
//! items, and [`Transfer`] writes the result. The stores only read and write.
//!
//! A copied id always counts as chosen by the caller, even if the source generated it. So the
//! target keeps it reserved after the job's end, and never generates it again.

use async_trait::async_trait;

pub use self::items::{
    Exported, ExportedJob, ExportedQueue, ExportedState, Imported, JobEnd, Put, RememberedId,
};
pub use self::ledger::Ledger;
pub(crate) use self::line::note_first;
pub use self::line::{Line, MARK, Stretches, marks_of};
pub use self::merge::{Merged, Version, digest, merge};
pub use self::pages::{import, tokens};
pub use self::past::Past;
pub use self::plan::{Plan, Step, Terms};
pub use self::survey::{CANARY, JobSeen, RELEASE, SCHEDULE, Seen, Survey, TOKEN, Thing};
pub use self::transfer::{CHANGED, Transfer};
use crate::checks::{UNIQUE_TEXT_CHARS, random_text};
use crate::{Maintain, Store, StoreError};

mod items;
mod ledger;
mod line;
mod merge;
mod pages;
mod past;
mod plan;
mod runs;
mod stage;
mod survey;
mod transfer;

/// Most bytes in one call of [`import`](crate::ImportJobs::import) with more than one item. A
/// larger item gets a call of its own.
pub const IMPORT_BYTES_MAX: usize = 1 << 20;

/// The store that a copy is made from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    /// The target's name for the [`Line`] of copies.
    pub name: String,
    /// The last number of its sequence.
    pub last: u64,
    /// Whether it is a backup of the target. Then jobs that are due by now may have run since.
    pub backup: bool,
    /// The line of an earlier copy in the other direction, if there was one.
    pub back: Option<Line>,
}

/// What a store reports about itself as the source of a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// Its name, if it has one (see [`Store::identity`]).
    pub name: Option<String>,
    /// The last number of its sequence.
    pub last: u64,
    /// The marks of copies that were made from it, the latest first.
    pub marks: Vec<String>,
}

/// Key-value storage for the bookkeeping of copies. A note's key has two parts:
///
/// - `line` is the name of a [`Line`] or a mark, or empty for the store itself.
/// - `what` is empty, the name of a queue, or begins with a colon.
#[async_trait]
pub trait CopyNotes: Send + Sync {
    /// Reads a note.
    async fn copy_note(&self, line: &str, what: &str) -> Result<Option<String>, StoreError>;

    /// Writes or deletes a note, also if the store is at its limit.
    async fn set_copy_note(
        &self,
        line: &str,
        what: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError>;
}

/// Begins a copy. Returns the source and the target's line of copies; `None` when both are one
/// store.
///
/// # Errors
/// When a store is unavailable, or the target refuses.
pub async fn begin(
    from: &dyn Maintain,
    to: &dyn Store,
) -> Result<Option<(Source, Line)>, StoreError> {
    // Contact the target first, so that the source stays unchanged if the target is unavailable.
    let target_identity = to.identity().await?;
    let origin = from.export_source().await?;
    let is_backup = origin.name.as_ref() == Some(&target_identity);
    let last_number = origin.last;
    let earlier_marks = line::marks_before(origin);

    let mut mark = random_text(UNIQUE_TEXT_CHARS)?;
    let mark_written = from.export_begin(&mark).await;
    let target_marks = to.export_source().await?.marks;
    match mark_written {
        Ok(()) if target_marks.contains(&mark) => return Ok(None),
        Ok(()) => {}
        // The source is read-only. The next copy will find the same marks.
        Err(StoreError::Refused(_) | StoreError::Full(_) | StoreError::NotReady(_)) => {
            mark = earlier_marks.first().cloned().unwrap_or(mark);
        }
        Err(error) => return Err(error),
    }

    let line = to.import_begin(&mark, &earlier_marks).await?;
    let source = Source {
        name: line.name.clone(),
        last: last_number,
        backup: is_backup,
        back: from.import_line(&target_marks).await?,
    };
    Ok(Some((source, line)))
}
