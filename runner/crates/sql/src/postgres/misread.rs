//! Finds text that PostgreSQL would take for another value, because of the type of its placeholder.

use postgres_protocol::Oid;

use super::values::JSONS;
use crate::time_text::TimestampText;
use crate::{SqlDriverError, SqlValue};

const TIMESTAMP: Oid = 1114;
const TIMESTAMP_ARRAY: Oid = 1115;
/// Longer text is no time.
const TIME_BYTES_MAX: usize = 100;
const MONTHS_AND_DAYS: &str = "january february march april may june july august september october november december \
    monday tuesday wednesday thursday friday saturday sunday";

/// Text that a placeholder of one type misreads.
#[derive(Clone, Copy)]
enum Misreading {
    /// JSON takes `123` for a number.
    JsonScalar,
    /// `timestamp` drops the offset.
    Offset,
    /// `timestamp` takes a time in UTC for a local one.
    UtcAsLocal,
}

impl Misreading {
    /// How a placeholder of this type would misread the value, if it would.
    fn of(value: &SqlValue, placeholder: Oid, is_outside_utc: bool) -> Option<Self> {
        match (value, placeholder) {
            (SqlValue::Text(text), TIMESTAMP) => Self::of_time(text, is_outside_utc),
            (SqlValue::Texts(texts), TIMESTAMP_ARRAY) => {
                let mut texts = texts.iter().flatten();
                texts.find_map(|text| Self::of_time(text, is_outside_utc))
            }
            (SqlValue::Json(list), TIMESTAMP_ARRAY) => {
                let texts = serde_json::from_str(list).ok()?;
                Self::of(&SqlValue::Texts(texts), placeholder, is_outside_utc)
            }
            (SqlValue::Text(text), _) if JSONS.contains(&placeholder) => {
                let text = text.trim();
                let is_scalar =
                    text.parse::<f64>().is_ok() || ["true", "false", "null"].contains(&text);
                is_scalar.then_some(Self::JsonScalar)
            }
            _ => None,
        }
    }

    fn of_time(text: &str, is_outside_utc: bool) -> Option<Self> {
        let text = text.trim();
        let is_in_utc = match TimestampText::parse(text) {
            Some(time) => time.has_zone().then(|| time.is_in_utc())?,
            None => is_utc(zone_after_time_of_day(text)?),
        };

        if is_in_utc {
            is_outside_utc.then_some(Self::UtcAsLocal)
        } else {
            Some(Self::Offset)
        }
    }

    fn message(self, number: usize) -> String {
        match self {
            Self::JsonScalar => format!(
                "parameter {number} is a string that JSON would take for a number, a boolean or null: write \
                 to_jsonb(PARAMETER::text) to keep it a string, or PARAMETER::text::jsonb if it is JSON"
            ),
            Self::Offset => format!(
                "parameter {number} has an offset, which a timestamp without a zone would drop: write PARAMETER::timestamptz, \
                 or = any(PARAMETER::timestamptz[]) for a list, to convert it to the session's zone"
            ),
            Self::UtcAsLocal => format!(
                "parameter {number} is in UTC, but this session's now() gives a timestamp without a zone local times. If the \
                 column holds local times, write PARAMETER::timestamptz. If it holds UTC, set time_zone = \"UTC\" for the database"
            ),
        }
    }
}

/// The zone of a time such as `2026-01-02 10:00:00 PST`, or `Fri Jan 2 10:00:00 +0800 2026`.
fn zone_after_time_of_day(text: &str) -> Option<&str> {
    if text.len() > TIME_BYTES_MAX {
        return None;
    }

    let (_, after_hours) = text.split_once(':')?;
    let after_time =
        after_hours.trim_start_matches(|c: char| c.is_ascii_digit() || ":.".contains(c));
    after_time.split([' ', ',']).find(|word| is_zone(word))
}

fn is_zone(word: &str) -> bool {
    let word = word.to_lowercase();
    let is_month_or_day = MONTHS_AND_DAYS
        .split(' ')
        .any(|name| name.starts_with(&word));

    // Words of two letters are AM, PM or an era.
    let is_name = word.len() > 2 && word.starts_with(char::is_alphabetic) && !is_month_or_day;
    is_name || word == "z" || word.starts_with(['+', '-'])
}

/// Whether a zone is `UTC`, `Etc/UTC`, `GMT+0000`, `+00:00` or the like.
fn is_utc(zone: &str) -> bool {
    let name = zone.trim_end_matches(['+', '-', '0', ':']).to_lowercase();
    ["", "z", "utc", "gmt"].contains(&name.trim_start_matches("etc/"))
}

/// Whether [`check`] can fail, so that a commit must wait for it.
pub(super) fn is_possible(parameters: &[SqlValue], is_outside_utc: bool) -> bool {
    parameters.iter().any(|value| {
        [JSONS[0], TIMESTAMP, TIMESTAMP_ARRAY]
            .iter()
            .any(|placeholder| Misreading::of(value, *placeholder, is_outside_utc).is_some())
    })
}

/// Checks parameters against the types that the server has resolved for their placeholders.
pub(super) fn check(
    parameters: &[SqlValue],
    types: &[Oid],
    is_outside_utc: bool,
) -> Result<(), SqlDriverError> {
    for (index, (value, placeholder)) in parameters.iter().zip(types).enumerate() {
        if let Some(misreading) = Misreading::of(value, *placeholder, is_outside_utc) {
            return Err(SqlDriverError::WrongValue(misreading.message(index + 1)));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_that_its_placeholder_would_change_is_refused() {
        const JSONB: Oid = 3802;
        const TEXT: Oid = 25;
        const TIMESTAMPTZ: Oid = 1184;

        for (text, placeholder, is_outside_utc, is_refused) in [
            ("123", JSONB, false, true),
            ("null", JSONB, false, true),
            ("123", TEXT, false, false),
            ("{\"a\": 1}", JSONB, false, false),
            ("2026-01-02T10:00:00+08:00", TIMESTAMP, false, true),
            ("2026-01-02 10:00:00-05", TIMESTAMP, false, true),
            ("2026-01-02T10:00:00+08:00", TIMESTAMPTZ, true, false),
            ("2026-01-02T10:00:00.5+00:00", TIMESTAMP, false, false),
            ("2026-01-02T10:00:00Z", TIMESTAMP, false, false),
            ("2026-01-02T10:00:00Z", TIMESTAMP, true, true),
            ("2026-01-02 10:00:00", TIMESTAMP, true, false),
            ("2026-01-02 10:00:00 UTC", TIMESTAMP, false, false),
            ("2026-01-02 10:00:00 UTC", TIMESTAMP, true, true),
            ("2026-01-02 10:00:00 PST", TIMESTAMP, false, true),
            ("Fri, 02 Jan 2026 10:00:00 +0800", TIMESTAMP, false, true),
            ("Fri Jan  2 10:00:00 pst 2026", TIMESTAMP, false, true),
            ("Jan 2 2026 10:00 AM PST", TIMESTAMP, false, true),
            ("Fri Jan 02 2026 10:00:00 GMT+0000", TIMESTAMP, false, false),
            ("2026-01-02 10:00:00 Etc/UTC", TIMESTAMP, false, false),
            ("2026/01/02 10:00:00+08:00", TIMESTAMP, false, true),
            ("Jan 2 2026 10:00:00Z", TIMESTAMP, true, true),
            ("10:00 AM January 2, 2026", TIMESTAMP, true, false),
            ("2026-01-02 10:00 PM", TIMESTAMP, true, false),
        ] {
            let parameters = [SqlValue::Text(text.to_owned())];
            let checked = check(&parameters, &[placeholder], is_outside_utc);
            assert_eq!(checked.is_err(), is_refused, "{text} for {placeholder}");
        }

        let list = [SqlValue::Texts(vec![
            None,
            Some("2026-01-02T10:00:00+08:00".to_owned()),
        ])];
        assert!(is_possible(&list, false) && check(&list, &[TIMESTAMP_ARRAY], false).is_err());
    }
}
