//! The times of a cron expression in its stored form.
//!
//! A fixed time that the clock skips counts right after the gap, and one that comes twice counts once, as in cron(8). An
//! expression with `*` or a step in its time goes on in real time.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, JobType};
use jiff::civil::{Date, DateTime, Weekday};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// The most days that a search for `L-3` looks at: 40 years, in which every date meets every weekday.
const DAYS_MAX: usize = 40 * 366;

/// The direction of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seek {
    /// The first time after the start.
    After,
    /// The last time at or before the start.
    Until,
}

/// A parsed expression of five, six or seven fields, or a name such as `@daily`.
#[derive(Debug, Clone)]
pub(super) struct Pattern {
    pub(super) cron: Cron,
    /// The parser has no `L-3`. With it, `cron` has `*` as its day, and its times are filtered.
    before_last: Option<BeforeLast>,
}

/// `L-3` or `L-3W`.
#[derive(Debug, Clone, Copy)]
struct BeforeLast {
    days: i8,
    nearest_weekday: bool,
}

impl BeforeLast {
    fn parse(field: &str) -> Option<Self> {
        let rest = field.strip_prefix("L-")?;
        let days = rest
            .strip_suffix('W')
            .unwrap_or(rest)
            .parse()
            .ok()
            .filter(|days| (0..=30).contains(days))?;
        Some(Self {
            days,
            nearest_weekday: rest.ends_with('W'),
        })
    }

    fn matches(self, date: Date) -> bool {
        let last = date.days_in_month();
        let Ok(named) = Date::new(date.year(), date.month(), last - self.days) else {
            return false;
        };
        // The nearest weekday is never in another month.
        let moved = match (self.nearest_weekday, named.weekday()) {
            (true, Weekday::Saturday) if named.day() == 1 => 2,
            (true, Weekday::Saturday) => -1,
            (true, Weekday::Sunday) if named.day() == last => -2,
            (true, Weekday::Sunday) => 1,
            _ => 0,
        };
        date.day() == named.day() + moved
    }
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields: Vec<&str> = text.split_whitespace().collect();
        // The parser allocates memory for whatever number it reads.
        let fits = |(place, field): (usize, &&str)| {
            let digits = if place == 6 { 4 } else { 2 };
            field
                .split(|c: char| !c.is_ascii_digit())
                .all(|number| number.len() <= digits)
        };
        fields.iter().enumerate().all(fits).then_some(())?;
        let day = if fields.len() == 5 { 2 } else { 3 };
        let before_last = BeforeLast::parse(fields.get(day).unwrap_or(&""));
        if before_last.is_some() {
            fields[day] = "*";
        }
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Optional);
        let cron = parser
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build()
            .parse(&fields.join(" "))
            .ok()?;
        Some(Self { cron, before_last })
    }

    /// Whether it names times of the day, without `*` or a step.
    pub(super) fn is_fixed(&self) -> bool {
        self.cron.determine_job_type() == JobType::FixedTime
    }

    /// Its next or last time in a zone.
    pub(super) fn find(&self, from: Timestamp, zone: &TimeZone, seek: Seek) -> Option<Timestamp> {
        if !self.is_fixed() {
            return Some(
                self.search(from.to_zoned_datetime(zone.clone()), seek)?
                    .timestamp(),
            );
        }
        // The parser's own search in a zone loses a time whose gap ends on the next day.
        let mut clock = zone.to_datetime(from);
        if let AmbiguousOffset::Fold { before, .. } = zone.to_ambiguous_timestamp(clock).offset() {
            // In the second pass of a repeated hour, all times of that hour are over.
            clock = if seek == Seek::Until {
                before.to_datetime(from)
            } else {
                clock
            };
        }
        loop {
            clock = self.on_clock(clock, seek)?;
            let time = zone.to_ambiguous_timestamp(clock);
            let at = match time.offset() {
                AmbiguousOffset::Gap { .. } => {
                    zone.following(time.earlier().ok()?).next()?.timestamp()
                }
                _ => time.earlier().ok()?,
            };
            match seek {
                Seek::After if at > from => return Some(at),
                Seek::Until if at <= from => return Some(at),
                Seek::After => {}
                Seek::Until => clock = clock.checked_sub(SignedDuration::from_secs(1)).ok()?,
            }
        }
    }

    /// Its next or last time on a clock that never changes.
    pub(super) fn on_clock(&self, from: DateTime, seek: Seek) -> Option<DateTime> {
        Some(
            self.search(TimeZone::UTC.to_zoned_datetime(from).ok()?, seek)?
                .datetime(),
        )
    }

    fn search(&self, mut from: ZonedDateTime, seek: Seek) -> Option<ZonedDateTime> {
        for _ in 0..DAYS_MAX {
            let found = match seek {
                Seek::After => self.cron.find_next_occurrence(&from, false).ok()?,
                Seek::Until => self.cron.find_previous_occurrence(&from, true).ok()?,
            };
            if self.before_last.is_none_or(|day| day.matches(found.date())) {
                return Some(found);
            }
            let day = if seek == Seek::After {
                found.date().tomorrow().ok()?
            } else {
                found.date()
            };
            let start = day.to_zoned_datetime(found.time_zone().clone()).ok()?;
            let end = start.checked_sub(SignedDuration::from_secs(1)).ok()?;
            // Where clocks went back over midnight, a day ends twice.
            from = if seek == Seek::After {
                end.max(found)
            } else {
                end
            };
        }
        None
    }

    /// In words: `at 02:00, on Monday`.
    pub(super) fn in_words(&self) -> String {
        let described = self
            .cron
            .describe()
            .replace("At every", "Every")
            .replace(", of every", " of every");
        let mut letters = described.trim_end_matches('.').chars();
        let words: String = letters
            .next()
            .map(|first| first.to_ascii_lowercase())
            .into_iter()
            .chain(letters)
            .collect();
        let Some(BeforeLast {
            days,
            nearest_weekday,
        }) = self.before_last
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
