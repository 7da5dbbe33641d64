//! A handler's permissions in a database, and the executor of its statements.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_util::attempt_clock::AttemptClock;
use serde::{Deserialize, Serialize};

use crate::{DatabaseSettings, ResultSet, SqlCallError, SqlDialect, Statement, StatementLimits};

spelled! {
    /// How a handler uses a database. Each one needs more of the server than the one before.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum DatabaseAccess: Serialize, Deserialize {
        /// Each statement has a read-only transaction.
        Read = "read",
        /// Each statement commits.
        Autocommit = "autocommit",
        /// The attempt is one transaction.
        Write = "write",
    }
}

/// Whether a transaction may write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TransactionAccessMode {
    ReadOnly,
    ReadWrite,
}

impl TransactionAccessMode {
    pub(crate) fn read_only_if(is_read_only: bool) -> Self {
        if is_read_only {
            Self::ReadOnly
        } else {
            Self::ReadWrite
        }
    }
}

/// One database that a handler may use.
#[derive(Debug, Clone, PartialEq)]
pub struct DatabaseGrant {
    /// Its name in the manifest and in the operator's settings.
    pub name: Name,
    /// What the handler may do.
    pub access: DatabaseAccess,
    /// `None` in a replay or a test, where the operator need not have the database.
    pub settings: Option<Arc<DatabaseSettings>>,
}

/// Answers the statements of one attempt: real databases, or recorded answers.
#[async_trait]
pub trait SqlExecutor: Send + Sync {
    /// The dialect of the grant's database, if this executor has a database for the grant.
    fn dialect(&self, _: &DatabaseGrant) -> Option<SqlDialect> {
        None
    }

    /// Receives the clock of the handler's timeout, before the first statement.
    fn use_clock(&self, _: &AttemptClock) {}

    /// Runs a statement. The future may be dropped at any point, which ends the statement.
    ///
    /// # Errors
    /// See [`SqlCallError`].
    async fn run(
        &self,
        grant: &DatabaseGrant,
        statement: Statement<'_>,
        limits: StatementLimits,
    ) -> Result<ResultSet, SqlCallError>;
}
