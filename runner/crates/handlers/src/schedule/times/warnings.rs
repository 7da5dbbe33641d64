//! Warnings about times that users may not expect. They follow from the stored expression, so
//! files, commands and requests get the same warnings.

use hourhand_util::document::format_duration_ms;
use jiff::civil::DateTime;
use jiff::tz::AmbiguousOffset;
use jiff::{SignedDuration, Timestamp};

use super::expression::{
    DAY, HOUR, MINUTE, MONTH, SECOND, WEEKDAY, expand_steps_to_names, weekday_names,
};
use super::pattern::{CronPattern, CronSearchDirection};
use super::{RecurrenceRule, ScheduleTimes, zones};

/// How far ahead clock changes are looked for, in milliseconds: 366 days.
const CLOCK_CHANGE_HORIZON_MS: u64 = 366 * 86_400_000;

impl ScheduleTimes {
    /// Warnings about slots that users may not expect, from `now_ms` until the schedule's end.
    pub fn warnings(&self, now_ms: u64, until_ms: Option<u64>) -> Vec<String> {
        let mut warnings = Vec::new();
        match &self.rule {
            RecurrenceRule::Cron(pattern) => {
                let mut fields: Vec<&str> = self.text.split_whitespace().collect();
                let has_seconds = fields.len() > 5;
                if fields.len() == 5 {
                    fields.insert(0, "0");
                }

                // A name such as @daily has no fields.
                if fields.len() > WEEKDAY {
                    warnings.extend(day_or_weekday_warning(pattern, &fields, has_seconds));
if has_seconds {
warnings.extend(weekday_numbering_warning(&fields));
warnings.extend(month_end_sunday_warning(fields[DAY]));
if fields[DAY] == "?" || fields[WEEKDAY] == "?" {
warnings.extend(ignored_by_quartz_warnings(&fields));
}
}
warnings.extend(too_frequent_warnings(pattern));
warnings.extend(uneven_step_warnings(&fields));
                }
                warnings.extend(self.clock_change_warning(pattern, &fields, now_ms, until_ms));
            }
            RecurrenceRule::Every(interval_s) if interval_s % 86_400 == 0 => warnings.push(format!(
                "steps of {} count from 1970-01-01 00:00 UTC in every zone, not from now as in Kubernetes and AWS: for a \
                 time of the day, write an expression such as \"0 2 * * *\"",
                format_duration_ms(interval_s * 1_000)
            )),
            RecurrenceRule::Every(_) => {}
            RecurrenceRule::Once(at_s) => warnings.extend(self.single_time_warning(*at_s)),
        }

        warnings.extend(zones::misleading_name_warning(self.zone()));
        warnings
    }

    /// Describes a weekday that means other days in Quartz or Kubernetes. New input with one is refused, but a stored
    /// schedule keeps firing.
    pub fn ambiguous_weekday(&self) -> Option<String> {
        let RecurrenceRule::Cron(pattern) = &self.rule else {
            return None;
        };

        let fields: Vec<&str> = self.text.split_whitespace().collect();
        match fields[..] {
            [_, _, day, _, weekday] => star_conflict(pattern, day, weekday),
            [_, _, _, day, _, weekday, ..] => {
                star_conflict(pattern, day, weekday).or_else(|| quartz_weekday_conflict(&fields))
            }
            _ => None,
        }
    }

    /// The warning for a single time without an offset, if a clock change skips or repeats it.
    fn single_time_warning(&self, at_s: u64) -> Option<String> {
        if self.text.parse::<Timestamp>().is_ok() {
            return None;
        }

        let written: DateTime = self.text.parse().ok()?;
        match self.zone.to_ambiguous_timestamp(written).offset() {
            AmbiguousOffset::Unambiguous { .. } => None,
            AmbiguousOffset::Gap { .. } => {
                let clock = self.zoned_time(at_s)?.strftime("%H:%M");
                Some(format!(
                    "{}: it fires at {clock}",
                    self.skipped_time(written)
                ))
            }
            AmbiguousOffset::Fold { .. } => Some(format!(
                "{}: it fires the first time",
                self.repeated_time(written)
            )),
        }
    }

    fn skipped_time(&self, at: DateTime) -> String {
        let time = at.strftime("%H:%M on %F");
        format!(
            "there is no {time} in {}, because clocks go forward",
            self.zone()
        )
    }

    fn repeated_time(&self, at: DateTime) -> String {
        let time = at.strftime("%H:%M comes twice on %F");
        format!("{time} in {}, because clocks go back", self.zone())
    }

    /// The next time that a clock change skips or repeats. With `*` in the time, users expect real time.
    fn clock_change_warning(
        &self,
        pattern: &CronPattern,
        fields: &[&str],
        now_ms: u64,
        until_ms: Option<u64>,
    ) -> Option<String> {
        let is_fixed = pattern.is_fixed_time();
        let has_all_hours = pattern.cron.pattern.hours.values().len() == 24;
        if has_all_hours || !is_fixed && fields.get(..DAY)?.iter().any(|field| field.contains('*'))
        {
            return None;
        }

        let second = SignedDuration::from_secs(1);
        let now = self.zoned_time(now_ms / 1_000)?.timestamp();
        let horizon_ms = until_ms
            .unwrap_or(u64::MAX)
            .min(now_ms + CLOCK_CHANGE_HORIZON_MS);

        for change in self.zone.following(now) {
            let at = change.timestamp();
            if at.as_millisecond() as u64 > horizon_ms {
                return None;
            }

            let clock_before = self.zone.to_offset(at - second).to_datetime(at);
            let clock_after = change.offset().to_datetime(at);
            let affected = clock_before.min(clock_after)..clock_before.max(clock_after);
            let slot = pattern.find_civil_time(
                affected.start.checked_sub(second).ok()?,
                CronSearchDirection::After,
            )?;
            if slot >= affected.end {
                continue;
            }

            let goes_forward = clock_before < clock_after;
            let fact = if goes_forward {
                self.skipped_time(slot)
            } else {
                self.repeated_time(slot)
            };

            let step_hint = "as the expression has a step. For fixed times, write a list";
            return Some(match (goes_forward, is_fixed) {
                (true, true) => format!("{fact}: it fires at {}", clock_after.strftime("%H:%M")),
                (false, true) => format!("{fact}: it fires the first time"),
                (true, false) => format!("{fact}: that time is left out, {step_hint}"),
                (false, false) => format!("{fact}: it fires both times, {step_hint}"),
            });
        }

        None
    }
}

fn matches_day_or_weekday(pattern: &CronPattern) -> bool {
    let parts = &pattern.cron.pattern;
    !parts.is_dom_wildcard() && !parts.is_dow_wildcard() && !parts.matches_dom_and_dow()
}

/// Other schedulers take a step of 1, or a star in a list, for a plain star.
fn star_conflict(pattern: &CronPattern, day: &str, weekday: &str) -> Option<String> {
    let mut entries = day.split(',').chain(weekday.split(','));
    let has_star_entry = entries.any(|entry| matches!(entry, "*" | "*/1"));

    (has_star_entry && matches_day_or_weekday(pattern)).then(|| {
        format!("the day {day} with the weekday {weekday} means every day here, unlike in Kubernetes: write a plain * for the field that doesn't matter")
    })
}

fn day_or_weekday_warning(
    pattern: &CronPattern,
    fields: &[&str],
    has_seconds: bool,
) -> Option<String> {
    if !matches_day_or_weekday(pattern) {
        return None;
    }
    if let Some(conflict) = star_conflict(pattern, fields[DAY], fields[WEEKDAY]) {
        return Some(conflict);
    }

    let unlike = if has_seconds {
        ", unlike in Spring"
    } else if fields[DAY].starts_with('*') || fields[WEEKDAY].starts_with('*') {
        ", as in Kubernetes and unlike in a crontab"
    } else {
        ""
    };

    Some(format!(
        "it names a day of the month and a weekday, and fires on days that match either of them{unlike}. For days that \
         match both, write + before the weekday"
    ))
}

/// Six fields can be from Spring or from Quartz, which count weekdays differently.
fn weekday_numbering_warning(fields: &[&str]) -> Option<String> {
    let field = fields[WEEKDAY];
    if let Some(step) = field
        .split(',')
        .find_map(|part| part.trim_start_matches('+').strip_prefix("*/"))
        && step != "1"
    {
        let [here, spring] = ["SUN-SAT", "MON-SUN"]
            .map(|days| expand_steps_to_names(WEEKDAY, &format!("{days}/{step}")));
        return Some(format!(
            "the weekdays */{step} count from Sunday, but from Monday in Spring: write {here} for the first, or {spring} \
             for the second"
        ));
    }

    quartz_weekday_conflict(fields)
}

fn quartz_weekday_conflict(fields: &[&str]) -> Option<String> {
    let field = fields[WEEKDAY];

    // Quartz rejects weekdays without `?` as the day, and the weekday 0.
    if fields[DAY] != "?" {
        return None;
    }
    let here = weekday_names(field, 0)?;
    let quartz = weekday_names(field, 1)?;

    let parsed = CronPattern::parse(&format!("0 0 * * {field}"))?;
    let is_daily = parsed.cron.pattern.days_of_week.values().len() == 7;

    (here != quartz && !is_daily).then(|| {
        let here = expand_steps_to_names(WEEKDAY, &here);
        let quartz = expand_steps_to_names(WEEKDAY, &quartz);
        format!(
            "the weekday {field} means {here} here, as in cron and Spring, but {quartz} in Quartz: write the names that you \
             mean"
        )
    })
}

/// Parts of an expression that Quartz accepts, and then ignores.
fn ignored_by_quartz_warnings(fields: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    let has_step_after_name = |part: &str| {
        part.starts_with(char::is_alphabetic) && part.contains('/') && !part.ends_with("/1")
    };
    for index in [MONTH, WEEKDAY] {
        if !fields[index].split(',').any(has_step_after_name) {
            continue;
        }
        warnings.push(format!(
            "the step in {} counts here, but Quartz ignores a step after names: write {}, or your range without the step",
            fields[index],
            expand_steps_to_names(index, fields[index])
        ));
    }

    let days = fields[WEEKDAY];
    if days.contains(',') && days.matches('#').count() == 1 {
        warnings.push(format!(
            "all of the weekdays {days} count here, but Quartz takes only one from a list with #: leave out the others, \
             or write * for the ?"
        ));
    }

    warnings
}

fn month_end_sunday_warning(field: &str) -> Option<String> {
    let may_end_month = |day: &&str| {
        day.strip_suffix(['W', 'w'])
            .and_then(|day| day.parse::<u8>().ok())
            .is_some_and(|day| day >= 28)
    };
    let day = field.split(',').find(may_end_month)?;

    Some(format!(
        "{day} fires on the Friday before if that day is a Sunday and ends the month, as in Quartz and unlike in Spring. \
         For the last weekday of every month, write LW"
    ))
}

/// Warns of a `*` in a small unit under a restricted larger one, as in `* 2 * * *`.
fn too_frequent_warnings(pattern: &CronPattern) -> Vec<String> {
    let parts = &pattern.cron.pattern;
    let seconds = parts.seconds.values().len();
    let minutes = parts.minutes.values().len();
    let hours = parts.hours.values().len();
    let warning = |unit| {
        format!(
            "it fires in every {unit} of these hours or minutes: for once, write 0 for the {unit}s"
        )
    };

    let mut warnings = Vec::new();
    if minutes == 60 && hours < 24 && seconds == 1 {
        warnings.push(warning("minute"));
    }
    if seconds == 60 && minutes < 60 {
        warnings.push(warning("second"));
    }
    warnings
}

/// Warns of steps that don't divide their field, as in `*/45 * * * *`.
fn uneven_step_warnings(fields: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, value_count, unit, period) in [
        (MINUTE, 60, 'm', "hour"),
        (HOUR, 24, 'h', "day"),
        (SECOND, 60, 's', "minute"),
    ] {
        let step = fields[index]
            .strip_prefix("*/")
            .and_then(|step| step.parse::<u32>().ok());
        if let Some(step) = step
            && step > 0
            && value_count % step > 0
        {
            warnings.push(format!(
                "*/{step} begins anew with each {period}, so the steps are not equal: for equal ones, write @every {step}{unit}"
            ));
        }
    }

    warnings
}
