//! Refuses to compare a job's time with a column that has its times in another form. SQLite would order all numbers before
//! any text, and `T` after a space.

use rusqlite::Connection;

use crate::driver::Query;
use crate::{Dialect, Error, Token, Value, tokens};

/// Looks at one value of each column that a [`Value::Time`] is compared with.
pub(super) fn check(connection: &Connection, query: Query<'_>) -> Result<(), Error> {
    if !query
        .parameters
        .iter()
        .any(|value| matches!(value, Value::Time(_)))
    {
        return Ok(());
    }
    let all: Vec<Token<'_>> = tokens(Dialect::Sqlite, query.text).collect();
    let at = |index: usize| all.get(index).copied().unwrap_or_default();
    let places = (0..all.len()).filter(|index| all[*index].text == "?");
    for (place, value) in places.zip(query.parameters) {
        let Value::Time(time) = value else { continue };
        let (mut first, mut last, function) = (place, place, at(place.wrapping_sub(2)));
        let is_in_function = at(place - 1).text == "(" && function.is("datetime date");
        if is_in_function {
            (first, last) = (
                place - 2,
                (place..all.len())
                    .find(|end| all[*end].text == ")")
                    .unwrap_or(place),
            );
        }
        let is_wrong = match time {
            _ if is_in_function && function.is("date") => "typeof(at) <> 'text'",
            _ if is_in_function || time.contains(' ') => {
                "typeof(at) <> 'text' or substr(at, 11, 1) = 'T'"
            }
            _ if time.parse::<i64>().is_ok() => {
                "at glob '[12][0-9][0-9][0-9]-*' or at + 0 between 1e8 and 1e10"
            }
            _ => "typeof(at) <> 'text'",
        };
        // Arithmetic may turn milliseconds into seconds.
        let compared =
            compared(&all[..first], &all[last + 1..]).filter(|_| !at(last + 1).is("/ *"));
        let Some((qualifier, column)) = compared else {
            continue;
        };
        let is_its_table = |index: &usize| {
            let alias = at(index + 1 + usize::from(at(index + 1).is("as")));
            at(index - 1).is("from update join into , .")
                && qualifier.is_none_or(|name| at(*index).is(name) || alias.is(name))
        };
        // Most of these words name no table with this column.
        let samples = (1..all.len()).filter(is_its_table).filter_map(|index| {
            let table = all[index].text;
            let sample = format!("select {is_wrong} from (select {table}.{column} as at from {table} limit 1000) where at is not null");
            connection.query_row(&sample, [], |row| row.get::<_, bool>(0)).ok()
        });
        if samples.reduce(|one, other| one && other) == Some(true) {
            return Err(Error::Invalid(format!(
                "the column {column} has its times in another form than the parameter: compare milliseconds with one that \
                 ends in _ms, text with one that ends in _utc, and for text with a T write datetime({column})"
            )));
        }
    }
    Ok(())
}

/// The qualifier and the name of the column with which the value between these tokens is compared.
fn compared<'a>(
    mut before: &[Token<'a>],
    after: &[Token<'a>],
) -> Option<(Option<&'a str>, &'a str)> {
    let is_operator = |token: &Token<'_>| token.is("< > = ! not between");
    if before.last()?.is("and")
        && let Some(between) = before[..before.len() - 1]
            .iter()
            .rposition(|token| token.is("between and or where"))
        && before[between].is("between")
    {
        before = &before[..=between];
    }
    match &before[..=before.iter().rposition(|token| !is_operator(token))?] {
        left if left.len() == before.len() => {
            match &after[after
                .iter()
                .position(|token| !is_operator(token))
                .filter(|at| *at > 0)?..]
            {
                [qualifier, dot, column, ..] if dot.text == "." => {
                    Some((Some(qualifier.text), column.text))
                }
                right => Some((None, right[0].text)),
            }
        }
        [.., qualifier, dot, column] if dot.text == "." => {
            Some((Some(qualifier.text), column.text))
        }
        left => Some((None, left.last()?.text)),
    }
}
