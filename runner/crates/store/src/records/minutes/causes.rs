//! The counts of a minute that record why attempts failed, and which jobs expired.
//!
//! [`KindMinute`] is released, and takes no new field. So these counts lie in its fine buckets of
//! memory above 8 GiB, which no run reaches.

use hourhand_core::outcome::Reason;

use super::{FINE_BUCKETS, KindMinute};

/// The index of the buckets of memory in [`KindMinute::fine`].
const MEMORY: usize = 1;
const EXPIRED: usize = 24;
const EXPIRED_AFTER_FAILURE: usize = 25;
/// The bucket of the first [`Reason`]. The others follow in their order.
const FIRST_REASON: usize = 26;
const _: () = assert!(FIRST_REASON + Reason::ALL.len() <= FINE_BUCKETS);

impl KindMinute {
    /// How many attempts failed for this reason.
    pub fn failed_with(&self, reason: Reason) -> u64 {
        self.bucket(FIRST_REASON + reason as usize)
    }

    /// How many jobs expired.
    pub fn expired(&self) -> u64 {
        self.bucket(EXPIRED)
    }

    /// How many of the expired jobs had a failed attempt.
    pub fn expired_after_failure(&self) -> u64 {
        self.bucket(EXPIRED_AFTER_FAILURE)
    }

    /// Counts the reason of a failed attempt.
    pub fn count_reason(&mut self, reason: Reason) {
        *self.bucket_mut(FIRST_REASON + reason as usize) += 1;
    }

    /// Counts an expired job.
    pub fn count_expired(&mut self, has_failed: bool) {
        *self.bucket_mut(EXPIRED) += 1;
        *self.bucket_mut(EXPIRED_AFTER_FAILURE) += u64::from(has_failed);
    }

    pub(super) fn has_causes(&self) -> bool {
        (EXPIRED..FINE_BUCKETS).any(|index| self.bucket(index) > 0)
    }

    fn bucket(&self, index: usize) -> u64 {
        self.fine.as_ref().map_or(0, |fine| fine[MEMORY][index])
    }

    fn bucket_mut(&mut self, index: usize) -> &mut u64 {
        &mut self.ensure_fine_counts()[MEMORY][index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::minutes::{Minute, lines};

    #[test]
    fn causes_keep_their_places_in_the_stored_text() {
        let mut counts = KindMinute::new(7, "k", "");
        counts.count_expired(true);
        counts.count_expired(false);
        for reason in [Reason::Error, Reason::Timeout, Reason::Expired] {
            counts.count_reason(reason);
        }

        let text = lines([&counts].into_iter());
        assert_eq!(text, "k - 115:2 116:1 117:1 121:1 130:1\n");
        assert_eq!(Minute::read(7, &format!("\n{text}")).into_kinds(), [counts]);
    }
}
