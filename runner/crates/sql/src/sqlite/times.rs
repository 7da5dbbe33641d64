//! Helps with a time that is directly compared with a column. SQLite itself orders all numbers before any text, and `T`
//! after a space.
//!
//! The column's first rows show its form. For text in another form, the comparison gets a collation that orders times.
//! For numbers, whose unit is unknown, the statement is refused. Don't extend this to expressions: they mean what they
//! mean in `sqlite3`.

mod comparison;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use rusqlite::Connection;
use rusqlite::types::Value as Stored;

use self::comparison::{Column, Operator};
use crate::driver::Query;
use crate::time_text::{self, TimeText};
use crate::{Dialect, Error, Statement, Token, Value, tokens};

const COLLATION: &str = "hourhand_time";
/// The rows of a table that are searched for values, and the most values that are taken from them.
const SEARCHED_ROWS: usize = 1_000;
const SAMPLED_VALUES: usize = 32;
/// The seconds since 1970 of the years 1973 to 2286.
const SECONDS: Range<f64> = 1e8..1e10;
/// A value in the form that SQLite's `datetime` returns.
const DATETIME_RESULT: &str = "1970-01-01 00:00:00";

/// The form of a parameter.
#[derive(Debug, Clone, Copy)]
enum Form<'a> {
    Time(TimeText<'a>),
    Date,
    Milliseconds,
    /// Modules of 0.4 send the types of the crate time as lists.
    List,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Keep,
    Collate,
    Refuse(&'static str),
}

pub(super) fn install(connection: &Connection) -> rusqlite::Result<()> {
    connection.create_collation(COLLATION, compare)
}

/// Orders times by their value in UTC, among other texts.
fn compare(one: &str, other: &str) -> Ordering {
    fn key(text: &str) -> Cow<'_, str> {
        match TimeText::parse(text).and_then(|time| time.timestamp()) {
            Some(timestamp) => timestamp.strftime("%F %T%.f").to_string().into(),
            None => text.into(),
        }
    }

    key(one).cmp(&key(other))
}

/// The text of the statement, with the collation wherever a time is compared with text in another form.
///
/// # Errors
/// When a time is compared with a column that no collation can help.
pub(super) fn comparable<'a>(
    connection: &Connection,
    query: Query<'a>,
) -> Result<Cow<'a, str>, Error> {
    if !query
        .parameters
        .iter()
        .any(|value| form_of(value).is_some())
    {
        return Ok(query.text.into());
    }

    let statement = Statement {
        parameters: query.parameters,
        ..Statement::of(query.text)
    };
    let all: Vec<Token<'_>> = tokens(Dialect::Sqlite, query.text).collect();
    let mut samples = HashMap::new();
    let mut collated_ends = BTreeSet::new();

    for placeholder in statement.placeholders(Dialect::Sqlite) {
        let value = &query.parameters[placeholder.index];
        let Some(form) = form_of(value) else {
            continue;
        };
        let (before, after) = placeholder.split(&all);
        let operand = Operand {
            form,
            before,
            after,
            end: placeholder.range.end,
        };
        let operand = operand.enclosing_call().unwrap_or(operand);

        // Arithmetic may turn milliseconds into seconds.
        let is_scaled = operand.after.first().is_some_and(|next| next.is("/ *"));
        let Some((column, operator)) =
            comparison::find(operand.before, operand.after).filter(|_| !is_scaled)
        else {
            continue;
        };
        // Any column may store a module's text.
        let is_time_of_job = matches!(value, Value::Time(_) | Value::Milliseconds(_));
        if operator == Operator::Assignment && !is_time_of_job {
            continue;
        }

        let sample = samples
            .entry(column)
            .or_insert_with(|| sample(connection, &all, column));
        match (decide(operand.form, sample), operator) {
            (Decision::Refuse(advice), _) => return Err(refusal(column, advice)),
            (Decision::Collate, Operator::Comparison) => _ = collated_ends.insert(operand.end),
            (Decision::Collate, Operator::In { column_end }) => {
                _ = collated_ends.insert(column_end)
            }
            (Decision::Collate, Operator::Assignment) | (Decision::Keep, _) => {}
        }
    }

    let mut text = Cow::Borrowed(query.text);
    for end in collated_ends.into_iter().rev() {
        text.to_mut()
            .insert_str(end, &format!(" collate {COLLATION} "));
    }
    Ok(text)
}

fn form_of(value: &Value) -> Option<Form<'_>> {
    match value {
        Value::Text(text) | Value::Time(text) if time_text::is_date(text) => Some(Form::Date),
        Value::Text(text) | Value::Time(text) => TimeText::parse(text).map(Form::Time),
        Value::Milliseconds(_) => Some(Form::Milliseconds),
        Value::Texts(_) => Some(Form::List),
        _ => None,
    }
}

/// A parameter, or the call of `datetime` or `date` that converts it.
#[derive(Clone, Copy)]
struct Operand<'t, 'a> {
    form: Form<'a>,
    before: &'t [Token<'a>],
    after: &'t [Token<'a>],
    /// Its end in the statement's text.
    end: usize,
}

impl Operand<'_, '_> {
    fn enclosing_call(self) -> Option<Self> {
        let [before @ .., function, opening] = self.before else {
            return None;
        };
        let form = match opening.text {
            "(" if function.is("date") => Form::Date,
            "(" if function.is("datetime") => Form::Time(TimeText::parse(DATETIME_RESULT)?),
            _ => return None,
        };

        let mut depth = 1;
        let closing = self.after.iter().position(|token| {
            depth += i32::from(token.is("(")) - i32::from(token.is(")"));
            depth == 0
        })?;

        Some(Self {
            form,
            before,
            after: &self.after[closing + 1..],
            end: self.after[closing].end(),
        })
    }
}

/// `sample` has values of the column, without `NULL`.
fn decide(form: Form<'_>, sample: &[Stored]) -> Decision {
    let all_are = |test: fn(&Stored) -> bool| !sample.is_empty() && sample.iter().all(test);

    match form {
        Form::Time(_) | Form::Date if all_are(is_number) => Decision::Refuse(
            "it has numbers, so pass a number in its unit. In a .sql file, use a parameter that ends in _ms",
        ),
        Form::Milliseconds if all_are(is_time_text) => {
            Decision::Refuse("it has text, so use a parameter that ends in _utc")
        }
        Form::Milliseconds if all_are(is_in_seconds) => {
            Decision::Refuse("it has seconds, so divide the parameter that ends in _ms by 1000")
        }
        Form::List if all_are(is_time_text) || all_are(is_number) => Decision::Refuse(
            "the parameter is a list. If it is a type of the crate time, rebuild the handler with this version's SDK",
        ),
        Form::Time(parameter) => {
            let sorts_with_parameter = |stored: &Stored| match stored {
                Stored::Text(text) => {
                    TimeText::parse(text).is_none_or(|time| time.sorts_with(&parameter))
                }
                _ => true,
            };

            // An index can't serve the collation, so a column that needs none doesn't get it.
            if !sample.is_empty() && sample.iter().all(sorts_with_parameter) {
                Decision::Keep
            } else {
                Decision::Collate
            }
        }
        Form::Date | Form::Milliseconds | Form::List => Decision::Keep,
    }
}

fn is_number(stored: &Stored) -> bool {
    matches!(stored, Stored::Integer(_) | Stored::Real(_))
}

fn is_in_seconds(stored: &Stored) -> bool {
    match stored {
        Stored::Integer(number) => SECONDS.contains(&(*number as f64)),
        Stored::Real(number) => SECONDS.contains(number),
        Stored::Text(text) => text.parse().is_ok_and(|number| SECONDS.contains(&number)),
        _ => false,
    }
}

fn is_time_text(stored: &Stored) -> bool {
    matches!(stored, Stored::Text(text) if time_text::is_date(text) || TimeText::parse(text).is_some())
}

fn refusal(column: Column<'_>, advice: &str) -> Error {
    Error::Invalid(format!(
        "the column {} has its times in another form than the parameter: {advice}",
        column.name
    ))
}

/// The first values of this column, from each table of the statement that has it.
fn sample(connection: &Connection, all: &[Token<'_>], column: Column<'_>) -> Vec<Stored> {
    let mut values = Vec::new();

    for table in possible_tables(all, column) {
        let name = column.name;
        let text = format!(
            "select iif(length(at) > 100, '', at) from (select {table}.{name} as at from {table} limit {SEARCHED_ROWS}) \
             where at is not null limit {SAMPLED_VALUES}"
        );
        // Most of these words name no table with this column.
        let Ok(mut statement) = connection.prepare(&text) else {
            continue;
        };
        if let Ok(rows) = statement.query_map([], |row| row.get::<_, Stored>(0)) {
            values.extend(rows.flatten());
        }
    }
    values
}

/// The words that stand where a table can, and that fit the column's qualifier.
fn possible_tables<'a>(all: &[Token<'a>], column: Column<'_>) -> BTreeSet<&'a str> {
    let at = |index: usize| all.get(index).copied().unwrap_or_default();
    let mut tables = BTreeSet::new();

    for index in 1..all.len() {
        let word = at(index);
        let alias = if at(index + 1).is("as") {
            at(index + 2)
        } else {
            at(index + 1)
        };
        let fits_qualifier = column
            .qualifier
            .is_none_or(|name| word.is(name) || alias.is(name));
        let is_placeholder = word.text.starts_with(['?', '$']);

        if at(index - 1).is("from update join into , .") && fits_qualifier && !is_placeholder {
            tables.insert(word.text);
        }
    }
    tables
}
