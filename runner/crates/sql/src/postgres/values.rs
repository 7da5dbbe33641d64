//! Converts between values and the text that PostgreSQL reads and writes.

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use postgres_protocol::Oid;
use serde_json::value::RawValue;

use crate::{SqlDriverError, SqlValue};

/// In place of a type: the server infers it.
pub(super) const INFERRED: Oid = 0;
pub(super) const BOOL: Oid = 16;
pub(super) const BYTEA: Oid = 17;
pub(super) const INT4: Oid = 23;
pub(super) const INT8: Oid = 20;
pub(super) const INTEGERS: [Oid; 3] = [21, INT4, INT8];
pub(super) const NUMERIC: Oid = 1700;
/// `text`, `varchar` and `uuid`.
pub(super) const TEXTS: [Oid; 3] = [25, 1043, 2950];
const FLOATS: [Oid; 2] = [700, 701];
pub(super) const JSONS: [Oid; 2] = [114, 3802];
pub(super) const TIMESTAMPTZ: Oid = 1184;

const SECONDS_PER_DAY: i32 = 86_400;

/// A type, from the server's catalog.
#[derive(Debug, Clone, Default)]
pub(super) struct PostgresType {
    pub(super) name: String,
    /// The type itself, unless it is a domain.
    pub(super) base: Oid,
    /// The type of its elements, if it is an array.
    pub(super) element: Option<Oid>,
}

/// Bytes are sent in binary, so they need their type. All other values are sent as text.
pub(super) fn required_type(value: &SqlValue) -> Oid {
    if matches!(value, SqlValue::Bytes(_)) {
        BYTEA
    } else {
        INFERRED
    }
}

pub(super) fn required_types(values: &[SqlValue]) -> Vec<Oid> {
    values.iter().map(required_type).collect()
}

/// A parameter as it is sent.
pub(super) fn encode(value: &SqlValue) -> Option<Cow<'_, [u8]>> {
    let text = match value {
        SqlValue::Null => return None,
        SqlValue::Bytes(bytes) => return Some(bytes.into()),
        SqlValue::Text(text) | SqlValue::Json(text) | SqlValue::Decimal(text) => {
            return Some(text.as_bytes().into());
        }
        // A `timestamp` drops the offset, and so has UTC too.
        SqlValue::Time(text) => format!("{text}{}", if text.contains(' ') { "+00" } else { "" }),
        SqlValue::Boolean(boolean) => boolean.to_string(),
        SqlValue::Integer(number) | SqlValue::Milliseconds(number) => number.to_string(),
        // Rust prints `inf`, and the server needs `infinity`.
        SqlValue::Real(number) if number.is_infinite() => number.to_string() + "inity",
        SqlValue::Real(number) => number.to_string(),
        SqlValue::Texts(texts) => {
            let quoted =
                |text: &String| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
            let elements: Vec<_> = texts
                .iter()
                .map(|text| text.as_ref().map_or("NULL".to_owned(), quoted))
                .collect();
            format!("{{{}}}", elements.join(","))
        }
    };
    Some(text.into_bytes().into())
}

pub(super) fn has_zero_byte(value: &SqlValue) -> bool {
    match value {
        SqlValue::Text(text) | SqlValue::Json(text) => text.contains('\0'),
        SqlValue::Texts(texts) => texts.iter().flatten().any(|text| text.contains('\0')),
        _ => false,
    }
}

/// Whether it is a list, which is written differently for an array and for JSON.
pub(super) fn is_list(value: &SqlValue) -> bool {
    matches!(value, SqlValue::Texts(_))
        || matches!(value, SqlValue::Json(text) if text.trim_start().starts_with('['))
}

/// A list in the form that a placeholder of this type needs, if it has the other form.
pub(super) fn adapt_list(
    value: &SqlValue,
    wanted: &PostgresType,
) -> Option<Result<SqlValue, SqlDriverError>> {
    match (value, wanted.element) {
        (SqlValue::Texts(texts), None) if JSONS.contains(&wanted.base) => {
            serde_json::to_string(texts)
                .ok()
                .map(SqlValue::Json)
                .map(Ok)
        }
        (SqlValue::Json(text), Some(element)) => {
            let items: Vec<Option<&RawValue>> = serde_json::from_str(text).ok()?;
            let has_json_elements = JSONS.contains(&element);
            let is_nested = |item: &&RawValue| item.get().starts_with('[');
            if !has_json_elements && items.iter().flatten().any(is_nested) {
                return Some(Err(SqlDriverError::Invalid(
                    "expected a flat list for an array, and got a list of lists: pass text such as {{1,2},{3,4}}".into(),
                )));
            }

            // Numbers keep their digits.
            let text = |item: &RawValue| match serde_json::from_str(item.get()) {
                Ok(string) if !has_json_elements => string,
                _ => item.get().to_owned(),
            };
            let texts = items.into_iter().map(|item| item.map(text)).collect();
            Some(Ok(SqlValue::Texts(texts)))
        }
        _ => None,
    }
}

/// The value of a column. An array stays text here.
pub(super) fn decode(oid: Oid, bytes: &[u8]) -> SqlValue {
    if oid == BYTEA
        && let Some(digits) = bytes.strip_prefix(b"\\x")
        && let Ok(binary) = const_hex::decode(digits)
    {
        return SqlValue::Bytes(binary);
    }

    let text = String::from_utf8_lossy(bytes);
    let value = match oid {
        BOOL => Some(SqlValue::Boolean(text == "t")),
        TIMESTAMPTZ => timestamptz_to_utc(&text).map(SqlValue::Text),
        _ if INTEGERS.contains(&oid) => text.parse().ok().map(SqlValue::Integer),
        _ if FLOATS.contains(&oid) => text.parse().ok().map(SqlValue::Real),
        _ if JSONS.contains(&oid) => return SqlValue::Json(text.into_owned()),
        _ => None,
    };
    value.unwrap_or_else(|| SqlValue::Text(text.into_owned()))
}

/// Converts `2024-01-01 07:30:00.5+08` to RFC 3339 in UTC. `None` for `infinity`, and for years BC or after 9999.
///
/// The session keeps its time zone, because that decides what `current_date` and times without a zone mean.
fn timestamptz_to_utc(text: &str) -> Option<String> {
    let (date, rest) = text.split_once(' ')?;
    let (time, offset) = rest.split_once(['+', '-'])?;
    let (time, fraction) = time.split_at(time.find('.').unwrap_or(time.len()));
    let [mut year, mut month, mut day] = parse_numbers(date, '-')?[..] else {
        return None;
    };

    let offset_sign = if rest.contains('+') { 1 } else { -1 };
    let utc_seconds = parse_seconds(time)? - offset_sign * parse_seconds(offset)?;

    // The offset may move the date into the previous or the next month.
    day += utc_seconds.div_euclid(SECONDS_PER_DAY);
    if day < 1 {
        month -= 1;
        if month == 0 {
            year -= 1;
            month = 12;
        }
        day += days_in_month(year, month);
    } else if day > days_in_month(year, month) {
        day -= days_in_month(year, month);
        month += 1;
        if month == 13 {
            year += 1;
            month = 1;
        }
    }
    if !(1..=9999).contains(&year) {
        return None;
    }

    let second_of_day = utc_seconds.rem_euclid(SECONDS_PER_DAY);
    let hour = second_of_day / 3600;
    let minute = second_of_day / 60 % 60;
    let second = second_of_day % 60;
    Some(format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z"
    ))
}

fn parse_numbers(text: &str, separator: char) -> Option<Vec<i32>> {
    text.split(separator)
        .map(|part| part.parse::<u16>().ok().map(i32::from))
        .collect()
}

/// Converts `HH`, `HH:MM` or `HH:MM:SS` to seconds.
fn parse_seconds(text: &str) -> Option<i32> {
    let parts = parse_numbers(text, ':')?;
    let with_units = parts.iter().zip([3600, 60, 1]);
    Some(with_units.map(|(count, unit)| count * unit).sum())
}

fn days_in_month(year: i32, month: i32) -> i32 {
    let is_leap_year = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    match month {
        2 => 28 + i32::from(is_leap_year),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// The elements of an array; `None` unless it has one dimension that starts at 1. `check` gets their size so far.
pub(super) fn parse_array(
    text: &str,
    element: Oid,
    check: impl Fn(usize) -> Result<(), SqlDriverError>,
) -> Result<Option<SqlValue>, SqlDriverError> {
    let inner = text
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'));
    let Some(inner) = inner.filter(|inner| !inner.starts_with('{')) else {
        return Ok(None);
    };

    let mut rest = inner.chars();
    let mut elements = Vec::new();
    let mut bytes = 0;
    while !rest.as_str().is_empty() {
        let has_quotes = rest.as_str().starts_with('"');
        let mut item = take_array_element(&mut rest);
        if element == TIMESTAMPTZ {
            item = timestamptz_to_utc(&item).unwrap_or(item);
        }
        let item = (has_quotes || item != "NULL").then_some(item);

        bytes += size_of::<Option<String>>() + item.as_ref().map_or(0, String::len);
        check(bytes)?;
        elements.push(item);
    }
    Ok(Some(SqlValue::Texts(elements)))
}

/// Consumes one element and its comma. Returns the element without quotes and escapes.
fn take_array_element(rest: &mut std::str::Chars<'_>) -> String {
    let mut element = String::new();
    let mut is_in_quotes = false;

    while let Some(c) = rest.next() {
        match c {
            '"' => is_in_quotes = !is_in_quotes,
            '\\' => element.extend(rest.next()),
            ',' if !is_in_quotes => break,
            _ => element.push(c),
        }
    }
    element
}
