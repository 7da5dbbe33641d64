//! Warnings about times that users may not expect. They follow from the stored expression, so every way in has the same.

use hourhand_util::document::units_of_ms;
use jiff::SignedDuration;

use super::expression::{DAY, MONTH, WEEKDAY, listed, weekday_names};
use super::pattern::{Pattern, Seek};
use super::{Rule, Times, zones};

/// How far ahead clock changes are looked for, in milliseconds: 366 days.
const CHANGES_MS: u64 = 366 * 86_400_000;

impl Times {
    /// Warnings about slots that users may not expect, from `now_ms` until the schedule's end.
    pub fn surprises(&self, now_ms: u64, until_ms: Option<u64>) -> Vec<String> {
        let mut found = Vec::new();
        match &self.rule {
            Rule::Cron(pattern) => {
                let mut fields: Vec<&str> = self.text.split_whitespace().collect();
                let has_seconds = fields.len() > 5;
                if fields.len() == 5 {
                    fields.insert(0, "0");
                }
                // A name such as @daily has no fields.
                if fields.len() > WEEKDAY {
                    found.extend(either_day(pattern, &fields, has_seconds));
                    found.extend(has_seconds.then(|| other_weekdays(&fields)).flatten());
                    found.extend(has_seconds.then(|| last_sunday(fields[DAY])).flatten());
                    if has_seconds && [fields[DAY], fields[WEEKDAY]].contains(&"?") {
                        found.extend(ignored_by_quartz(&fields));
                    }
                    found.extend(uneven(pattern, &fields));
                }
                found.extend(self.clock_change(pattern, &fields, now_ms, until_ms));
            }
            Rule::Every(every) if every % 86_400 == 0 => found.push(format!(
                "steps of {} count from 1970-01-01 00:00 UTC in every zone, not from now as in Kubernetes and AWS: for a \
                 time of the day, write an expression such as \"0 2 * * *\"",
                units_of_ms(every * 1_000)
            )),
            Rule::Every(_) | Rule::Once(_) => {}
        }
        found.extend(zones::trap(self.zone()));
        found
    }

    /// The next time that a clock change skips or repeats. With `*` in the time, users expect real time.
    fn clock_change(
        &self,
        pattern: &Pattern,
        fields: &[&str],
        now_ms: u64,
        until_ms: Option<u64>,
    ) -> Option<String> {
        let is_fixed = pattern.is_fixed();
        if !is_fixed && fields.get(..DAY)?.iter().any(|field| field.contains('*')) {
            return None;
        }
        let second = SignedDuration::from_secs(1);
        for change in self.zone.following(self.at(now_ms / 1_000)?.timestamp()) {
            let at = change.timestamp();
            if at.as_millisecond() as u64 > until_ms.unwrap_or(u64::MAX).min(now_ms + CHANGES_MS) {
                return None;
            }
            let (from, to) = (
                self.zone.to_offset(at - second).to_datetime(at),
                change.offset().to_datetime(at),
            );
            let found = pattern.on_clock(from.min(to).checked_sub(second).ok()?, Seek::After)?;
            if found >= from.max(to) {
                continue;
            }
            let (day, time, zone) = (found.date(), found.strftime("%H:%M"), self.zone());
            let what = if from < to {
                format!("there is no {time} on {day} in {zone}, because clocks go forward")
            } else {
                format!("{time} comes twice on {day} in {zone}, because clocks go back")
            };
            let step = "as the expression has a step. For fixed times, write a list";
            return Some(match (from < to, is_fixed) {
                (true, true) => format!("{what}: it fires at {}", to.strftime("%H:%M")),
                (false, true) => format!("{what}: it fires the first time"),
                (true, false) => format!("{what}: that time is left out, {step}"),
                (false, false) => format!("{what}: it fires both times, {step}"),
            });
        }
        None
    }
}

fn either_day(pattern: &Pattern, fields: &[&str], has_seconds: bool) -> Option<String> {
    let parts = &pattern.cron.pattern;
    if parts.is_dom_wildcard() || parts.is_dow_wildcard() || parts.matches_dom_and_dow() {
        return None;
    }
    // Kubernetes takes a step of 1 for a plain star.
    let is_star = |part| matches!(part, "*" | "*/1");
    let unlike = if has_seconds {
        ", unlike in Spring"
    } else if fields[DAY]
        .split(',')
        .chain(fields[WEEKDAY].split(','))
        .any(is_star)
    {
        ", unlike in Kubernetes"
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
fn other_weekdays(fields: &[&str]) -> Option<String> {
    let field = fields[WEEKDAY];
    if let Some(step) = field
        .split(',')
        .find_map(|part| part.trim_start_matches('+').strip_prefix("*/"))
        && step != "1"
    {
        let [here, spring] =
            ["SUN-SAT", "MON-SUN"].map(|days| listed(WEEKDAY, &format!("{days}/{step}")));
        return Some(format!(
            "the weekdays */{step} count from Sunday, but from Monday in Spring: write {here} for the first, or {spring} \
             for the second"
        ));
    }
    // Quartz rejects weekdays without `?` as the day, and the weekday 0.
    let (here, quartz) = (
        weekday_names(field, 0)?,
        weekday_names(field, 1).filter(|_| fields[DAY] == "?")?,
    );
    let is_daily = Pattern::parse(&format!("0 0 * * {field}"))?
        .cron
        .pattern
        .days_of_week
        .values()
        .len()
        == 7;
    (here != quartz && !is_daily).then(|| {
        let [here, quartz] = [here, quartz].map(|names| listed(WEEKDAY, &names));
        format!(
            "the weekday {field} means {here} here, as in cron and Spring, but {quartz} in Quartz: write the names that you \
             mean"
        )
    })
}

/// Parts of an expression that Quartz accepts, and then ignores.
fn ignored_by_quartz(fields: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let steps = |part: &str| {
        part.starts_with(char::is_alphabetic) && part.contains('/') && !part.ends_with("/1")
    };
    for place in [MONTH, WEEKDAY]
        .into_iter()
        .filter(|place| fields[*place].split(',').any(steps))
    {
        found.push(format!(
            "the step in {} counts here, but Quartz ignores a step after names: write {}, or your range without the step",
            fields[place],
            listed(place, fields[place])
        ));
    }
    let days = fields[WEEKDAY];
    if days.contains(',') && days.matches('#').count() == 1 {
        found.push(format!(
            "all of the weekdays {days} count here, but Quartz takes only one from a list with #: leave out the others, \
             or write * for the ?"
        ));
    }
    found
}

fn last_sunday(field: &str) -> Option<String> {
    let is_late = |day: &&str| {
        day.strip_suffix(['W', 'w'])
            .and_then(|day| day.parse::<u8>().ok())
            >= Some(28)
    };
    let day = field.split(',').find(is_late)?;
    Some(format!(
        "{day} fires on the Friday before if that day is a Sunday and ends the month, as in Quartz and unlike in Spring. \
         For the last weekday of every month, write LW"
    ))
}

/// Times that come more often, or less evenly, than the expression suggests.
fn uneven(pattern: &Pattern, fields: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let parts = &pattern.cron.pattern;
    let [seconds, minutes, hours] =
        [&parts.seconds, &parts.minutes, &parts.hours].map(|part| part.values().len());
    for (inner, outer, what) in [
        (minutes, hours < 24 && seconds == 1, "minute"),
        (seconds, minutes < 60, "second"),
    ] {
        if inner == 60 && outer {
            found.push(format!(
                "it fires in every {what} of these hours or minutes: for once, write 0 for the {what}s"
            ));
        }
    }
    for (place, all, unit, name) in [
        (1, 60, 'm', "hour"),
        (2, 24, 'h', "day"),
        (0, 60, 's', "minute"),
    ] {
        let step = fields[place]
            .strip_prefix("*/")
            .and_then(|step| step.parse::<u32>().ok());
        if let Some(step) = step.filter(|step| *step > 0 && all % step > 0) {
            found.push(format!(
                "*/{step} begins anew with each {name}, so the steps are not equal: for equal ones, write @every {step}{unit}"
            ));
        }
    }
    found
}
