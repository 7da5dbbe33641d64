//! Translates what people write for cron, Kubernetes, Spring, Quartz, AWS and pg_cron into the form that is stored.
//!
//! Plain cron, with or without seconds, is stored as it is. Other forms become plain cron, which earlier versions read too.
//! Only a year and `L-3` have no such form. Translating a stored form changes nothing.

use super::pattern::Pattern;
use super::zones;

pub(super) const EXPECTED: &str =
    "expected an expression such as \"0 2 * * *\", \"@daily\", \"@every 30s\" or a time";

const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: [&str; 7] = [
    "MONDAY",
    "TUESDAY",
    "WEDNESDAY",
    "THURSDAY",
    "FRIDAY",
    "SATURDAY",
    "SUNDAY",
];

/// A field of an expression.
struct Field {
    name: &'static str,
    first: usize,
    last: usize,
    /// The names of its values, from 1 on.
    names: &'static [&'static str],
    /// What it may have beside numbers, for messages.
    others: &'static str,
}

const FIELDS: [Field; 7] = [
    Field {
        name: "second",
        first: 0,
        last: 59,
        names: &[],
        others: "",
    },
    Field {
        name: "minute",
        first: 0,
        last: 59,
        names: &[],
        others: "",
    },
    Field {
        name: "hour",
        first: 0,
        last: 23,
        names: &[],
        others: "",
    },
    Field {
        name: "day of the month",
        first: 1,
        last: 31,
        names: &[],
        others: "L, L-3 alone, a W after a day, ",
    },
    Field {
        name: "month",
        first: 1,
        last: 12,
        names: &MONTHS,
        others: "JAN to DEC, ",
    },
    Field {
        name: "weekday",
        first: 1,
        last: 7,
        names: &WEEKDAYS,
        others: "0 for Sunday, SUN to SAT, # or L after a day, ",
    },
    Field {
        name: "year",
        first: 1970,
        last: 2199,
        names: &[],
        others: "",
    },
];
pub(super) const DAY: usize = 3;
pub(super) const MONTH: usize = 4;
pub(super) const WEEKDAY: usize = 5;
const YEAR: usize = 6;

/// Splits off the zone that an expression names, as `CRON_TZ=ZONE` or `TZ=ZONE` in front, or as its last word.
pub(super) fn without_zone(text: &str) -> (&str, Option<&str>) {
    if let Some(rest) = text
        .strip_prefix("CRON_TZ=")
        .or_else(|| text.strip_prefix("TZ="))
    {
        let (zone, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        return (rest.trim_start(), Some(zone.trim_matches(['"', '\''])));
    }
    match text.rsplit_once(char::is_whitespace) {
        Some((rest, zone)) if zones::find(zone).is_some() => (rest.trim_end(), Some(zone)),
        _ => (text, None),
    }
}

/// Whether it is meant as a single time: no field of cron begins with four digits.
pub(super) fn is_time(text: &str) -> bool {
    text.bytes().take_while(u8::is_ascii_digit).count() >= 4 && text.split_whitespace().count() < 5
}

/// The stored form of an expression without a zone. Durations and single times are not checked here.
pub(super) fn translate(text: &str) -> Result<String, String> {
    let inside = |name| {
        Some(
            text.strip_prefix(name)?
                .strip_prefix('(')?
                .strip_suffix(')')?
                .trim(),
        )
    };
    if let Some(rate) = inside("rate") {
        return interval(rate).ok_or_else(|| {
            format!("expected minutes, hours or days, as in \"rate(5 minutes)\", got {text:?}")
        });
    }
    if let Some(every) = interval(text) {
        return Ok(every);
    }
    if let Some(time) = inside("at").filter(|time| is_time(time)) {
        return Ok(time.to_owned());
    }
    if text.starts_with("@every") || is_time(text) {
        return Ok(text.to_owned());
    }
    if text
        .split_whitespace()
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case("every"))
    {
        return Err(format!(
            "expected a number and a unit after every, as in \"every 30 minutes\", got {text:?}. For times of the clock, write \
             cron: \"0 * * * *\" is every hour, \"50 * * * *\" every hour at minute 50, and \"2 4 * * *\" every day at 04:02"
        ));
    }
    let words: Vec<&str> = inside("cron").unwrap_or(text).split_whitespace().collect();
    if is_crontab_line(&words) {
        // The command is not quoted, because it may have a password.
        return Err(format!(
            "{EXPECTED}, got more words after one. Leave out the user and the command of a crontab line, and check the \
             name of a time zone"
        ));
    }
    if text.starts_with('@') {
        return Pattern::parse(text).map(|_| text.to_owned()).ok_or_else(|| {
            let why = if text == "@reboot" { ": a schedule belongs to no machine" } else { "" };
            format!(
                "expected @yearly, @monthly, @weekly, @daily, @hourly or @every with a duration, got {text:?}{why}"
            )
        });
    }
    // Quartz and AWS demand a `?` for the day or the weekday. Its place shows whether six fields end with a year.
    let has_mark = |places: [usize; 2]| places.iter().any(|place| words[*place] == "?");
    let (first, is_quartz) = match (words.len(), inside("cron").is_some()) {
        (6, is_aws) if is_aws || has_mark([2, 4]) => (1, true),
        (7, _) if has_mark([DAY, WEEKDAY]) => (0, true),
        (5, false) => (1, false),
        (6, false) if is_time(words[5]) => {
            return Err(format!(
                "expected a weekday as the last of 6 fields, got {:?}. For a year, write AWS's 6 fields in cron(…), or \
                 Quartz's 7",
                words[5]
            ));
        }
        (6, false) => (0, false),
        (count, true) => {
            return Err(format!(
                "cron(…): expected the 6 fields of AWS (minute, hour, day, month, weekday, year), got {count}"
            ));
        }
        (count, false) => {
            let why = if count == 7 {
                ". Quartz's 7 fields need ? as the day or the weekday"
            } else {
                ""
            };
            return Err(format!(
                "{EXPECTED}: that is 5 fields (minute, hour, day, month, weekday), or 6 with seconds first, got {count}{why}"
            ));
        }
    };
    let mut fields = ["0", "*", "*", "*", "*", "*", "*"].map(str::to_owned);
    let order = if (first, words.len()) == (0, 6) {
        " (6 fields begin with the second)"
    } else {
        ""
    };
    for (place, word) in (first..).zip(&words) {
        fields[place] = match word.to_ascii_uppercase() {
            last if place == DAY && last == "$" => "L".to_owned(),
            // The last day of Quartz's week. Spring rejects it.
            last if place == WEEKDAY && last == "L" && words.len() > 5 => "SAT".to_owned(),
            _ => field(place, word, is_quartz)
                .map_err(|error| format!("{}: {error}{order}", FIELDS[place].name))?,
        };
    }
    let is_any = |field: &str| field == "*" || field == "?";
    let has_both = !is_any(&fields[DAY]) && !is_any(&fields[WEEKDAY]);
    if has_both && is_quartz {
        return Err(
            "expected ? as the day or the weekday, as AWS does, got values for both".to_owned(),
        );
    }
    if has_both && fields[DAY].starts_with("L-") && !fields[WEEKDAY].starts_with('+') {
        return Err(format!(
            "weekday: expected * beside {}, or + in front for days that match both, got {:?}",
            fields[DAY], fields[WEEKDAY]
        ));
    }
    if fields[YEAR] != "*" {
        if fields[DAY] != "?" {
            fields[if is_any(&fields[WEEKDAY]) {
                WEEKDAY
            } else {
                DAY
            }] = "?".to_owned();
        }
        return Ok(fields.join(" "));
    }
    let stored = &fields[first..YEAR];
    Ok(if stored == words {
        text.to_owned()
    } else {
        stored.join(" ")
    })
}

/// The stored form of `5 seconds`, also after `every` or `@every`.
fn interval(text: &str) -> Option<String> {
    let words: Vec<&str> = text.split_whitespace().take(4).collect();
    let (["every" | "@every", count, unit] | [count, unit]) = words[..] else {
        return None;
    };
    let is_unit =
        ["second", "minute", "hour", "day"].contains(&unit.strip_suffix('s').unwrap_or(unit));
    (is_unit && count.parse::<f64>().is_ok()).then(|| format!("@every {count}{}", &unit[..1]))
}

/// Whether a whole expression is followed by a word that is no field.
fn is_crontab_line(words: &[&str]) -> bool {
    let is_word = |word: &&str| {
        let word = word.to_ascii_uppercase();
        let letters = word
            .split(|c: char| !c.is_ascii_alphabetic())
            .map(str::len)
            .max()
            .unwrap_or_default();
        let is_path = letters > 0 && word.starts_with(['/', '.', '~', '$']);
        is_path || letters > 3 && !WEEKDAYS.iter().any(|day| word.contains(&day[..3]))
    };
    matches!(words, [name, _, ..] if name.starts_with('@')) || words.iter().skip(5).any(is_word)
}

/// The stored form of one field. `is_quartz` if weekdays count from 1 for Sunday.
fn field(place: usize, word: &str, is_quartz: bool) -> Result<String, String> {
    let Field {
        first,
        last,
        names,
        others,
        ..
    } = FIELDS[place];
    let is_valid = |text: &str| {
        let mut alone = ["*"; 7];
        alone[place] = text;
        Pattern::parse(&alone.join(" ")).is_some()
    };
    let renumbers = is_quartz && place == WEEKDAY;
    if word == "*" || !renumbers && place != YEAR && is_valid(word) {
        return Ok(word.to_owned());
    }
    let text = names.iter().fold(word.to_ascii_uppercase(), |text, name| {
        text.replace(name, &name[..3])
    });
    let steps_from_a_name = |part: &&str| {
        names
            .iter()
            .any(|name| part.starts_with(&format!("{}/", &name[..3])))
    };
    if let Some((from, step)) = text
        .split(',')
        .find(steps_from_a_name)
        .map(|part| part.split_at(3))
    {
        let lists = match place {
            WEEKDAY => to_the_end(from, step),
            _ => listed(place, &format!("{from}-DEC{step}")),
        };
        return Err(format!(
            "expected a list, because Quartz ignores a step after a name: write {lists}"
        ));
    }
    let (both, list) = text.split_at(usize::from(text.starts_with('+')));
    let translated = |text: &str| {
        if !renumbers {
            return part(place, text, is_quartz);
        }
        let named = weekday_names(text, 1).ok_or_else(|| {
            format!("expected 1 (Sunday) to 7 (Saturday) as in Quartz and AWS, or SUN to SAT, got {word:?}")
        })?;
        let stored = part(place, &named, is_quartz)?;
        // Quartz counts the steps of numbers, but would ignore them after their names.
        Ok(if text.starts_with(char::is_alphabetic) {
            stored
        } else {
            listed(place, &stored)
        })
    };
    let parts: Result<Vec<String>, String> = list.split(',').map(translated).collect();
    let stored = format!("{both}{}", parts?.join(","));
    if is_valid(&stored) {
        return Ok(stored);
    }
    let numbers = || {
        text.split(|c: char| !c.is_ascii_digit())
            .filter_map(|number| number.parse::<usize>().ok())
    };
    let why = if text
        .split(|c: char| !c.is_ascii_alphabetic())
        .any(|word| word == "H")
        || text.contains('~')
    {
        ". For a time by chance, as with Jenkins's H, write a number and set jitter"
    } else if place < DAY && text.starts_with("*/") && numbers().any(|step| step > last) {
        ". For a longer step, write @every with a duration"
    } else {
        ""
    };
    Err(format!(
        "expected {first} to {last}, {others}*, lists, ranges or steps such as */2, got {word:?}{why}"
    ))
}

/// Rewrites a step from a value, and a range that wraps. Other entries of a list stay as they are.
fn part(place: usize, text: &str, is_quartz: bool) -> Result<String, String> {
    let Field {
        first, last, names, ..
    } = FIELDS[place];
    let (range, step) = text.split_at(text.find('/').unwrap_or(text.len()));
    let value = |text: &str| {
        let named = names
            .iter()
            .position(|name| name[..3] == *text)
            .map(|index| index + 1);
        let is_known =
            |value: &usize| (first..=last).contains(value) || (place, *value) == (WEEKDAY, 0);
        named.or_else(|| text.parse().ok()).filter(is_known)
    };
    // Names stay names, because their numbers differ between dialects.
    let show = |value: usize| match names.get(value.wrapping_sub(1)) {
        Some(name) if range.contains(char::is_alphabetic) => name[..3].to_owned(),
        _ => value.to_string(),
    };
    let (from, to) = range
        .split_once('-')
        .map_or((range, None), |(from, to)| (from, Some(to)));
    let by = step
        .get(1..)
        .map_or(Some(1), |by| by.parse::<u8>().ok())
        .filter(|by| *by > 0)
        .map(usize::from);
    let is_all = matches!(range, "" | "*") && !step.is_empty();
    Ok(match (value(from), to.map(value), by) {
        _ if is_all && place == YEAR => format!("{first}-{last}{step}"),
        _ if is_all && place == WEEKDAY && is_quartz => format!("SUN-SAT{step}"),
        _ if is_all => format!("*{step}"),
        (None, ..) | (_, Some(None), _) if place == YEAR => {
            return Err(format!("expected {first} to {last}, got {text:?}"));
        }
        (Some(start), None, Some(by)) if !step.is_empty() => match place {
            WEEKDAY if is_quartz => format!("{from}-SAT{step}"),
            WEEKDAY if start > 0 && (last - start) % by == 0 => {
                return Err(format!(
                    "expected a list for {text:?}, because Spring counts up to Sunday and Kubernetes up to \
                     Saturday: write {}",
                    to_the_end(from, step)
                ));
            }
            WEEKDAY => format!("{from}-{}{step}", show(6)),
            _ if start == first && place != YEAR => format!("*{step}"),
            _ => format!("{from}-{}{step}", show(last)),
        },
        (Some(start), Some(Some(end)), Some(by))
            if start > end && place != YEAR && from != "SUN" =>
        {
            // A step after a name stays, for the warning that Quartz ignores it.
            let keeps_step = !step.is_empty() && from.starts_with(char::is_alphabetic);
            let span = |from, to| {
                if from == to && !(keeps_step && from == start) {
                    show(from)
                } else {
                    format!("{}-{}{step}", show(from), show(to))
                }
            };
            // The steps go on across the end of the field.
            let again = first + by - 1 - (last - start) % by;
            if again > end {
                span(start, last)
            } else {
                format!("{},{}", span(start, last), span(again, end))
            }
        }
        _ => text.to_owned(),
    })
}

/// A field of months or weekdays with lists of names for its steps. Lists mean the same to all schedulers.
pub(super) fn listed(place: usize, field: &str) -> String {
    let names = FIELDS[place].names;
    let list = |part: &str| {
        let mut alone = ["*"; 6];
        alone[place] = part;
        let parts = Pattern::parse(&alone.join(" "))
            .filter(|_| part.contains('/'))?
            .cron
            .pattern;
        let values = if place == WEEKDAY {
            parts.days_of_week
        } else {
            parts.months
        }
        .values();
        let name = |value: &u16| &names[(usize::from(*value) + names.len() - 1) % names.len()][..3];
        Some(values.iter().map(name).collect::<Vec<_>>().join(","))
    };
    field
        .split(',')
        .map(|part| list(part).unwrap_or_else(|| part.to_owned()))
        .collect::<Vec<_>>()
        .join(",")
}

/// What a step from a weekday can mean: up to Sunday, or up to Saturday.
fn to_the_end(from: &str, step: &str) -> String {
    let from = if from == "7" { "SUN" } else { from };
    let mut lists = ["SUN", "SAT"]
        .map(|to| listed(WEEKDAY, &format!("{from}-{to}{step}")))
        .to_vec();
    lists.dedup();
    lists.join(" or ")
}

/// A weekday field with names for its numbers, where Sunday has the number `sunday`. `None` if a number is no weekday.
pub(super) fn weekday_names(field: &str, sunday: usize) -> Option<String> {
    let mut named = String::new();
    let mut rest = field;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, from_number) = rest.split_at(start);
        let end = from_number
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(from_number.len());
        let (number, after) = from_number.split_at(end);
        named.push_str(before);
        if before.ends_with(['/', '#']) {
            named.push_str(number);
        } else {
            let number = number
                .parse::<usize>()
                .ok()
                .filter(|number| (sunday..=7).contains(number))?;
            named.push_str(&WEEKDAYS[(number + 6 - sunday) % 7][..3]);
        }
        rest = after;
    }
    Some(named + rest)
}
