//! Parses durations: Hourhand's own form, which includes Go's, and those that other languages print.

use std::borrow::Cow;

use super::split_number;
use crate::problems::cut_short;

const MS: u128 = 1_000_000;
/// The units, the largest first, in nanoseconds.
const UNITS: [(&str, u128); 11] = [
    ("y", 31_557_600_000 * MS),
    ("w", 604_800_000 * MS),
    ("d", 86_400_000 * MS),
    ("h", 3_600_000 * MS),
    ("m", 60_000 * MS),
    ("s", 1_000 * MS),
    ("ms", MS),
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
pub fn duration_ms(text: &str) -> Result<u64, String> {
    in_ms(text, |ns| {
        if ns % MS == 0 {
            Ok(ns / MS)
        } else {
            Err(": it is finer than a millisecond")
        }
    })
}

/// Parses a duration that a program may have computed, in milliseconds, rounded up.
///
/// # Errors
/// When the text is not a duration.
pub fn rounded_ms(text: &str) -> Result<u64, String> {
    in_ms(text, |ns| Ok(ns.div_ceil(MS)))
}

fn in_ms(text: &str, ms_of: fn(u128) -> Result<u128, &'static str>) -> Result<u64, String> {
    let ms = nanoseconds(text)
        .and_then(|ns| Ok(u64::try_from(ms_of(ns)?).map_err(|_| ": it is too long")?));
    ms.map_err(|hint| {
        cut_short(format!(
            "expected a duration such as 500ms, 3s or 1h30m, got {text:?}{hint}"
        ))
    })
}

/// The error is the end of a message.
fn nanoseconds(text: &str) -> Result<u128, Cow<'static, str>> {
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
    let own = match text.strip_prefix('P') {
        Some(period) => of_iso(period)?,
        None if text.contains(':') => {
            of_clock(text).ok_or(": with colons it is hours:minutes:seconds")?
        }
        None => text.to_owned(),
    };
    let (mut rest, mut units, mut total) = (own.as_str(), UNITS.as_slice(), 0);
    while !rest.is_empty() {
        let (number, after) = split_number(rest).ok_or("")?;
        let (unit, tail) = after.split_at(
            after
                .find(|c: char| !c.is_alphabetic())
                .unwrap_or(after.len()),
        );
        let Some(at) = units.iter().position(|(name, _)| *name == unit) else {
            let known = UNITS.iter().any(|(name, _)| *name == unit);
            return Err(if known {
                ": larger units come first, each once"
            } else {
                ": units are y w d h m s ms"
            }
            .into());
        };
        total += (number.digits * units[at].1).div_ceil(10u128.pow(number.places));
        (rest, units) = (tail, &units[at + 1..]);
    }
    Ok(total)
}

/// ISO 8601 after its `P`, as Java, Ruby and .NET write it, in our own form. A day has 24 hours.
fn of_iso(period: &str) -> Result<String, &'static str> {
    const FORM: &str = ": in ISO 8601 it is as in PT30M or P1DT2H";
    let (date, time) = period.split_once('T').unwrap_or((period, ""));
    // PHP writes the parts that are 0 too.
    let date = ["0Y", "0M"]
        .iter()
        .fold(date, |date, zero| date.strip_prefix(zero).unwrap_or(date));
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
    let own = format!("{date}{time}")
        .to_ascii_lowercase()
        .replace(',', ".");
    (has_only(date, "WD") && has_only(time, "HMS") && !own.is_empty() && !own.contains("ms"))
        .then_some(own)
        .ok_or(FORM)
}

/// Python's `1 day, 2:30:00` or .NET's `1.02:30:00` in our own form.
fn of_clock(text: &str) -> Option<String> {
    let [start, minutes, seconds] = text.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (days, hours) = [" days, ", " day, ", "."]
        .iter()
        .find_map(|between| start.split_once(between))
        .unwrap_or(("0", start));
    let whole_seconds = seconds.split('.').next()?;
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let is_clock = [days, hours, minutes, &seconds.replace('.', "")]
        .into_iter()
        .all(is_digits)
        && [minutes, whole_seconds]
            .iter()
            .all(|part| part.len() == 2 && *part < "60");
    is_clock.then(|| format!("{days}d{hours}h{minutes}m{seconds}s"))
}

/// The approximate milliseconds of a duration that is too large for exact numbers, or has an exponent.
pub(super) fn rough_ms(text: &str) -> Option<f64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let (_, unit) = UNITS
        .iter()
        .find(|(name, _)| *name == &text[number.len()..])?;
    number
        .bytes()
        .all(|b| b.is_ascii_digit() || matches!(b, b'.' | b'e' | b'E' | b'+'))
        .then_some(())?;
    Some(number.parse::<f64>().ok()? * (*unit as f64 / MS as f64))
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
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
    }

    #[test]
    fn what_is_no_duration_is_refused_with_the_reason() {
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
            let message = duration_ms(text).expect_err(text);
            assert!(message.contains(hint), "{text:?}: {message}");
        }
    }
}
