//! What a handler is told of the job that it runs.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

use crate::log::{self, Level};
use crate::{Refused, host};

/// The fact in which the runner tells the backoff after this attempt.
pub(crate) const BACKOFF_FACT: &str = "backoff_ms";
/// The backoff if the runner tells none.
const BACKOFF_DEFAULT: Duration = Duration::from_secs(15);
/// The most that a server can add to the backoff.
const BEYOND_BACKOFF_MAX: Duration = Duration::from_secs(2 * 3600);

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
    /// The job's id. It is the same for every attempt, so it makes a good idempotency key; with [`enqueued_at`](Self::enqueued_at) where
    /// later jobs get the same id.
    pub fn id(&self) -> &str {
        &self.id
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

    /// Whether a retry would be refused: the last chance to leave things tidy.
    pub fn is_last_attempt(&self) -> bool {
        self.attempt >= self.max_attempts
    }

    /// The delay before a retry when a server has `asked` for one: at least the backoff after this attempt, and at most
    /// two hours more. So a server can neither use up the attempts at once, nor put the job off for years.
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
    pub fn retry_delay(&self, asked: Option<Duration>) -> Duration {
        let backoff_ms = self.fact(BACKOFF_FACT).and_then(|ms| ms.parse().ok());
        let backoff = backoff_ms.map_or(BACKOFF_DEFAULT, Duration::from_millis);
        asked
            .unwrap_or_default()
            .clamp(backoff, backoff + BEYOND_BACKOFF_MAX)
    }

    /// When the job was enqueued, by the store's clock.
    pub fn enqueued_at(&self) -> SystemTime {
        self.enqueued_at
    }

    /// When the job was to start, by the store's clock.
    pub fn due_at(&self) -> SystemTime {
        self.due_at
    }

    /// When the runner will stop this attempt.
    pub fn deadline(&self) -> SystemTime {
        self.deadline
    }

    /// What is left until [`deadline`](Self::deadline); zero when it has passed.
    pub fn remaining(&self) -> Duration {
        self.deadline
            .duration_since(self.now())
            .unwrap_or(Duration::ZERO)
    }

    /// What time it is. Under a [`TestHost`](crate::testing::TestHost) it is the time that the test set.
    pub fn now(&self) -> SystemTime {
        host::now()
    }

    /// What the enqueuing side attached under `key`; the last of several.
    pub fn meta(&self, key: &str) -> Option<&str> {
        last(&self.meta, key)
    }

    /// All that the enqueuing side attached, in its order.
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

    /// A further fact that the runner tells by name.
    pub fn fact(&self, name: &str) -> Option<&str> {
        last(&self.facts, name)
    }

    /// Says how far the job has come, 0 to 100 (more counts as 100), and what it is at: `hourhand job show ID` tells it while the job
    /// runs. The last word counts.
    pub fn progress(&self, percent: u8, message: impl Display) {
        host::progress(percent.min(100), &message.to_string());
    }

    /// Whether somebody has cancelled the job. A handler that asks every now and then has a second to end in good order once it
    /// was; the others are stopped at once. Whatever it returns after a `true`, the job is cancelled, and its effects are dropped.
    pub fn is_cancelled(&self) -> bool {
        host::is_cancelled()
    }

    /// The value of a secret that the manifest lets this handler read.
    ///
    /// # Errors
    /// [`Refused::Denied`] when it does not.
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

fn last<'a>(pairs: &'a [(String, String)], name: &str) -> Option<&'a str> {
    pairs
        .iter()
        .rev()
        .find(|(key, _)| key == name)
        .map(|(_, value)| value.as_str())
}
