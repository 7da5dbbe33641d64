//! Converts between the text of a time column and the types of `std`, chrono, jiff and time.
//!
//! The SDK depends on none of these crates, so it recognizes their types by name. If an upgrade
//! renames a type, add its new `std::any::type_name` to [`RustDateTimeType::detect`].
//! The end-to-end tests with `guest-examples/fixtures/sql_matrix` use the real types.

use std::any::type_name;
use std::time::{Duration, SystemTime};

const SECONDS_PER_DAY: i64 = 86_400;
/// The length of `2026-01-02 03:04:05`.
const SECONDS_END: usize = 19;

/// A type whose form in serde differs from that of a time column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RustDateTimeType {
    /// `SystemTime`. It is recognized by its struct name in serde, not by [`Self::detect`].
    System,
    /// Text with an offset: `chrono::DateTime` and `jiff::Timestamp`.
    TextWithOffset,
    /// Text with a `T` and without an offset: `chrono::NaiveDateTime` and `jiff::civil::DateTime`.
    TextWithoutOffset,
    /// Text with the name of a zone: `jiff::Zoned`.
    TextWithZone,
    /// This and the following types are from the crate time, and serialize as lists of numbers.
    OffsetDateTime,
    UtcDateTime,
    PlainDateTime,
    Date,
    TimeOfDay,
}

impl RustDateTimeType {
    pub(super) fn detect<T: ?Sized>() -> Option<Self> {
        Some(match crate_and_name::<T>()? {
            ("chrono", "DateTime") | ("jiff", "Timestamp") => Self::TextWithOffset,
            ("chrono", "NaiveDateTime") | ("jiff", "DateTime") => Self::TextWithoutOffset,
            ("jiff", "Zoned") => Self::TextWithZone,
            ("time", "OffsetDateTime") => Self::OffsetDateTime,
            ("time", "UtcDateTime") => Self::UtcDateTime,
            ("time", "PlainDateTime" | "PrimitiveDateTime") => Self::PlainDateTime,
            ("time", "Date") => Self::Date,
            ("time", "Time") => Self::TimeOfDay,
            _ => return None,
        })
    }

    /// Whether the type is a point in time, and so needs to know the zone of a column.
    pub(super) fn is_instant(self) -> bool {
        !matches!(
            self,
            Self::TextWithoutOffset | Self::PlainDateTime | Self::Date | Self::TimeOfDay
        )
    }

    /// A column's text as this type parses it. `None` if the text needs no change, or is no time.
    pub(super) fn text_from_column(self, column: &str) -> Option<String> {
        let (time, offset_seconds) = DateTimeWithoutZone::parse(column)?;

        match (self, offset_seconds) {
            (Self::TextWithOffset | Self::OffsetDateTime | Self::UtcDateTime, None) => {
                Some(time.text('T', "Z"))
            }
            (Self::TextWithoutOffset, None | Some(0)) => Some(time.text('T', "")),
            (Self::TextWithZone, _) => {
                let utc = time.to_utc(offset_seconds.unwrap_or(0));
                Some(utc.text('T', "+00:00[UTC]"))
            }
            _ => None,
        }
    }

    /// A column's text as the numbers that this type reads. `None` if the type reads text, or the text is no time.
    pub(super) fn numbers_from_column(self, column: &str) -> Option<Vec<i64>> {
        let completed = match self {
            Self::Date => format!("{column} 00:00:00"),
            Self::TimeOfDay => format!("1970-01-01 {column}"),
            _ => column.to_owned(),
        };
        let (time, offset_seconds) = DateTimeWithoutZone::parse(&completed)?;
        let utc = time.to_utc(offset_seconds.unwrap_or(0));

        let year = utc.year();
        let date = [year, utc.days_since_epoch() - first_day_of(year) + 1];
        let [hour, minute, second] = utc.clock();
        let clock = [hour, minute, second, utc.nanos];

        match self {
            Self::System => Some(vec![utc.seconds, utc.nanos]),
            Self::OffsetDateTime => Some([&date[..], &clock, &[0, 0, 0]].concat()),
            Self::UtcDateTime | Self::PlainDateTime => Some([&date[..], &clock].concat()),
            Self::Date => Some(date.to_vec()),
            Self::TimeOfDay => Some(clock.to_vec()),
            Self::TextWithOffset | Self::TextWithoutOffset | Self::TextWithZone => None,
        }
    }

    /// The parameter for the numbers that a type of the crate time has written.
    pub(super) fn parameter_from_numbers(self, numbers: &[i64]) -> Option<String> {
        match (self, numbers) {
            (Self::OffsetDateTime, &[ref local @ .., hours, minutes, seconds]) => {
                let offset_seconds = hours * 3_600 + minutes * 60 + seconds;
                let utc = DateTimeWithoutZone::from_numbers(local)?.to_utc(offset_seconds);
                Some(utc.text('T', "Z"))
            }
            (Self::UtcDateTime, _) => {
                Some(DateTimeWithoutZone::from_numbers(numbers)?.text('T', "Z"))
            }
            (Self::PlainDateTime, _) => {
                Some(DateTimeWithoutZone::from_numbers(numbers)?.text(' ', ""))
            }
            (Self::Date, &[year, ordinal]) => {
                Some(DateTimeWithoutZone::from_numbers(&[year, ordinal, 0, 0, 0, 0])?.date_text())
            }
            (Self::TimeOfDay, &[hour, minute, second, nanos]) => Some(
                DateTimeWithoutZone::from_numbers(&[1970, 1, hour, minute, second, nanos])?
                    .clock_text(),
            ),
            _ => None,
        }
    }
}

/// The crate and the name of a type, without references and type parameters.
pub(super) fn crate_and_name<T: ?Sized>() -> Option<(&'static str, &'static str)> {
    let path = type_name::<T>().trim_start_matches('&').split('<').next()?;
    let (crate_name, _) = path.split_once("::")?;
    let (_, name) = path.rsplit_once("::")?;

    Some((crate_name, name))
}

/// RFC 3339 in UTC, with microseconds. `None` before 1970 and after 9999.
pub(super) fn system_time_text(time: SystemTime) -> Option<String> {
    let since_epoch: Duration = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let seconds = i64::try_from(since_epoch.as_secs()).ok()?;
    if seconds >= first_day_of(10_000) * SECONDS_PER_DAY {
        return None;
    }

    let whole_seconds = DateTimeWithoutZone { seconds, nanos: 0 };
    let suffix = format!(".{:06}Z", since_epoch.subsec_micros());
    Some(whole_seconds.text('T', &suffix))
}

/// The same timestamp in UTC, if the text has another offset. PostgreSQL's `timestamp` would drop that offset.
pub(super) fn moved_to_utc(text: &str) -> Option<String> {
    let (time, offset_seconds) = DateTimeWithoutZone::parse(text)?;
    let offset_seconds = offset_seconds.filter(|seconds| *seconds != 0)?;

    Some(time.to_utc(offset_seconds).text('T', "Z"))
}

/// A date and a time of day, without a zone.
#[derive(Clone, Copy)]
struct DateTimeWithoutZone {
    /// Since 1970-01-01 00:00:00.
    seconds: i64,
    nanos: i64,
}

impl DateTimeWithoutZone {
    /// Reads `2026-01-02 03:04:05`, also with a `T`, a fraction and an offset. Returns that offset, in seconds.
    fn parse(text: &str) -> Option<(Self, Option<i64>)> {
        let (whole_seconds, rest) = text.split_at_checked(SECONDS_END)?;
        let (date, clock) = whole_seconds.split_once(['T', ' '])?;
        // Prisma writes a space before the offset.
        let offset_start = rest.find(['Z', '+', '-', ' ']).unwrap_or(rest.len());
        let (fraction, offset) = rest.split_at(offset_start);

        let [year, month, day] = parse_numbers(date, '-')?;
        let [hour, minute, second] = parse_numbers(clock, ':')?;
        let lengths = month_lengths(year);
        let earlier_months = usize::try_from(month - 1).ok()?;
        let is_date = (1..=*lengths.get(earlier_months)?).contains(&day);
        if !is_date || hour > 23 || minute > 59 || second > 59 {
            return None;
        }

        let ordinal = lengths[..earlier_months].iter().sum::<i64>() + day;
        let time =
            Self::from_numbers(&[year, ordinal, hour, minute, second, parse_nanos(fraction)?])?;
        let offset_seconds = match offset {
            "" => None,
            _ => Some(parse_offset_seconds(offset.trim_start())?),
        };
        Some((time, offset_seconds))
    }

    /// Takes the year, the day of the year, the hour, minute, second and nanosecond.
    fn from_numbers(numbers: &[i64]) -> Option<Self> {
        let &[year, ordinal, hour, minute, second, nanos] = numbers else {
            return None;
        };
        let day = first_day_of(year) + ordinal - 1;
        let seconds = day * SECONDS_PER_DAY + hour * 3_600 + minute * 60 + second;

        Some(Self { seconds, nanos })
    }

    fn to_utc(self, offset_seconds: i64) -> Self {
        Self {
            seconds: self.seconds - offset_seconds,
            nanos: self.nanos,
        }
    }

    fn days_since_epoch(self) -> i64 {
        self.seconds.div_euclid(SECONDS_PER_DAY)
    }

    fn year(self) -> i64 {
        // 400 years have 146,097 days, so this estimate is at most two years late.
        let mut year = 1971 + (self.days_since_epoch() * 400).div_euclid(146_097);
        while first_day_of(year) > self.days_since_epoch() {
            year -= 1;
        }
        year
    }

    /// Hour, minute and second.
    fn clock(self) -> [i64; 3] {
        let second_of_day = self.seconds.rem_euclid(SECONDS_PER_DAY);
        [
            second_of_day / 3_600,
            second_of_day / 60 % 60,
            second_of_day % 60,
        ]
    }

    fn date_text(self) -> String {
        let year = self.year();
        let mut month = 1;
        let mut day = self.days_since_epoch() - first_day_of(year) + 1;

        for length in month_lengths(year) {
            if day <= length {
                break;
            }
            day -= length;
            month += 1;
        }
        format!("{year:04}-{month:02}-{day:02}")
    }

    fn clock_text(self) -> String {
        let [hour, minute, second] = self.clock();
        let fraction = match self.nanos {
            0 => String::new(),
            nanos if nanos % 1_000 == 0 => format!(".{:06}", nanos / 1_000),
            nanos => format!(".{nanos:09}"),
        };

        format!("{hour:02}:{minute:02}:{second:02}{fraction}")
    }

    fn text(self, separator: char, suffix: &str) -> String {
        let date = self.date_text();
        let clock = self.clock_text();

        format!("{date}{separator}{clock}{suffix}")
    }
}

fn parse_numbers<const N: usize>(text: &str, separator: char) -> Option<[i64; N]> {
    let mut numbers = Vec::new();
    for part in text.split(separator) {
        numbers.push(i64::from(part.parse::<u16>().ok()?));
    }
    numbers.try_into().ok()
}

/// Reads an empty text, or a point with up to nine digits.
fn parse_nanos(fraction: &str) -> Option<i64> {
    if fraction.is_empty() {
        return Some(0);
    }

    let digits = fraction.strip_prefix('.')?;
    if digits.len() > 9 {
        return None;
    }

    format!("{digits:0<9}").parse().ok()
}

/// Reads `Z`, or an offset such as `+08:00`.
fn parse_offset_seconds(offset: &str) -> Option<i64> {
    let (sign, amount) = match offset.split_at_checked(1)? {
        ("Z", "") => return Some(0),
        ("+", amount) => (1, amount),
        ("-", amount) => (-1, amount),
        _ => return None,
    };
    let [hours, minutes] = parse_numbers(amount, ':')?;

    Some(sign * (hours * 3_600 + minutes * 60))
}

/// The days from 1970-01-01 to the first of January of this year.
fn first_day_of(year: i64) -> i64 {
    let leap_days_through =
        |year: i64| year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);

    (year - 1970) * 365 + leap_days_through(year - 1) - leap_days_through(1969)
}

fn month_lengths(year: i64) -> [i64; 12] {
    let days_in_year = first_day_of(year + 1) - first_day_of(year);
    let february = 28 + (days_in_year - 365);

    [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_last_second_of_each_year_are_written_as_they_were_read() {
        for year in 1..=9999 {
            for text in [
                format!("{year:04}-01-01 00:00:00"),
                format!("{year:04}-12-31 23:59:59.000001"),
            ] {
                let (time, _) = DateTimeWithoutZone::parse(&text).unwrap();
                assert_eq!(time.text(' ', ""), text);
            }
        }
    }

    #[test]
    fn a_column_becomes_the_numbers_of_its_timestamp_in_utc() {
        for (column, expected) in [
            ("2024-02-29 12:00:00", Some(vec![1_709_208_000, 0])),
            (
                "2024-03-01T01:30:00.25+13:30",
                Some(vec![1_709_208_000, 250_000_000]),
            ),
            ("2023-02-29 12:00:00", None),
            ("0000-00-00 00:00:00", None),
            ("2024-02-29 12:00:00 BC", None),
            ("2024-02-29 12:00:0é", None),
            ("infinity", None),
        ] {
            assert_eq!(
                RustDateTimeType::System.numbers_from_column(column),
                expected,
                "{column}"
            );
        }
    }

    #[test]
    fn an_offset_moves_to_utc_across_a_year() {
        let numbers = [2026, 1, 2, 0, 0, 5, 8, 0, 0];
        let text = RustDateTimeType::OffsetDateTime.parameter_from_numbers(&numbers);

        assert_eq!(text.as_deref(), Some("2025-12-31T18:00:00.000000005Z"));
        assert_eq!(moved_to_utc("2026-01-01T02:00:00.000000005+08:00"), text);
    }
}
