//! Converts parameters and column values to and from MySQL's types.

use hourhand_util::units::{checked_rfc3339, parse_timestamp_ms};
use mysql_async::consts::{ColumnFlags, ColumnType};
use mysql_async::{Column, Value as MysqlValue};

use crate::{SqlDriverError, SqlValue};

/// The character set of bytes, and of numbers.
const BINARY_CHARSET: u16 = 63;

pub(super) fn encode(value: &SqlValue) -> Result<MysqlValue, SqlDriverError> {
    Ok(match value {
        SqlValue::Null => MysqlValue::NULL,
        SqlValue::Boolean(value) => MysqlValue::Int((*value).into()),
        SqlValue::Integer(value) | SqlValue::Milliseconds(value) => MysqlValue::Int(*value),
        SqlValue::Real(value) if value.is_finite() => MysqlValue::Double(*value),
        SqlValue::Real(_) => {
            return Err(SqlDriverError::Invalid(
                "expected a finite number: MySQL has no other".into(),
            ));
        }
        SqlValue::Text(text)
        | SqlValue::Json(text)
        | SqlValue::Decimal(text)
        | SqlValue::Time(text) => MysqlValue::Bytes(text.clone().into_bytes()),
        SqlValue::Bytes(bytes) => MysqlValue::Bytes(bytes.clone()),
        SqlValue::Texts(texts) => {
            MysqlValue::Bytes(serde_json::json!(texts).to_string().into_bytes())
        }
    })
}

/// Converts an RFC 3339 timestamp to UTC, in MySQL's format.
pub(crate) fn rfc3339_to_utc(text: &str) -> Option<String> {
    const TEXT_BYTES_LIMIT: usize = 40;

    let (year, rest) = text.split_at_checked("2026".len())?;
    let (month_to_second, rest) = rest.split_at_checked("-01-02T03:04:05".len())?;
    if text.len() >= TEXT_BYTES_LIMIT || !month_to_second.starts_with('-') {
        return None;
    }
    let (fraction, offset) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);

    // `parse_timestamp_ms` takes no time before 1970, and the calendar repeats after 2,000 years.
    let year: u16 = year.parse().ok()?;
    let shift = if year < 2000 { 2000 } else { 0 };
    let shifted = format!("{}{month_to_second}{offset}", year + shift);
    let utc = checked_rfc3339(parse_timestamp_ms(&shifted).ok()?)?;

    let year = utc.get(..4)?.parse::<u16>().ok()?.checked_sub(shift)?;
    let month_and_day = utc.get(4..10)?;
    let time_of_day = utc.get(11..19)?;
    Some(format!("{year:04}{month_and_day} {time_of_day}{fraction}"))
}

/// Converts a value of the text protocol to the type that it has in the binary protocol.
fn parse_text_value(value: MysqlValue, column: &Column) -> MysqlValue {
    let MysqlValue::Bytes(bytes) = &value else {
        return value;
    };

    let text = || str::from_utf8(bytes).unwrap_or_default();
    let typed = match type_name(column) {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" => {
            text().parse().ok().map(MysqlValue::Int)
        }
        "float" | "double" => text().parse().ok().map(MysqlValue::Double),
        "timestamp" => Some(format!("{}Z", text().replace(' ', "T")).into()),
        _ => None,
    };
    typed.unwrap_or(value)
}

pub(super) fn decode(value: MysqlValue, column: &Column) -> SqlValue {
    let unsigned = |number: u64| match i64::try_from(number) {
        Ok(number) => SqlValue::Integer(number),
        Err(_) => SqlValue::Text(number.to_string()),
    };
    let fraction = |micros: u32| {
        format!(".{micros:06}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    };

    match (parse_text_value(value, column), type_name(column)) {
        (MysqlValue::NULL, _) => SqlValue::Null,
        (MysqlValue::Int(number), _) => SqlValue::Integer(number),
        (MysqlValue::UInt(number), _) => unsigned(number),
        // The conversion goes through the digits, so that 0.1 stays 0.1.
        (MysqlValue::Float(number), _) => {
            SqlValue::Real(number.to_string().parse().unwrap_or(number.into()))
        }
        (MysqlValue::Double(number), _) => SqlValue::Real(number),
        (MysqlValue::Date(year, month, day, hour, minute, second, micros), name) => {
            let date = format!("{year:04}-{month:02}-{day:02}");
            let time = format!("{hour:02}:{minute:02}:{second:02}{}", fraction(micros));
            SqlValue::Text(match name {
                "date" => date,
                "timestamp" => format!("{date}T{time}Z"),
                _ => format!("{date} {time}"),
            })
        }
        (MysqlValue::Time(is_negative, days, hours, minutes, seconds, micros), _) => {
            let sign = if is_negative { "-" } else { "" };
            let hours = u64::from(days) * 24 + u64::from(hours);
            SqlValue::Text(format!(
                "{sign}{hours:02}:{minutes:02}:{seconds:02}{}",
                fraction(micros)
            ))
        }
        (MysqlValue::Bytes(bytes), "bit") => unsigned(
            bytes
                .iter()
                .fold(0, |all, byte| all << 8 | u64::from(*byte)),
        ),
        (MysqlValue::Bytes(bytes), "binary" | "varbinary" | "blob" | "geometry" | "vector") => {
            SqlValue::Bytes(bytes)
        }
        (MysqlValue::Bytes(bytes), name) => match String::from_utf8(bytes) {
            Ok(text) if name == "json" => SqlValue::Json(text),
            Ok(text) => SqlValue::Text(text),
            Err(error) => SqlValue::Bytes(error.into_bytes()),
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
    let by_charset = |text, bytes| {
        if column.character_set() == BINARY_CHARSET {
            bytes
        } else {
            text
        }
    };

    match column.column_type() {
        ColumnType::MYSQL_TYPE_TINY => "tinyint",
        ColumnType::MYSQL_TYPE_SHORT => "smallint",
        ColumnType::MYSQL_TYPE_INT24 => "mediumint",
        ColumnType::MYSQL_TYPE_LONG => "int",
        ColumnType::MYSQL_TYPE_LONGLONG => "bigint",
        ColumnType::MYSQL_TYPE_FLOAT => "float",
        ColumnType::MYSQL_TYPE_DOUBLE => "double",
        ColumnType::MYSQL_TYPE_DECIMAL | ColumnType::MYSQL_TYPE_NEWDECIMAL => "decimal",
        ColumnType::MYSQL_TYPE_BIT => "bit",
        ColumnType::MYSQL_TYPE_YEAR => "year",
        ColumnType::MYSQL_TYPE_DATE | ColumnType::MYSQL_TYPE_NEWDATE => "date",
        ColumnType::MYSQL_TYPE_TIME => "time",
        ColumnType::MYSQL_TYPE_DATETIME => "datetime",
        ColumnType::MYSQL_TYPE_TIMESTAMP => "timestamp",
        ColumnType::MYSQL_TYPE_JSON => "json",
        ColumnType::MYSQL_TYPE_GEOMETRY => "geometry",
        ColumnType::MYSQL_TYPE_VECTOR => "vector",
        ColumnType::MYSQL_TYPE_NULL => "null",
        _ if column.flags().contains(ColumnFlags::ENUM_FLAG) => "enum",
        _ if column.flags().contains(ColumnFlags::SET_FLAG) => "set",
        ColumnType::MYSQL_TYPE_STRING => by_charset("char", "binary"),
        ColumnType::MYSQL_TYPE_VAR_STRING | ColumnType::MYSQL_TYPE_VARCHAR => {
            by_charset("varchar", "varbinary")
        }
        _ => by_charset("text", "blob"),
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
            assert_eq!(rfc3339_to_utc(text).as_deref(), expected, "{text}");
        }
    }
}
