//! The [`Context`] of a handler: the running job, and the calls to its runner.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use crate::log::{self, Level};
use crate::{Refused, host};

/// The name under which the runner passes the backoff after this attempt.
pub(crate) const BACKOFF_FACT: &str = "backoff_ms";
/// The backoff if the runner passes none.
const BACKOFF_DEFAULT: Duration = Duration::from_secs(15);
/// The longest delay that a server can add to the backoff.
const EXTRA_DELAY_MAX: Duration = Duration::from_secs(2 * 3600);

/// The job that is running, and what it can do through its runner.
#[derive(Debug, Clone)]
pub struct Context {
    pub(crate) id: String,
    pub(crate) kind: String,
    pub(crate) queue: String,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) enqueued_at: SystemTime,
    pub(crate) due_at: SystemTime,
    pub(crate) deadline: SystemTime,
    pub(crate) meta: Vec<(String, String)>,
    pub(crate) facts: Vec<(String, String)>,
}

impl Context {
    /// The job's id. A later job can have the same one.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// A key by which a server can recognise a repeated request. It is the same in each attempt, and differs between
    /// two jobs with the same id. In tests and trials, it is the id.
    pub fn idempotency_key(&self) -> &str {
        self.fact("idempotency_key").unwrap_or(&self.id)
    }

    /// The job's kind.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The queue that the job came from.
    pub fn queue(&self) -> &str {
        &self.queue
    }

    /// Which attempt this is, counted from 1.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// How many attempts the job has.
    pub fn max_attempts(&self) -> u32 {
        self.max_attempts
    }

    /// Whether no retry follows if this attempt fails. It is the last chance to clean up.
    pub fn is_last_attempt(&self) -> bool {
        self.attempt >= self.max_attempts
    }

    /// The delay before a retry when a server has `requested` one: at least the backoff after this
    /// attempt, and at most two hours more. So a server can neither use up the attempts at once,
    /// nor delay the job for years.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// TestHost::new().backoff(seconds(30)).enter(|ctx| {
    ///     assert_eq!(ctx.retry_delay(None), seconds(30));
    ///     assert_eq!(ctx.retry_delay(Some(seconds(0))), seconds(30));
    ///     assert_eq!(ctx.retry_delay(Some(minutes(5))), minutes(5));
    ///     assert_eq!(ctx.retry_delay(Some(hours(9_000))), hours(2) + seconds(30));
    /// });
    /// ```
    pub fn retry_delay(&self, requested: Option<Duration>) -> Duration {
        let backoff_ms = self.fact(BACKOFF_FACT).and_then(|ms| ms.parse().ok());
        let backoff = backoff_ms.map_or(BACKOFF_DEFAULT, Duration::from_millis);

        let requested = requested.unwrap_or_default();
        requested.clamp(backoff, backoff + EXTRA_DELAY_MAX)
    }

    /// When the job was enqueued, by the store's clock.
    pub fn enqueued_at(&self) -> SystemTime {
        self.enqueued_at
    }

    /// When the job was due, by the store's clock.
    pub fn due_at(&self) -> SystemTime {
        self.due_at
    }

    /// The earliest time at which this attempt times out. A job that has waited for a core can run on after it.
    pub fn deadline(&self) -> SystemTime {
        self.deadline
    }

    /// The time left until the [`deadline`](Self::deadline), or zero if it has passed.
    /// The attempt may have more time, so zero is no reason to fail it.
    pub fn remaining(&self) -> Duration {
        self.deadline
            .duration_since(self.now())
            .unwrap_or(Duration::ZERO)
    }

    /// The current time. A test can set it with a [`TestHost`](crate::testing::TestHost).
    pub fn now(&self) -> SystemTime {
        host::now()
    }

    /// The job's metadata under `key`. If the key occurs several times, its last value.
    pub fn meta(&self, key: &str) -> Option<&str> {
        last_value(&self.meta, key)
    }

    /// All metadata of the job, in the order in which it was attached.
    pub fn meta_all(&self) -> impl Iterator<Item = (&str, &str)> {
        self.meta
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The time that a schedule's job stands for, in the schedule's time zone: `2026-12-25T02:00:00+01:00`, or
    /// `2026-12-25T01:00:00Z` in UTC. It stays the same however late the job runs, and for every attempt. Other jobs
    /// have none.
    pub fn scheduled_for(&self) -> Option<&str> {
        self.meta("hourhand.scheduled_for")
    }

    /// The W3C trace context that the job was enqueued with.
    pub fn traceparent(&self) -> Option<&str> {
        self.fact("traceparent")
    }

    /// A named value that the runner passes with the attempt, such as `backoff_ms`.
    pub fn fact(&self, name: &str) -> Option<&str> {
        last_value(&self.facts, name)
    }

    /// Reports the job's progress from 0 to 100, with a message. More counts as 100.
    /// `hourhand job show ID` prints the latest report while the job runs.
    pub fn progress(&self, percent: u8, message: impl Display) {
        host::progress(percent.min(100), &message.to_string());
    }

    /// Whether the job has been cancelled. A handler that polls this gets one second to clean up
    /// after a cancellation. The runner stops other handlers at once.
    ///
    /// After a `true`, the job is cancelled whatever the handler returns, and the jobs and state
    /// that the handler has written are dropped.
    pub fn is_cancelled(&self) -> bool {
        host::is_cancelled()
    }

    /// The value of a secret that the manifest lets this handler read.
    ///
    /// # Errors
    /// [`Refused::Denied`] if the manifest doesn't grant the secret.
    pub fn secret(&self, name: impl AsRef<str>) -> Result<String, Refused> {
        host::secret(name.as_ref()).map_err(host::refused)
    }

    /// Adds a line to the job's log at [`Level::Error`].
    pub fn error(&self, message: impl Display) {
        log::log(Level::Error, message);
    }

    /// Adds a line to the job's log at [`Level::Warn`].
    pub fn warn(&self, message: impl Display) {
        log::log(Level::Warn, message);
    }

    /// Adds a line to the job's log at [`Level::Info`].
    pub fn info(&self, message: impl Display) {
        log::log(Level::Info, message);
    }

    /// Adds a line to the job's log at [`Level::Debug`].
    pub fn debug(&self, message: impl Display) {
        log::log(Level::Debug, message);
    }

    /// Adds a line to the job's log at [`Level::Trace`].
    pub fn trace(&self, message: impl Display) {
        log::log(Level::Trace, message);
    }
}

fn last_value<'a>(pairs: &'a [(String, String)], name: &str) -> Option<&'a str> {
    pairs
        .iter()
        .rev()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}
