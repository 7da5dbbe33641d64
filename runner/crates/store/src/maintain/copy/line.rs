//! A line of copies: the series of all copies from one source to one target, and the target's record of them.
//!
//! A store can be cloned, replaced under the same path, or restored from a backup. So neither its path nor its identity
//! shows whether it was copied before. Instead, each copy has a random mark that both stores record. If the next copy
//! finds a mark in both stores, it continues that line and replaces the mark.
//!
//! Two stores without a common mark start a new line. This happens for the second of two clones, and for a source that
//! was restored to a time before the copy. Then jobs are matched by queue, kind, id and enqueue time.

use std::fmt::Write as _;

/// How many marks a source keeps. It needs several, because it may be copied to several targets in turn.
pub const MARKS_KEPT: usize = 100;

/// A line of copies, as the target has recorded it before the next copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The target's name for it.
    pub name: String,
    pub stretches: Stretches,
}

impl Line {
    /// Maps a record number of the target to the source's, if an earlier complete copy imported that job.
    pub fn record_in_source(&self, record: u64) -> Option<u64> {
        self.stretches.number_in_source(record).filter(|number| *number <= self.stretches.complete)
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

/// The mapping from a source's sequence numbers to the target's, and the number up to which the source was copied
/// completely. A stretch is a range of source numbers, stored as its last number and the offset that the target adds.
/// lua/maintain/import.lua uses the same text format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stretches {
    complete: u64,
    stretches: Vec<(u64, u64)>,
}

impl Stretches {
    pub fn read(text: &str) -> Self {
        // No sequence comes near 2^60. Larger numbers are damage, and their sums would overflow.
        let mut numbers =
            text.split(' ').map_while(|number| number.parse().ok().filter(|n: &u64| *n < 1 << 60));
        let complete = numbers.next().unwrap_or(0);
        let mut stretches = Vec::new();
        while let (Some(upto), Some(by)) = (numbers.next(), numbers.next()) {
            stretches.push((upto, by));
        }
        Self { complete, stretches }
    }

    pub fn text(&self) -> String {
        let mut text = self.complete.to_string();
        for (upto, by) in &self.stretches {
            // Writing to a string does not fail.
            let _ = write!(text, " {upto} {by}");
        }
        text
    }

    /// Reserves target numbers after `sequence` for the source's numbers up to `last`. Returns the target's new sequence.
    pub fn reach(&mut self, last: u64, sequence: u64) -> u64 {
        let reached = self.stretches.last().map_or(0, |(upto, _)| *upto);
        if last <= reached {
            return sequence;
        }
        let by = sequence - reached.min(sequence);
        self.stretches.push((last, by));
        by + last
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

    /// Whether a job with these numbers already existed at the last complete copy.
    pub fn is_complete(&self, record: u64, place: u64) -> bool {
        record.max(place) <= self.complete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_order_and_never_meet() {
        let mut stretches = Stretches::default();
        assert_eq!(stretches.reach(100, 40), 140);
        assert_eq!((stretches.place(1), stretches.place(100)), (41, 140));
        assert_eq!(stretches.reach(100, 200), 200, "it is known already");
        stretches.end(100);
        assert_eq!(stretches.reach(150, 200), 250, "the source has gone on");
        assert_eq!((stretches.place(100), stretches.place(101), stretches.place(150)), (140, 201, 250));
        assert!(stretches.is_complete(7, 100) && !stretches.is_complete(7, 101));
        assert_eq!(Stretches::read(&stretches.text()), stretches);
        assert_eq!(Stretches::read(""), Stretches::default());
        let in_source = [40, 41, 140, 141, 200, 201, 250, 251].map(|place| stretches.number_in_source(place));
        assert_eq!(in_source, [None, Some(1), Some(100), None, None, Some(101), Some(150), None]);
        let line = Line { name: "l".to_owned(), stretches };
        assert_eq!((line.record_in_source(140), line.record_in_source(201)), (Some(100), None));
    }
}
