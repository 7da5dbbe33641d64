//! When a schedule fires: its expression in its time zone. Pure, no IO.
//!
//! Expressions of cron keep the rules of cron(8) when clocks change: a fixed time that the clock skips counts right
//! after the gap, and one that comes twice counts once. Others, such as `*/15 * * * *`, go on in real time.

use std::collections::HashMap;
use std::sync::LazyLock;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, JobType};
use hourhand_util::document::units_of_ms;
use hourhand_util::units;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use parking_lot::Mutex;

#[cfg(test)]
mod tests;

/// The longest expression, in bytes.
const EXPRESSION_BYTES_MAX: usize = 256;
/// The longest name of a zone that is compared with all known ones, in bytes. The longest known one has 32.
const ZONE_BYTES_MAX: usize = 60;
/// The longest interval of `@every`, in milliseconds: 366 days.
const EVERY_MS_MAX: u64 = 366 * 86_400_000;
/// Most expressions in the cache of descriptions.
const WORDS_KEPT: usize = 10_000;
/// How far ahead clock changes are looked for, in milliseconds: 366 days.
const CHANGES_MS: u64 = 366 * 86_400_000;
/// The five fields of an expression; a sixth one before them has the seconds.
const FIELDS: [&str; 6] = ["second", "minute", "hour", "day of the month", "month", "weekday"];

/// The slots of a schedule. They are whole seconds, in milliseconds since 1970.
#[derive(Debug, Clone)]
pub struct Times {
    rule: Rule,
    zone: TimeZone,
}

#[derive(Debug, Clone)]
enum Rule {
    Cron(Box<Cron>),
    /// Counted from 1970, so that neither a restart nor a change moves it. In seconds.
    Every(u64),
    /// One time, in seconds since 1970.
    Once(u64),
}

impl Times {
    /// Parses an expression and a time zone.
    ///
    /// # Errors
    /// When one of them is wrong, or there is no such time. The message says which: `cron` or `tz`.
    pub fn parse(expression: &str, zone: &str) -> Result<Self, (&'static str, String)> {
        let zone = zone_named(zone).map_err(|error| ("tz", error))?;
        let rule = rule_of(expression.trim(), &zone).map_err(|error| ("cron", error))?;
        Ok(Self { rule, zone })
    }

    /// Parses an expression that [`parse`](Self::parse) has accepted before. Faster than `parse`.
    ///
    /// # Errors
    /// When only a newer version of Hourhand accepts the expression or the zone.
    pub fn accepted(expression: &str, zone: &str) -> Result<Self, String> {
        let found = zone_named(zone)?;
        let is_small = expression.len() <= EXPRESSION_BYTES_MAX && !has_long_number(expression);
        match is_small.then(|| cron_parser().parse(expression)) {
            Some(Ok(cron)) => Ok(Self { rule: Rule::Cron(Box::new(cron)), zone: found }),
            _ => Self::parse(expression, zone).map_err(|(key, error)| format!("{key}: {error}")),
        }
    }

    /// The first slot after this time.
    pub fn after(&self, ms: u64) -> Option<u64> {
        let second = ms / 1_000;
        let next = match &self.rule {
            Rule::Cron(cron) => seconds_of(&cron.find_next_occurrence(&self.at(second)?, false).ok()?)?,
            Rule::Every(every) => (second / every + 1) * every,
            Rule::Once(at) if *at > second => *at,
            Rule::Once(_) => return None,
        };
        next.checked_mul(1_000)
    }

    /// The last slot at or before this time.
    pub fn until(&self, ms: u64) -> Option<u64> {
        let second = ms / 1_000;
        let last = match &self.rule {
            Rule::Cron(cron) => seconds_of(&cron.find_previous_occurrence(&self.at(second)?, true).ok()?)?,
            Rule::Every(every) => second / every * every,
            Rule::Once(at) if *at <= second => *at,
            Rule::Once(_) => return None,
        };
        last.checked_mul(1_000)
    }

    /// Parses one time, in milliseconds since 1970: with an offset, or as clocks show it in its zone.
    pub fn moment_ms(&self, text: &str) -> Result<u64, String> {
        moment(text, &self.zone).map(|second| second * 1_000)
    }

    /// The name of its zone.
    pub fn zone(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// A time as people in its zone read it, with its offset.
    pub fn local(&self, ms: u64) -> String {
        match self.at(ms / 1_000) {
            Some(time) => time.strftime("%a %Y-%m-%d %H:%M:%S %:z").to_string(),
            None => units::rfc3339(ms),
        }
    }

    /// A time for programs: RFC 3339 with the offset of the zone.
    pub fn stamp(&self, ms: u64) -> String {
        match self.at(ms / 1_000) {
            Some(time) => time.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().replace("+00:00", "Z"),
            None => units::rfc3339(ms),
        }
    }

    /// In words: `at 02:00, on Monday`.
    pub fn in_words(&self) -> String {
        match &self.rule {
            Rule::Cron(cron) => words_of(cron),
            Rule::Every(every) => format!("every {}", units_of_ms(every * 1_000)),
            Rule::Once(at) => format!("once, at {}", self.local(at * 1_000)),
        }
    }

    /// Warnings about slots that users may not expect, from `now_ms` until the schedule's end.
    pub fn surprises(&self, now_ms: u64, until_ms: Option<u64>) -> Vec<String> {
        let Rule::Cron(cron) = &self.rule else { return Vec::new() };
        let mut found = Vec::new();
        let pattern = &cron.pattern;
        if !pattern.is_dom_wildcard() && !pattern.is_dow_wildcard() && !pattern.matches_dom_and_dow() {
            found.push(
                "it names a day of the month and a weekday, and fires on days that match either of them. For days that \
                 match both, write + before the weekday"
                    .to_owned(),
            );
        }
        let count = |values: Vec<u16>| values.len();
        let [seconds, minutes, hours] =
            [&pattern.seconds, &pattern.minutes, &pattern.hours].map(|part| count(part.values()));
        for (all, inner, outer, what, field) in [
            (60, minutes, hours < 24 && seconds == 1, "minute", "minutes"),
            (60, seconds, minutes < 60, "second", "seconds"),
        ] {
            if inner == all && outer {
                found.push(format!(
                    "it fires in every {what} of these hours or minutes: for once, write 0 for the {field}"
                ));
            }
        }
        let fields: Vec<&str> = pattern.as_str().split_whitespace().rev().collect();
        for (field, all, unit, name) in [(4, 60, 'm', "hour"), (3, 24, 'h', "day"), (5, 60, 's', "minute")] {
            let step = fields.get(field).and_then(|field| field.strip_prefix("*/")?.parse::<u32>().ok());
            if let Some(step) = step.filter(|step| *step > 0 && all % step > 0) {
                found.push(format!(
                    "*/{step} begins anew with each {name}, so the steps are not equal: for equal ones, write @every {step}{unit}"
                ));
            }
        }
        found.extend(self.clock_change(cron, now_ms, until_ms));
        found
    }

    /// The next fixed time that a clock change skips or repeats.
    fn clock_change(&self, cron: &Cron, now_ms: u64, until_ms: Option<u64>) -> Option<String> {
        if cron.determine_job_type() != JobType::FixedTime {
            return None;
        }
        let now = self.at(now_ms / 1_000)?.timestamp();
        for change in self.zone.following(now) {
            let at = change.timestamp();
            if at.as_millisecond() as u64 > until_ms.unwrap_or(u64::MAX).min(now_ms + CHANGES_MS) {
                return None;
            }
            let before = self.zone.to_offset(at - jiff::SignedDuration::from_secs(1));
            let (from, to) = (before.to_datetime(at), change.offset().to_datetime(at));
            // The times of day that are skipped or repeated, as if they were in UTC.
            let (first, last) = (from.min(to), from.max(to));
            let utc = |time: DateTime| TimeZone::UTC.to_zoned_datetime(time).ok();
            let found = cron.find_next_occurrence(&utc(first)?, true).ok()?;
            if found.datetime() >= last {
                continue;
            }
            let (day, time) = (found.date(), found.strftime("%H:%M").to_string());
            let zone = self.zone();
            return Some(if from < to {
                format!(
                    "there is no {time} on {day} in {zone}, because clocks go forward: it fires at {}",
                    to.strftime("%H:%M")
                )
            } else {
                format!(
                    "{time} comes twice on {day} in {zone}, because clocks go back: it fires the first time"
                )
            });
        }
        None
    }

    fn at(&self, second: u64) -> Option<ZonedDateTime> {
        let stamp = Timestamp::from_second(i64::try_from(second).ok()?).ok()?;
        Some(stamp.to_zoned_datetime(self.zone.clone()))
    }
}

/// Describes an expression in words. Cached, because describing is the slowest part of listing schedules, and many share an expression.
fn words_of(cron: &Cron) -> String {
    static KNOWN: LazyLock<Mutex<HashMap<String, String>>> = LazyLock::new(Mutex::default);
    let expression = cron.pattern.as_str();
    if let Some(words) = KNOWN.lock().get(expression) {
        return words.clone();
    }
    let words = cron.describe();
    let mut letters = words.trim_end_matches('.').chars();
    let words: String =
        letters.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(letters).collect();
    let mut known = KNOWN.lock();
    if known.len() >= WORDS_KEPT {
        known.clear();
    }
    known.insert(expression.to_owned(), words.clone());
    words
}

fn seconds_of(time: &ZonedDateTime) -> Option<u64> {
    u64::try_from(time.timestamp().as_second()).ok()
}

/// The time zone with this name, from data that is built in.
fn zone_named(name: &str) -> Result<TimeZone, String> {
    static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);
    let zones = &*ZONES;
    let expected = "expected a time zone such as Europe/Berlin or UTC";
    if name.len() > ZONE_BYTES_MAX {
        return Err(format!("{expected}, got {} bytes", name.len()));
    }
    if !name.is_empty()
        && !name.eq_ignore_ascii_case("Etc/Unknown")
        && let Ok(zone) = zones.get(name)
    {
        return Ok(zone);
    }
    let typed = name.to_lowercase().replace(' ', "_");
    let likeness = |known: &str| {
        let known = known.to_lowercase();
        // Users often type only the city.
        let city = known.rsplit('/').next().unwrap_or(&known);
        strsim::jaro_winkler(&known, &typed).max(strsim::jaro_winkler(city, &typed))
    };
    let nearest = zones
        .available()
        .map(|known| (likeness(known.as_str()), known))
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .filter(|_| !typed.contains(|c: char| c.is_ascii_digit()));
    let hint = match nearest {
        Some((likeness, known)) if likeness > 0.8 => format!(": did you mean {known}?"),
        _ => String::new(),
    };
    Err(format!("{expected}, got {name:?}{hint}"))
}

/// Such a number must not reach the parser, which allocates memory for whatever number it reads.
fn has_long_number(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_digit()).any(|number| number.len() > 2)
}

fn cron_parser() -> CronParser {
    let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build()
}

fn rule_of(text: &str, zone: &TimeZone) -> Result<Rule, String> {
    let expected = "expected an expression such as \"0 2 * * *\", \"@daily\", \"@every 30s\" or a time";
    if text.is_empty() {
        return Err(format!("{expected}, got none"));
    }
    if text.len() > EXPRESSION_BYTES_MAX {
        return Err(format!("{expected}, of at most {EXPRESSION_BYTES_MAX} bytes, got {} bytes", text.len()));
    }
    if let Some(span) = text.strip_prefix("@every") {
        let ms = units::duration_ms(span.trim()).map_err(|error| format!("@every: {error}"))?;
        if !(1_000..=EVERY_MS_MAX).contains(&ms) || ms % 1_000 > 0 {
            return Err(format!("@every: expected whole seconds, from 1s to 366d, got {}", span.trim()));
        }
        return Ok(Rule::Every(ms / 1_000));
    }
    if text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('-') && text.contains(':') {
        return moment(text, zone).map(Rule::Once);
    }
    let parser = |text: &str| cron_parser().parse(text);
    let fields: Vec<&str> = text.split_whitespace().collect();
    if text.starts_with('@') {
        let cron = parser(text).map_err(|_| {
            format!(
                "expected @yearly, @monthly, @weekly, @daily, @hourly or @every with a duration, got {text:?}"
            )
        })?;
        return Ok(Rule::Cron(Box::new(cron)));
    }
    if !(5..=6).contains(&fields.len()) {
        return Err(format!(
            "{expected}: that is 5 fields (minute, hour, day, month, weekday), or 6 with seconds first, got {}",
            fields.len()
        ));
    }
    let names = &FIELDS[FIELDS.len() - fields.len()..];
    for (n, (field, name)) in fields.iter().zip(names).enumerate() {
        let alone: Vec<&str> = (0..fields.len()).map(|other| if other == n { *field } else { "*" }).collect();
        if has_long_number(field) || parser(&alone.join(" ")).is_err() {
            return Err(format!("{name}: expected {}, got {field:?}", range_of(name)));
        }
    }
    let cron = parser(text).map_err(|error| format!("{expected}: {error}"))?;
    // From any leap year on, a date that exists comes within eight years.
    let start = TimeZone::UTC.to_zoned_datetime(jiff::civil::date(2000, 1, 1).at(0, 0, 0, 0));
    if start.is_ok_and(|start| cron.find_next_occurrence(&start, true).is_err()) {
        return Err(format!("{text:?} names a date that never comes"));
    }
    Ok(Rule::Cron(Box::new(cron)))
}

/// What a field may have, for messages.
fn range_of(field: &str) -> &'static str {
    match field {
        "second" | "minute" => "0 to 59, *, lists, ranges or steps such as */15",
        "hour" => "0 to 23, *, lists, ranges or steps such as */2",
        "day of the month" => "1 to 31, L, a W after a day, *, lists, ranges or steps",
        "month" => "1 to 12, JAN to DEC, *, lists, ranges or steps",
        _ => "0 to 7 (0 and 7 are Sunday), SUN to SAT, # or L after a day, *, lists, ranges or steps",
    }
}

/// Parses one time, in seconds since 1970: with an offset, or as clocks show it in the zone.
fn moment(text: &str, zone: &TimeZone) -> Result<u64, String> {
    let fail =
        || format!("expected a time such as \"2026-12-31 18:00\" or \"2026-12-31T18:00:00Z\", got {text:?}");
    let stamp = match text.parse::<Timestamp>() {
        Ok(stamp) if !text.contains('[') => stamp,
        _ => {
            if text.contains('[') || !text.contains(':') {
                return Err(fail());
            }
            let local: DateTime = text.parse().map_err(|_| fail())?;
            zone.to_timestamp(local).map_err(|_| fail())?
        }
    };
    u64::try_from(stamp.as_second()).map_err(|_| format!("{}: it is before 1970", fail()))
}
