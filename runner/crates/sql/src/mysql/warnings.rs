//! Reads the warnings of a handler's statement. Asking for them changes `ROW_COUNT()`, so it waits for the next statement.

use super::words::calls;
use super::{Mysql, strings};
use crate::{Error, Level, Value};

/// The columns in which `OPTIMIZE TABLE` and its like report, also their errors.
pub(super) const REPORT: [&str; 4] = ["Table", "Op", "Msg_type", "Msg_text"];

impl Mysql {
    /// Call it after a statement with these parameters has succeeded.
    pub(super) fn note_warnings(&mut self, parameters: &[Value]) {
        let count = self.conn.as_ref().map_or(0, |conn| conn.get_warnings());
        self.unread = (count > 0).then(|| (count, parameters.to_vec()));
    }

    /// Logs the warnings that were noted. `next` is the handler's next statement, or empty.
    pub(super) async fn log_warnings(&mut self, next: &str) -> Result<(), Error> {
        let Some((count, parameters)) = self.unread.take() else {
            return Ok(());
        };
        let needs_count =
            calls(next, "row_count") || next.to_ascii_lowercase().contains("diagnostics");
        let shown = if needs_count {
            Vec::new()
        } else {
            strings(self.conn()?, "show warnings").await?
        };
        let (shown, _) = shown.as_chunks();
        for [level, code, message] in shown {
            // The entry is a row's value.
            let key = message.rsplit_once(" for key ").filter(|_| code == "1062");
            let message = key.map_or_else(
                || message.clone(),
                |(_, key)| format!("Duplicate entry for key {key}"),
            );
            self.caller.listener.log(
                level_of(level),
                &format!("{message} (code {code})"),
                &parameters,
            );
        }
        if let unread @ 1.. = usize::from(count).saturating_sub(shown.len()) {
            let why = if needs_count {
                "reading them would change ROW_COUNT()"
            } else {
                "the server keeps only the first"
            };
            let is_grave = needs_count
                || shown
                    .iter()
                    .any(|[level, ..]| level_of(level) == Level::Warning);
            let level = if is_grave {
                Level::Warning
            } else {
                Level::Notice
            };
            self.caller.listener.log(
                level,
                &format!("warnings of a statement without their text: {unread}; {why}"),
                &[],
            );
        }
        Ok(())
    }
}

/// For a level of a warning, or a `Msg_type`.
pub(super) fn level_of(word: &str) -> Level {
    if ["warning", "error"].contains(&&*word.to_ascii_lowercase()) {
        Level::Warning
    } else {
        Level::Notice
    }
}
