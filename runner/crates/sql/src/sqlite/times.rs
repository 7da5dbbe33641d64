//! Refuses to compare a job's time with a column that has its times in another form. SQLite would order all numbers before
//! any text, and `T` after a space.

use rusqlite::Connection;

use crate::driver::Query;
use crate::{Dialect, Error, Token, Value, tokens};

/// Looks at one value of each column that a [`Value::Time`] follows, in the tables that the statement names.
pub(super) fn check(connection: &Connection, query: Query<'_>) -> Result<(), Error> {
    if !query.parameters.iter().any(|value| matches!(value, Value::Time(_))) {
        return Ok(());
    }
    let all: Vec<Token<'_>> = tokens(Dialect::Sqlite, query.text).collect();
    let places = (0..all.len()).filter(|index| all[*index].text == "?");
    for (place, _) in places.zip(query.parameters).filter(|(_, value)| matches!(value, Value::Time(_))) {
        let is_operator = |token: &&Token<'_>| token.is("< > = ! not between");
        let before = all[..place].iter().rev().take_while(is_operator).count();
        let after = all[place + 1..].iter().take_while(is_operator).count();
        let qualified = 2 * usize::from(all.get(place + after + 2).is_some_and(|token| token.text == "."));
        let column = all.get(if before > 0 {
            (place - before).wrapping_sub(1)
        } else {
            place + after + 1 + qualified
        });
        let Some(Token { text: column, .. }) = column.filter(|_| before + after > 0) else { continue };
        for table in
            all.windows(2).filter(|pair| pair[0].is("from update join into , .")).map(|pair| pair[1].text)
        {
            let sample = format!(
                "select typeof(at) <> 'text' or substr(at, 11, 1) = 'T' from \
                 (select {table}.{column} as at from {table} limit 1000) where at is not null"
            );
            // Most of these words name no table with this column.
            if connection.query_row(&sample, [], |row| row.get(0)) == Ok(true) {
                return Err(Error::Invalid(format!(
                    "expected times such as 2026-01-02 03:04:05 in {table}.{column}, got another form: compare \
                     milliseconds with the parameter that ends in _ms, and for other text write datetime({column})"
                )));
            }
        }
    }
    Ok(())
}
