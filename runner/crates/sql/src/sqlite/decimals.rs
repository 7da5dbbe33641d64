//! Refuses a decimal that SQLite would compare as text with a computed column.
//!
//! A column of a table converts the text to its own type. One that a view computes has no type, so no number equals the text.

use rusqlite::Connection;

use crate::driver::DriverQuery;
use crate::{SqlDialect, SqlDriverError, tokens};

const REFUSAL: &str = "a decimal such as 2.50 is compared as text, which no computed column of a view equals: add + 0.0 to the \
    parameter for a column of numbers, or cast it to text for a column of text";

/// # Errors
/// If the statement compares such a decimal, and names a view.
pub(super) fn check(connection: &Connection, query: DriverQuery<'_>) -> Result<(), SqlDriverError> {
    if !query.checks.compares_decimal_as_text {
        return Ok(());
    }

    let select = "select 1 from sqlite_schema where type = 'view' and name = ?1 collate nocase";
    for token in tokens(SqlDialect::Sqlite, query.text) {
        let name = token.text.trim_matches(['"', '`', '[', ']']);
        if connection.query_row(select, [name], |_| Ok(())).is_ok() {
            return Err(SqlDriverError::WrongValue(REFUSAL.to_owned()));
        }
    }
    Ok(())
}
