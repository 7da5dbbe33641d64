//! The application's databases: drivers, pools, and the transaction of an attempt with its receipt.
//!
//! This crate knows no sandbox and no store. The sandbox sends statements to a [`Peer`].

mod address;
mod attempt;
mod database;
pub mod driver;
mod error;
mod grant;
mod listener;
mod mask;
mod mysql;
pub mod outbox;
mod pool;
mod postgres;
mod preparer;
pub mod receipts;
pub mod rules;
mod settings;
mod sqlite;
mod statement;
mod time_text;
mod tls;
mod transaction;
mod value;
mod verdict;

pub use address::{Address, Dialect, Server};
pub use attempt::{Attempt, Job};
pub use database::{Database, Databases};
pub use error::{CallError, DbError, Error, Trouble};
pub use grant::{Access, Grant, Peer};
pub use listener::{Level, Listener};
pub use pool::Usage;
pub use preparer::Preparer;
pub use settings::{Settings, TimeZone, UrlSource};
pub use statement::{Control, Isolation, Statement, Token, tokens, unlocked_copy};
pub use value::{ANSWER_BYTES_MAX, Bounds, Excess, ROWS_MAX, Rows, Value};
pub use verdict::Verdict;
