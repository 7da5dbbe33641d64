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

use self::comparison::{ColumnOperator, ColumnReference, OPERATORS};
use crate::driver::DriverQuery;
use crate::statement::TokenizedStatement;
use crate::time_text::{self, TimestampText};
use crate::{SqlDialect, SqlDriverError, SqlValue, Statement};

const COLLATION: &str = "hourhand_time";
/// The seconds since 1970 of the years 1973 to 2286.
const EPOCH_SECONDS: Range<f64> = 1e8..1e10;
/// The same years as results of `julianday`.
const JULIAN_DAYS: Range<f64> = 2_441_700.0..2_556_300.0;
/// A value in the form that SQLite's `datetime` returns.
const DATETIME_RESULT: &str = "1970-01-01 00:00:00";
const MIXED_COLUMN_ADVICE: &str = "at least some of its values can't be ordered with it. Pass the time in the column's form: \
    datetime(…, 'unixepoch') turns seconds into text. If the column has both numbers and text, convert its values to one form, \
    or choose the rows with typeof(COLUMN)";

/// The form of a parameter.
#[derive(Debug, Clone, Copy)]
enum TimeParameterFormat<'a> {
    Time(TimestampText<'a>),
    Date,
    Milliseconds,
    /// An integer that is large enough to be a time.
    Number,
    /// Modules of 0.4 send the types of the crate time as lists.
    List,
}

#[derive(Debug, PartialEq, Eq)]
enum CollationDecision {
    Keep,
    Collate,
    Refuse(&'static str),
}

pub(super) fn install(connection: &Connection) -> rusqlite::Result<()> {
    connection.create_collation(COLLATION, compare_as_times)
}

/// Orders times by their value in UTC, among other texts.
fn compare_as_times(one: &str, other: &str) -> Ordering {
    fn key(text: &str) -> Cow<'_, str> {
        match TimestampText::parse(text).and_then(|time| time.timestamp()) {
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
pub(super) fn add_time_collations<'a>(
    connection: &Connection,
    query: DriverQuery<'a>,
) -> Result<Cow<'a, str>, SqlDriverError> {
    let is_time = |value| time_format(value).is_some();
    if !query.parameters.iter().any(is_time) {
        return Ok(query.text.into());
    }

    let statement = Statement {
        parameters: query.parameters,
        ..Statement::new(query.text)
    };
    let tokenized = TokenizedStatement::new(SqlDialect::Sqlite, query.text);
    let mut samples = HashMap::new();
    let mut collated_ends = BTreeSet::new();

    let placeholders = statement.matching_placeholders(SqlDialect::Sqlite);
    for placeholder in placeholders.unwrap_or_default() {
        let value = &query.parameters[placeholder.index];
        let Some(form) = time_format(value) else {
            continue;
        };
        let (form, range) = widen_operand(&tokenized, form, placeholder.range);
        let surroundings = tokenized.surroundings(&range);

        // Arithmetic may turn milliseconds into seconds.
        let is_scaled = surroundings
            .after
            .first()
            .is_some_and(|next| next.is_any_of("/ *"));
        if is_scaled {
            continue;
        }
        let Some((column, operator)) = comparison::compared_column(surroundings) else {
            continue;
        };
        // Any column may store a module's text.
        let is_time_of_job = matches!(value, SqlValue::Time(_) | SqlValue::Milliseconds(_));
        if operator == ColumnOperator::Assignment && !is_time_of_job {
            continue;
        }
        // A large integer that is compared with `=` is usually an id. A subquery may have a number under a time's name.
        let is_number = matches!(form, TimeParameterFormat::Number);
        if is_number
            && (operator != ColumnOperator::Order || comparison::has_subquery(&tokenized.tokens))
        {
            continue;
        }

        let orders_all_values =
            operator == ColumnOperator::Order && !statement.has_word(SqlDialect::Sqlite, "typeof");
        let sample = samples
            .entry(column)
            .or_insert_with(|| sample::column_values(connection, &tokenized.tokens, column));
        let decision = match sample {
            Some(tables) => match decide_collation(form, &tables.concat(), is_time_of_job) {
                refusal @ CollationDecision::Refuse(_) => refusal,
                _ if orders_all_values
                    && tables
                        .iter()
                        .all(|table| has_incomparable_time(form, table)) =>
                {
                    CollationDecision::Refuse(MIXED_COLUMN_ADVICE)
                }
                decision => decision,
            },
            None if matches!(form, TimeParameterFormat::Time(_)) => CollationDecision::Collate,
            None => CollationDecision::Keep,
        };

        match (decision, operator) {
            (CollationDecision::Refuse(advice), _) => {
                return Err(format_mismatch_error(column, advice));
            }
            (CollationDecision::Collate, ColumnOperator::Order | ColumnOperator::Equality) => {
                collated_ends.insert(range.end);
            }
            (CollationDecision::Collate, ColumnOperator::In { column_end }) => {
                collated_ends.insert(column_end);
            }
            (CollationDecision::Collate, ColumnOperator::Assignment)
            | (CollationDecision::Keep, _) => {}
        }
    }

    let mut text = Cow::Borrowed(query.text);
    for end in collated_ends.into_iter().rev() {
        text.to_mut()
            .insert_str(end, &format!(" collate {COLLATION} "));
    }
    Ok(text)
}

fn time_format(value: &SqlValue) -> Option<TimeParameterFormat<'_>> {
    match value {
        SqlValue::Text(text) | SqlValue::Time(text) if time_text::is_date(text) => {
            Some(TimeParameterFormat::Date)
        }
        SqlValue::Text(text) | SqlValue::Time(text) => {
            TimestampText::parse(text).map(TimeParameterFormat::Time)
        }
        SqlValue::Milliseconds(_) => Some(TimeParameterFormat::Milliseconds),
        SqlValue::Integer(number) if *number as f64 >= EPOCH_SECONDS.start => {
            Some(TimeParameterFormat::Number)
        }
        SqlValue::Texts(_) => Some(TimeParameterFormat::List),
        _ => None,
    }
}

/// The form and the offsets of what is compared: a placeholder, also in parentheses, `date(…)` or `datetime(…)`.
fn widen_operand<'a>(
    tokenized: &TokenizedStatement<'_>,
    form: TimeParameterFormat<'a>,
    placeholder: Range<usize>,
) -> (TimeParameterFormat<'a>, Range<usize>) {
    let surroundings = tokenized.surroundings(&placeholder);
    let [.., word, opening] = surroundings.before else {
        return (form, placeholder);
    };
    let is_alone = surroundings
        .after
        .first()
        .is_some_and(|next| next.is_any_of(")"));

    let wider = match opening.text {
        "(" if is_alone
            && (word.is_any_of(OPERATORS) || word.is_any_of("where and or on when")) =>
        {
            Some((form, opening.offset))
        }
        "(" if word.is_any_of("date") => Some((TimeParameterFormat::Date, word.offset)),
        "(" if word.is_any_of("datetime") => TimestampText::parse(DATETIME_RESULT)
            .map(|time| (TimeParameterFormat::Time(time), word.offset)),
        _ => None,
    };
    let Some((wider_form, start)) = wider else {
        return (form, placeholder);
    };

    let mut depth = 1;
    let closing = surroundings.after.iter().find(|token| {
        depth += i32::from(token.is_any_of("(")) - i32::from(token.is_any_of(")"));
        depth == 0
    });
    match closing {
        Some(closing) => (wider_form, start..closing.end()),
        None => (form, placeholder),
    }
}

/// Decides how a parameter of this form is compared with a column. `sample` has values of the column,
/// without `NULL`.
fn decide_collation(
    form: TimeParameterFormat<'_>,
    sample: &[SqliteValue],
    is_time_of_job: bool,
) -> CollationDecision {
    let numbers: Vec<f64> = sample.iter().filter_map(to_number).collect();
    let has_only_numbers = !numbers.is_empty() && numbers.len() == sample.len();
    let has_only_time_text = !sample.is_empty() && sample.iter().all(is_time_text);

    // A search may compare any text with an id.
    let has_numeric_times =
        has_only_numbers && (is_time_of_job || numbers.iter().copied().any(may_be_time));
    let has_seconds = !sample.is_empty() && sample.iter().all(is_in_seconds);

    match form {
        TimeParameterFormat::Time(_) | TimeParameterFormat::Date if has_numeric_times => {
            CollationDecision::Refuse(
                "it has numbers, so pass a number in its unit. In a .sql file, use a parameter that ends in _ms",
            )
        }
        TimeParameterFormat::Milliseconds if has_only_time_text => {
            CollationDecision::Refuse("it has text, so use a parameter that ends in _utc")
        }
        TimeParameterFormat::Milliseconds if has_seconds => CollationDecision::Refuse(
            "it has seconds, so divide the parameter that ends in _ms by 1000",
        ),
        TimeParameterFormat::List if has_only_time_text || has_numeric_times => {
            CollationDecision::Refuse(
                "the parameter is a list. If it is a type of the crate time, rebuild the handler with this version's SDK",
            )
        }
        // An index can't serve the collation, so a column that needs none doesn't get it.
        TimeParameterFormat::Time(parameter)
            if !sample.iter().all(|stored| sorts_with(stored, &parameter)) =>
        {
            CollationDecision::Collate
        }
        _ => CollationDecision::Keep,
    }
}

/// Whether a sample has a time that SQLite orders before or after this parameter, whatever their values are.
fn has_incomparable_time(form: TimeParameterFormat<'_>, sample: &[SqliteValue]) -> bool {
    sample.iter().any(|stored| match form {
        TimeParameterFormat::Time(_) | TimeParameterFormat::Date => {
            to_number_or_digits(stored).is_some_and(may_be_time)
        }
        TimeParameterFormat::Milliseconds => is_time_text(stored) || is_in_seconds(stored),
        TimeParameterFormat::Number => sample.iter().all(is_time_text),
        TimeParameterFormat::List => false,
    })
}

fn may_be_time(number: f64) -> bool {
    number >= EPOCH_SECONDS.start || JULIAN_DAYS.contains(&number)
}

fn sorts_with(stored: &SqliteValue, parameter: &TimestampText<'_>) -> bool {
    match stored {
        SqliteValue::Text(text) => {
            TimestampText::parse(text).is_none_or(|time| time.sorts_with(parameter))
        }
        _ => true,
    }
}

fn to_number(stored: &SqliteValue) -> Option<f64> {
    match stored {
        SqliteValue::Integer(integer) => Some(*integer as f64),
        SqliteValue::Real(real) => Some(*real),
        SqliteValue::Text(_) | SqliteValue::Null | SqliteValue::Blob(_) => None,
    }
}

/// Like [`to_number`], also for a number that a column of text has stored as its digits.
fn to_number_or_digits(stored: &SqliteValue) -> Option<f64> {
    match stored {
        SqliteValue::Text(text) if is_stored_number(text) => text.parse().ok(),
        other => to_number(other),
    }
}

/// SQLite writes a number without a plus or a leading zero, which a telephone number has.
fn is_stored_number(text: &str) -> bool {
    text.starts_with(|first| matches!(first, '1'..='9'))
        && text.chars().all(|c| matches!(c, '0'..='9' | '.'))
}

fn is_in_seconds(stored: &SqliteValue) -> bool {
    to_number_or_digits(stored).is_some_and(|number| EPOCH_SECONDS.contains(&number))
}

fn is_time_text(stored: &SqliteValue) -> bool {
    matches!(stored, SqliteValue::Text(text) if time_text::is_date(text) || TimestampText::parse(text).is_some())
}

fn format_mismatch_error(column: ColumnReference<'_>, advice: &str) -> SqlDriverError {
    SqlDriverError::WrongValue(format!(
        "the column {} has its times in another form than the parameter: {advice}",
        column.name
    ))
}
