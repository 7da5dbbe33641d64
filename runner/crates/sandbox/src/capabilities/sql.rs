//! The application's databases: the interface `sql` of `wit/job.wit`.
//!
//! Connections and transactions belong to the run's [`Peer`](hourhand_sql::Peer).

pub(crate) mod grant;
mod host;
pub(crate) mod log;

pub(crate) use host::{StatementError, dialect, link, run};
