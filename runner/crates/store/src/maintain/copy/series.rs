//! The series of all copies from one source to one target, and the target's record of them. The
//! released API and the stored notes call a series a *line*.
//!
//! A store can be cloned, replaced under the same path, or restored from a backup. So neither its
//! path nor its identity shows whether it was copied before. Instead, each copy has a random mark
//! that both stores record. If the next copy finds a mark in both stores, it continues that series
//! and replaces the mark.
//!
//! Two stores without a common mark start a new series. This happens for the second of two clones,
//! and for a source that was restored to a time before the copy.
//!
//! Record numbers and places come from the source's sequence. The target adds an offset to them, so
//! that jobs keep their order, also if a copy is interrupted.

use std::fmt::Write as _;

use super::{CopyBookkeepingStore, CopySourceInfo};
use crate::{ImportJobs, StoreError};

/// How many marks a source keeps, and how many ledgers a target. A store may be copied to several
/// others in turn, or from them.
const LIST_ENTRIES_MAX: usize = 100;
/// No sequence comes near this number. Larger ones are damage, and their sums would overflow.
const SEQUENCE_LIMIT: u64 = 1 << 60;
/// The note of a mark in a target: the name of its series, or nothing once a later copy has
/// replaced the mark.
pub const MARK: &str = ":";

/// The series of all copies from one source to one target, as the target has recorded it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopySeries {
    /// The target's name for it.
    pub name: String,
    /// Maps the source's sequence numbers to the target's.
    pub stretches: SequenceNumberMap,
}

impl CopySeries {
    pub(crate) async fn read(
        to: &(impl CopyBookkeepingStore + ?Sized),
        name: String,
    ) -> Result<Self, StoreError> {
        let text = to.copy_note(&name, "").await?.unwrap_or_default();
        Ok(Self {
            stretches: SequenceNumberMap::read(&text),
            name,
        })
    }

    pub(crate) async fn save(
        &self,
        to: &(impl CopyBookkeepingStore + ?Sized),
    ) -> Result<(), StoreError> {
        to.set_copy_note(&self.name, "", Some(&self.stretches.text()))
            .await
    }

    /// The first of these marks that belongs to a series, and that series.
    pub(crate) async fn find<'a>(
        to: &(impl CopyBookkeepingStore + ?Sized),
        marks: &'a [String],
    ) -> Result<Option<(&'a str, Self)>, StoreError> {
        for mark in marks {
            let name = match to.copy_note(mark, MARK).await? {
                // A later copy has replaced this mark.
                Some(name) if name.is_empty() => continue,
                Some(name) => name,
                // Early versions named the series after the source.
                None => match to.copy_note(mark, "").await? {
                    Some(_) => mark.clone(),
                    None => continue,
                },
            };

            let series = Self::read(to, name).await?;
            return Ok(Some((mark, series)));
        }
        Ok(None)
    }

    /// Reserves numbers of the target for the source's numbers up to `last`.
    pub async fn reach(
        &mut self,
        to: &(impl ImportJobs + ?Sized),
        last: u64,
    ) -> Result<(), StoreError> {
        let ranges = &mut self.stretches.ranges;
        let mapped_up_to = ranges.last().map_or(0, |range| range.last);
        if last <= mapped_up_to {
            return Ok(());
        }

        let last_reserved = to.reserve_numbers(last - mapped_up_to).await?;
        let offset = last_reserved.saturating_sub(last);
        ranges.push(MappedSequenceRange { last, offset });
        self.save(to).await
    }

    /// Maps a record number of the target to the source's, if an earlier complete copy imported
    /// that job.
    pub fn record_in_source(&self, record: u64) -> Option<u64> {
        self.stretches
            .number_in_source(record)
            .filter(|number| *number <= self.stretches.copied_up_to)
    }

    /// Maps a record number of the source to the target's, if an earlier complete copy imported
    /// that job.
    pub fn record_in_target(&self, record: u64) -> Option<u64> {
        (record <= self.stretches.copied_up_to).then(|| self.stretches.place(record))
    }

    /// Whether an earlier copy was completed.
    pub fn has_brought(&self) -> bool {
        self.stretches.copied_up_to > 0
    }
}

/// Parses the marks of a source's copies, the latest first.
pub fn marks_of(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// The marks under which a target may have recorded a source. Before the first copy, the source's
/// name serves as its mark.
pub(super) fn earlier_marks(CopySourceInfo { name, marks, .. }: CopySourceInfo) -> Vec<String> {
    if marks.is_empty() {
        name.into_iter().collect()
    } else {
        marks
    }
}

/// Moves or adds an entry to the front of a list in one of the store's own notes. Returns the
/// oldest entries, which no longer fit.
pub(crate) async fn prepend_to_list_note(
    store: &(impl CopyBookkeepingStore + ?Sized),
    note: &str,
    entry: &str,
    separator: char,
) -> Result<Vec<String>, StoreError> {
    let old_text = store.copy_note("", note).await?.unwrap_or_default();
    let mut entries = vec![entry.to_owned()];
    for other in old_text.split(separator) {
        if !other.is_empty() && other != entry {
            entries.push(other.to_owned());
        }
    }
    let evicted = entries.split_off(entries.len().min(LIST_ENTRIES_MAX));

    let new_text = entries.join(&separator.to_string());
    store.set_copy_note("", note, Some(&new_text)).await?;
    Ok(evicted)
}

/// The mapping from a source's sequence numbers to the target's, and the number up to which the
/// source was copied completely.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SequenceNumberMap {
    copied_up_to: u64,
    ranges: Vec<MappedSequenceRange>,
}

/// A range of the source's sequence numbers. It begins after the previous range.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MappedSequenceRange {
    last: u64,
    /// What the target adds to each number.
    offset: u64,
}

impl SequenceNumberMap {
    /// Parses the output of [`text`](Self::text), up to the first damaged number.
    pub fn read(text: &str) -> Self {
        let parse = |word: &str| word.parse().ok().filter(|number| *number < SEQUENCE_LIMIT);
        let mut numbers = text.split(' ').map_while(parse);

        let copied_up_to = numbers.next().unwrap_or(0);
        let mut ranges = Vec::new();
        while let Some(last) = numbers.next()
            && let Some(offset) = numbers.next()
        {
            ranges.push(MappedSequenceRange { last, offset });
        }

        Self {
            copied_up_to,
            ranges,
        }
    }

    /// The stored form: `COPIED_UP_TO`, then ` LAST OFFSET` for each range.
    pub fn text(&self) -> String {
        let mut text = self.copied_up_to.to_string();
        for MappedSequenceRange { last, offset } in &self.ranges {
            // Writing to a string does not fail.
            let _ = write!(text, " {last} {offset}");
        }
        text
    }

    /// Maps a sequence number of the source to the target's.
    pub fn place(&self, number: u64) -> u64 {
        match self.ranges.iter().find(|range| number <= range.last) {
            Some(range) => range.offset + number,
            None => number,
        }
    }

    /// Maps a sequence number of the target to the source's; `None` if it did not come from there.
    pub fn number_in_source(&self, target_number: u64) -> Option<u64> {
        let mut previous_last = 0;
        for MappedSequenceRange { last, offset } in &self.ranges {
            let target_range = offset + previous_last + 1..=offset + last;
            if target_range.contains(&target_number) {
                return Some(target_number - offset);
            }
            previous_last = *last;
        }
        None
    }

    /// Records that the source was copied completely up to number `last`.
    pub fn end(&mut self, last: u64) {
        self.copied_up_to = self.copied_up_to.max(last);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_map_in_order_and_without_collisions() {
        let number_map = SequenceNumberMap::read("100 100 40 150 100");
        assert_eq!(
            [1, 100, 101, 150].map(|number| number_map.place(number)),
            [41, 140, 201, 250]
        );
        assert_eq!(SequenceNumberMap::read(&number_map.text()), number_map);
        assert_eq!(SequenceNumberMap::read(""), SequenceNumberMap::default());

        let in_source =
            [40, 41, 140, 141, 200, 201, 250, 251].map(|place| number_map.number_in_source(place));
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

        let series = CopySeries {
            name: "l".to_owned(),
            stretches: number_map,
        };
        assert_eq!(
            (series.record_in_source(140), series.record_in_source(201)),
            (Some(100), None)
        );
    }
}
