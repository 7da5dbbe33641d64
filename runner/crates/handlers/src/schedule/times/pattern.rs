//! The times of a cron expression in its stored form.
//!
//! A fixed time that the clock skips counts right after the gap, and one that comes twice counts once, as in cron(8). An
//! expression with `*` or a step in its time goes on in real time.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, JobType};
use jiff::civil::{Date, DateTime, Weekday};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// The number of days after which a search for `L-3` stops: 40 years, in which every date meets
/// every weekday.
const SEARCH_DAYS_MAX: usize = 40 * 366;

/// The direction of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CronSearchDirection {
    /// The first time after the start.
    After,
    /// The last time at or before the start.
    AtOrBefore,
}

/// A parsed expression of five, six or seven fields, or a name such as `@daily`.
#[derive(Debug, Clone)]
pub(super) struct CronPattern {
    pub(super) cron: Cron,
    /// The parser has no `L-3`. With it, `cron` has `*` as its day, and its times are filtered.
    before_month_end: Option<DaysBeforeMonthEnd>,
}

/// `L-3` or `L-3W`.
#[derive(Debug, Clone, Copy)]
struct DaysBeforeMonthEnd {
    days: i8,
    nearest_weekday: bool,
}

impl DaysBeforeMonthEnd {
    fn parse(field: &str) -> Option<Self> {
        let rest = field.strip_prefix("L-")?;
        let digits = rest.strip_suffix('W').unwrap_or(rest);
        let days = digits.parse().ok()?;

        (0..=30).contains(&days).then_some(Self {
            days,
            nearest_weekday: rest.ends_with('W'),
        })
    }

    fn matches(self, date: Date) -> bool {
        let last_day = date.days_in_month();
        let Ok(target) = Date::new(date.year(), date.month(), last_day - self.days) else {
            return false;
        };

        // The nearest weekday is never in another month.
        let shift_days = match (self.nearest_weekday, target.weekday()) {
            (true, Weekday::Saturday) if target.day() == 1 => 2,
            (true, Weekday::Saturday) => -1,
            (true, Weekday::Sunday) if target.day() == last_day => -2,
            (true, Weekday::Sunday) => 1,
            _ => 0,
        };

        date.day() == target.day() + shift_days
    }
}

impl CronPattern {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields: Vec<&str> = text.split_whitespace().collect();

        // The parser allocates memory for whatever number it reads.
        for (index, field) in fields.iter().enumerate() {
            let is_year = index == 6;
            let digits_max = if is_year { 4 } else { 2 };
            let mut numbers = field.split(|c: char| !c.is_ascii_digit());
            if numbers.any(|number| number.len() > digits_max) {
                return None;
            }
        }

        let day_index = if fields.len() == 5 { 2 } else { 3 };
        let before_month_end = DaysBeforeMonthEnd::parse(fields.get(day_index).unwrap_or(&""));
        if before_month_end.is_some() {
            fields[day_index] = "*";
        }

        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Optional)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let mut cron = parser.parse(&fields.join(" ")).ok()?;

        // All hours, as in `0-23`, go on in real time like `*`.
        if fields.len() >= 5 && cron.pattern.hours.values().len() == 24 {
            fields[day_index - 1] = "*";
            cron = parser.parse(&fields.join(" ")).ok()?;
        }

        Some(Self {
            cron,
            before_month_end,
        })
    }

    /// Whether it names times of the day, without `*` or a step.
    pub(super) fn is_fixed_time(&self) -> bool {
        self.cron.determine_job_type() == JobType::FixedTime
    }

    /// Finds the next or the previous matching time in a zone.
    pub(super) fn find_in_zone(
        &self,
        from: Timestamp,
        zone: &TimeZone,
        direction: CronSearchDirection,
    ) -> Option<Timestamp> {
        if !self.is_fixed_time() {
            let found = self.search(from.to_zoned_datetime(zone.clone()), direction)?;
            return Some(found.timestamp());
        }

        // Search in civil time: croner's search in a zone loses a time whose gap ends on the next
        // day.
        let mut civil = zone.to_datetime(from);
        if direction == CronSearchDirection::AtOrBefore
            && let AmbiguousOffset::Fold { before, .. } =
                zone.to_ambiguous_timestamp(civil).offset()
        {
            // In the second pass of a repeated hour, all times of that hour are over.
            civil = before.to_datetime(from);
        }

        loop {
            civil = self.find_civil_time(civil, direction)?;
            let ambiguous = zone.to_ambiguous_timestamp(civil);
            let found = match ambiguous.offset() {
                AmbiguousOffset::Gap { .. } => zone
                    .following(ambiguous.earlier().ok()?)
                    .next()?
                    .timestamp(),
                _ => ambiguous.earlier().ok()?,
            };

            match direction {
                CronSearchDirection::After if found > from => return Some(found),
                CronSearchDirection::AtOrBefore if found <= from => return Some(found),
                CronSearchDirection::After => {}
                CronSearchDirection::AtOrBefore => {
                    civil = civil.checked_sub(SignedDuration::from_secs(1)).ok()?
                }
            }
        }
    }

    /// Finds the next or the previous matching time on a clock without summer time.
    pub(super) fn find_civil_time(
        &self,
        from: DateTime,
        direction: CronSearchDirection,
    ) -> Option<DateTime> {
        let from = TimeZone::UTC.to_zoned_datetime(from).ok()?;
        Some(self.search(from, direction)?.datetime())
    }

    /// Searches with croner, and skips the days that don't match an `L-3`.
    fn search(
        &self,
        mut from: ZonedDateTime,
        direction: CronSearchDirection,
    ) -> Option<ZonedDateTime> {
        for _ in 0..SEARCH_DAYS_MAX {
            let found = match direction {
                CronSearchDirection::After => self.cron.find_next_occurrence(&from, false).ok()?,
                CronSearchDirection::AtOrBefore => {
                    self.cron.find_previous_occurrence(&from, true).ok()?
                }
            };
            if self
                .before_month_end
                .is_none_or(|day| day.matches(found.date()))
            {
                return Some(found);
            }

            let second_before = |day: Date| {
                let start = day.to_zoned_datetime(found.time_zone().clone()).ok()?;
                start.checked_sub(SignedDuration::from_secs(1)).ok()
            };
            from = match direction {
                // Where clocks went back over midnight, a day ends twice.
                CronSearchDirection::After => {
                    second_before(found.date().tomorrow().ok()?)?.max(found)
                }
                CronSearchDirection::AtOrBefore => second_before(found.date())?,
            };
        }
        None
    }

    /// Describes the pattern in words: `at 02:00, on Monday`.
    pub(super) fn describe(&self) -> String {
        let described = self
            .cron
            .describe()
            .replace("At every", "Every")
            .replace(", of every", " of every");
        let mut words = described.trim_end_matches('.').to_owned();
        if let Some(first_letter) = words.get_mut(..1) {
            first_letter.make_ascii_lowercase();
        }

        let Some(DaysBeforeMonthEnd {
            days,
            nearest_weekday,
        }) = self.before_month_end
        else {
            return words;
        };

        let nearest = if nearest_weekday {
            "on the weekday nearest to "
        } else {
            ""
        };
        let unit = if days == 1 { "day" } else { "days" };
        format!("{words}, {nearest}{days} {unit} before the last day of the month")
    }
}
