//! When a schedule fires: its expression in its time zone. Pure, no IO.

use std::collections::HashMap;
use std::sync::LazyLock;

use hourhand_util::document::format_duration_ms;
use hourhand_util::units;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use parking_lot::Mutex;

use self::expression::EXPECTED_EXPRESSION;
use self::pattern::{CronPattern, CronSearchDirection};
use super::{ScheduleFieldError, ScheduleTimesError};

mod expression;
mod pattern;
#[cfg(test)]
mod tests;
mod warnings;
mod zones;

pub use zones::zone_data_version;

/// The longest expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 256;
/// The longest interval of `@every`, in milliseconds: 366 days.
const EVERY_MS_MAX: u64 = 366 * 86_400_000;
/// The maximum number of expressions in the cache of descriptions.
const DESCRIPTION_CACHE_MAX: usize = 10_000;

/// The slots of a schedule. They are whole seconds, in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct ScheduleTimes {
    /// The expression as it is stored.
    text: String,
    rule: RecurrenceRule,
    zone: TimeZone,
}

#[derive(Debug, Clone)]
enum RecurrenceRule {
    Cron(Box<CronPattern>),
    /// Counted from 1970, so that neither a restart nor a change moves it. In seconds.
    Every(u64),
    /// One time, in seconds since 1970.
    Once(u64),
}

impl ScheduleTimes {
    /// Parses an expression and a time zone. Without a zone here or in the expression, times are in UTC.
    ///
    /// # Errors
    /// When one of them is wrong, or there is no such time. The message says which: `cron` or `tz`.
    pub fn parse<'a>(
        expression: &str,
        zone: impl Into<Option<&'a str>>,
    ) -> Result<Self, ScheduleFieldError> {
        let cron_error = |message| ScheduleFieldError {
            key: "cron",
            message,
        };
        let tz_error = |message| ScheduleFieldError { key: "tz", message };

        let given_zone = zone
            .into()
            .map(zones::parse)
            .transpose()
            .map_err(tz_error)?;
        let expression = check_length(expression.trim()).map_err(cron_error)?;
        let (text, inline_zone) = expression::split_off_zone(expression);
        let inline_zone = inline_zone
            .map(zones::parse)
            .transpose()
            .map_err(cron_error)?;

        if let (Some(inline), Some(given)) = (&inline_zone, &given_zone)
            && inline.iana_name() != given.iana_name()
        {
            let inline = inline.iana_name().unwrap_or_default();
            let given = given.iana_name().unwrap_or_default();
            return Err(tz_error(format!(
                "expected none, or {inline} as in the expression, got {given}"
            )));
        }
        let zone = inline_zone.or(given_zone).unwrap_or(TimeZone::UTC);

        let text = expression::translate(text).map_err(cron_error)?;
        check_length(&text).map_err(cron_error)?;
        let rule = parse_rule(&text, &zone).map_err(cron_error)?;

        Ok(Self { text, rule, zone })
    }

    /// Parses an expression that [`parse`](Self::parse) has accepted before. Faster than `parse`.
    ///
    /// # Errors
    /// When only a newer version of Hourhand accepts the expression or the zone.
    pub fn parse_stored(expression: &str, zone: &str) -> Result<Self, ScheduleTimesError> {
        let is_plain =
            expression.len() <= EXPRESSION_BYTES_MAX && expression.split_whitespace().count() < 7;
        if is_plain && let Some(pattern) = CronPattern::parse(expression) {
            return Ok(Self {
                text: expression.to_owned(),
                rule: RecurrenceRule::Cron(Box::new(pattern)),
                zone: zones::parse(zone).map_err(ScheduleTimesError::Unreadable)?,
            });
        }

        Self::parse(expression, zone)
            .map_err(|error| ScheduleTimesError::Unreadable(error.to_string()))
    }

    /// The first slot after this time.
    pub fn slot_after(&self, ms: u64) -> Option<u64> {
        let second = ms / 1_000;
        let next = match &self.rule {
            RecurrenceRule::Cron(pattern) => {
                self.find_cron_slot_s(pattern, second, CronSearchDirection::After)?
            }
            RecurrenceRule::Every(interval_s) => (second / interval_s + 1) * interval_s,
            RecurrenceRule::Once(at_s) if *at_s > second => *at_s,
            RecurrenceRule::Once(_) => return None,
        };
        next.checked_mul(1_000)
    }

    /// The last slot at or before this time.
    pub fn slot_at_or_before(&self, ms: u64) -> Option<u64> {
        let second = ms / 1_000;
        let last = match &self.rule {
            RecurrenceRule::Cron(pattern) => {
                self.find_cron_slot_s(pattern, second, CronSearchDirection::AtOrBefore)?
            }
            RecurrenceRule::Every(interval_s) => second / interval_s * interval_s,
            RecurrenceRule::Once(at_s) if *at_s <= second => *at_s,
            RecurrenceRule::Once(_) => return None,
        };
        last.checked_mul(1_000)
    }

    /// Parses the end of a schedule, in milliseconds since 1970: a time, or a day, which counts to its last second.
    pub(crate) fn parse_end_ms(&self, text: &str) -> Result<u64, String> {
        let end_s = match self.last_second_of_day(text) {
            Some(second) => second,
            None => parse_time_s(text, &self.zone)?,
        };
        Ok(end_s * 1_000)
    }

    /// In seconds since 1970. `None` unless `text` is a date without a time.
    fn last_second_of_day(&self, text: &str) -> Option<u64> {
        let day: Date = text.parse().ok()?;
        if day.to_string() != text {
            return None;
        }

        let next_day = day.tomorrow().ok()?;
        let midnight_s = parse_time_s(&format!("{next_day} 00:00"), &self.zone).ok()?;
        midnight_s.checked_sub(1)
    }

    /// The zone's offset at a slot, in seconds, if the slots are times of the day and not intervals.
    pub(super) fn fixed_offset_s(&self, ms: u64) -> Option<i32> {
        let is_fixed = match &self.rule {
            RecurrenceRule::Cron(pattern) => pattern.is_fixed_time(),
            RecurrenceRule::Every(_) => false,
            RecurrenceRule::Once(_) => true,
        };
        if !is_fixed || self.zone() == "UTC" {
            return None;
        }

        let time = self.zoned_time(ms / 1_000)?;
        Some(time.offset().seconds())
    }

    /// The expression as it is stored: in plain cron where that can express it, and without a zone.
    pub fn expression(&self) -> &str {
        &self.text
    }

    /// The name of its zone.
    pub fn zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// A time as people in its zone read it, with its offset.
    pub fn format_local(&self, ms: u64) -> String {
        match self.zoned_time(ms / 1_000) {
            Some(time) => time.strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string(),
            None => units::rfc3339(ms),
        }
    }

    /// A time for programs: RFC 3339 with the offset of the zone.
    pub fn format_rfc3339(&self, ms: u64) -> String {
        match self.zoned_time(ms / 1_000) {
            Some(time) => time
                .strftime("%Y-%m-%dT%H:%M:%S%:z")
                .to_string()
                .replace("+00:00", "Z"),
            None => units::rfc3339(ms),
        }
    }

    /// Describes the times in words: `at 02:00, on Monday`.
    pub fn describe(&self) -> String {
        match &self.rule {
            RecurrenceRule::Cron(pattern) => cached_description(&self.text, pattern),
            RecurrenceRule::Every(interval_s) => {
                format!("every {}", format_duration_ms(interval_s * 1_000))
            }
            RecurrenceRule::Once(at_s) => format!("once, at {}", self.format_local(at_s * 1_000)),
        }
    }

    fn find_cron_slot_s(
        &self,
        pattern: &CronPattern,
        second: u64,
        direction: CronSearchDirection,
    ) -> Option<u64> {
        let from = Timestamp::from_second(i64::try_from(second).ok()?).ok()?;
        let found = pattern.find_in_zone(from, &self.zone, direction)?;
        u64::try_from(found.as_second()).ok()
    }

    fn zoned_time(&self, second: u64) -> Option<ZonedDateTime> {
        let stamp = Timestamp::from_second(i64::try_from(second).ok()?).ok()?;
        Some(stamp.to_zoned_datetime(self.zone.clone()))
    }
}

/// Describes an expression in words. Cached, because describing is the slowest part of listing schedules, and many share an expression.
fn cached_description(expression: &str, pattern: &CronPattern) -> String {
    static CACHE: LazyLock<Mutex<HashMap<String, String>>> = LazyLock::new(Mutex::default);

    if let Some(description) = CACHE.lock().get(expression) {
        return description.clone();
    }

    let description = pattern.describe();
    let mut cache = CACHE.lock();
    if cache.len() >= DESCRIPTION_CACHE_MAX {
        cache.clear();
    }
    cache.insert(expression.to_owned(), description.clone());

    description
}

fn check_length(text: &str) -> Result<&str, String> {
    match text.len() {
        0 => Err(format!("{EXPECTED_EXPRESSION}, got none")),
        1..=EXPRESSION_BYTES_MAX => Ok(text),
        bytes => Err(format!(
            "{EXPECTED_EXPRESSION}, of at most {EXPRESSION_BYTES_MAX} bytes, got {bytes} bytes"
        )),
    }
}

/// Parses an expression in its stored form.
fn parse_rule(text: &str, zone: &TimeZone) -> Result<RecurrenceRule, String> {
    if let Some(interval) = text.strip_prefix("@every") {
        let ms = units::parse_duration_ms(interval.trim())
            .map_err(|error| format!("@every: {error}"))?;
        if !(1_000..=EVERY_MS_MAX).contains(&ms) || ms % 1_000 > 0 {
            return Err(format!(
                "@every: expected whole seconds, from 1s to 366d, got {}",
                interval.trim()
            ));
        }
        return Ok(RecurrenceRule::Every(ms / 1_000));
    }

    if expression::is_single_time(text) {
        return parse_time_s(text, zone).map(RecurrenceRule::Once);
    }

    let pattern =
        CronPattern::parse(text).ok_or_else(|| format!("{EXPECTED_EXPRESSION}, got {text:?}"))?;
    let before_epoch = jiff::civil::date(1969, 12, 31).at(23, 59, 59, 0);
    if pattern
        .find_civil_time(before_epoch, CronSearchDirection::After)
        .is_none()
    {
        return Err(format!("{text:?} names a date that never comes"));
    }

    Ok(RecurrenceRule::Cron(Box::new(pattern)))
}

/// Parses one time, in seconds since 1970: with an offset, or as clocks show it in the zone.
fn parse_time_s(text: &str, zone: &TimeZone) -> Result<u64, String> {
    let invalid = || {
        format!(
            "expected a time such as \"2026-12-31 18:00\" or \"2026-12-31T18:00:00Z\", got {text:?}"
        )
    };
    let has_zone_annotation = text.contains('[');
    if has_zone_annotation {
        return Err(invalid());
    }

    let timestamp = match text.parse::<Timestamp>() {
        Ok(timestamp) => timestamp,
        Err(_) if text.contains(':') => {
            let local: DateTime = text.parse().map_err(|_| invalid())?;
            zone.to_timestamp(local).map_err(|_| invalid())?
        }
        Err(_) => return Err(invalid()),
    };

    u64::try_from(timestamp.as_second()).map_err(|_| format!("{}: it is before 1970", invalid()))
}
