//! The application's databases: drivers, pools, and the transaction of an attempt with its receipt.
//!
//! This crate knows no sandbox and no store. The sandbox sends statements to a [`SqlExecutor`].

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

pub use address::{DatabaseLocation, DatabaseServer, DatabaseUrl, SqlDialect};
pub use attempt::{DatabaseAttempt, JobHistoryError, ReceiptJob};
pub use database::{Database, DatabaseRegistry};
pub use error::{
    DatabaseOutage, DatabaseSettingError, DbError, RefusedStatementError, SqlCallError,
    SqlDriverError,
};
pub use grant::{DatabaseAccess, DatabaseGrant, SqlExecutor, TransactionAccessMode};
pub use listener::{NoticeLevel, ServerNoticeLog};
pub use pool::PoolUsage;
pub use preparer::StatementChecker;
pub use settings::{DatabaseSettings, SessionTimeZone, UrlSource};
pub use statement::{
    IsolationLevel, SqlToken, Statement, TransactionControl, UnlockedCopyWarning,
    find_unlocked_copy, tokens,
};
pub use value::{ANSWER_BYTES_MAX, OversizePolicy, ROWS_MAX, ResultSet, SqlValue, StatementLimits};
pub use verdict::DatabaseVerdict;
