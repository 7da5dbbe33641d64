//! Parses the table `[fleet]`: limits across all runners, and where a job's payload has its limit key.

use hourhand_store::{FleetLimits, Limits, Rate};
use hourhand_util::document::Item;
use hourhand_util::problems::cut_short;
use hourhand_util::units::duration_ms;

use super::{CONCURRENCY_MAX, Keys};

/// The highest rate, in starts per second.
const RATE_MAX: u64 = 100_000;
/// The longest interval between two starts, in microseconds: a year.
const INTERVAL_US_MAX: u64 = 31_557_600_000_000;
/// The longest time in which a rate earns its burst. Stores add it to the clock, and Lua counts exactly only up to 285 years
/// in microseconds.
const BURST_YEARS_MAX: u64 = 20;
/// The default burst covers a tenth of a second, so that a runner that wakes slightly late still
/// reaches the full rate.
const DEFAULT_BURST_WINDOW_US: u64 = 100_000;
/// How two limits on starts are written.
const TWO_RATES: &str =
    "for at most 10 a second and 2000 a day, write rate = \"1990/d\" and burst = 10";
/// The longest JSON pointer, in bytes.
const POINTER_BYTES_MAX: usize = 1_000;

/// Limits across all runners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fleet {
    /// The limits.
    pub limits: FleetLimits,
    /// A JSON pointer to the limit key in the payload, for jobs enqueued without a key.
    pub key_from: Option<String>,
}

impl Fleet {
    /// The limits for claims; `None` without any.
    pub fn claimed(&self) -> Option<FleetLimits> {
        (self.limits != FleetLimits::default()).then_some(self.limits)
    }
}

pub(crate) fn read(item: Item<'_>) -> Option<Fleet> {
    let keys = item.keys("a table, as in [fleet]")?;
    let kind = limits(&keys, &item)?;
    let dead_keeps_key = keys.take("on_dead", read_dead_keeps_key);
    let key = keys.take("key", read_key_table);
    keys.end();

    let (key, key_from) = key.unwrap_or_default();
    Some(Fleet {
        limits: FleetLimits {
            kind,
            key,
            dead_keeps_key: dead_keeps_key.unwrap_or(false),
        },
        key_from,
    })
}

fn read_dead_keeps_key(item: Item<'_>) -> Option<bool> {
    item.parsed("\"continue\" or \"hold\"", |text| {
        match &*text.trim().to_ascii_lowercase() {
            "continue" => Ok(false),
            "hold" => Ok(true),
            _ => Err(format!("expected \"continue\" or \"hold\", got {text:?}")),
        }
    })
}

/// Reads `[fleet.key]`: the limits for each limit key, and the JSON pointer to that key.
fn read_key_table(item: Item<'_>) -> Option<(Limits, Option<String>)> {
    let keys = item.keys("a table, as in [fleet.key]")?;
    let from = keys.take("from", |item| {
        item.parsed("a JSON pointer, as in \"/customer/id\"", pointer)
    });
    let limits = limits(&keys, &item)?;
    keys.end();

    if limits == Limits::default() {
        return item.wrong("expected concurrency or rate, got neither");
    }
    Some((limits, from))
}

fn limits(keys: &Keys<'_>, table: &Item<'_>) -> Option<Limits> {
    let concurrency = keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let one_rate = format!("one rate, as in \"100/s\" ({TWO_RATES})");
    let interval_us = keys.take("rate", |item| item.parsed(&one_rate, interval_us));
    let burst = keys.take("burst", |item| item.whole_u32(1..=RATE_MAX as u32));

    if burst.is_some() && interval_us.is_none() {
        return table.wrong("expected a rate beside burst, got none");
    }
    if let Some((burst, interval_us)) = burst.zip(interval_us) {
        let max_burst = BURST_YEARS_MAX * INTERVAL_US_MAX / interval_us;
        if u64::from(burst) > max_burst {
            return table.wrong(&format!(
                "expected a burst of at most {max_burst}, which this rate starts in {BURST_YEARS_MAX} years, got {burst}"
            ));
        }
    }

    let rate = interval_us.map(|interval_us| Rate {
        interval_us,
        burst: burst.unwrap_or_else(|| DEFAULT_BURST_WINDOW_US.div_ceil(interval_us).max(1) as u32),
    });
    Some(Limits { concurrency, rate })
}

/// Parses a rate such as `100/s` or `3/15m` into the interval between two starts, in microseconds.
fn interval_us(text: &str) -> Result<u64, String> {
    let error = |expected: &str| cut_short(format!("expected {expected}, got {text:?}"));
    if text.matches('/').count() > 1 {
        return Err(error(&format!("one rate ({TWO_RATES})")));
    }

    let malformed = || error("starts and a duration, as in 100/s, 30/min, 2000/d or 3/15m");
    let (starts, period) = text.split_once('/').ok_or_else(malformed)?;
    let starts: u128 = starts.trim().parse().map_err(|_| malformed())?;
    let period_ms = period_ms(period.trim()).ok_or_else(malformed)?;

    let period_us = u128::from(period_ms) * 1_000;
    let interval_us = period_us
        .checked_div(starts)
        .and_then(|us| us.try_into().ok());
    interval_us
        .filter(|us| (1_000_000 / RATE_MAX..=INTERVAL_US_MAX).contains(us))
        .ok_or_else(|| error(&format!("1 start a year to {RATE_MAX} a second")))
}

/// Parses the duration of a rate, in milliseconds. The unit may be a word. A missing number is 1.
fn period_ms(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = &text[number.len()..];

    let unit = match unit.strip_suffix('s').unwrap_or(unit) {
        "sec" | "second" => "s",
        "min" | "minute" => "m",
        "hour" => "h",
        "day" => "d",
        "week" => "w",
        "year" => "y",
        _ => unit,
    };
    let number = if number.is_empty() {
        "1"
    } else {
        number.trim_end()
    };

    duration_ms(&format!("{number}{unit}")).ok()
}

pub(crate) fn pointer(text: &str) -> Result<String, String> {
    let has_valid_escapes = text
        .split('~')
        .skip(1)
        .all(|rest| rest.starts_with(['0', '1']));
    if text.starts_with('/') && text.len() <= POINTER_BYTES_MAX && has_valid_escapes {
        return Ok(text.to_owned());
    }

    Err(format!(
        "expected a JSON pointer, as in /customer/id, got {text:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_takes_any_duration_within_its_bounds() {
        for (text, us) in [
            ("100000/s", 10),
            ("1/10ms", 10_000),
            ("10/sec", 100_000),
            ("100/min", 600_000),
            ("10/10s", 1_000_000),
            ("2000/d", 43_200_000),
            ("3/15m", 300_000_000),
            ("3 / 15 minutes", 300_000_000),
            ("2/1h30m", 2_700_000_000),
            ("1/y", INTERVAL_US_MAX),
        ] {
            assert_eq!(interval_us(text), Ok(us), "{text}");
        }

        for (texts, expected) in [
            (
                ["1/2y", "101/ms", "1/0s"],
                "1 start a year to 100000 a second",
            ),
            (["1/month", "1/", "1/10"], "starts and a duration"),
            (["10/s, 2000/d", "10/s 2000/d", "1/s/d"], "one rate"),
        ] {
            for text in texts {
                assert!(
                    interval_us(text).is_err_and(|error| error.contains(expected)),
                    "{text}"
                );
            }
        }
    }
}
