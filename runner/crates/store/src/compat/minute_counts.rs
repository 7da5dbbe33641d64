//! The released counts of a minute, whose fields have the layout of the stored line.

use hourhand_core::outcome::FailureReason;

use super::Settlement;
use crate::records::minutes::{
    self, BUCKETS, CanaryAttemptEvent, DurationAndMemoryHistograms, OUTCOMES, codec,
};
use crate::{SessionId, SettleReply, StoreError};

/// The counts of one kind and handler version in one minute.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindMinuteCounts {
    /// The minute in which the outcomes were written, since 1970 by the store's clock.
    pub minute: u64,
    /// The kind, or `OTHERS`.
    pub kind: String,
    /// First 12 hex digits of the sha256 of the module. Empty for jobs that ended without a run,
    /// and for `OTHERS`. For canary counts it is a shorter label instead: see
    /// [`is_of_canary`](Self::is_of_canary).
    pub handler: String,
    /// Numbers of outcomes, in the order of [`OUTCOMES`].
    pub outcomes: [u64; OUTCOMES.len()],
    /// Histogram of start delays.
    pub start_delay: [u64; BUCKETS],
    /// Histogram of run durations.
    pub run: [u64; BUCKETS],
    /// For canary counts: histograms of the durations and the peak memory of completed runs.
    ///
    /// Other entries reuse this space, which earlier versions don't read. It begins with the counts
    /// of `STEP_OUTCOMES`, and ends with the causes of failures.
    pub fine: Option<Box<DurationAndMemoryHistograms>>,
}

impl KindMinuteCounts {
    /// An entry with all counts at 0.
    pub fn new(minute: u64, kind: &str, handler: &str) -> Self {
        Self::from_inner(&crate::KindMinuteCounts::new(minute, kind, handler))
    }

    /// How many runs there were.
    pub fn runs(&self) -> u64 {
        self.to_inner().runs()
    }

    /// Whether these runs were counted a second time, for a canary.
    pub fn is_of_canary(&self) -> bool {
        self.to_inner().is_of_canary()
    }

    /// How many attempts failed, with a retry or as a dead letter.
    pub fn failed(&self) -> u64 {
        self.to_inner().failed()
    }

    /// How many jobs completed.
    pub fn completed(&self) -> u64 {
        self.to_inner().completed()
    }

    /// How many attempts made their job a dead letter.
    pub fn dead(&self) -> u64 {
        self.to_inner().dead()
    }

    /// How many attempts completed a job, a step or an event.
    pub fn succeeded(&self) -> u64 {
        let others = self.steps_and_events().into_iter();
        others.fold(self.completed(), u64::saturating_add)
    }

    /// The numbers of steps and of events.
    pub fn steps_and_events(&self) -> [u64; 2] {
        [codec::STEPS, codec::EVENTS].map(|index| self.fine_count(index))
    }

    /// How many attempts failed for this reason.
    pub fn failed_with(&self, reason: FailureReason) -> u64 {
        self.fine_count(codec::FIRST_REASON + reason as usize)
    }

    /// How many jobs expired.
    pub fn expired(&self) -> u64 {
        self.fine_count(codec::EXPIRED)
    }

    /// How many of the expired jobs had a failed attempt.
    pub fn expired_after_failure(&self) -> u64 {
        self.fine_count(codec::EXPIRED_AFTER_FAILURE)
    }

    /// Adds the counts of another one.
    pub fn add(&mut self, other: &Self) {
        self.update(|inner| inner.add(&other.to_inner()));
    }

    /// Counts a settlement, if the store has written it.
    pub fn settled(&mut self, settlement: &Settlement, answer: SettleReply) {
        self.update(|inner| inner.settled(&settlement.to_inner(), answer));
    }

    /// Counts the start or the end of a run for a canary.
    pub fn of_canary(&mut self, event: CanaryAttemptEvent) {
        self.update(|inner| inner.of_canary(event));
    }

    /// Counts the reason of a failed attempt.
    pub fn count_reason(&mut self, reason: FailureReason) {
        self.update(|inner| inner.count_reason(reason));
    }

    /// Counts an expired job.
    pub fn count_expired(&mut self, has_failed: bool) {
        self.update(|inner| inner.count_expired(has_failed));
    }

    fn fine_count(&self, index: usize) -> u64 {
        let fine = self.fine.as_deref();
        fine.map_or(0, |fine| fine.as_flattened()[index])
    }

    fn update(&mut self, change: impl FnOnce(&mut crate::KindMinuteCounts)) {
        let mut inner = self.to_inner();
        change(&mut inner);
        *self = Self::from_inner(&inner);
    }

    pub(super) fn to_inner(&self) -> crate::KindMinuteCounts {
        let mut inner = crate::KindMinuteCounts {
            outcomes: self.outcomes,
            start_delay: self.start_delay,
            run: self.run,
            ..crate::KindMinuteCounts::new(self.minute, &self.kind, &self.handler)
        };
        if let Some(fine) = self.fine.as_deref() {
            codec::decode_tail(&mut inner, *fine);
        }
        inner
    }

    pub(super) fn from_inner(inner: &crate::KindMinuteCounts) -> Self {
        let tail = codec::encode_tail(inner);
        let has_tail = inner.fine.is_some() || tail.iter().flatten().any(|count| *count > 0);

        Self {
            minute: inner.minute,
            kind: inner.kind.clone(),
            handler: inner.handler.clone(),
            outcomes: inner.outcomes,
            start_delay: inner.start_delay,
            run: inner.run,
            fine: has_tail.then(|| Box::new(tail)),
        }
    }
}

/// The counts of one minute, as a store keeps them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoredMinuteCounts(minutes::StoredMinuteCounts);

impl StoredMinuteCounts {
    /// Parses the text of a minute. Skips malformed parts.
    pub fn read(minute: u64, text: &str) -> Self {
        Self(minutes::StoredMinuteCounts::read(minute, text))
    }

    /// Adds a report unless it is a repeat, and returns whether it did.
    pub fn add<'a>(
        &mut self,
        session_and_number: (&SessionId, u64),
        counts: impl Iterator<Item = &'a KindMinuteCounts>,
    ) -> bool {
        let inner: Vec<_> = counts.map(KindMinuteCounts::to_inner).collect();
        self.0.add(session_and_number, inner.iter())
    }

    /// The stored form, which [`read`](Self::read) parses.
    pub fn text(&self) -> String {
        self.0.text()
    }

    /// The counts of each kind and handler.
    pub fn into_kinds(self) -> Vec<KindMinuteCounts> {
        let inner = self.0.into_kinds();
        inner.iter().map(KindMinuteCounts::from_inner).collect()
    }
}

/// Checks a runner's report of counts.
pub fn check_counts(session: &SessionId, counts: &[KindMinuteCounts]) -> Result<(), StoreError> {
    let inner: Vec<_> = counts.iter().map(KindMinuteCounts::to_inner).collect();
    minutes::check_counts(session, &inner)
}

/// Formats counts for the text of a minute.
pub fn lines<'a>(kinds: impl Iterator<Item = &'a KindMinuteCounts>) -> String {
    let inner: Vec<_> = kinds.map(KindMinuteCounts::to_inner).collect();
    minutes::lines(inner.iter())
}
