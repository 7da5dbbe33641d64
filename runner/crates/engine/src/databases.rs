//! The transactions and receipts of handlers that use the application's databases.

pub(crate) mod attempt;
pub(crate) mod receipt;
pub(crate) mod report;
pub(crate) mod retries;
pub(crate) mod spans;
