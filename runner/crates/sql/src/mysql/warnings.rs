//! Reads the warnings of a handler's statement. Asking for them changes `ROW_COUNT()`, so it normally waits for the next statement.
//!
//! A warning that the server has changed a value fails a statement with parameters. Its author has never seen those values.

use super::state::UnreadWarnings;
use super::statement_kind::calls_function;
use super::{MysqlConnection, query_strings};
use crate::driver::DriverQuery;
use crate::{NoticeLevel, SqlDialect, SqlDriverError, SqlValue, Statement};

/// The columns in which statements such as `OPTIMIZE TABLE` report their results and errors.
pub(super) const MAINTENANCE_COLUMNS: [&str; 4] = ["Table", "Op", "Msg_type", "Msg_text"];

/// The error for a warning with this code. The server's own message would quote a row.
fn wrong_value_message(code: &str) -> Option<String> {
    let message = match code {
        "1292" => {
            "the server has converted a value that doesn't fit, as when it compares text with a number, where 0 and false \
            equal almost any text: pass each parameter in the type of its column, or cast it, as in cast(PARAMETER as char). If the statement \
            itself converts a column, leave out the rows that don't fit"
        }
        "1264" | "1265" | "1366" => {
            "the server has cut or changed a value that doesn't fit its column: pass one that fits, or widen the column"
        }
        "1048" => {
            "the server has replaced a null in a column that takes none: pass a value, or leave out the row"
        }
        "1260" => "the server has cut the result of GROUP_CONCAT: raise group_concat_max_len",
        _ => return None,
    };
    Some(format!("{message} (code {code})"))
}

/// The server compares text with a number by converting the text: `7a` becomes 7, and most text 0.
fn is_number(parameter: &SqlValue) -> bool {
    matches!(
        parameter,
        SqlValue::Integer(_) | SqlValue::Boolean(_) | SqlValue::Real(_) | SqlValue::Decimal(_)
    )
}

/// In strict mode, the server raises the warning of a comparison as an error if the statement writes.
pub(super) fn classify_coercion(error: SqlDriverError, query: DriverQuery<'_>) -> SqlDriverError {
    if let SqlDriverError::Failed(failure) = &error
        && query.checks.has_parameters
        && failure.message.starts_with("Truncated incorrect")
        && let Some(message) = wrong_value_message(&failure.code.to_string())
    {
        return SqlDriverError::WrongValue(message);
    }
    error
}

impl MysqlConnection {
    /// Reads the warnings at once if a parameter may have chosen the wrong rows, so that the handler doesn't act on them.
    /// Those of an insert can wait until the commit, which keeps `ROW_COUNT()` after `INSERT IGNORE`, unless it may have
    /// selected rows by a number.
    pub(super) async fn check_coercion(
        &mut self,
        statement: Statement<'_>,
    ) -> Result<(), SqlDriverError> {
        let unread = self.session.unread_warnings.as_ref();
        let Some(unread) = unread.filter(|unread| unread.has_parameters) else {
            return Ok(());
        };

        let selects_by_number = statement.has_word(SqlDialect::Mysql, "select")
            && unread.parameters.iter().any(is_number);
        if selects_by_number || !statement.starts_with(SqlDialect::Mysql, "insert replace") {
            self.read_warnings("").await?;
            self.session.clobbered_function = Some("row_count");
        }
        Ok(())
    }

    /// Whether the server's own rollback after a deadlock has left writes to a table without transactions.
    pub(super) async fn has_deadlock_left_writes(&mut self) -> bool {
        const ROLLBACK_IS_INCOMPLETE: &str = "1196";
        let Ok(conn) = self.conn() else {
            return false;
        };

        let shown = query_strings(conn, "show warnings")
            .await
            .unwrap_or_default();
        let (shown, _) = shown.as_chunks();
        shown
            .iter()
            .any(|[_, code, _]| code == ROLLBACK_IS_INCOMPLETE)
    }

    /// Remembers for [`Self::read_warnings`] that a successful statement had warnings.
    pub(super) fn remember_warnings(&mut self, query: DriverQuery<'_>) {
        let count = self.conn.as_ref().map_or(0, |conn| conn.get_warnings());
        self.session.unread_warnings = (count > 0).then(|| UnreadWarnings {
            count,
            parameters: query.parameters.to_vec(),
            has_parameters: query.checks.has_parameters,
        });
    }

    /// Logs the warnings that were noted. `next` is the handler's next statement, or empty.
    ///
    /// # Errors
    /// If one shows a wrong value.
    pub(super) async fn read_warnings(&mut self, next: &str) -> Result<(), SqlDriverError> {
        let Some(UnreadWarnings {
            count,
            parameters,
            has_parameters,
        }) = self.session.unread_warnings.take()
        else {
            return Ok(());
        };

        let needs_row_count =
            calls_function(next, "row_count") || next.to_ascii_lowercase().contains("diagnostics");
        let shown = if needs_row_count {
            Vec::new()
        } else {
            query_strings(self.conn()?, "show warnings").await?
        };
        let (shown, _) = shown.as_chunks();

        for [level, code, message] in shown {
            if has_parameters
                && parse_level(level) == NoticeLevel::Warning
                && let Some(message) = wrong_value_message(code)
            {
                return Err(SqlDriverError::WrongValue(message));
            }

            // The duplicate entry is a row's value, which must not be logged.
            let message = match message.rsplit_once(" for key ") {
                Some((_, key)) if code == "1062" => format!("Duplicate entry for key {key}"),
                _ => message.clone(),
            };
            self.options.notice_log.log(
                parse_level(level),
                &format!("{message} (code {code})"),
                &parameters,
            );
        }

        let unread = usize::from(count).saturating_sub(shown.len());
        if unread > 0 {
            let reason = if needs_row_count {
                "reading them would change ROW_COUNT()"
            } else {
                "the server keeps only the first"
            };
            let may_be_serious = needs_row_count
                || shown
                    .iter()
                    .any(|[level, ..]| parse_level(level) == NoticeLevel::Warning);
            let level = if may_be_serious {
                NoticeLevel::Warning
            } else {
                NoticeLevel::Notice
            };
            self.options.notice_log.log(
                level,
                &format!("warnings of a statement without their text: {unread}; {reason}"),
                &[],
            );
        }
        Ok(())
    }
}

/// Parses the column `Level` of a warning, or `Msg_type` of a maintenance statement.
pub(super) fn parse_level(word: &str) -> NoticeLevel {
    if ["warning", "error"].contains(&&*word.to_ascii_lowercase()) {
        NoticeLevel::Warning
    } else {
        NoticeLevel::Notice
    }
}
