//! The counts of a minute that record why attempts failed, and which jobs expired.
//!
//! [`KindMinuteCounts`] is released, and takes no new field. So these counts lie in its fine buckets of
//! memory above 8 GiB, which no run reaches.

use hourhand_core::outcome::FailureReason;

use super::{FINE_BUCKETS, KindMinuteCounts};

/// The index of the buckets of memory in [`KindMinuteCounts::fine`].
const MEMORY: usize = 1;
const EXPIRED: usize = 24;
const EXPIRED_AFTER_FAILURE: usize = 25;
/// The bucket of the first [`FailureReason`]. The others follow in their order.
const FIRST_REASON: usize = 26;
const _: () = assert!(FIRST_REASON + FailureReason::ALL.len() <= FINE_BUCKETS);

impl KindMinuteCounts {
    /// How many attempts failed for this reason.
    pub fn failed_with(&self, reason: FailureReason) -> u64 {
        self.cause_count(FIRST_REASON + reason as usize)
    }

    /// How many jobs expired.
    pub fn expired(&self) -> u64 {
        self.cause_count(EXPIRED)
    }

    /// How many of the expired jobs had a failed attempt.
    pub fn expired_after_failure(&self) -> u64 {
        self.cause_count(EXPIRED_AFTER_FAILURE)
    }

    /// Counts the reason of a failed attempt.
    pub fn count_reason(&mut self, reason: FailureReason) {
        *self.cause_count_mut(FIRST_REASON + reason as usize) += 1;
    }

    /// Counts an expired job.
    pub fn count_expired(&mut self, has_failed: bool) {
        *self.cause_count_mut(EXPIRED) += 1;
        *self.cause_count_mut(EXPIRED_AFTER_FAILURE) += u64::from(has_failed);
    }

    pub(super) fn has_causes(&self) -> bool {
        (EXPIRED..FINE_BUCKETS).any(|index| self.cause_count(index) > 0)
    }

    fn cause_count(&self, index: usize) -> u64 {
        self.fine.as_ref().map_or(0, |fine| fine[MEMORY][index])
    }

    fn cause_count_mut(&mut self, index: usize) -> &mut u64 {
        &mut self.ensure_fine_counts()[MEMORY][index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::minutes::{StoredMinuteCounts, lines};

    #[test]
    fn causes_keep_their_places_in_the_stored_text() {
        let mut counts = KindMinuteCounts::new(7, "k", "");
        counts.count_expired(true);
        counts.count_expired(false);
        for reason in [
            FailureReason::Error,
            FailureReason::Timeout,
            FailureReason::Expired,
        ] {
            counts.count_reason(reason);
        }

        let text = lines([&counts].into_iter());
        assert_eq!(text, "k - 115:2 116:1 117:1 121:1 130:1\n");
        assert_eq!(
            StoredMinuteCounts::read(7, &format!("\n{text}")).into_kinds(),
            [counts]
        );
    }
}
