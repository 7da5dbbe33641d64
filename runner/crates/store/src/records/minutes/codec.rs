//! The stored line of one kind and handler: `kind handler index:count …`, without the zeros.
//!
//! The indexes run through the outcomes, the start delays, the durations and a *tail*. For a canary,
//! the tail has its fine histograms. Other entries keep their remaining fields there, because all
//! versions add up these indexes.

use std::fmt::Write as _;
use std::mem::take;
use std::ops::Range;

use hourhand_core::outcome::FailureReason;

use super::{
    DurationAndMemoryHistograms, FINE_BUCKETS, KindMinuteCounts, NO_FINE_COUNTS, add_each,
};

/// Stands for no handler in the text of a minute.
const NO_HANDLER: &str = "-";

// Indexes in the tail. From `EXPIRED` on, they are buckets of memory above 8 GiB, which no run reaches.
pub(crate) const STEPS: usize = 0;
pub(crate) const EVENTS: usize = 1;
const LOST: usize = 2;
pub(crate) const EXPIRED: usize = FINE_BUCKETS + 24;
pub(crate) const EXPIRED_AFTER_FAILURE: usize = FINE_BUCKETS + 25;
pub(crate) const FIRST_REASON: usize = FINE_BUCKETS + 26;
const REASONS: Range<usize> = FIRST_REASON..FIRST_REASON + FailureReason::ALL.len();
const _: () = assert!(REASONS.end <= 2 * FINE_BUCKETS);

/// Formats counts for the text of a minute, one line for each kind and handler.
pub fn lines<'a>(kinds: impl Iterator<Item = &'a KindMinuteCounts>) -> String {
    let mut text = String::new();
    for kind in kinds {
        let handler = if kind.handler.is_empty() {
            NO_HANDLER
        } else {
            &kind.handler
        };
        let tail = encode_tail(kind);
        let parts = [
            &kind.outcomes[..],
            &kind.start_delay,
            &kind.run,
            tail.as_flattened(),
        ];
        let all = parts.into_iter().flatten();
        let nonzero = all.enumerate().filter(|(_, count)| **count > 0);

        // Writing to a string does not fail.
        let _ = write!(text, "{} {handler} ", kind.kind);
        let counts: Vec<String> = nonzero
            .map(|(index, count)| format!("{index}:{count}"))
            .collect();
        text.push_str(&counts.join(" "));
        text.push('\n');
    }
    text
}

pub(super) fn parse_line(minute: u64, line: &str) -> Option<KindMinuteCounts> {
    let mut words = line.split(' ');
    let kind = words.next()?;
    let handler = match words.next()? {
        NO_HANDLER => "",
        handler => handler,
    };
    let mut counts = KindMinuteCounts::new(minute, kind, handler);
    let mut tail = NO_FINE_COUNTS;

    for word in words {
        let parts = [
            &mut counts.outcomes[..],
            &mut counts.start_delay,
            &mut counts.run,
            tail.as_flattened_mut(),
        ];
        if let Some((index, count)) = word.split_once(':')
            && let Ok(index) = index.parse()
            && let Ok(count) = count.parse()
            && let Some(counter) = parts.into_iter().flatten().nth(index)
        {
            *counter = count;
        }
    }

    let flat = tail.as_flattened();
    let mut fields = flat[STEPS..=LOST].iter().chain(&flat[EXPIRED..]);
    if counts.is_of_canary() || fields.any(|count| *count > 0) {
        decode_tail(&mut counts, tail);
    }
    Some(counts)
}

pub(crate) fn encode_tail(counts: &KindMinuteCounts) -> DurationAndMemoryHistograms {
    let mut tail = NO_FINE_COUNTS;
    let flat = tail.as_flattened_mut();

    flat[STEPS] = counts.steps;
    flat[EVENTS] = counts.events;
    flat[LOST] = counts.lost;
    flat[EXPIRED] = counts.expired;
    flat[EXPIRED_AFTER_FAILURE] = counts.expired_after_failure;
    flat[REASONS].copy_from_slice(&counts.failures_by_reason);

    if let Some(fine) = &counts.fine {
        add_each(flat, fine.as_flattened());
    }
    tail
}

pub(crate) fn decode_tail(counts: &mut KindMinuteCounts, mut tail: DurationAndMemoryHistograms) {
    if counts.is_of_canary() {
        counts.fine = Some(Box::new(tail));
        return;
    }

    let flat = tail.as_flattened_mut();
    counts.steps = take(&mut flat[STEPS]);
    counts.events = take(&mut flat[EVENTS]);
    counts.lost = take(&mut flat[LOST]);
    counts.expired = take(&mut flat[EXPIRED]);
    counts.expired_after_failure = take(&mut flat[EXPIRED_AFTER_FAILURE]);
    counts.failures_by_reason.copy_from_slice(&flat[REASONS]);
    flat[REASONS].fill(0);

    // A later version may count further reasons, which must survive a rewrite of the minute.
    counts.fine = (tail != NO_FINE_COUNTS).then(|| Box::new(tail));
}
