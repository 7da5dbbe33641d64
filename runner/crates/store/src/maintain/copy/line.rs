//! A line of copies: the series of all copies from one source to one target, and the target's record of them.
//!
//! A store can be cloned, replaced under the same path, or restored from a backup. So neither its path nor its identity
//! shows whether it was copied before. Instead, each copy has a random mark that both stores record. If the next copy
//! finds a mark in both stores, it continues that line and replaces the mark.
//!
//! Two stores without a common mark start a new line. This happens for the second of two clones, and for a source that
//! was restored to a time before the copy.
//!
//! Record numbers and places come from the source's sequence. The target adds an offset to them, so that jobs keep their
//! order, also if a copy is interrupted.

use std::fmt::Write as _;

use super::{CopyNotes, Origin};
use crate::{ImportJobs, StoreError};

/// How many marks a source keeps, and how many ledgers a target. A store may be copied to several others in turn, or from them.
const KEPT: usize = 100;
/// The note of a mark in a target: the name of its line, or nothing once a later copy has replaced the mark.
pub const MARK: &str = ":";

/// A line of copies, as the target has recorded it before the next copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The target's name for it.
    pub name: String,
    pub stretches: Stretches,
}

impl Line {
    pub(crate) async fn read(
        to: &(impl CopyNotes + ?Sized),
        name: String,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            stretches: Stretches::read(&to.copy_note(&name, "").await?.unwrap_or_default()),
            name,
        })
    }

    pub(crate) async fn save(&self, to: &(impl CopyNotes + ?Sized)) -> Result<(), StoreError> {
        to.set_copy_note(&self.name, "", Some(&self.stretches.text()))
            .await
    }

    /// The first of these marks that belongs to a line, and that line.
    pub(crate) async fn find<'a>(
        to: &(impl CopyNotes + ?Sized),
        marks: &'a [String],
    ) -> Result<Option<(&'a str, Self)>, StoreError> {
        for mark in marks {
            let name = match to.copy_note(mark, MARK).await? {
                Some(name) => Some(name).filter(|name| !name.is_empty()),
                // Early versions named the line after the source.
                None => to.copy_note(mark, "").await?.map(|_| mark.clone()),
            };
            if let Some(name) = name {
                return Ok(Some((mark, Self::read(to, name).await?)));
            }
        }
        Ok(None)
    }

    /// Reserves numbers of the target for the source's numbers up to `last`.
    pub async fn reach(
        &mut self,
        to: &(impl ImportJobs + ?Sized),
        last: u64,
    ) -> Result<(), StoreError> {
        let reached = self.stretches.stretches.last().map_or(0, |(upto, _)| *upto);
        if last > reached {
            let sequence = to.reserve_numbers(last - reached).await?;
            self.stretches
                .stretches
                .push((last, sequence.saturating_sub(last)));
            self.save(to).await?;
        }
        Ok(())
    }

    /// Maps a record number of the target to the source's, if an earlier complete copy imported that job.
    pub fn record_in_source(&self, record: u64) -> Option<u64> {
        self.stretches
            .number_in_source(record)
            .filter(|number| *number <= self.stretches.complete)
    }

    /// Maps a record number of the source to the target's, if an earlier complete copy imported that job.
    pub fn record_in_target(&self, record: u64) -> Option<u64> {
        (record <= self.stretches.complete).then(|| self.stretches.place(record))
    }

    /// Whether an earlier copy was completed.
    pub fn has_brought(&self) -> bool {
        self.stretches.complete > 0
    }
}

/// Parses the marks of a source's copies, the latest first.
pub fn marks_of(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// The marks by which a target may know a source. Before the first copy, its name stands for one.
pub(super) fn marks_before(Origin { name, marks, .. }: Origin) -> Vec<String> {
    if marks.is_empty() {
        name.into_iter().collect()
    } else {
        marks
    }
}

/// Puts an entry at the start of a list in a note of the store itself. Returns the entries for which there is no room.
pub(crate) async fn note_first(
    store: &(impl CopyNotes + ?Sized),
    what: &str,
    entry: &str,
    separator: char,
) -> Result<Vec<String>, StoreError> {
    let before = store.copy_note("", what).await?.unwrap_or_default();
    let others = before
        .split(separator)
        .filter(|other| !other.is_empty() && *other != entry);
    let mut all: Vec<String> = [entry]
        .into_iter()
        .chain(others)
        .map(str::to_owned)
        .collect();
    let oldest = all.split_off(all.len().min(KEPT));
    store
        .set_copy_note("", what, Some(&all.join(&separator.to_string())))
        .await?;
    Ok(oldest)
}

/// The mapping from a source's sequence numbers to the target's, and the number up to which the source was copied
/// completely. A stretch is a range of source numbers, stored as its last number and the offset that the target adds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stretches {
    complete: u64,
    stretches: Vec<(u64, u64)>,
}

impl Stretches {
    pub fn read(text: &str) -> Self {
        // No sequence comes near 2^60. Larger numbers are damage, and their sums would overflow.
        let mut numbers = text
            .split(' ')
            .map_while(|number| number.parse().ok().filter(|n: &u64| *n < 1 << 60));
        let complete = numbers.next().unwrap_or(0);
        let mut stretches = Vec::new();
        while let (Some(upto), Some(by)) = (numbers.next(), numbers.next()) {
            stretches.push((upto, by));
        }
        Self {
            complete,
            stretches,
        }
    }

    pub fn text(&self) -> String {
        let mut text = self.complete.to_string();
        for (upto, by) in &self.stretches {
            // Writing to a string does not fail.
            let _ = write!(text, " {upto} {by}");
        }
        text
    }

    /// The number in the target for one of the source's.
    pub fn place(&self, number: u64) -> u64 {
        let stretch = self.stretches.iter().find(|(upto, _)| number <= *upto);
        stretch.map_or(number, |(_, by)| by + number)
    }

    /// The number in the source for one of the target's; `None` if the number did not come from the source.
    pub fn number_in_source(&self, place: u64) -> Option<u64> {
        let mut from = 0;
        for (upto, by) in &self.stretches {
            if (by + from + 1..=by + upto).contains(&place) {
                return Some(place - by);
            }
            from = *upto;
        }
        None
    }

    /// Records that the source was copied completely up to number `last`.
    pub fn end(&mut self, last: u64) {
        self.complete = self.complete.max(last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_order_and_never_meet() {
        let stretches = Stretches::read("100 100 40 150 100");
        assert_eq!(
            [1, 100, 101, 150].map(|number| stretches.place(number)),
            [41, 140, 201, 250]
        );
        assert_eq!(Stretches::read(&stretches.text()), stretches);
        assert_eq!(Stretches::read(""), Stretches::default());
        let in_source =
            [40, 41, 140, 141, 200, 201, 250, 251].map(|place| stretches.number_in_source(place));
        assert_eq!(
            in_source,
            [
                None,
                Some(1),
                Some(100),
                None,
                None,
                Some(101),
                Some(150),
                None
            ]
        );
        let line = Line {
            name: "l".to_owned(),
            stretches,
        };
        assert_eq!(
            (line.record_in_source(140), line.record_in_source(201)),
            (Some(100), None)
        );
    }
}
