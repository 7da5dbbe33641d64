//! Parses the table `[fleet]`: limits across all runners, and where a job's payload has its limit key.

use hourhand_store::{FleetLimits, Limits, Rate};
use hourhand_util::document::Item;

use super::{CONCURRENCY_MAX, Keys};

/// The highest rate, in starts per second.
const RATE_MAX: u64 = 100_000;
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
    let dead_keeps_key = keys.take("on_dead", |item| {
        item.parsed("\"continue\" or \"hold\"", |text| match text {
            "continue" => Ok(false),
            "hold" => Ok(true),
            _ => Err(format!("expected \"continue\" or \"hold\", got {text:?}")),
        })
    });
    let key = keys.take("key", |item| {
        let keys = item.keys("a table, as in [fleet.key]")?;
        let from = keys.take("from", |item| item.parsed("a JSON pointer, as in \"/customer/id\"", pointer));
        let limits = limits(&keys, &item)?;
        keys.end();
        if limits == Limits::default() {
            return item.wrong("expected concurrency or rate, got neither");
        }
        Some((limits, from))
    });
    keys.end();
    let (key, key_from) = key.unwrap_or_default();
    Some(Fleet {
        limits: FleetLimits { kind, key, dead_keeps_key: dead_keeps_key.unwrap_or(false) },
        key_from,
    })
}

fn limits(keys: &Keys<'_>, table: &Item<'_>) -> Option<Limits> {
    let concurrency = keys.take("concurrency", |item| item.whole_u32(1..=CONCURRENCY_MAX));
    let interval_us = keys.take("rate", |item| item.parsed("a rate, as in \"100/s\"", interval_us));
    let burst = keys.take("burst", |item| item.whole_u32(1..=RATE_MAX as u32));
    if burst.is_some() && interval_us.is_none() {
        return table.wrong("expected a rate beside burst, got none");
    }
    // The default burst covers a tenth of a second, so that a runner that wakes slightly late still reaches the full rate.
    let usual = |interval_us: u64| 100_000_u64.div_ceil(interval_us).max(1) as u32;
    let rate = interval_us.map(|us| Rate { interval_us: us, burst: burst.unwrap_or_else(|| usual(us)) });
    Some(Limits { concurrency, rate })
}

/// Parses a rate such as `100/s` into the interval between two starts, in microseconds.
fn interval_us(text: &str) -> Result<u64, String> {
    let wrong = || {
        format!(
            "expected a number of starts a second, minute or hour, as in 100/s, 30/m or 5/h, got {text:?}"
        )
    };
    let (starts, unit) = text.split_once('/').ok_or_else(wrong)?;
    let unit_us: u64 = match unit.trim() {
        "s" => 1_000_000,
        "m" => 60_000_000,
        "h" => 3_600_000_000,
        _ => return Err(wrong()),
    };
    let starts: u64 = starts.trim().parse().map_err(|_| wrong())?;
    if starts == 0 || starts > RATE_MAX * (unit_us / 1_000_000) {
        return Err(format!("expected 1 start an hour to {RATE_MAX} a second, got {text:?}"));
    }
    Ok(unit_us / starts)
}

pub(crate) fn pointer(text: &str) -> Result<String, String> {
    let is_escaped = text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    if text.starts_with('/') && text.len() <= POINTER_BYTES_MAX && is_escaped {
        return Ok(text.to_owned());
    }
    Err(format!("expected a JSON pointer, as in /customer/id, got {text:?}"))
}
