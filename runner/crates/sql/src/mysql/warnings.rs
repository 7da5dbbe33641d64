//! Reads the warnings of a handler's statement. Asking for them changes `ROW_COUNT()`, so it waits for the next statement.

use super::state::UnreadWarnings;
use super::statement_kind::calls_function;
use super::{MysqlConnection, query_strings};
use crate::{NoticeLevel, SqlDriverError, SqlValue};

/// The columns in which statements such as `OPTIMIZE TABLE` report their results and errors.
pub(super) const MAINTENANCE_COLUMNS: [&str; 4] = ["Table", "Op", "Msg_type", "Msg_text"];

impl MysqlConnection {
    /// Remembers for [`Self::log_warnings`] that a successful statement had warnings.
    pub(super) fn remember_warnings(&mut self, parameters: &[SqlValue]) {
        let count = self.conn.as_ref().map_or(0, |conn| conn.get_warnings());
        self.session.unread_warnings = (count > 0).then(|| UnreadWarnings {
            count,
            parameters: parameters.to_vec(),
        });
    }

    /// Logs the warnings that were noted. `next` is the handler's next statement, or empty.
    pub(super) async fn log_warnings(&mut self, next: &str) -> Result<(), SqlDriverError> {
        let Some(UnreadWarnings { count, parameters }) = self.session.unread_warnings.take() else {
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
