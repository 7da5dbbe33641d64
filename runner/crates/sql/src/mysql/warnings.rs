//! Reads the warnings of a handler's statement. Asking for them changes `ROW_COUNT()`, so it waits for the next statement.

use super::state::UnreadWarnings;
use super::words::calls;
use super::{Mysql, strings};
use crate::{Error, Level, Value};

/// The columns in which statements such as `OPTIMIZE TABLE` report their results and errors.
pub(super) const REPORT: [&str; 4] = ["Table", "Op", "Msg_type", "Msg_text"];

impl Mysql {
    /// Remembers for [`Self::log_warnings`] that a successful statement had warnings.
    pub(super) fn note_warnings(&mut self, parameters: &[Value]) {
        let count = self.conn.as_ref().map_or(0, |conn| conn.get_warnings());
        self.session.unread_warnings = (count > 0).then(|| UnreadWarnings {
            count,
            parameters: parameters.to_vec(),
        });
    }

    /// Logs the warnings that were noted. `next` is the handler's next statement, or empty.
    pub(super) async fn log_warnings(&mut self, next: &str) -> Result<(), Error> {
        let Some(UnreadWarnings { count, parameters }) = self.session.unread_warnings.take() else {
            return Ok(());
        };

        let needs_row_count =
            calls(next, "row_count") || next.to_ascii_lowercase().contains("diagnostics");
        let shown = if needs_row_count {
            Vec::new()
        } else {
            strings(self.conn()?, "show warnings").await?
        };
        let (shown, _) = shown.as_chunks();

        for [level, code, message] in shown {
            // The duplicate entry is a row's value, which must not be logged.
            let message = match message.rsplit_once(" for key ") {
                Some((_, key)) if code == "1062" => format!("Duplicate entry for key {key}"),
                _ => message.clone(),
            };
            self.caller.listener.log(
                level_of(level),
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
                    .any(|[level, ..]| level_of(level) == Level::Warning);
            let level = if may_be_serious {
                Level::Warning
            } else {
                Level::Notice
            };
            self.caller.listener.log(
                level,
                &format!("warnings of a statement without their text: {unread}; {reason}"),
                &[],
            );
        }
        Ok(())
    }
}

/// Parses the column `Level` of a warning, or `Msg_type` of a maintenance statement.
pub(super) fn level_of(word: &str) -> Level {
    if ["warning", "error"].contains(&&*word.to_ascii_lowercase()) {
        Level::Warning
    } else {
        Level::Notice
    }
}
