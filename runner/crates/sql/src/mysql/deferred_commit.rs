//! Gives a statement that would commit by itself a transaction, in which its warnings can still undo it.

use super::MysqlConnection;
use super::answer::RowsWithMysqlColumns;
use super::state::{ConnectionHealth, MysqlTransactionMode};
use super::statement_kind::MysqlStatementKind;
use crate::driver::DriverQuery;
use crate::{SqlDialect, SqlDriverError, Statement};

/// Whether it may be a single write. The statements of a procedure or a block must keep committing one by one.
fn is_one_write(text: &str, kind: MysqlStatementKind) -> bool {
    let statement = Statement::new(text);
    let has_own_settings = statement.starts_with(SqlDialect::Mysql, "set")
        && statement.has_word(SqlDialect::Mysql, "statement");

    matches!(kind, MysqlStatementKind::Change | MysqlStatementKind::With)
        || has_own_settings
        || statement.starts_with(SqlDialect::Mysql, "execute")
}

impl MysqlConnection {
    /// Whether a parameter could make the statement commit a write to the wrong rows. False before `ROW_COUNT()`,
    /// which a deferred commit would reset.
    pub(super) fn may_commit_wrong_rows(
        &self,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
    ) -> bool {
        self.session.transaction_mode == MysqlTransactionMode::Autocommit
            && query.checks.has_parameters
            && is_one_write(query.text, kind)
            && !self.session.is_read_only
            && !query.checks.is_row_count_read_next
    }

    pub(super) async fn defer_commit(&mut self) -> Result<(), SqlDriverError> {
        // Unlike START TRANSACTION, this keeps the locks of LOCK TABLES.
        self.send("set autocommit = 0").await
    }

    /// Ends what [`Self::defer_commit`] began. Returns the statement's result, or the error for its warnings.
    pub(super) async fn commit_unless_wrong(
        &mut self,
        query: DriverQuery<'_>,
        mut result: Result<RowsWithMysqlColumns, SqlDriverError>,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        if result.is_ok() {
            self.remember_warnings(query);
            result = self.read_warnings("").await.and(result);
        }

        if self.health != ConnectionHealth::MustKill {
            let end_transaction = match result {
                Ok(_) => "set autocommit = 1",
                Err(_) => "rollback; set autocommit = 1",
            };
            self.send(end_transaction).await?;
        }
        self.session.clobbered_function = Some("row_count");
        result
    }
}
