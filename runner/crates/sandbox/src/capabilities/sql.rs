//! The application's databases: the interface `sql` of `wit/job.wit`, and an endpoint for a handler's own driver.
//!
//! Connections and transactions belong to the attempt's [`SqlExecutor`](hourhand_sql::SqlExecutor).

pub(crate) mod endpoint;
pub(crate) mod grant;
mod host;
pub(crate) mod log;

pub(crate) use host::{StatementError, dialect, link, run_statement};
