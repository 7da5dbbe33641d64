//! Parses the table `[fleet]`: limits across all runners, and where a job's payload has its limit key.

use hourhand_store::{FleetLimits, StartRateLimit, ThroughputLimits};
use hourhand_util::document::LocatedTomlValue;
use hourhand_util::problems::truncate_middle;
use hourhand_util::units::parse_duration_ms;

use super::{CONCURRENCY_MAX, TomlTableReader};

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
const TWO_RATES_HINT: &str =
    "for at most 10 a second and 2000 a day, write rate = \"1990/d\" and burst = 10";
/// The longest JSON pointer, in bytes.
const POINTER_BYTES_MAX: usize = 1_000;

/// Limits across all runners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FleetLimitSettings {
    /// The limits.
    pub limits: FleetLimits,
    /// A JSON pointer to the limit key in the payload, for jobs enqueued without a key.
    pub key_from: Option<String>,
}

impl FleetLimitSettings {
    /// The limits for claims; `None` without any.
    pub fn claim_limits(&self) -> Option<FleetLimits> {
        (self.limits != FleetLimits::default()).then_some(self.limits)
    }
}

pub(crate) fn read(item: LocatedTomlValue<'_>) -> Option<FleetLimitSettings> {
    let keys = item.table_reader("a table, as in [fleet]")?;
    let kind = read_limits(&keys, &item)?;
    let dead_keeps_key = keys.take("on_dead", read_dead_keeps_key);
    let key = keys.take("key", read_key_table);
    keys.report_unknown_keys();

    let (key, key_from) = key.unwrap_or_default();
    Some(FleetLimitSettings {
        limits: FleetLimits {
            kind,
            key,
            dead_keeps_key: dead_keeps_key.unwrap_or(false),
        },
        key_from,
    })
}

fn read_dead_keeps_key(item: LocatedTomlValue<'_>) -> Option<bool> {
    item.parsed("\"continue\" or \"hold\"", |text| {
        match &*text.trim().to_ascii_lowercase() {
            "continue" => Ok(false),
            "hold" => Ok(true),
            _ => Err(format!("expected \"continue\" or \"hold\", got {text:?}")),
        }
    })
}

/// Reads `[fleet.key]`: the limits for each limit key, and the JSON pointer to that key.
fn read_key_table(item: LocatedTomlValue<'_>) -> Option<(ThroughputLimits, Option<String>)> {
    let keys = item.table_reader("a table, as in [fleet.key]")?;
    let from = keys.take("from", |item| {
        item.parsed("a JSON pointer, as in \"/customer/id\"", parse_json_pointer)
    });
    let limits = read_limits(&keys, &item)?;
    keys.report_unknown_keys();

    if limits == ThroughputLimits::default() {
        return item.report_error("expected concurrency or rate, got neither");
    }
    Some((limits, from))
}

fn read_limits(
    keys: &TomlTableReader<'_>,
    table: &LocatedTomlValue<'_>,
) -> Option<ThroughputLimits> {
    let concurrency = keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let one_rate = format!("one rate, as in \"100/s\" ({TWO_RATES_HINT})");
    let interval_us = keys.take("rate", |item| {
        item.parsed(&one_rate, parse_rate_interval_us)
    });
    let burst = keys.take("burst", |item| item.whole_u32(1..=RATE_MAX as u32));

    if burst.is_some() && interval_us.is_none() {
        return table.report_error("expected a rate beside burst, got none");
    }
    if let Some((burst, interval_us)) = burst.zip(interval_us) {
        let max_burst = BURST_YEARS_MAX * INTERVAL_US_MAX / interval_us;
        if u64::from(burst) > max_burst {
            return table.report_error(&format!(
                "expected a burst of at most {max_burst}, which this rate starts in {BURST_YEARS_MAX} years, got {burst}"
            ));
        }
    }

    let rate = interval_us.map(|interval_us| StartRateLimit {
        interval_us,
        burst: burst.unwrap_or_else(|| DEFAULT_BURST_WINDOW_US.div_ceil(interval_us).max(1) as u32),
    });
    Some(ThroughputLimits { concurrency, rate })
}

/// Parses a rate such as `100/s` or `3/15m` into the interval between two starts, in microseconds.
fn parse_rate_interval_us(text: &str) -> Result<u64, String> {
    let error = |expected: &str| truncate_middle(format!("expected {expected}, got {text:?}"));
    if text.matches('/').count() > 1 {
        return Err(error(&format!("one rate ({TWO_RATES_HINT})")));
    }

    let malformed = || error("starts and a duration, as in 100/s, 30/min, 2000/d or 3/15m");
    let (starts, period) = text.split_once('/').ok_or_else(malformed)?;
    let starts: u128 = starts.trim().parse().map_err(|_| malformed())?;
    let period_ms = parse_period_ms(period.trim()).ok_or_else(malformed)?;

    let period_us = u128::from(period_ms) * 1_000;
    let interval_us = period_us
        .checked_div(starts)
        .and_then(|us| us.try_into().ok());
    interval_us
        .filter(|us| (1_000_000 / RATE_MAX..=INTERVAL_US_MAX).contains(us))
        .ok_or_else(|| error(&format!("1 start a year to {RATE_MAX} a second")))
}

/// Parses the duration of a rate, in milliseconds. The unit may be a word. A missing number is 1.
fn parse_period_ms(text: &str) -> Option<u64> {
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

    parse_duration_ms(&format!("{number}{unit}")).ok()
}

pub(crate) fn parse_json_pointer(text: &str) -> Result<String, String> {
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
            assert_eq!(parse_rate_interval_us(text), Ok(us), "{text}");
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
                    parse_rate_interval_us(text).is_err_and(|error| error.contains(expected)),
                    "{text}"
                );
            }
        }
    }
}
