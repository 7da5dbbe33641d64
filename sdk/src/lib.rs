//! Write Hourhand job handlers in Rust.
//!
//! A handler is a function with [`#[handler]`](macro@handler) on it. Its name is the kind of job that it runs, and the
//! job's JSON payload becomes its parameter. This one closes an order that is still unpaid:
//!
//! ```
//! use hourhand_sdk::{Context, Failure, handler, log};
//!
//! #[derive(serde::Deserialize)]
//! struct Order {
//!     id: u64,
//! }
//!
//! #[handler]
//! fn pay_timeout(ctx: &Context, order: Order) -> Result<bool, Failure> {
//!     let close = "update orders set state = 'closed' where id = $1 and state = 'unpaid'";
//!     let is_closed = ctx.sql("shop").execute(close, (order.id,))? == 1;
//!
//! #   #[cfg(feature = "log")]
//!     log::info!("order {} closed: {is_closed}", order.id);
//!     Ok(is_closed)
//! }
//!
//! // In `cargo test`, a test host replaces the runner.
//! use hourhand_sdk::testing::{SqlAnswer, TestHost};
//!
//! let host = TestHost::new().sql(|_| SqlAnswer::changed(1));
//! let run = host.run::<pay_timeout>(r#"{"id": 7}"#);
//! assert!(run.result::<bool>());
//! # #[cfg(feature = "log")]
//! assert_eq!(run.logs[0].message, "order 7 closed: true");
//! ```
//!
//! # Build and deploy
//!
//! `hourhand handler new pay_timeout` creates a project. In your application's workspace, add `--member`.
//! One command builds the crate for `wasm32-wasip1`, and puts the module and its *manifest* into the directory that a *runner* watches:
//!
//! ```sh
//! hourhand handler build
//! hourhand run &
//! hourhand enqueue pay_timeout '{"id": 7}' --delay 30m
//! ```
//!
//! To deploy a new version, build again. The runner needs no restart.
//!
//! Each attempt runs in a fresh sandbox without threads or sockets, so static variables don't carry over.
//! The handler reaches the outside through its [`Context`], as far as the `[allow]` table of its manifest grants:
//!
//! | to | call | grant |
//! |---|---|---|
//! | use a database of `hourhand.toml` | [`Context::sql`] | `sql = { shop = "write" }` |
//! | send a request | [`Context::http`] | `http = ["https://api.example.com"]` |
//! | read a secret | [`Context::secret`] | `secrets.api_key = "read"` |
//! | enqueue a job | [`Context::enqueue`] | `enqueue = ["order_notify"]` |
//! | keep a value between jobs | [`Context::state`] | `state = true` |
//!
//! A job can run again after a crash. Its database writes, new jobs and state still take effect only once.
//! Requests can repeat, so send [`Context::idempotency_key`] with them.
//!
//! # Errors
//!
//! An error or a panic fails the attempt, and the runner retries the job later. A [`Failure`] chooses something else:
//! a dead letter at once, a given delay, or a snooze that uses no attempt.
//!
//! | you have | retry | dead letter |
//! |---|---|---|
//! | an [`Error`](std::error::Error), such as one of thiserror | `?` | [`.or_permanent()?`](FailureExt::or_permanent) |
//! | `anyhow::Error` or `Box<dyn Error>` | `?` | [`.map_err(Permanent::new)?`](Permanent) |
//! | `Box<dyn Error + Send + Sync>` | `.map_err(Failure::retry)?` | `.map_err(Permanent::new)?` |
//! | `Option` | `.ok_or("no order")?` | `.ok_or(Permanent::new("no order"))?` |
//!
//! ```
//! use anyhow::Context as _;
//! use hourhand_sdk::{Context, Failure, Permanent, handler};
//!
//! fn parse_cents(text: &str) -> anyhow::Result<u64> {
//!     text.parse().context("invalid amount")
//! }
//!
//! #[handler]
//! fn refund(ctx: &Context, amount: String) -> Result<u64, Failure> {
//!     let cents = parse_cents(&amount).map_err(Permanent::new)?;
//!
//!     let request = ctx.http().post("https://api.example.com/refunds").json(&cents);
//!     request.header("idempotency-key", ctx.idempotency_key()).send()?.error_unless_success()?;
//!     Ok(cents)
//! }
//!
//! use hourhand_sdk::testing::{Answer, Outcome, TestHost};
//!
//! let host = TestHost::new().http(|_| Answer::new(503));
//! assert!(matches!(host.run::<refund>(r#""450""#).outcome, Outcome::Failed(Failure::Retry { .. })));
//! assert!(matches!(host.run::<refund>(r#""4.5""#).outcome, Outcome::Failed(Failure::Permanent(_))));
//! ```
//!
//! A handler can also return `anyhow::Result`, `Box<dyn Error>` or an error type of its own. Such an error is a retry,
//! unless it is a [`Permanent`], a [`Snooze`] or a [`RetryAfter`], or has one as a source:
//!
//! ```
//! use hourhand_sdk::{Context, Permanent, SqlError, handler};
//!
//! #[derive(Debug, thiserror::Error)]
//! enum ShopError {
//!     #[error("the database has failed")]
//!     Database(#[from] SqlError),
//!     #[error(transparent)]
//!     Invalid(#[from] Permanent),
//! }
//!
//! #[handler]
//! fn order_state(ctx: &Context, id: u64) -> Result<String, ShopError> {
//!     let state = ctx.sql("shop").optional("select state from orders where id = $1", (id,))?;
//!     Ok(state.ok_or(Permanent::new("no such order"))?)
//! }
//!
//! use hourhand_sdk::Failure;
//! use hourhand_sdk::testing::{Outcome, SqlAnswer, TestHost};
//!
//! let run = TestHost::new().sql(|_| SqlAnswer::changed(0)).run::<order_state>("7");
//! assert_eq!(run.outcome, Outcome::Failed(Failure::permanent("no such order")));
//! ```
//!
//! # Logs
//!
//! `hourhand job logs ID` shows what the handler has written with `println!`, [`Context::info`] or the [`log`] module.
//!
//! With the SDK's `log` feature, which new projects have, the `log` crate writes there too, each line with its level.
//! So does `tracing`. Install no logger and no subscriber: the SDK has done that.
//!
//! # Further topics
//!
//! | topic | read |
//! |---|---|
//! | timeouts, retries and schedules | [`#[handler]`](macro@handler) |
//! | job types that you share with your application | [`Context::enqueue_typed`], and the `hourhand-jobs` crate |
//! | parameters, rows and transactions | [`sql`] |
//! | sqlx, diesel-async and SeaORM | `Context::database_url`, with the feature `postgres` |
//! | requests and responses | [`http`] |
//! | async handlers, concurrent requests and timers | [`task`] |
//! | workflows that sleep, wait for events and call other jobs | [`Context::step`] |
//! | unit tests | [`testing`] |
//!
//! The stack of a new project has 128 KiB. After a stack overflow, move large arrays into a `Vec`, or raise `-zstack-size`
//! in `.cargo/config.toml`.

#![warn(missing_docs)]

mod context;
mod declaration;
mod enqueue;
mod failure;
mod handler;
mod host;
pub mod http;
pub mod log;
#[cfg(feature = "log")]
mod logger;
mod payload;
#[cfg(feature = "postgres")]
mod postgres;
pub mod prelude;
mod refused;
mod result;
pub mod sql;
mod state;
mod steps;
pub mod task;
#[cfg(not(target_family = "wasm"))]
pub mod testing;

#[cfg(target_family = "wasm")]
#[rustfmt::skip]
#[allow(
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated from wit/job.wit; a test compares it with what the generator gives"
)]
mod bindings;
#[cfg(target_family = "wasm")]
mod guest;
#[cfg(target_family = "wasm")]
mod rt;

pub use context::Context;
pub use enqueue::{Enqueue, IntoPayload};
pub use failure::{Failure, FailureExt};
pub use handler::Handler;
pub use hourhand_jobs::{
    Due, OnConflict, Permanent, Priority, RetryAfter, Snooze, days, hours, milliseconds, minutes,
    seconds,
};
pub use hourhand_sdk_macros::handler;
pub use http::HttpError;
pub use log::Level;
pub use payload::{FromPayload, Raw};
pub use refused::Refused;
pub use result::{IntoFailure, IntoResult};
pub use sql::SqlError;
pub use state::State;
pub use steps::{Event, StepFailed};

/// Items for the code that `#[handler]` generates. They are not part of the API.
#[doc(hidden)]
pub mod __private {
    pub use hourhand_jobs::__private::empty_as_json;
    pub use hourhand_jobs::Job;

    pub use crate::declaration::{alias_of, declaration, declaration_len};
    #[cfg(target_family = "wasm")]
    pub use crate::handler::HandlerListNode;
    pub use crate::payload::{PayloadDecoderSelector, SelectTypedPayloadDecoder};
    pub use crate::result::{
        ErrorConverterSelector, ResultEncoderSelector, ReturnTypeClassifier,
        SelectDisplayErrorConverter, SelectInfallibleReturn, SelectStdErrorConverter,
        SelectTypedResultEncoder,
    };
}

#[cfg(doctest)]
/// The examples of this page are tests.
#[doc = include_str!("../../docs/handlers/rust.md")]
struct HandbookDoctests;

#[cfg(doctest)]
/// The examples of this page are tests.
#[doc = include_str!("../../docs/reference/rust.md")]
struct ReferenceDoctests;
