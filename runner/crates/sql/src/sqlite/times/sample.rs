//! Reads a few values of a column, in a time that doesn't grow with its table.

use std::collections::BTreeSet;

use rusqlite::Connection;
use rusqlite::types::Value as SqliteValue;

use super::comparison::ColumnReference;
use crate::SqlToken;

/// The rows at each end of a table that are searched, and the most values that are taken from them.
const SEARCHED_ROWS: usize = 1_000;
const VALUES_MAX: usize = 16;
/// The words after which a table is named.
const BEFORE_TABLE: &str = "from update join into , . abort fail ignore replace rollback";

/// Values of this column, for each table of the statement that has it. A sample is empty if the column has only `NULL`.
/// `None` if no table has a sample.
pub(super) fn column_values(
    connection: &Connection,
    tokens: &[SqlToken<'_>],
    column: ColumnReference<'_>,
) -> Option<Vec<Vec<SqliteValue>>> {
    let in_tables = |qualifier| {
        let tables = possible_tables(tokens, qualifier);
        let samples: Vec<_> = tables
            .into_iter()
            .filter_map(|table| sample_table(connection, table, column.name))
            .collect();

        (!samples.is_empty()).then_some(samples)
    };

    // The qualifier may name a subquery, whose column comes from a table.
    in_tables(column.qualifier).or_else(|| column.qualifier.and_then(|_| in_tables(None)))
}

/// Samples a column at both ends of a table. If those rows have only `NULL`, uses an index.
fn sample_table(connection: &Connection, table: &str, name: &str) -> Option<Vec<SqliteValue>> {
    let rows = format!("select {table}.{name} as at from {table}");

    // Most words name no table with this column.
    let mut values = select_values(connection, &format!("{rows} limit {SEARCHED_ROWS}"))?;
    // A view has no rowid.
    let last_rows = format!("{rows} order by {table}._rowid_ desc limit {SEARCHED_ROWS}");
    values.extend(select_values(connection, &last_rows).unwrap_or_default());
    if !values.is_empty() {
        return Some(values);
    }

    let filled_rows = format!("{rows} where {table}.{name} is not null");
    let plan = connection.query_row(&format!("explain query plan {filled_rows}"), [], |row| {
        row.get::<_, String>(3)
    });
    let has_index = plan.is_ok_and(|step| step.starts_with("SEARCH"));
    if has_index {
        select_values(connection, &filled_rows)
    } else {
        None
    }
}

/// The first values of these rows, without `NULL` and without long texts.
fn select_values(connection: &Connection, rows: &str) -> Option<Vec<SqliteValue>> {
    let text = format!(
        "select iif(length(at) > 100, '', at) from ({rows}) where at is not null limit {VALUES_MAX}"
    );
    let mut statement = connection.prepare(&text).ok()?;
    let values = statement.query_map([], |row| row.get(0)).ok()?;

    Some(values.flatten().collect())
}

/// The names that stand where a table can, and that fit the qualifier.
fn possible_tables<'a>(tokens: &[SqlToken<'a>], qualifier: Option<&str>) -> BTreeSet<&'a str> {
    let at = |index: usize| tokens.get(index).copied().unwrap_or_default();
    let mut tables = BTreeSet::new();

    for index in 1..tokens.len() {
        let word = at(index);
        let alias = if at(index + 1).is_any_of("as") {
            at(index + 2)
        } else {
            at(index + 1)
        };
        let fits_qualifier =
            qualifier.is_none_or(|name| word.is_any_of(name) || alias.is_any_of(name));

        if word.is_name() && at(index - 1).is_any_of(BEFORE_TABLE) && fits_qualifier {
            tables.insert(word.text);
        }
    }
    tables
}
