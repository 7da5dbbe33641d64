//! Translates what people write for cron, Kubernetes, Spring, Quartz, AWS and pg_cron into the form that is stored.
//!
//! Plain cron, with or without seconds, is stored as it is. Other forms become plain cron.
//! Only a year and `L-3` have no such form. Translating a stored form changes nothing.

use hourhand_util::units::parse_duration_ms;

use super::pattern::CronPattern;
use super::zones;

pub(super) const EXPECTED_EXPRESSION: &str =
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
const SATURDAY: usize = 6;

/// A field of an expression.
struct CronFieldSpec {
    name: &'static str,
    first: usize,
    last: usize,
    /// The names of its values, from 1 on.
    names: &'static [&'static str],
    /// What it may have beside numbers, for messages.
    other_forms: &'static str,
}

const FIELDS: [CronFieldSpec; 7] = [
    CronFieldSpec {
        name: "second",
        first: 0,
        last: 59,
        names: &[],
        other_forms: "",
    },
    CronFieldSpec {
        name: "minute",
        first: 0,
        last: 59,
        names: &[],
        other_forms: "",
    },
    CronFieldSpec {
        name: "hour",
        first: 0,
        last: 23,
        names: &[],
        other_forms: "",
    },
    CronFieldSpec {
        name: "day of the month",
        first: 1,
        last: 31,
        names: &[],
        other_forms: "L, L-3 alone, a W after a day, ",
    },
    CronFieldSpec {
        name: "month",
        first: 1,
        last: 12,
        names: &MONTHS,
        other_forms: "JAN to DEC, ",
    },
    CronFieldSpec {
        name: "weekday",
        first: 1,
        last: 7,
        names: &WEEKDAYS,
        other_forms: "0 for Sunday, SUN to SAT, # or L after a day, ",
    },
    CronFieldSpec {
        name: "year",
        first: 1970,
        last: 2199,
        names: &[],
        other_forms: "",
    },
];

// Indexes into `FIELDS`.
pub(super) const SECOND: usize = 0;
pub(super) const MINUTE: usize = 1;
pub(super) const HOUR: usize = 2;
pub(super) const DAY: usize = 3;
pub(super) const MONTH: usize = 4;
pub(super) const WEEKDAY: usize = 5;
const YEAR: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum CronDialect {
    /// cron, Kubernetes and Spring: Sunday is 0 or 7.
    Unix,
    /// Quartz and AWS: Sunday is 1.
    Quartz,
}

/// Splits off the zone that an expression names, as `CRON_TZ=ZONE` or `TZ=ZONE` in front, or as its last word.
pub(super) fn split_off_zone(text: &str) -> (&str, Option<&str>) {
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

/// Whether the text is meant as a single time. No cron expression begins with four digits.
pub(super) fn is_single_time(text: &str) -> bool {
    text.bytes().take_while(u8::is_ascii_digit).count() >= 4 && text.split_whitespace().count() < 5
}

/// The stored form of an expression without a zone. Durations and single times are not checked here.
pub(super) fn translate(text: &str) -> Result<String, String> {
    if let Some(rate) = call_argument(text, "rate") {
        return translate_interval(rate).ok_or_else(|| {
            format!("expected minutes, hours or days, as in \"rate(5 minutes)\", got {text:?}")
        });
    }
    if let Some(every) = translate_interval(text) {
        return Ok(every);
    }
    if let Some(time) = call_argument(text, "at")
        && is_single_time(time)
    {
        return Ok(time.to_owned());
    }
    if text.starts_with("@every") || is_single_time(text) {
        return Ok(text.to_owned());
    }

    let first_word = text.split_whitespace().next();
    let is_meant_as_interval = first_word.is_some_and(|word| word.eq_ignore_ascii_case("every"))
        || text.starts_with("PT")
        || text.ends_with(char::is_alphabetic) && parse_duration_ms(text).is_ok();
    if is_meant_as_interval {
        return Err(format!(
            "expected an interval in seconds, minutes, hours or days, as in \"every 30 minutes\" or \"every 15s\", got {text:?}. \
             For times of the clock or the calendar, write cron: \"50 * * * *\" is every hour at minute 50, \"2 4 * * *\" every \
             day at 04:02, and \"@weekly\" every Sunday"
        ));
    }

    let fields = call_argument(text, "cron").unwrap_or(text);
    let words: Vec<&str> = fields.split_whitespace().collect();
    if is_crontab_line(&words) {
        // The command is not quoted, because it may have a password.
        return Err(format!(
            "{EXPECTED_EXPRESSION}, got more words after one. Leave out the user and the command of a crontab line, and check the \
             name of a time zone"
        ));
    }

    if text.starts_with('@') {
        check_nickname(text)?;
        return Ok(text.to_owned());
    }
    translate_fields(text, &words)
}

/// The text between the parentheses of AWS's `rate(…)`, `at(…)` or `cron(…)`.
fn call_argument<'a>(text: &'a str, function: &str) -> Option<&'a str> {
    let parenthesized = text.strip_prefix(function)?;
    let argument = parenthesized.strip_prefix('(')?.strip_suffix(')')?;
    Some(argument.trim())
}

/// Validates a name such as `@daily`.
fn check_nickname(text: &str) -> Result<(), String> {
    if CronPattern::parse(text).is_some() {
        return Ok(());
    }

    let hint = if text == "@reboot" {
        ": a schedule belongs to no machine"
    } else {
        ""
    };
    Err(format!(
        "expected @yearly, @monthly, @weekly, @daily, @hourly or @every with a duration, got {text:?}{hint}"
    ))
}

/// The index in [`FIELDS`] of the expression's first word, and the expression's dialect.
fn detect_layout(text: &str, words: &[&str]) -> Result<(usize, CronDialect), String> {
    let is_aws = call_argument(text, "cron").is_some();
    // Quartz and AWS demand a `?` for the day or the weekday. Its position shows whether six fields
    // end with a year.
    let has_question_mark =
        |first_field: usize| words[DAY - first_field] == "?" || words[WEEKDAY - first_field] == "?";

    match words.len() {
        6 if is_aws || has_question_mark(MINUTE) => Ok((MINUTE, CronDialect::Quartz)),
        7 if has_question_mark(SECOND) => Ok((SECOND, CronDialect::Quartz)),
        count if is_aws => Err(format!(
            "cron(…): expected the 6 fields of AWS (minute, hour, day, month, weekday, year), got {count}"
        )),
        5 => Ok((MINUTE, CronDialect::Unix)),
        6 if is_single_time(words[5]) => Err(format!(
            "expected a weekday as the last of 6 fields, got {:?}. For a year, write AWS's 6 fields in cron(…), or \
             Quartz's 7",
            words[5]
        )),
        6 => Ok((SECOND, CronDialect::Unix)),
        count => {
            let hint = if count == 7 {
                ". Quartz's 7 fields need ? as the day or the weekday"
            } else {
                ""
            };
            Err(format!(
                "{EXPECTED_EXPRESSION}: that is 5 fields (minute, hour, day, month, weekday), or 6 with seconds first, got {count}{hint}"
            ))
        }
    }
}

/// The stored form of the expression `text`, whose fields are `words`.
fn translate_fields(text: &str, words: &[&str]) -> Result<String, String> {
    let (first_field, dialect) = detect_layout(text, words)?;
    let order_hint = if first_field == SECOND && words.len() == 6 {
        " (6 fields begin with the second)"
    } else {
        ""
    };

    let mut fields = ["0", "*", "*", "*", "*", "*", "*"].map(str::to_owned);
    for (index, word) in (first_field..).zip(words) {
        fields[index] = match (index, word.to_ascii_uppercase().as_str()) {
            (DAY, "$") => "L".to_owned(),
            // The last day of Quartz's week. Spring rejects it.
            (WEEKDAY, "L") if words.len() > 5 => "SAT".to_owned(),
            _ => translate_field(index, word, dialect)
                .map_err(|error| format!("{}: {error}{order_hint}", FIELDS[index].name))?,
        };
    }

    let is_any = |field: &str| field == "*" || field == "?";
    let has_day_and_weekday = !is_any(&fields[DAY]) && !is_any(&fields[WEEKDAY]);
    if has_day_and_weekday && dialect == CronDialect::Quartz {
        return Err(
            "expected ? as the day or the weekday, as AWS does, got values for both".to_owned(),
        );
    }
    if has_day_and_weekday && fields[DAY].starts_with("L-") && !fields[WEEKDAY].starts_with('+') {
        return Err(format!(
            "weekday: expected * beside {}, or + in front for days that match both, got {:?}",
            fields[DAY], fields[WEEKDAY]
        ));
    }

    // Only Quartz's seven fields can store a year, and they need a `?`.
    if fields[YEAR] != "*" {
        if fields[DAY] != "?" {
            let unused = if is_any(&fields[WEEKDAY]) {
                WEEKDAY
            } else {
                DAY
            };
            fields[unused] = "?".to_owned();
        }
        return Ok(fields.join(" "));
    }

    let stored = &fields[first_field..YEAR];
    Ok(if stored == words {
        text.to_owned()
    } else {
        stored.join(" ")
    })
}

/// The stored form of `5 seconds` or `5 min`, also after `every` or `@every`, and of `every 15s`, `every hour` and `every day`.
fn translate_interval(text: &str) -> Option<String> {
    let words: Vec<&str> = text.split_whitespace().take(4).collect();
    let is_every = |word: &str| word.eq_ignore_ascii_case("every") || word == "@every";

    match words[..] {
        [first, word] if is_every(first) => match unit_letter(word) {
            // Other schedulers mean local midnight, and an interval would count in UTC.
            Some('d') => Some("@daily".to_owned()),
            Some(letter) => Some(format!("@every 1{letter}")),
            // In fugit, `1M` is a month.
            None if word.contains('M') => None,
            None => parse_duration_ms(word)
                .is_ok()
                .then(|| format!("@every {word}")),
        },
        [first, count, unit] if is_every(first) => counted_interval(count, unit),
        [count, unit] => counted_interval(count, unit),
        _ => None,
    }
}

fn counted_interval(count: &str, unit: &str) -> Option<String> {
    let letter = unit_letter(unit)?;
    count
        .parse::<f64>()
        .is_ok()
        .then(|| format!("@every {count}{letter}"))
}

fn unit_letter(word: &str) -> Option<char> {
    let word = word.to_ascii_lowercase();
    match word.strip_suffix('s').unwrap_or(&word) {
        "second" | "sec" => Some('s'),
        "minute" | "min" => Some('m'),
        "hour" | "hr" => Some('h'),
        "day" => Some('d'),
        _ => None,
    }
}

/// Whether a whole expression is followed by a word that is no field.
fn is_crontab_line(words: &[&str]) -> bool {
    let is_command_word = |word: &&str| {
        let word = word.to_ascii_uppercase();
        let longest_letter_run = word
            .split(|c: char| !c.is_ascii_alphabetic())
            .map(str::len)
            .max()
            .unwrap_or_default();
        let is_path = longest_letter_run > 0 && word.starts_with(['/', '.', '~', '$']);
        let names_weekday = WEEKDAYS.iter().any(|day| word.contains(&day[..3]));
        is_path || (longest_letter_run > 3 && !names_weekday)
    };

    let has_words_after_nickname = matches!(words, [name, _, ..] if name.starts_with('@'));
    has_words_after_nickname || words.iter().skip(5).any(is_command_word)
}

/// The stored form of the field at `index` of [`FIELDS`].
fn translate_field(index: usize, word: &str, dialect: CronDialect) -> Result<String, String> {
    let is_quartz_weekday = dialect == CronDialect::Quartz && index == WEEKDAY;
    let always_translates = is_quartz_weekday || index == YEAR;
    if word == "*" || (!always_translates && is_valid_field(index, word)) {
        return Ok(word.to_owned());
    }

    let mut text = word.to_ascii_uppercase();
    for name in FIELDS[index].names {
        text = text.replace(name, &name[..3]);
    }
    reject_step_after_name(index, &text)?;

    // A leading `+` means that both the day and the weekday must match.
    let (plus, list) = text.split_at(usize::from(text.starts_with('+')));
    let mut entries = Vec::new();
    for entry in list.split(',') {
        let translated = if is_quartz_weekday {
            translate_quartz_weekdays(entry, word)?
        } else {
            translate_list_entry(index, entry, dialect)?
        };
        entries.push(translated);
    }

    let stored = format!("{plus}{}", entries.join(","));
    if is_valid_field(index, &stored) {
        return Ok(stored);
    }

    let CronFieldSpec {
        first,
        last,
        other_forms,
        ..
    } = FIELDS[index];
    let hint = invalid_field_hint(index, &text);
    Err(format!(
        "expected {first} to {last}, {other_forms}*, lists, ranges or steps such as */2, got {word:?}{hint}"
    ))
}

fn is_valid_field(index: usize, text: &str) -> bool {
    let mut fields = ["*"; 7];
    fields[index] = text;
    CronPattern::parse(&fields.join(" ")).is_some()
}

/// Rejects entries such as `MON/2`, and suggests a list instead.
fn reject_step_after_name(index: usize, text: &str) -> Result<(), String> {
    let names = FIELDS[index].names;
    let has_step_after_name = |entry: &&str| {
        names
            .iter()
            .any(|name| entry.starts_with(&format!("{}/", &name[..3])))
    };
    let Some(entry) = text.split(',').find(has_step_after_name) else {
        return Ok(());
    };

    let (from, step) = entry.split_at(3);
    let lists = match index {
        WEEKDAY => weekday_step_readings(from, step),
        _ => expand_steps_to_names(index, &format!("{from}-DEC{step}")),
    };
    Err(format!(
        "expected a list, because Quartz ignores a step after a name: write {lists}"
    ))
}

/// Translates one list entry of Quartz's weekday field into names. Errors quote `whole_field`.
fn translate_quartz_weekdays(entry: &str, whole_field: &str) -> Result<String, String> {
    let Some(named) = weekday_names(entry, 1) else {
        return Err(format!(
            "expected 1 (Sunday) to 7 (Saturday) as in Quartz and AWS, or SUN to SAT, got {whole_field:?}"
        ));
    };
    let stored = translate_list_entry(WEEKDAY, &named, CronDialect::Quartz)?;

    // Quartz counts the steps of numbers, but would ignore them after their names.
    if entry.starts_with(char::is_alphabetic) {
        Ok(stored)
    } else {
        Ok(expand_steps_to_names(WEEKDAY, &stored))
    }
}

/// The advice at the end of the error about an invalid field. Empty if there is none.
fn invalid_field_hint(index: usize, text: &str) -> &'static str {
    let mut words = text.split(|c: char| !c.is_ascii_alphabetic());
    let is_random = words.any(|word| word == "H") || text.contains('~');
    if is_random {
        return ". For a time by chance, as with Jenkins's H, write a number and set jitter";
    }

    let is_time_step = index < DAY && text.starts_with("*/");
    let mut numbers = text
        .split(|c: char| !c.is_ascii_digit())
        .filter_map(|number| number.parse::<usize>().ok());
    if is_time_step && numbers.any(|step| step > FIELDS[index].last) {
        return ". For a longer step, write @every with a duration";
    }

    ""
}

/// Parses a number or a three-letter name that the field at `index` allows.
fn parse_field_value(index: usize, text: &str) -> Option<usize> {
    let spec = &FIELDS[index];
    let value = match spec.names.iter().position(|name| name[..3] == *text) {
        Some(position) => position + 1,
        None => text.parse().ok()?,
    };

    let is_sunday_as_zero = index == WEEKDAY && value == 0;
    ((spec.first..=spec.last).contains(&value) || is_sunday_as_zero).then_some(value)
}

/// Parses a step such as `/5`. A missing step is 1.
fn parse_step(step: &str) -> Option<usize> {
    let Some(digits) = step.get(1..) else {
        return Some(1);
    };
    let size: u8 = digits.parse().ok()?;
    (size > 0).then_some(usize::from(size))
}

/// Rewrites a step from a value (`5/10`) and a range that wraps (`22-2`). Other list entries stay.
fn translate_list_entry(index: usize, text: &str, dialect: CronDialect) -> Result<String, String> {
    let CronFieldSpec {
        first, last, names, ..
    } = FIELDS[index];
    let is_quartz = dialect == CronDialect::Quartz;
    let (range, step) = text.split_at(text.find('/').unwrap_or(text.len()));

    let steps_over_all = matches!(range, "" | "*") && !step.is_empty();
    if steps_over_all {
        return Ok(match index {
            YEAR => format!("{first}-{last}{step}"),
            WEEKDAY if is_quartz => format!("SUN-SAT{step}"),
            _ => format!("*{step}"),
        });
    }

    let (from, to) = match range.split_once('-') {
        Some((from, to)) => (from, Some(to)),
        None => (range, None),
    };
    let start = parse_field_value(index, from);
    let end = to.and_then(|to| parse_field_value(index, to));
    let has_invalid_bound = start.is_none() || (to.is_some() && end.is_none());
    if index == YEAR && has_invalid_bound {
        return Err(format!("expected {first} to {last}, got {text:?}"));
    }
    let Some((start, step_size)) = start.zip(parse_step(step)) else {
        return Ok(text.to_owned());
    };

    // Names stay names, because their numbers differ between dialects.
    let format_value = |value: usize| match names.get(value.wrapping_sub(1)) {
        Some(name) if range.contains(char::is_alphabetic) => name[..3].to_owned(),
        _ => value.to_string(),
    };

    let steps_from_value = to.is_none() && !step.is_empty();
    if steps_from_value {
        return match index {
            WEEKDAY if is_quartz => Ok(format!("{from}-SAT{step}")),
            WEEKDAY if start > 0 && (last - start) % step_size == 0 => Err(format!(
                "expected a list for {text:?}, because Spring counts up to Sunday and Kubernetes up to \
                 Saturday: write {}",
                weekday_step_readings(from, step)
            )),
            WEEKDAY => Ok(format!("{from}-{}{step}", format_value(SATURDAY))),
            _ if start == first && index != YEAR => Ok(format!("*{step}")),
            _ => Ok(format!("{from}-{}{step}", format_value(last))),
        };
    }

    let wraps = |end: &usize| start > *end && index != YEAR && from != "SUN";
    let Some(end) = end.filter(wraps) else {
        return Ok(text.to_owned());
    };

    // A step after a name stays, for the warning that Quartz ignores it.
    let keeps_step = !step.is_empty() && from.starts_with(char::is_alphabetic);
    let format_range = |from, to| {
        if from == to && !(keeps_step && from == start) {
            format_value(from)
        } else {
            format!("{}-{}{step}", format_value(from), format_value(to))
        }
    };

    // The steps continue across the end of the field.
    let before_wrap = format_range(start, last);
    let first_after_wrap = first + step_size - 1 - (last - start) % step_size;
    if first_after_wrap > end {
        return Ok(before_wrap);
    }
    Ok(format!(
        "{before_wrap},{}",
        format_range(first_after_wrap, end)
    ))
}

/// Replaces the steps in a field of months or weekdays with lists of names, which mean the same to
/// all schedulers.
pub(super) fn expand_steps_to_names(index: usize, field: &str) -> String {
    let entries: Vec<String> = field
        .split(',')
        .map(|entry| expand_step(index, entry).unwrap_or_else(|| entry.to_owned()))
        .collect();
    entries.join(",")
}

/// Lists the months or weekdays that one entry matches. `None` if it has no step or is invalid.
fn expand_step(index: usize, entry: &str) -> Option<String> {
    if !entry.contains('/') {
        return None;
    }

    let mut fields = ["*"; 6];
    fields[index] = entry;
    let parsed = CronPattern::parse(&fields.join(" "))?.cron.pattern;
    let matched = if index == WEEKDAY {
        parsed.days_of_week
    } else {
        parsed.months
    };

    // The names count from 1, so 0 (Sunday) wraps to the last one.
    let names = FIELDS[index].names;
    let name = |value: &u16| &names[(usize::from(*value) + names.len() - 1) % names.len()][..3];
    let listed: Vec<&str> = matched.values().iter().map(name).collect();
    Some(listed.join(","))
}

/// The lists that a step from a weekday can mean: up to Sunday, or up to Saturday.
fn weekday_step_readings(from: &str, step: &str) -> String {
    let from = if from == "7" { "SUN" } else { from };
    let mut lists = ["SUN", "SAT"]
        .map(|to| expand_steps_to_names(WEEKDAY, &format!("{from}-{to}{step}")))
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
        let is_step_or_ordinal = before.ends_with(['/', '#']);
        if is_step_or_ordinal {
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
