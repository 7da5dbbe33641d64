//! How long a job's id stays taken, so that no other job can use it.

use super::facts::{META_AT_LATEST, META_ID_UNTIL, ReservedMetadata, ensure_valid, set};
use super::{Job, NewJob};

/// How long a job's id stays taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdReservation {
    /// Until the job starts for the first time.
    Started,
    /// Until the job has ended.
    Ended,
    /// Until the job has ended, and for at least this many milliseconds after its enqueue.
    For(u64),
}

impl IdReservation {
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "started" => Some(Self::Started),
            "ended" => Some(Self::Ended),
            _ => text.parse().ok().map(Self::For),
        }
    }

    /// How long the id of a job that ends now stays taken, in milliseconds.
    pub fn stays_ms(self, enqueued_ms: u64, now_ms: u64) -> u64 {
        match self {
            Self::Started | Self::Ended => 0,
            Self::For(ms) => enqueued_ms.saturating_add(ms).saturating_sub(now_ms),
        }
    }
}

pub(super) fn check(text: &str) -> Result<(), String> {
    ensure_valid(
        IdReservation::parse(text).is_some(),
        "started, ended or milliseconds",
        text,
    )
}

/// The `id_until` in a job's metadata, if there is a valid one.
pub fn id_until(meta: &[(String, String)]) -> Option<IdReservation> {
    ReservedMetadata::new(meta).id_until()
}

impl NewJob {
    /// The same job, with its id taken only for as long as `until` specifies.
    pub fn id_until(mut self, until: IdReservation) -> Self {
        let text = match until {
            IdReservation::Started => "started".to_owned(),
            IdReservation::Ended => "ended".to_owned(),
            IdReservation::For(ms) => ms.to_string(),
        };
        set(&mut self.meta, META_ID_UNTIL, text);
        self
    }

    /// The same job, with a limit on debouncing. With `replace` or `reschedule`, the job of its id
    /// is due at most `ms` milliseconds after its first enqueue.
    pub fn at_latest(mut self, ms: u64) -> Self {
        set(&mut self.meta, META_AT_LATEST, ms.to_string());
        self
    }

    /// The longest debounce, in milliseconds, as set by [`at_latest`](Self::at_latest).
    pub fn put_off_ms(&self) -> Option<u64> {
        self.facts().at_latest_ms()
    }
}

impl Job {
    /// How long its id stays taken if it ends now, in milliseconds; `None` if the job has no
    /// `id_until`.
    pub fn id_stays_ms(&self, now_ms: u64) -> Option<u64> {
        let until = id_until(&self.meta)?;
        Some(until.stays_ms(self.enqueued_ms, now_ms))
    }
}
