//! Numbers, times and durations, as pages show them.

use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use hourhand_admin::operate::dead::headline;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_monitor::snapshot::retries::RetryingJobCount;
use hourhand_util::phrases::human_duration;
use hourhand_util::units::rfc3339;
use maud::{Html, html};
use url::form_urlencoded;

use crate::api::access::tokens::ApiCaller;
use crate::api::routes::page::REDACTED_RUNNER;

/// The parts of an RFC 3339 timestamp.
const DATE: Range<usize> = 0..10;
const CLOCK: Range<usize> = 11..19;
const CLOCK_WITH_MS: Range<usize> = 11..23;

/// A time that is further from now is shown with its date.
const DATELESS_WITHIN_MS: u64 = 12 * 3_600_000;
/// Characters at the end of a long id that are never cut.
const END_KEPT: usize = 8;
/// Characters of an error in a list.
const ERROR_SHOWN: usize = 200;

/// Why a list may lack finished jobs.
pub(crate) const RETENTION_NOTE: &str = "Old finished jobs are deleted. The settings completed_age, completed_count and dead_age decide when.";

/// A number with thin spaces between thousands.
pub(crate) fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.char_indices() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push('\u{202f}');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun, such as "1 run" or "2 runs".
pub(crate) fn format_count_with_noun(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", format_count(count))
}

/// A number of jobs, with the word for them.
pub(crate) fn format_jobs(count: u64) -> String {
    format_count_with_noun(count, "job")
}

/// A number of retrying jobs, with a plus if there may be more.
pub(crate) fn format_retrying(retrying: RetryingJobCount) -> String {
    format_count(retrying.jobs) + if retrying.is_partial { "+" } else { "" }
}

/// An id or a key as a link on one line. A long one is cut before its end, where similar ones
/// differ.
pub(crate) fn truncated_link(address: &str, name: &str) -> Html {
    let end = name
        .char_indices()
        .nth_back(END_KEPT - 1)
        .filter(|(at, _)| *at > END_KEPT);
    html! {
        a.cut href=(address) title=(name) {
            @match end {
                Some((at, _)) => { span.cut { (name[..at]) } span.end { (name[at..]) } }
                None => (name),
            }
        }
    }
}

/// An error after its reason, unless it begins with that word, as "exit code 7" does.
pub(crate) fn format_failure(reason: impl Display, message: &str) -> String {
    let reason = reason.to_string();
    if message.is_empty() {
        reason
    } else if message.starts_with(&format!("{reason} code ")) {
        message.to_owned()
    } else {
        format!("{reason}: {message}")
    }
}

/// The error of a job on one line.
pub(crate) fn last_error(view: &JobView, caller: &ApiCaller) -> Option<String> {
    let error = view.error.as_ref()?;
    if !caller.may_read_payloads {
        return Some(format!(
            "{} (the text is hidden from this token)",
            error.reason
        ));
    }

    let message = cause_first(headline(&error.message));
    let line = format_failure(error.reason, &message);
    Some(line.chars().take(ERROR_SHOWN).collect())
}

/// Moves a leading request with its URL to the end, because lists cut their lines.
fn cause_first(line: String) -> String {
    let Some((request, cause)) = line.split_once(": ") else {
        return line;
    };

    let last_word = request.rsplit(' ').next().unwrap_or_default();
    if last_word.contains("://") {
        format!("{cause} ({request})")
    } else {
        line
    }
}

/// A size for people.
pub(crate) fn format_size(bytes: u64) -> String {
    match bytes {
        0..10_240 => format_count_with_noun(bytes, "byte"),
        10_240..10_485_760 => format!("{} KiB", format_count(bytes >> 10)),
        _ => format!("{} MiB", format_count(bytes >> 20)),
    }
}

/// A measured duration, with two or three digits.
pub(crate) fn format_micros(us: u64) -> String {
    match us {
        0..10_000 => format!("{:.2} ms", us as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", us / 1_000),
        1_000_000..10_000_000 => format!("{:.1} s", us as f64 / 1e6),
        _ => human_duration(Duration::from_micros(us)),
    }
}

/// How far a time is from now.
pub(crate) fn from_now(at_ms: u64, now_ms: u64) -> String {
    if at_ms > now_ms {
        format!(
            "in {}",
            human_duration(Duration::from_millis(at_ms - now_ms))
        )
    } else {
        format!(
            "{} ago",
            human_duration(Duration::from_millis(now_ms - at_ms))
        )
    }
}

/// A time of today by the clock, any other with its date. The script shows it in the viewer's zone.
pub(crate) fn time(at_ms: u64, now_ms: u64) -> Html {
    let at = rfc3339(at_ms);
    if at_ms.abs_diff(now_ms) > DATELESS_WITHIN_MS {
        return html! { time datetime=(at) { (date_and_clock(&at)) } };
    }
    html! { time datetime=(at) { (at.get(CLOCK).unwrap_or(&at)) " UTC" } }
}

/// A time by the clock, and UTC beside it.
pub(crate) fn clock_time(at_ms: u64) -> Html {
    let at = rfc3339(at_ms);
    html! { time datetime=(at) data-utc { (at.get(CLOCK).unwrap_or(&at)) " UTC" } }
}

/// A time with its date, and UTC beside it.
pub(crate) fn full_time(at_ms: u64) -> Html {
    let at = rfc3339(at_ms);
    html! { time datetime=(at) data-utc { (date_and_clock(&at)) } }
}

/// A time to the millisecond, and UTC beside it.
pub(crate) fn exact_time(at_us: u64) -> Html {
    let at = rfc3339(at_us / 1_000);
    html! { time datetime=(at) data-utc { (at.get(CLOCK_WITH_MS).unwrap_or(&at)) " UTC" } }
}

fn date_and_clock(at: &str) -> String {
    match (at.get(DATE), at.get(CLOCK)) {
        (Some(date), Some(clock)) => format!("{date} {clock} UTC"),
        _ => at.to_owned(),
    }
}

/// The URL of a page with these parameters, without the empty ones. It is relative, so a proxy may
/// add any prefix. Ids are never a part of the path, because browsers resolve `..` there.
pub(crate) fn link(path: &str, parameters: &[(&str, &str)]) -> String {
    let path = if path.starts_with('/') {
        format!(".{path}")
    } else {
        path.to_owned()
    };

    let non_empty = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(non_empty)
        .finish();
    if query.is_empty() {
        path
    } else {
        format!("{path}?{query}")
    }
}

/// The name of a runner as a link to its page, unless the name is hidden.
pub(crate) fn runner_link(name: &str) -> Html {
    html! {
        @if name == REDACTED_RUNNER {
            (name)
        } @else {
            a href=(link("/runner", &[("name", name)])) { (name) }
        }
    }
}

/// The URL of a job's page.
pub(crate) fn job_url(queue: &Name, id: &JobId) -> String {
    link("/job", &[("queue", queue.as_str()), ("id", id.as_str())])
}

/// Shows the parts between backticks as code.
pub(crate) fn with_code(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::names::{JobId, Name};

    use super::*;

    #[test]
    fn numbers_have_thin_spaces() {
        assert_eq!(
            [0, 999, 1_000, 1_234_567].map(format_count).join(" "),
            "0 999 1\u{202f}000 1\u{202f}234\u{202f}567"
        );
    }

    #[test]
    fn durations_have_one_unit() {
        let texts = [
            161,
            9_999,
            10_000,
            999_999,
            3_240_000,
            41_000_000,
            240_000_000,
        ]
        .map(format_micros);
        assert_eq!(
            texts,
            [
                "0.16 ms", "10.00 ms", "10 ms", "999 ms", "3.2 s", "41 s", "4 min"
            ]
        );
        assert_eq!(
            (from_now(5_000, 1_000), from_now(0, 600_000)),
            ("in 4 s".to_owned(), "10 min ago".to_owned())
        );
    }

    #[test]
    fn a_time_has_its_date_when_the_day_matters() {
        let now_ms = 1_796_115_600_000;
        assert!(
            time(now_ms - 1_000, now_ms)
                .into_string()
                .ends_with(">08:59:59 UTC</time>")
        );
        assert!(
            time(now_ms - 86_400_000, now_ms)
                .into_string()
                .ends_with(">2026-11-30 09:00:00 UTC</time>")
        );
        assert!(
            exact_time(now_ms * 1_000 + 7_900)
                .into_string()
                .ends_with(">09:00:00.007 UTC</time>")
        );
    }

    #[test]
    fn any_id_fits_into_a_link() {
        let queue = Name::new("q").expect("a name");
        let id = JobId::new("../a b&c=ü").expect("an id");
        assert_eq!(
            job_url(&queue, &id),
            "./job?queue=q&id=..%2Fa+b%26c%3D%C3%BC"
        );
        assert_eq!(link("/jobs", &[("q", "")]), "./jobs");
    }
}
