//! Stores the marks of copies from and to this store: see runner/crates/store/src/maintain/copy/line.rs.
//!
//! The table `copies` has the marks of copies from this store under an empty `source`. For each copy to this store, it
//! has a row [`MARK`] with the name of the line. Rows with that name as `source` record what the line has imported.

use hourhand_store::StoreError;
use hourhand_store::maintain::copy::{Line, Stretches, marks_of};

use crate::file::tx::Tx;

/// The name of a mark's row. No queue has this name.
pub(crate) const MARK: &str = ":";

/// The marks of copies from this store.
pub(crate) fn marks(tx: &Tx<'_>) -> Result<Vec<String>, StoreError> {
    Ok(marks_of(&known(tx, "", "")?.unwrap_or_default()))
}

/// Loads a line of copies by name.
pub(crate) fn line(tx: &Tx<'_>, name: String) -> Result<Line, StoreError> {
    let stretches = Stretches::read(&known(tx, &name, "")?.unwrap_or_default());
    Ok(Line { name, stretches })
}

/// The name of the line that a mark belongs to. This consumes the mark.
pub(crate) fn line_of(tx: &Tx<'_>, mark: &str) -> Result<Option<String>, StoreError> {
    let line = match known(tx, mark, MARK)? {
        Some(line) => Some(line).filter(|line| !line.is_empty()),
        // Early versions named the line after the source.
        None => known(tx, mark, "")?.map(|_| mark.to_owned()),
    };
    if line.is_some() {
        remember(tx, mark, MARK, "")?;
    }
    Ok(line)
}

/// The stored text for a line (`what` is empty), or for one of its queues.
pub(crate) fn known(tx: &Tx<'_>, source: &str, what: &str) -> Result<Option<String>, StoreError> {
    tx.row(
        "SELECT numbers FROM copies WHERE ns = ?1 AND source = ?2 AND what = ?3",
        (tx.ns, source, what),
        |row| row.get(0),
    )
}

pub(crate) fn remember(tx: &Tx<'_>, source: &str, what: &str, numbers: &str) -> Result<(), StoreError> {
    tx.exec(
        "INSERT OR REPLACE INTO copies (ns, source, what, numbers) VALUES (?1, ?2, ?3, ?4)",
        (tx.ns, source, what, numbers),
    )
    .map(drop)
}
