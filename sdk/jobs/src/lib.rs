//! Enqueue Hourhand jobs from your Rust application, and run some of them there.
//!
//! | to | use | feature |
//! |---|---|---|
//! | share job types with your handlers | [`Job`](trait@Job) | |
//! | enqueue in a database transaction | [`outbox`] | |
//! | enqueue over HTTP, and wait for results | the `client` module | `client` |
//! | run your own async functions as jobs | the `receiver` module | `receiver` |
//!
//! # A job is a type
//!
//! Define your jobs in a crate that the application and its handlers share. That crate needs serde and this one,
//! without features, so it also builds for WebAssembly.
//!
//! ```
//! use hourhand_jobs::outbox::Outbox;
//! use hourhand_jobs::{Dialect, Job, minutes};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, Job)]
//! #[job(kind = "order_close")]
//! pub struct CloseOrder {
//!     pub id: i64,
//! }
//!
//! let job = CloseOrder { id: 7 }.job().id("order-7").delay(minutes(30));
//!
//! let row = Outbox::new(Dialect::Postgres).enqueue(&job)?;
//! assert_eq!(row.sql(), "insert into hourhand_outbox (action, job) values ('enqueue', $1)");
//! assert!(row.json().ends_with(r#""payload":{"id":7}}"#));
//! # Ok::<(), hourhand_jobs::InvalidArgument>(())
//! ```
//!
//! [`Job::job`] returns a [`NewJob`], which has a method for each setting. The code that enqueues is the same whether
//! the job runs in a sandbox, with `#[handler(typed)]` of `hourhand-sdk`, or in your application's receiver.
//!
//! # When a type changes
//!
//! A payload is stored as JSON, and may wait for days. So a new version of your code must still read the old payloads:
//! give a new field `#[serde(default)]`, and a renamed one `#[serde(alias = "old_name")]`.
//! A job whose payload doesn't fit its type becomes a dead letter.
//!
//! If you rename a kind, keep its old name: `#[job(kind = "new", alias = "old")]`.

#![warn(missing_docs)]
#![allow(
    clippy::disallowed_methods,
    reason = "an application has its own clock"
)]

mod checked_job;
#[doc(hidden)]
mod checks;
#[cfg(feature = "client")]
pub mod client;
mod durations;
mod event;
mod fields;
mod finite;
mod job;
mod json;
pub mod outbox;
mod outcomes;
mod random;
#[cfg(feature = "receiver")]
pub mod receiver;
mod target;

pub use checked_job::InvalidArgument;
pub use durations::{days, hours, milliseconds, minutes, seconds};
pub use event::NewEvent;
pub use fields::{Due, Priority};
pub use hourhand_sdk_macros::Job;
pub use job::{IdUntil, Job, NewJob, OnConflict};
pub use outcomes::{Permanent, RetryAfter, Snooze};
pub use target::Target;

/// The database for which this crate writes a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

/// Items that `hourhand-sdk` shares with this crate. They are not part of the API.
#[doc(hidden)]
pub mod __private {
    pub use crate::checks::{
        DELAY_MS_MAX, check_id, check_meta_size, check_name, check_ranges, reserved,
    };
    pub use crate::durations::{millis_rounded_up, unix_ms};
    pub use crate::fields::JobFields;
    pub use crate::json::{empty_as_json, to_json_or_empty, to_payload};
    pub use crate::outcomes::{FailureMarker, find_marker, message_with_sources};
}
