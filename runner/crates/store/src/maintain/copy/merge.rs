//! The three-way merge of one item: its versions in the source, in the target, and at the last
//! copy.

use sha2::{Digest, Sha256};

/// The content digest of an item that does not exist.
pub(super) const ABSENT: u64 = 0;

/// What a copy compares of a job, an entry of state, a schedule, a token, a canary, a batch or a
/// pause.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyItemVersion {
    /// The *content digest*: a [`digest`] of all that must not get lost, such as a payload, an
    /// edit, an end, or an expression.
    pub decided: u64,
    /// How far the item has advanced by itself, such as by failed attempts. Higher is further.
    pub progress: u64,
    /// Whether it has no more effect, like a finished job.
    pub is_over: bool,
    /// Digests of its start and of each event since. Only jobs have them.
    pub history: Vec<u64>,
}

impl CopyItemVersion {
    /// Whether this version's history contains the other's latest event.
    fn descends_from(&self, other: &Self) -> bool {
        other
            .history
            .last()
            .is_some_and(|last| self.history.contains(last))
    }
}

/// The result of [`merge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeDecision {
    /// The target stays as it is.
    Keep,
    /// The target gets the source's version, or loses the item if the source has none.
    Take,
    /// Either result would lose something.
    Conflict,
}

/// Decides which store's version of an item wins. `base` is the item's content digest in the source
/// of the last copy, in either direction; `None` if that is unknown.
pub fn merge(
    source: Option<&CopyItemVersion>,
    target: Option<&CopyItemVersion>,
    base: Option<u64>,
) -> MergeDecision {
    let absent = CopyItemVersion {
        is_over: true,
        ..CopyItemVersion::default()
    };
    let source = source.unwrap_or(&absent);
    let target = target.unwrap_or(&absent);

    // If only one side has changed since the last copy, that side wins.
    let contents_differ = source.decided != target.decided;
    if contents_differ && base == Some(source.decided) {
        return MergeDecision::Keep;
    }
    if contents_differ && base == Some(target.decided) {
        return MergeDecision::Take;
    }

    // If one side continues the other's history, that side wins.
    match (source.descends_from(target), target.descends_from(source)) {
        (true, false) => return MergeDecision::Take,
        (false, true) => return MergeDecision::Keep,
        (true, true) if contents_differ => return MergeDecision::Keep,
        _ => {}
    }

    if contents_differ {
        let are_both_over = source.is_over && target.is_over;
        if !are_both_over {
            return MergeDecision::Conflict;
        }
        if target.decided == ABSENT {
            return MergeDecision::Keep;
        }
    }

    if source.progress > target.progress {
        MergeDecision::Take
    } else {
        MergeDecision::Keep
    }
}

/// A 64-bit hash of these parts that is never 0. Stores keep it, so the algorithm must never
/// change.
pub fn digest(parts: &[&[u8]]) -> u64 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }

    hash.finalize()[..8]
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
        .max(1)
}

#[cfg(test)]
mod tests {
    use super::MergeDecision::{Conflict, Keep, Take};
    use super::*;

    fn version(decided: u64) -> Option<CopyItemVersion> {
        (decided != ABSENT).then(|| CopyItemVersion {
            decided,
            ..CopyItemVersion::default()
        })
    }

    #[test]
    fn the_side_that_has_changed_wins() {
        for (source, target, last, expected) in [
            (1, 0, Some(0), Take),
            (2, 1, Some(1), Take),
            (0, 1, Some(1), Take),
            (0, 1, Some(0), Keep),
            (1, 2, Some(1), Keep),
            (1, 0, Some(1), Keep),
            (2, 2, Some(1), Keep),
            (1, 2, Some(0), Conflict),
            (2, 3, Some(1), Conflict),
            (2, 0, Some(1), Conflict),
            (0, 2, Some(1), Conflict),
            (1, 0, None, Conflict),
        ] {
            let merged = merge(version(source).as_ref(), version(target).as_ref(), last);
            assert_eq!(merged, expected, "{source} {target} {last:?}");
        }
    }

    #[test]
    fn history_and_progress_decide_what_is_no_conflict() {
        let job = |decided, progress, is_over, history: &[u64]| {
            Some(CopyItemVersion {
                decided,
                progress,
                is_over,
                history: history.to_vec(),
            })
        };
        let fresh = job(1, 0, false, &[7]);
        let failed = job(1, 5, false, &[7, 8]);
        let failed_there = job(1, 6, false, &[7, 9]);
        let ended = job(2, 8, true, &[7, 4]);
        let ended_there = job(3, 9, true, &[7, 5]);
        let edited = job(4, 9, false, &[6, 3]);

        for (source, target, last, expected) in [
            (&ended, &fresh, None, Take),
            (&fresh, &ended, None, Keep),
            (&failed_there, &failed, Some(1), Take),
            (&failed, &failed_there, Some(1), Keep),
            (&ended, &failed, Some(1), Take),
            (&ended_there, &ended, Some(1), Take),
            (&ended, &None, Some(1), Keep),
            (&None, &ended, Some(1), Keep),
            (&edited, &ended, Some(1), Conflict),
        ] {
            assert_eq!(
                merge(source.as_ref(), target.as_ref(), last),
                expected,
                "{source:?} {target:?}"
            );
        }
    }

    #[test]
    fn a_digest_keeps_its_value() {
        assert_eq!(digest(&[b"a", b"bc"]), 0x3faf_a1cf_2f19_a7c1);
    }
}
