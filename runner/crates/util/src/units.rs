//! Parses and prints durations, sizes and times.
//!
//! A duration has numbers with units, the largest first: `3s`, `500ms`, `1h30m`, `1.5h`. A size is a number with a unit:
//! `64MiB`, `1.5GiB`, `10MB`. Only `0` needs no unit. A time is RFC 3339 with an offset. No input overflows or becomes
//! negative, and only the times and durations of jobs are rounded.

use hourhand_core::job::DELAY_MS_MAX;
use hourhand_core::words;
use jiff::fmt::temporal::Pieces;

use crate::problems::truncate_middle;

mod display;
mod duration;

pub use display::{count_with_noun, exact_size, rounded_size};
pub use duration::{parse_duration_ms, parse_duration_ms_rounded};

/// The digits that a [`DecimalNumber`] keeps, so that its product with a unit does not overflow.
const DIGITS_MAX: usize = 18;

/// Units of sizes, in bytes.
const SIZE_UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

/// A text is not a valid number, size, duration or time. The message quotes it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnitParseError(String);

hourhand_core::error_into_string!(UnitParseError);

/// Parses a size, in bytes.
///
/// # Errors
/// When the text is not a size.
pub fn parse_size_bytes(text: &str) -> Result<u64, UnitParseError> {
    let fail = |hint: &str| {
        Err(UnitParseError(truncate_middle(format!(
            "expected a size such as 512KiB, 64MiB or 2GiB, got {text:?}{hint}"
        ))))
    };

    if text == "0" {
        return Ok(0);
    }
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        return fail(&format!(": it needs a unit, as in {text}B or {text}MiB"));
    }

    let Some((number, unit)) = split_number(text) else {
        return fail("");
    };
    let Some((_, unit_bytes)) = SIZE_UNITS.iter().find(|(name, _)| *name == unit) else {
        return fail(": units are B KiB MiB GiB TiB KB MB GB TB");
    };

    match number.times(*unit_bytes) {
        Ok(bytes) => Ok(bytes),
        Err(UnitConversionError::Fractional) => fail(": it is not a whole number of bytes"),
        Err(UnitConversionError::TooLarge) => fail(": it is too large"),
    }
}

/// Parses a limit. `none` and `off` mean no limit.
pub fn parse_limit(
    text: &str,
    parse: impl Fn(&str) -> Result<u64, UnitParseError>,
) -> Result<Option<u64>, UnitParseError> {
    if words::is(text, "none") || words::is(text, "off") {
        return Ok(None);
    }
    parse(text)
        .map(Some)
        .map_err(|error| UnitParseError(format!("{error} (or none for no limit)")))
}

/// Parses a whole number, also one such as `3.0`.
pub fn parse_whole_number(text: &str) -> Result<u64, UnitParseError> {
    let number = whole_digits(text).and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| {
        UnitParseError(truncate_middle(format!(
            "expected a whole number of 0 or more, got {text:?}"
        )))
    })
}

/// The digits of a whole number of any length, without a fraction of zeros.
pub fn whole_digits(text: &str) -> Option<&str> {
    let (digits, zeros) = text.split_once('.').unwrap_or((text, "0"));
    let is_whole = digits.bytes().all(|b| b.is_ascii_digit()) && zeros.bytes().all(|b| b == b'0');
    (is_whole && !digits.is_empty() && !zeros.is_empty()).then_some(digits)
}

/// Parses the delay of a job, in milliseconds, rounded up.
///
/// # Errors
/// When the text is not a duration, or over 100 years.
pub fn parse_delay_ms(text: &str) -> Result<u64, UnitParseError> {
    let ms = parse_duration_ms_rounded(text)?;
    if ms > DELAY_MS_MAX {
        return Err(UnitParseError(format!(
            "expected a delay of at most 100 years, got {text:?}"
        )));
    }
    Ok(ms)
}

/// Parses the due time of a job, in milliseconds since 1970, rounded up.
///
/// # Errors
/// When the text is not RFC 3339 with an offset, before 1970, or over 100 years after `now_ms`.
pub fn parse_due_time_ms(text: &str, now_ms: u64) -> Result<u64, UnitParseError> {
    let ms = parse_timestamp_ms(text)?;
    if ms > now_ms.saturating_add(DELAY_MS_MAX) {
        return Err(UnitParseError(truncate_middle(format!(
            "expected an instant at most 100 years ahead, got {text:?}"
        ))));
    }
    Ok(ms)
}

/// Parses a time, in milliseconds since 1970, rounded up.
///
/// # Errors
/// When the text is not RFC 3339 with an offset, or before 1970.
pub fn parse_timestamp_ms(text: &str) -> Result<u64, UnitParseError> {
    let fail = |hint: &str| {
        Err(UnitParseError(truncate_middle(format!(
            "expected an instant such as 2026-12-01T09:00:00Z, got {text:?}{hint}"
        ))))
    };

    // jiff also accepts Java's `…+01:00[Europe/Paris]`, and uses its offset.
    let parse = |text: &str| text.parse::<jiff::Timestamp>().ok();
    if let Some(timestamp) = parse(text).or_else(|| parse(&normalize_spaced_offset(text)?)) {
        let ns = timestamp.as_nanosecond();
        if ns < 0 {
            return fail(": it is before 1970");
        }
        return Ok(u64::try_from((ns + 999_999) / 1_000_000).unwrap_or(u64::MAX));
    }

    match Pieces::parse(text).map(|pieces| pieces.offset()) {
        Ok(None) => fail(": it needs an offset, Z for UTC or as in +02:00"),
        Ok(Some(_)) => fail(": it is out of range"),
        Err(_) => fail(""),
    }
}

/// A time with a space before its offset, without that space.
fn normalize_spaced_offset(text: &str) -> Option<String> {
    match text.splitn(6, ' ').collect::<Vec<_>>()[..] {
        // A `+` in a URL arrives as a space.
        [time, offset] if time.contains('T') => Some(format!("{time}+{offset}")),
        // Ruby's `to_s`, and Go's `String`, which appends the zone's name and the monotonic clock.
        [day, time, "UTC"] => Some(format!("{day}T{time}Z")),
        [day, time, offset, ref rest @ ..] if offset.starts_with(['+', '-']) && rest.len() <= 2 => {
            Some(format!("{day}T{time}{offset}"))
        }
        _ => None,
    }
}

/// `ms` since 1970 as RFC 3339 in UTC with milliseconds. `None` after the year 9999.
pub fn checked_rfc3339(ms: u64) -> Option<String> {
    let timestamp = jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()?;
    Some(format!("{timestamp:.3}"))
}

/// As [`checked_rfc3339`], with the last possible time for later ones.
pub fn rfc3339(ms: u64) -> String {
    checked_rfc3339(ms).unwrap_or_else(|| "9999-12-31T23:59:59.999Z".to_owned())
}

/// A decimal number: its digits, and how many of them are after the point.
struct DecimalNumber {
    digits: u128,
    places: u32,
}

enum UnitConversionError {
    Fractional,
    TooLarge,
}

impl DecimalNumber {
    /// The exact product, if it is a whole number that fits.
    fn times(&self, unit: u64) -> Result<u64, UnitConversionError> {
        let product = self
            .digits
            .checked_mul(u128::from(unit))
            .ok_or(UnitConversionError::TooLarge)?;
        let scale = 10u128.pow(self.places);
        if product % scale != 0 {
            return Err(UnitConversionError::Fractional);
        }
        u64::try_from(product / scale).map_err(|_| UnitConversionError::TooLarge)
    }
}

/// Splits off the number at the start of `text`. A fraction that takes it over [`DIGITS_MAX`]
/// digits is rounded up.
fn split_number(text: &str) -> Option<(DecimalNumber, &str)> {
    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, rest) = text.split_at(end);
    let (integer, fraction) = match number.split_once('.') {
        Some((_, "")) => return None,
        Some(parts) => parts,
        None => (number, ""),
    };
    if integer.is_empty() || integer.len() > DIGITS_MAX || fraction.contains('.') {
        return None;
    }

    let places = fraction.len().min(DIGITS_MAX - integer.len());
    let (fraction, dropped) = fraction.split_at(places);
    let truncated: u128 = format!("{integer}{fraction}").parse().ok()?;
    let rounds_up = dropped.bytes().any(|digit| digit != b'0');

    let decimal = DecimalNumber {
        digits: truncated + u128::from(rounds_up),
        places: places as u32,
    };
    Some((decimal, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_790_000_000_000;

    #[test]
    fn sizes_are_exact() {
        for (text, bytes) in [
            ("0", 0),
            ("1B", 1),
            ("64MiB", 64 << 20),
            ("1.5GiB", 1_610_612_736),
            ("10MB", 10_000_000),
            ("2TiB", 2 << 40),
        ] {
            assert_eq!(parse_size_bytes(text), Ok(bytes), "{text}");
        }

        for text in [
            "",
            "64",
            "64Mb",
            "-1B",
            "0.3B",
            "1e3B",
            "99999999999TiB",
            "MiB",
            "1MiB1KiB",
        ] {
            assert!(parse_size_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_delay_is_at_most_100_years() {
        assert_eq!(parse_delay_ms("100y"), Ok(DELAY_MS_MAX));

        for (text, part) in [
            ("36526d", "at most 100 years"),
            ("99999999999999999y", "too long"),
            ("9999999999999999999s", "expected a duration"),
            ("1e3s", "expected a duration"),
            ("infs", "expected a duration"),
        ] {
            let message = parse_delay_ms(text).expect_err(text).to_string();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn instants_are_rfc_3339_with_an_offset() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2026-12-01T09:00:00Z", 1_796_115_600_000),
            ("2026-12-01T10:00:00+01:00", 1_796_115_600_000),
            ("2026-12-01T08:59:60Z", 1_796_115_599_000),
            ("2026-12-01t09:00:00.0005z", 1_796_115_600_001),
        ] {
            assert_eq!(parse_due_time_ms(text, NOW), Ok(ms), "{text}");
        }

        for (text, hint) in [
            ("1969-12-31T23:59:59Z", "before 1970"),
            ("0001-01-01T00:00:00Z", "before 1970"),
            ("2026-12-01T09:00:00", "needs an offset"),
            ("2026-12-01", "needs an offset"),
            ("2026-12-01T09:00:00[Europe/Paris]", "needs an offset"),
            ("2026-02-30T09:00:00Z", "expected an instant"),
            ("tomorrow", "expected an instant"),
            ("", "expected an instant"),
            ("1772323200", "expected an instant"),
            ("2200-01-01T00:00:00Z", "at most 100 years ahead"),
            ("9999-12-31T23:59:59Z", "out of range"),
            ("9999-13-31T23:59:59Z", "expected an instant such as"),
            ("9999-12-31T23:59:59", "needs an offset"),
            ("2026-12-31T23:59:61Z", "expected an instant"),
            ("1e18", "expected an instant"),
        ] {
            let message = parse_due_time_ms(text, NOW).expect_err(text).to_string();
            assert!(message.contains(hint), "{text:?}: {message}");
        }
    }

    #[test]
    fn times_are_printed_in_utc_with_milliseconds() {
        assert_eq!(rfc3339(1_796_115_600_007), "2026-12-01T09:00:00.007Z");
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
