//! Parameters and columns.

use hourhand_util::units::{date_of, instant_ms};
use mysql_async::consts::{ColumnFlags, ColumnType as Type};
use mysql_async::{Column, Value as Wire};

use crate::{Error, Value};

/// The character set of bytes, and of numbers.
const BINARY: u16 = 63;

pub(super) fn parameter(value: &Value) -> Result<Wire, Error> {
    Ok(match value {
        Value::Null => Wire::NULL,
        Value::Boolean(value) => Wire::Int((*value).into()),
        Value::Integer(value) | Value::Milliseconds(value) => Wire::Int(*value),
        Value::Real(value) if value.is_finite() => Wire::Double(*value),
        Value::Real(_) => {
            return Err(Error::Invalid(
                "expected a finite number: MySQL has no other".into(),
            ));
        }
        Value::Text(text) | Value::Json(text) | Value::Decimal(text) | Value::Time(text) => {
            Wire::Bytes(text.clone().into_bytes())
        }
        Value::Bytes(bytes) => Wire::Bytes(bytes.clone()),
        Value::Texts(texts) => Wire::Bytes(serde_json::json!(texts).to_string().into_bytes()),
    })
}

/// A time of RFC 3339 as MySQL writes it, in UTC.
pub(super) fn in_utc(text: &str) -> Option<String> {
    let (year, rest) = text.split_at_checked(4).filter(|_| text.len() < 40)?;
    let (time, rest) = rest
        .split_at_checked(15)
        .filter(|(time, _)| time.starts_with('-'))?;
    let (fraction, offset) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    // `instant_ms` takes no time before 1970, and the calendar repeats after 2,000 years.
    let year: u16 = year.parse().ok()?;
    let shift = if year < 2000 { 2000 } else { 0 };
    let utc = date_of(instant_ms(&format!("{}{time}{offset}", year + shift)).ok()?)?;
    let year = utc.get(..4)?.parse::<u16>().ok()?.checked_sub(shift)?;
    Some(format!(
        "{year:04}{} {}{fraction}",
        utc.get(4..10)?,
        utc.get(11..19)?
    ))
}

/// A value of the text protocol, as the binary one has it.
fn typed(value: Wire, column: &Column) -> Wire {
    let Wire::Bytes(bytes) = &value else {
        return value;
    };
    let text = || str::from_utf8(bytes).unwrap_or_default();
    let typed = match type_name(column) {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => {
            text().parse().ok().map(Wire::Int)
        }
        "float" | "double" => text().parse().ok().map(Wire::Double),
        "timestamp" => Some(format!("{}Z", text().replace(' ', "T")).into()),
        _ => None,
    };
    typed.unwrap_or(value)
}

pub(super) fn read(value: Wire, column: &Column) -> Value {
    let unsigned = |number: u64| {
        number
            .try_into()
            .map_or_else(|_| Value::Text(number.to_string()), Value::Integer)
    };
    let fraction = |micros: u32| {
        format!(".{micros:06}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    };
    match (typed(value, column), type_name(column)) {
        (Wire::NULL, _) => Value::Null,
        (Wire::Int(number), _) => Value::Integer(number),
        (Wire::UInt(number), _) => unsigned(number),
        // By its digits, so that 0.1 stays 0.1.
        (Wire::Float(number), _) => {
            Value::Real(number.to_string().parse().unwrap_or(number.into()))
        }
        (Wire::Double(number), _) => Value::Real(number),
        (Wire::Date(year, month, day, hour, minute, second, micros), name) => {
            let date = format!("{year:04}-{month:02}-{day:02}");
            let time = format!("{hour:02}:{minute:02}:{second:02}{}", fraction(micros));
            Value::Text(match name {
                "date" => date,
                "timestamp" => format!("{date}T{time}Z"),
                _ => format!("{date} {time}"),
            })
        }
        (Wire::Time(is_negative, days, hours, minutes, seconds, micros), _) => {
            let (sign, hours) = (
                if is_negative { "-" } else { "" },
                u64::from(days) * 24 + u64::from(hours),
            );
            Value::Text(format!(
                "{sign}{hours:02}:{minutes:02}:{seconds:02}{}",
                fraction(micros)
            ))
        }
        (Wire::Bytes(bytes), "bit") => unsigned(
            bytes
                .iter()
                .fold(0, |all, byte| all << 8 | u64::from(*byte)),
        ),
        (Wire::Bytes(bytes), "binary" | "varbinary" | "blob" | "geometry" | "vector") => {
            Value::Bytes(bytes)
        }
        (Wire::Bytes(bytes), name) => match String::from_utf8(bytes) {
            Ok(text) if name == "json" => Value::Json(text),
            Ok(text) => Value::Text(text),
            Err(error) => Value::Bytes(error.into_bytes()),
        },
    }
}

/// Whether this may be a JSON column of MariaDB, which is a `longtext` with a binary collation and a constraint.
pub(super) fn may_be_json(column: &Column) -> bool {
    type_name(column) == "text"
        && column.flags().contains(ColumnFlags::BINARY_FLAG)
        && column.column_length() == u32::MAX
        && !column.org_table_ref().is_empty()
}

pub(super) fn type_name(column: &Column) -> &'static str {
    let either = |text, bytes| {
        if column.character_set() == BINARY {
            bytes
        } else {
            text
        }
    };
    match column.column_type() {
        Type::MYSQL_TYPE_TINY => "tinyint",
        Type::MYSQL_TYPE_SHORT => "smallint",
        Type::MYSQL_TYPE_INT24 => "mediumint",
        Type::MYSQL_TYPE_LONG => "int",
        Type::MYSQL_TYPE_LONGLONG => "bigint",
        Type::MYSQL_TYPE_FLOAT => "float",
        Type::MYSQL_TYPE_DOUBLE => "double",
        Type::MYSQL_TYPE_DECIMAL | Type::MYSQL_TYPE_NEWDECIMAL => "decimal",
        Type::MYSQL_TYPE_BIT => "bit",
        Type::MYSQL_TYPE_YEAR => "year",
        Type::MYSQL_TYPE_DATE | Type::MYSQL_TYPE_NEWDATE => "date",
        Type::MYSQL_TYPE_TIME => "time",
        Type::MYSQL_TYPE_DATETIME => "datetime",
        Type::MYSQL_TYPE_TIMESTAMP => "timestamp",
        Type::MYSQL_TYPE_JSON => "json",
        Type::MYSQL_TYPE_GEOMETRY => "geometry",
        Type::MYSQL_TYPE_VECTOR => "vector",
        Type::MYSQL_TYPE_NULL => "null",
        _ if column.flags().contains(ColumnFlags::ENUM_FLAG) => "enum",
        _ if column.flags().contains(ColumnFlags::SET_FLAG) => "set",
        Type::MYSQL_TYPE_STRING => either("char", "binary"),
        Type::MYSQL_TYPE_VAR_STRING | Type::MYSQL_TYPE_VARCHAR => either("varchar", "varbinary"),
        _ => either("text", "blob"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_with_an_offset_is_moved_to_utc() {
        for (text, expected) in [
            (
                "2026-01-01T03:04:05.123456+08:00",
                Some("2025-12-31 19:04:05.123456"),
            ),
            ("1900-02-28T23:00:00-02:00", Some("1900-03-01 01:00:00")),
            ("2026-01-01T03:04:05Z", Some("2026-01-01 03:04:05")),
            ("2026-01-01 03:04:05", None),
            ("0000-01-01T00:00:00+01:00", None),
            ("2026-01-01T03:04:0é+08:00", None),
        ] {
            assert_eq!(in_utc(text).as_deref(), expected, "{text}");
        }
    }
}
