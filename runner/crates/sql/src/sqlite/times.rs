//! Refuses to compare a job's time with a column that has its times in another form. SQLite would order all numbers before
//! any text, and `T` after a space.

use rusqlite::Connection;

use crate::driver::Query;
use crate::{Dialect, Error, Token, Value, tokens};

/// For a parameter that is a time: the condition that a stored time `at` cannot be compared with it.
fn wrong_form(value: &Value) -> Option<&'static str> {
    match value {
        Value::Time(time) if time.contains(' ') => Some("typeof(at) <> 'text' or substr(at, 11, 1) = 'T'"),
        Value::Time(_) => Some("typeof(at) <> 'text'"),
        // Milliseconds from 2001 to 2286.
        Value::Integer(1_000_000_000_000..10_000_000_000_000) => {
            Some("at glob '[12][0-9][0-9][0-9]-[01][0-9]-*'")
        }
        _ => None,
    }
}

/// Looks at one value of each column that a time is compared with, in the tables that the statement names.
pub(super) fn check(connection: &Connection, query: Query<'_>) -> Result<(), Error> {
    if query.parameters.iter().all(|value| wrong_form(value).is_none()) {
        return Ok(());
    }
    let all: Vec<Token<'_>> = tokens(Dialect::Sqlite, query.text).collect();
    let places = (0..all.len()).filter(|index| all[*index].text == "?");
    for (place, value) in places.zip(query.parameters) {
        let Some(((qualifier, column), is_wrong)) =
            compared(&all, place, matches!(value, Value::Time(_))).zip(wrong_form(value))
        else {
            continue;
        };
        let names_table = |words: &&[Token<'_>]| {
            let is_its = qualifier.is_none_or(|name| words[1..].iter().any(|word| word.is(name)));
            words[0].is("from update join into , .") && is_its
        };
        // With the words that may be its alias.
        for table in (0..all.len() - 1)
            .map(|index| &all[index..all.len().min(index + 4)])
            .filter(names_table)
            .map(|words| words[1].text)
        {
            let sample = format!(
                "select {is_wrong} from (select {table}.{column} as at from {table} limit 1000) where at is not null"
            );
            // Most of these words name no table with this column.
            if connection.query_row(&sample, [], |row| row.get(0)) == Ok(true) {
                return Err(Error::Invalid(format!(
                    "{table}.{column} has its times in another form than the parameter: compare integers with one that \
                     ends in _ms, text with one that ends in _utc, and for text with a T write datetime({column})"
                )));
            }
        }
    }
    Ok(())
}

/// The qualifier and the name of the column with which the placeholder at `place` is compared.
fn compared<'a>(all: &[Token<'a>], place: usize, is_text: bool) -> Option<(Option<&'a str>, &'a str)> {
    let is_operator = |token: &Token<'_>| token.is("< > = ! not between");
    let mut before = &all[..place];
    if let [rest @ .., function, opening] = before
        && is_text
        && function.is("datetime date")
        && opening.text == "("
    {
        before = rest;
    }
    if before.last()?.is("and")
        && let Some(between) =
            before[..before.len() - 1].iter().rposition(|token| token.is("between and or where"))
        && before[between].is("between")
    {
        before = &before[..=between];
    }
    let after = &all[place + 1..];
    match before.iter().rposition(|token| !is_operator(token)).map(|end| &before[..=end])? {
        left if left.len() == before.len() => {
            match &after[after.iter().position(|token| !is_operator(token)).filter(|at| *at > 0)?..] {
                [qualifier, dot, column, ..] if dot.text == "." => Some((Some(qualifier.text), column.text)),
                right => Some((None, right[0].text)),
            }
        }
        [.., qualifier, dot, column] if dot.text == "." => Some((Some(qualifier.text), column.text)),
        left => Some((None, left.last()?.text)),
    }
}
