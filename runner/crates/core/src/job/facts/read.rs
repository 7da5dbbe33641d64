//! Typed access to the reserved metadata of a job. An invalid value counts as missing.

use std::str::FromStr;

use serde::de::DeserializeOwned;

use super::keys::*;
use super::value;
use crate::job::{DueTime, IdReservation, Job, NewJob, deadline};
use crate::names::Name;
use crate::outbox::OutboxRowId;

/// A view of a job's metadata that parses the reserved keys.
#[derive(Debug, Clone, Copy)]
pub struct ReservedMetadata<'a>(&'a [(String, String)]);

impl Job {
    /// The job's reserved metadata.
    pub fn facts(&self) -> ReservedMetadata<'_> {
        ReservedMetadata(&self.meta)
    }
}

impl NewJob {
    /// The job's reserved metadata.
    pub fn facts(&self) -> ReservedMetadata<'_> {
        ReservedMetadata(&self.meta)
    }
}

impl<'a> ReservedMetadata<'a> {
    /// Wraps the metadata of a job.
    pub fn new(meta: &'a [(String, String)]) -> Self {
        Self(meta)
    }

    fn parse_first<T: FromStr>(self, key: &str) -> Option<T> {
        value(self.0, key)?.parse().ok()
    }

    /// The batch of which the job is a member.
    pub fn batch(self) -> Option<&'a str> {
        value(self.0, META_BATCH)
    }

    /// The batch whose end the job waits for.
    pub fn after_batch(self) -> Option<&'a str> {
        value(self.0, META_AFTER_BATCH)
    }

    /// For the job of a schedule: its firing time, in the schedule's time zone.
    pub fn scheduled_for(self) -> Option<&'a str> {
        value(self.0, META_SCHEDULED_FOR)
    }

    /// The schedule's setting `overlap`, if the job must not overlap with an earlier one.
    pub fn overlap(self) -> Option<&'a str> {
        value(self.0, META_OVERLAP)
    }

    /// The job that enqueued it: `queue/id`.
    pub fn parent(self) -> Option<&'a str> {
        value(self.0, META_PARENT)
    }

    /// The mark of its parent's receipt.
    pub fn receipt(self) -> Option<&'a str> {
        value(self.0, META_RECEIPT)
    }

    /// Of an event: the id of its run.
    pub fn event_run_id(self) -> Option<&'a str> {
        value(self.0, META_TO)
    }

    /// Of an event: its name.
    pub fn event_name(self) -> Option<&'a str> {
        value(self.0, META_EVENT)
    }

    /// Of an event: the sender's id for it.
    pub fn event_id(self) -> Option<&'a str> {
        value(self.0, META_EVENT_ID)
    }

    /// The key of the inbox that the run has inherited: [`META_INBOX`].
    pub fn inbox_key(self) -> Option<&'a str> {
        value(self.0, META_INBOX)
    }

    /// The hashes of the idempotent request that enqueued the job: [`META_REQUEST`].
    pub fn request_hashes(self) -> Option<&'a str> {
        value(self.0, META_REQUEST)
    }

    /// The prefix of the ids that the job's parent generated: [`META_MADE_ID`].
    pub fn generated_id_prefix(self) -> Option<&'a str> {
        value(self.0, META_MADE_ID)
    }

    /// How long after its enqueue the job may still start: [`META_EXPIRES`].
    pub fn expires_in_ms(self) -> Option<u64> {
        self.parse_first(META_EXPIRES)
    }

    /// The longest debounce: [`META_AT_LATEST`].
    pub fn at_latest_ms(self) -> Option<u64> {
        self.parse_first(META_AT_LATEST)
    }

    /// When the job last completed before a requeue: [`META_COMPLETED`].
    pub fn completed_us(self) -> Option<u64> {
        self.parse_first(META_COMPLETED)
    }

    /// The latest time of a completion that the history may have dropped: [`META_UNSURE`].
    pub fn maybe_completed_us(self) -> Option<u64> {
        self.parse_first(META_UNSURE)
    }

    /// When the run stored its first step: [`META_STEPPED`].
    pub fn first_step_us(self) -> Option<u64> {
        self.parse_first(META_STEPPED)
    }

    /// Its deadline. A delay counts from the enqueue.
    pub fn deadline(self) -> Option<DueTime> {
        deadline::parse(value(self.0, META_DEADLINE)?)
    }

    /// How long its id stays taken.
    pub fn id_until(self) -> Option<IdReservation> {
        IdReservation::parse(value(self.0, META_ID_UNTIL)?)
    }

    /// Its depth in a chain of jobs. Of several, the highest counts, so that no handler can lower
    /// it.
    pub fn depth(self) -> Option<u32> {
        self.parse_all(META_DEPTH).max()
    }

    /// The schedule that made it.
    pub fn schedule(self) -> Option<Name> {
        self.parse_first(META_SCHEDULE)
    }

    /// The row of an outbox table that made it.
    pub fn outbox_row(self) -> Option<OutboxRowId> {
        OutboxRowId::parse(value(self.0, META_OUTBOX_ROW)?)
    }

    /// Whether a command waits for its end.
    pub fn is_awaited(self) -> bool {
        value(self.0, META_AWAITED).is_some()
    }

    /// The records of the earlier jobs with the same id that must end first: [`META_FOLLOWS`].
    pub fn follows(self) -> impl Iterator<Item = u64> + 'a {
        let records = value(self.0, META_FOLLOWS).unwrap_or_default();
        records.split(' ').filter_map(|record| record.parse().ok())
    }

    /// The run that has called this job: [`META_CALLER`]. The runner defines `T`.
    pub fn caller<T: DeserializeOwned>(self) -> Option<T> {
        serde_json::from_str(value(self.0, META_CALLER)?).ok()
    }

    /// Whether a run waits for it.
    pub fn has_caller(self) -> bool {
        value(self.0, META_CALLER).is_some()
    }

    fn parse_all<T: FromStr>(self, key: &'static str) -> impl Iterator<Item = T> {
        let pairs = self.0.iter().filter(move |(name, _)| name == key);
        pairs.filter_map(|(_, value)| value.parse().ok())
    }
}
