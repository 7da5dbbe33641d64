//! Lets a database prepare statements without running them.

use std::sync::atomic::AtomicUsize;

use crate::database::internal_query;
use crate::driver::{self, DriverConnection};
use crate::{
    DatabaseAccess, DatabaseOutage, DatabaseSettings, SqlDialect, SqlDriverError, SqlValue,
    Statement,
};

/// Checks statements on a connection of its own, because the pool's may all wait for a lock. No job
/// gets this connection afterwards.
pub struct StatementPrepareChecker {
    connection: Box<dyn DriverConnection>,
    /// The kind of the database.
    pub dialect: SqlDialect,
}

impl StatementPrepareChecker {
    /// Connects as for a job.
    ///
    /// # Errors
    /// The cause, and what to do.
    pub async fn connect(settings: &DatabaseSettings) -> Result<Self, DatabaseOutage> {
        let url = settings.read_url().map_err(DatabaseOutage::total)?;
        let connection = driver::connect(&url, settings, &AtomicUsize::new(0)).await?;
        Ok(Self {
            connection,
            dialect: url.dialect(),
        })
    }

    /// Prepares a statement of a `.sql` handler. The `earlier` statements of its file have not run, so an error that they
    /// might have prevented doesn't count.
    ///
    /// # Errors
    /// As [`DriverConnection::prepare`].
    pub async fn prepare(
        &mut self,
        statement: Statement<'_>,
        earlier: &[Statement<'_>],
        access: DatabaseAccess,
    ) -> Result<(), SqlDriverError> {
        if earlier.iter().any(Statement::may_change_syntax) {
            return Ok(());
        }

        let unknown_values = vec![SqlValue::Null; statement.name_ranges.len()];
        let statement = Statement {
            parameters: &unknown_values,
            ..statement
        };
        let bound = statement
            .bind(self.dialect)
            .map_err(SqlDriverError::Invalid)?;
        let query = internal_query(&bound.text, &bound.parameters);

        let is_read_only = access == DatabaseAccess::Read;
        match self.connection.prepare(query, is_read_only).await {
            Err(SqlDriverError::Failed(_))
                if earlier
                    .iter()
                    .any(|other| other.may_change_names(self.dialect)) =>
            {
                Ok(())
            }
            prepared => prepared,
        }
    }

    /// Checks that the server takes writes, and with `receipts` that their table is usable. Changes nothing.
    ///
    /// # Errors
    /// The cause, and what to do.
    pub async fn check_writes(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        self.connection.check(receipts).await
    }

    /// Disconnects.
    pub async fn close(self) {
        self.connection.close().await;
    }
}
