//! The steps of `store copy` between any two stores. It copies all data of a namespace, except runner sessions.
//!
//! Record numbers and places (positions in the order) come from the source's sequence. The target adds an offset to all
//! of them, and stores it (see [`Line`]). So jobs keep their order however the pages arrive, and an interrupted copy
//! can resume.
//!
//! Two jobs are the same if their queue, kind, id and enqueue time match. The history shows which store has the newer state.
//!
//! A copied id always counts as chosen by the caller, even if the source generated it. So the target keeps it reserved
//! after the job's end, and never generates it again.

use hourhand_core::names::Name;

pub use self::items::{Exported, ExportedJob, ExportedQueue, ExportedState, Imported, JobEnd, RememberedId};
pub use self::line::Line;
pub use self::line::{MARKS_KEPT, Stretches, marks_of};
use crate::checks::random_text;
use crate::{ApiTokens, BATCH_MAX, Maintain, Store, StoreError};

mod items;
mod line;

/// Most bytes in one call of [`import`](crate::ImportJobs::import) with more than one item. A larger item gets a call of its own.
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

/// Begins a copy. Returns the source and the target's line of copies; `None` when both are one store.
///
/// # Errors
/// When a store is unavailable, or the target refuses.
pub async fn begin(from: &dyn Maintain, to: &dyn Store) -> Result<Option<(Source, Line)>, StoreError> {
    // Contact the target first, so that the source stays unchanged if the target is unavailable.
    let target = to.identity().await?;
    let Origin { name, last, marks } = from.export_source().await?;
    let backup = name.as_ref() == Some(&target);
    let before: Vec<String> = if marks.is_empty() { name.into_iter().collect() } else { marks };
    let mut mark = random_text(20)?;
    let noted = from.export_begin(&mark).await;
    let marks_of_target = to.export_source().await?.marks;
    match noted {
        Ok(()) if marks_of_target.contains(&mark) => return Ok(None),
        Ok(()) => {}
        // The source is read-only. The next copy will find the same marks.
        Err(StoreError::Refused(_) | StoreError::Full(_) | StoreError::NotReady(_)) => {
            mark = before.first().cloned().unwrap_or(mark);
        }
        Err(error) => return Err(error),
    }
    let line = to.import_begin(&mark, &before).await?;
    let back = from.import_line(&marks_of_target).await?;
    Ok(Some((Source { name: line.name.clone(), last, backup, back }, line)))
}

/// Copies the tokens of the HTTP API. Returns the number copied, and the names of the skipped tokens.
///
/// Only the first complete copy between two stores adds tokens: a later one could restore a revoked token. A token is
/// also skipped if the target has a different token of that name.
///
/// # Errors
/// When a store is unavailable, or refuses.
pub async fn tokens(
    from: &dyn ApiTokens,
    to: &dyn ApiTokens,
    source: &Source,
    line: &Line,
) -> Result<(u64, Vec<Name>), StoreError> {
    let was_copied =
        source.backup || line.has_brought() || source.back.as_ref().is_some_and(Line::has_brought);
    let there = to.tokens().await?;
    let (mut copied, mut left_out) = (0, Vec::new());
    for token in from.tokens().await?.into_iter().filter(|token| !there.contains(token)) {
        if !was_copied && to.add_token(&token).await? {
            copied += 1;
        } else {
            left_out.push(token.name);
        }
    }
    Ok((copied, left_out))
}

/// Rejects an import that exceeds the limits of one call.
pub fn check_import(items: &[Exported]) -> Result<(), StoreError> {
    if items.len() > BATCH_MAX {
        return Err(crate::checks::too_many(items.len()));
    }
    let bytes: usize = items.iter().map(Exported::bytes).sum();
    if items.len() > 1 && bytes > IMPORT_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "batch of {bytes} bytes: expected at most {IMPORT_BYTES_MAX}, or a single item"
        )));
    }
    Ok(())
}

/// The highest sequence number of the source that the target must reserve for these items.
pub fn last_number(source: &Source, items: &[Exported]) -> u64 {
    let numbers = items.iter().filter_map(|item| match item {
        Exported::Job(job) => Some(job.record.max(job.place)),
        Exported::State(state) => Some(state.entry.found.version),
        _ => None,
    });
    numbers.fold(source.last, u64::max)
}
