//! Helps with a time that is directly compared with a column. SQLite itself orders all numbers before any text, and `T`
//! after a space.
//!
//! A sample of the column shows its form. For text in another form, the comparison gets a collation that orders times.
//! For numbers, whose unit is unknown, the statement is refused. Don't extend this to expressions on columns: they mean
//! what they mean in `sqlite3`.

mod comparison;
mod sample;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use rusqlite::Connection;
use rusqlite::types::Value as SqliteValue;

use self::comparison::{Column, OPERATORS, Operator};
use crate::driver::Query;
use crate::statement::Outline;
use crate::time_text::{self, TimeText};
use crate::{Dialect, Error, Statement, Value};

const COLLATION: &str = "hourhand_time";
/// The seconds since 1970 of the years 1973 to 2286.
const SECONDS: Range<f64> = 1e8..1e10;
/// The same years as results of `julianday`.
const JULIAN_DAYS: Range<f64> = 2_441_700.0..2_556_300.0;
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
    let is_time = |value| form_of(value).is_some();
    if !query.parameters.iter().any(is_time) {
        return Ok(query.text.into());
    }

    let statement = Statement {
        parameters: query.parameters,
        ..Statement::of(query.text)
    };
    let outline = Outline::new(Dialect::Sqlite, query.text);
    let mut samples = HashMap::new();
    let mut collated_ends = BTreeSet::new();

    let placeholders = statement.matching_placeholders(Dialect::Sqlite);
    for placeholder in placeholders.unwrap_or_default() {
        let value = &query.parameters[placeholder.index];
        let Some(form) = form_of(value) else {
            continue;
        };
        let (form, range) = operand(&outline, form, placeholder.range);
        let place = outline.place(&range);

        // Arithmetic may turn milliseconds into seconds.
        let is_scaled = place.after.first().is_some_and(|next| next.is("/ *"));
        if is_scaled {
            continue;
        }
        let Some((column, operator)) = comparison::find(place) else {
            continue;
        };
        // Any column may store a module's text.
        let is_time_of_job = matches!(value, Value::Time(_) | Value::Milliseconds(_));
        if operator == Operator::Assignment && !is_time_of_job {
            continue;
        }

        let sample = samples
            .entry(column)
            .or_insert_with(|| sample::of(connection, &outline.tokens, column));
        let decision = match sample {
            Some(values) => decide(form, values, is_time_of_job),
            None if matches!(form, Form::Time(_)) => Decision::Collate,
            None => Decision::Keep,
        };

        match (decision, operator) {
            (Decision::Refuse(advice), _) => return Err(refusal(column, advice)),
            (Decision::Collate, Operator::Comparison) => {
                collated_ends.insert(range.end);
            }
            (Decision::Collate, Operator::In { column_end }) => {
                collated_ends.insert(column_end);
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

/// The form and the offsets of what is compared: a placeholder, also in parentheses, `date(…)` or `datetime(…)`.
fn operand<'a>(
    outline: &Outline<'_>,
    form: Form<'a>,
    placeholder: Range<usize>,
) -> (Form<'a>, Range<usize>) {
    let place = outline.place(&placeholder);
    let [.., word, opening] = place.before else {
        return (form, placeholder);
    };
    let is_alone = place.after.first().is_some_and(|next| next.is(")"));

    let wider = match opening.text {
        "(" if is_alone && (word.is(OPERATORS) || word.is("where and or on when")) => {
            Some((form, opening.at))
        }
        "(" if word.is("date") => Some((Form::Date, word.at)),
        "(" if word.is("datetime") => {
            TimeText::parse(DATETIME_RESULT).map(|time| (Form::Time(time), word.at))
        }
        _ => None,
    };
    let Some((wider_form, start)) = wider else {
        return (form, placeholder);
    };

    let mut depth = 1;
    let closing = place.after.iter().find(|token| {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        depth == 0
    });
    match closing {
        Some(closing) => (wider_form, start..closing.end()),
        None => (form, placeholder),
    }
}

/// Decides how a parameter of this form is compared with a column. `sample` has values of the column,
/// without `NULL`.
fn decide(form: Form<'_>, sample: &[SqliteValue], is_time_of_job: bool) -> Decision {
    let numbers: Vec<f64> = sample.iter().filter_map(number).collect();
    let has_only_numbers = !numbers.is_empty() && numbers.len() == sample.len();
    let has_only_time_text = !sample.is_empty() && sample.iter().all(is_time_text);

    // A search may compare any text with an id.
    let may_be_time = |number: &f64| *number >= SECONDS.start || JULIAN_DAYS.contains(number);
    let has_numeric_times = has_only_numbers && (is_time_of_job || numbers.iter().any(may_be_time));
    let has_seconds = !sample.is_empty() && sample.iter().all(is_in_seconds);

    match form {
        Form::Time(_) | Form::Date if has_numeric_times => Decision::Refuse(
            "it has numbers, so pass a number in its unit. In a .sql file, use a parameter that ends in _ms",
        ),
        Form::Milliseconds if has_only_time_text => {
            Decision::Refuse("it has text, so use a parameter that ends in _utc")
        }
        Form::Milliseconds if has_seconds => {
            Decision::Refuse("it has seconds, so divide the parameter that ends in _ms by 1000")
        }
        Form::List if has_only_time_text || has_numeric_times => Decision::Refuse(
            "the parameter is a list. If it is a type of the crate time, rebuild the handler with this version's SDK",
        ),
        // An index can't serve the collation, so a column that needs none doesn't get it.
        Form::Time(parameter) if !sample.iter().all(|stored| sorts_with(stored, &parameter)) => {
            Decision::Collate
        }
        _ => Decision::Keep,
    }
}

fn sorts_with(stored: &SqliteValue, parameter: &TimeText<'_>) -> bool {
    match stored {
        SqliteValue::Text(text) => {
            TimeText::parse(text).is_none_or(|time| time.sorts_with(parameter))
        }
        _ => true,
    }
}

fn number(stored: &SqliteValue) -> Option<f64> {
    match stored {
        SqliteValue::Integer(integer) => Some(*integer as f64),
        SqliteValue::Real(real) => Some(*real),
        SqliteValue::Text(_) | SqliteValue::Null | SqliteValue::Blob(_) => None,
    }
}

fn is_in_seconds(stored: &SqliteValue) -> bool {
    let number = match stored {
        SqliteValue::Text(text) => text.parse().ok(),
        other => number(other),
    };
    number.is_some_and(|number| SECONDS.contains(&number))
}

fn is_time_text(stored: &SqliteValue) -> bool {
    matches!(stored, SqliteValue::Text(text) if time_text::is_date(text) || TimeText::parse(text).is_some())
}

fn refusal(column: Column<'_>, advice: &str) -> Error {
    Error::Invalid(format!(
        "the column {} has its times in another form than the parameter: {advice}",
        column.name
    ))
}
