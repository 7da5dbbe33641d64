//! Parses durations: Hourhand's own form, which includes Go's, and those that other languages print.

use std::borrow::Cow;

use super::{UnitParseError, split_number};
use crate::problems::truncate_middle;

const NS_PER_MS: u128 = 1_000_000;
/// The units, the largest first, in nanoseconds.
const UNITS: [(&str, u128); 11] = [
    ("y", 31_557_600_000 * NS_PER_MS),
    ("w", 604_800_000 * NS_PER_MS),
    ("d", 86_400_000 * NS_PER_MS),
    ("h", 3_600_000 * NS_PER_MS),
    ("m", 60_000 * NS_PER_MS),
    ("s", 1_000 * NS_PER_MS),
    ("ms", NS_PER_MS),
    ("us", 1_000),
    // The micro sign, and the Greek letter.
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ns", 1),
];
/// No valid duration has more bytes.
const BYTES_MAX: usize = 256;

/// Parses the duration of a setting, in milliseconds.
///
/// # Errors
/// When the text is not a duration, or is finer than a millisecond.
pub fn parse_duration_ms(text: &str) -> Result<u64, UnitParseError> {
    parse_ms_with(text, |ns| {
        if ns % NS_PER_MS == 0 {
            Ok(ns / NS_PER_MS)
        } else {
            Err(": it is finer than a millisecond")
        }
    })
}

/// Parses a duration that a program may have computed, in milliseconds, rounded up.
///
/// # Errors
/// When the text is not a duration.
pub fn parse_duration_ms_rounded(text: &str) -> Result<u64, UnitParseError> {
    parse_ms_with(text, |ns| Ok(ns.div_ceil(NS_PER_MS)))
}

fn parse_ms_with(
    text: &str,
    ns_to_ms: fn(u128) -> Result<u128, &'static str>,
) -> Result<u64, UnitParseError> {
    let error_with = |hint: &str| {
        UnitParseError(truncate_middle(format!(
            "expected a duration such as 500ms, 3s or 1h30m, got {text:?}{hint}"
        )))
    };

    let ns = parse_ns(text).map_err(|hint| error_with(&hint))?;
    let ms = ns_to_ms(ns).map_err(error_with)?;
    u64::try_from(ms).map_err(|_| error_with(": it is too long"))
}

/// Parses a duration in any form. The error is a hint to append to the message, and may be empty.
fn parse_ns(text: &str) -> Result<u128, Cow<'static, str>> {
    if text.is_empty() || text.len() > BYTES_MAX {
        return Err("".into());
    }
    if text.starts_with('-') || (text.starts_with('P') && text.contains('-')) {
        return Err(": it cannot be negative".into());
    }
    match split_number(text) {
        Some((number, "")) if number.digits == 0 => return Ok(0),
        Some((_, "")) => return Err(format!(": it needs a unit, as in {text}s or {text}ms").into()),
        _ => {}
    }

    let normalized = match text.strip_prefix('P') {
        Some(period) => normalize_iso_8601(period)?,
        None if text.contains(':') => {
            normalize_clock_format(text).ok_or(": with colons it is hours:minutes:seconds")?
        }
        None => text.to_owned(),
    };
    sum_terms_ns(&normalized).map_err(Cow::from)
}

/// Adds up the terms of a duration such as `1h30m`. The error is as in [`parse_ns`].
fn sum_terms_ns(text: &str) -> Result<u128, &'static str> {
    let mut rest = text;
    let mut allowed_units = UNITS.as_slice();
    let mut total_ns = 0;

    while !rest.is_empty() {
        let (number, after_number) = split_number(rest).ok_or("")?;
        let unit_end = after_number
            .find(|c: char| !c.is_alphabetic())
            .unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_end);

        let Some(index) = allowed_units.iter().position(|(name, _)| *name == unit) else {
            if UNITS.iter().any(|(name, _)| *name == unit) {
                return Err(": larger units come first, each once");
            }
            return Err(": units are y w d h m s ms");
        };

        let (_, unit_ns) = allowed_units[index];
        total_ns += (number.digits * unit_ns).div_ceil(10u128.pow(number.places));
        rest = after_unit;
        allowed_units = &allowed_units[index + 1..];
    }
    Ok(total_ns)
}

/// Rewrites ISO 8601 after its `P`, as Java, Ruby and .NET write it, in the form `1d2h`. A day has
/// 24 hours.
fn normalize_iso_8601(period: &str) -> Result<String, &'static str> {
    let (date, time) = period.split_once('T').unwrap_or((period, ""));
    // PHP writes the parts that are 0 too.
    let date = date.strip_prefix("0Y").unwrap_or(date);
    let date = date.strip_prefix("0M").unwrap_or(date);
    if date.contains(['Y', 'M']) {
        return Err(
            ": months and years have no fixed length: write days, as in P30D, or minutes, as in PT30M",
        );
    }

    let has_only = |part: &str, units: &str| {
        part.chars()
            .all(|c| c.is_ascii_digit() || ".,".contains(c) || units.contains(c))
            && part.chars().last().is_none_or(|last| units.contains(last))
    };
    let has_valid_units = has_only(date, "WD") && has_only(time, "HMS");
    let normalized = format!("{date}{time}")
        .to_ascii_lowercase()
        .replace(',', ".");
    if !has_valid_units || normalized.is_empty() || normalized.contains("ms") {
        return Err(": in ISO 8601 it is as in PT30M or P1DT2H");
    }

    Ok(normalized)
}

/// Rewrites Python's `1 day, 2:30:00` or .NET's `1.02:30:00` in the form `1d2h30m00s`.
fn normalize_clock_format(text: &str) -> Option<String> {
    let [days_and_hours, minutes, seconds] = text.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (days, hours) = [" days, ", " day, ", "."]
        .iter()
        .find_map(|separator| days_and_hours.split_once(separator))
        .unwrap_or(("0", days_and_hours));
    let whole_seconds = seconds.split('.').next()?;

    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let is_00_to_59 = |part: &str| part.len() == 2 && part < "60";
    let is_numeric = [days, hours, minutes, &seconds.replace('.', "")]
        .into_iter()
        .all(is_digits);
    let is_valid = is_numeric && is_00_to_59(minutes) && is_00_to_59(whole_seconds);

    is_valid.then(|| format!("{days}d{hours}h{minutes}m{seconds}s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_exact() {
        for (text, ms) in [
            ("0", 0),
            ("0s", 0),
            ("3s", 3_000),
            ("500ms", 500),
            ("30m", 1_800_000),
            ("1h30m", 5_400_000),
            ("2d", 172_800_000),
            ("1.5h", 5_400_000),
            ("0.001s", 1),
            ("2147483648ms", 2_147_483_648),
            ("4294972296ms", 4_294_972_296),
            ("1w", 604_800_000),
            ("10y", 315_576_000_000),
            ("1d2h3m4s5ms", 93_784_005),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn an_invalid_duration_is_rejected_with_the_reason() {
        for (text, hint) in [
            ("", "expected a duration"),
            ("5", "it needs a unit, as in 5s"),
            ("-1s", "negative"),
            ("-0.5s", "negative"),
            ("NaN", "expected"),
            ("inf", "expected"),
            ("Infinity", "expected"),
            ("1e3", "units are"),
            ("1e18s", "units are"),
            ("1.s", "expected"),
            (".5s", "expected"),
            ("1.2.3s", "expected"),
            ("1 s", "units are"),
            ("+1s", "expected"),
            ("1m1h", "larger units come first"),
            ("1s1s", "larger units come first"),
            ("1H", "units are"),
            ("0.5ms", "finer than a millisecond"),
            ("99999999999999999y", "too long"),
            ("9999999999999999999s", "expected"),
            ("١s", "expected"),
            ("3s\n", "expected"),
        ] {
            let message = parse_duration_ms(text).expect_err(text).to_string();
            assert!(message.contains(hint), "{text:?}: {message}");
        }
    }
}
