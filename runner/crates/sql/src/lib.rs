//! The application's databases: drivers, pools, and the transaction of an attempt with its receipt.
//!
//! This crate knows no sandbox and no store. The sandbox sends statements to a [`SqlExecutor`].

mod address;
mod attempt;
mod database;
pub mod driver;
mod error;
mod grant;
pub mod local_times;
mod mask;
mod mysql;
mod notice_log;
pub mod outbox;
mod pool;
mod postgres;
pub mod receipts;
pub mod relay;
pub mod rules;
mod settings;
mod sqlite;
mod statement;
mod statement_checker;
mod time_text;
mod tls;
mod transaction;
mod value;
mod verdict;

pub use address::{DatabaseHostAndName, DatabaseUrl, ServerConnectOptions, SqlDialect};
pub use attempt::{DatabaseAttempt, JobWithReceipt};
pub use database::{Database, DatabaseRegistry};
pub use error::{
    DatabaseOutage, DatabaseSettingError, DbError, RefusedStatementError, SqlCallError,
    SqlDriverError,
};
pub use grant::{DatabaseAccess, DatabaseGrant, SqlExecutor, TransactionAccessMode};
pub use notice_log::{NoticeLevel, ServerNoticeLog};
pub use pool::PoolUsage;
pub use settings::{DatabaseSettings, SessionTimeZone, UrlSource};
pub use statement::{IsolationLevel, SavepointRollbackEffect, SqlToken, Statement, tokens};
pub use statement_checker::StatementPrepareChecker;
pub use value::{
    ANSWER_BYTES_MAX, OversizeResultPolicy, ROWS_MAX, ResultSet, SqlValue, StatementLimits,
};
pub use verdict::DatabaseAttemptVerdict;
