//! The second argument of a job's function.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::request::TIMEOUT_DEFAULT;
use crate::random::random_id;
use crate::{Dialect, Job};

/// The job that a function is running.
#[derive(Debug, Clone)]
pub struct JobContext {
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) queue: String,
    pub(super) attempt: u32,
    pub(super) max_attempts: u32,
    pub(super) enqueued_at: SystemTime,
    pub(super) deadline: SystemTime,
    pub(super) meta: BTreeMap<String, String>,
    pub(super) webhook_id: String,
    pub(super) traceparent: Option<String>,
}

/// The insert of [`JobContext::first_time`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "run `sql()` with the parameter `id()`, and skip your writes if it inserts no row"]
pub struct FirstTime {
    sql: &'static str,
    id: String,
}

impl JobContext {
    /// The job's id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The job's kind.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The job's queue.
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

    /// Whether no retry follows if this attempt fails.
    pub fn is_last_attempt(&self) -> bool {
        self.attempt >= self.max_attempts
    }

    /// When the job was enqueued.
    pub fn enqueued_at(&self) -> SystemTime {
        self.enqueued_at
    }

    /// When the runner stops waiting for this attempt. That doesn't stop the function, so start no work afterwards.
    pub fn deadline(&self) -> SystemTime {
        self.deadline
    }

    /// The time until the [`deadline`](Self::deadline), or zero. Pass it to `tokio::time::timeout` around slow calls.
    pub fn remaining(&self) -> Duration {
        self.deadline
            .duration_since(SystemTime::now())
            .unwrap_or_default()
    }

    /// The job's metadata under `key`.
    pub fn meta(&self, key: &str) -> Option<&str> {
        self.meta.get(key).map(String::as_str)
    }

    /// The time that a schedule's job stands for, such as `2026-12-25T02:00:00+01:00`. Other jobs have none.
    pub fn scheduled_for(&self) -> Option<&str> {
        self.meta("hourhand.scheduled_for")
    }

    /// The W3C trace context of a traced job.
    pub fn traceparent(&self) -> Option<&str> {
        self.traceparent.as_deref()
    }

    /// An idempotency key. It is the same for all attempts, and differs for a later job with the same id.
    pub fn webhook_id(&self) -> &str {
        &self.webhook_id
    }

    /// An insert into the `hourhand_received` table, which adds a row only the first time for this job.
    ///
    /// **Run it in the transaction of your writes**, and skip those if it affects no row. A retry then finds both the
    /// row and your writes, or neither. On a pool, it would commit at once, and a retry would skip work that has failed.
    /// Use it in only one transaction of a job, because a second transaction would find the row and skip its writes.
    ///
    /// `hourhand database schema postgres --table received` prints the table, which is the same on all databases.
    pub fn first_time(&self, dialect: Dialect) -> FirstTime {
        let sql = match dialect {
            Dialect::Postgres => {
                "insert into hourhand_received (id, received_ms) \
                 values ($1, extract(epoch from now()) * 1000) on conflict (id) do nothing"
            }
            Dialect::MySql => {
                "insert ignore into hourhand_received (id, received_ms) values (?, unix_timestamp() * 1000)"
            }
            Dialect::Sqlite => {
                "insert into hourhand_received (id, received_ms) \
                 values (?, strftime('%s', 'now') * 1000) on conflict (id) do nothing"
            }
        };

        let id = self.webhook_id.clone();
        FirstTime { sql, id }
    }

    /// The first of five attempts of a new job, for a test that calls a function. To test a repeat, pass a clone.
    pub fn for_test<J: Job>() -> Self {
        let now = SystemTime::now();
        Self {
            id: "test".to_owned(),
            kind: J::KIND.to_owned(),
            queue: J::KIND.to_owned(),
            attempt: 1,
            max_attempts: 5,
            enqueued_at: now,
            deadline: now + TIMEOUT_DEFAULT,
            meta: BTreeMap::new(),
            webhook_id: random_id(),
            traceparent: None,
        }
    }

    /// Sets the attempt, for a test.
    #[must_use]
    pub fn with_attempt(mut self, attempt: u32) -> Self {
        self.attempt = attempt;
        self
    }

    /// Attaches metadata, for a test.
    #[must_use]
    pub fn with_meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.meta.insert(key.into(), value.into());
        self
    }
}

impl FirstTime {
    /// The statement, which has one parameter.
    pub fn sql(&self) -> &'static str {
        self.sql
    }

    /// The parameter, which is the job's [`webhook_id`](JobContext::webhook_id).
    pub fn id(&self) -> &str {
        &self.id
    }
}
