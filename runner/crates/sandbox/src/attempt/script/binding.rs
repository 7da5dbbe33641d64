//! Finds the parameters of a `.sql` handler in the payload and the job. No message quotes a value.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use hourhand_core::job::facts::{Facts, META_SCHEDULED_FOR};
use hourhand_core::outcome::capped;
use hourhand_sql::{Dialect, Statement, Value};
use hourhand_util::units::rfc3339;
use jiff::Timestamp;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;

use crate::GuestJob;
use crate::module::script::{Fact, Form, Moment, Source, Step};

/// The size of all parameters together, in bytes. A file can name one large value many times.
const BYTES_MAX: usize = 16 << 20;
/// How many keys of the payload a message lists, and how many bytes of each.
const KEYS_SHOWN: usize = 20;
const KEY_BYTES_SHOWN: usize = 64;

type Object<'a> = BTreeMap<String, &'a RawValue>;

/// The parameters of each statement.
///
/// # Errors
/// What the payload lacks, or where it has a list that `IN` cannot take.
pub(super) fn parameters(
    steps: &[Step],
    dialect: Dialect,
    job: &GuestJob,
) -> Result<Vec<Vec<Value>>, String> {
    let mut payload = Payload {
        bytes: &job.payload,
        objects: BTreeMap::new(),
    };
    let mut total_bytes = 0;
    let mut value_of = |source| {
        let value = match source {
            &Source::Fact(fact) => of_job(fact, job)?,
            Source::Payload(keys) => payload
                .value(keys)
                .map_err(|reason| format!("for :{keys}, {reason}"))?,
        };
        total_bytes += value.bytes();
        if total_bytes > BYTES_MAX {
            return Err(format!(
                "the values of all :names may have {BYTES_MAX} bytes, and these have more"
            ));
        }
        Ok(value)
    };

    let mut per_statement = Vec::new();
    for step in steps {
        let parameters = step
            .sources
            .iter()
            .map(&mut value_of)
            .collect::<Result<Vec<_>, _>>()?;
        let statement = Statement {
            parameters: &parameters,
            ..step.statement()
        };
        statement.check_lists(dialect)?;
        per_statement.push(parameters);
    }
    Ok(per_statement)
}

fn of_job(fact: Fact, job: &GuestJob) -> Result<Value, String> {
    let (text, form) = match fact {
        Fact::JobId => return Ok(Value::Text(job.id.clone())),
        Fact::Attempt => return Ok(Value::Integer(job.attempt.into())),
        Fact::Time(Moment::Enqueued, form) => (Some(rfc3339(job.enqueued_ms)), form),
        Fact::Time(Moment::Scheduled, form) => {
            let scheduled_for = Facts::of(&job.meta).scheduled_for().map(str::to_owned);
            (scheduled_for, form)
        }
    };
    if form == Form::Rfc3339 {
        return Ok(text.map_or(Value::Null, Value::Text));
    }

    // With NULL, the statement would match no row, and the job would complete.
    let parsed = text.and_then(|text| {
        let time = text.parse::<Timestamp>().ok()?;
        let local_day = Pieces::parse(&text).ok()?.date();
        Some((time, local_day))
    });
    let Some((time, day)) = parsed else {
        return Err(format!(
            "{} needs a job of a schedule: give another job the time with --meta {META_SCHEDULED_FOR}=2026-12-01T09:00:00Z",
            fact.name()
        ));
    };

    Ok(match form {
        Form::Milliseconds => Value::Milliseconds(time.as_millisecond()),
        Form::Day => Value::Time(day.to_string()),
        // As Django and Rails write it, so that equal times are equal texts in SQLite.
        Form::Utc | Form::Rfc3339 => {
            let text = time.strftime("%F %T%.6f").to_string();
            Value::Time(text.trim_end_matches(".000000").to_owned())
        }
    })
}

struct Payload<'a> {
    bytes: &'a [u8],
    /// The objects that are parsed so far, by their dotted paths. That of the payload is empty.
    objects: BTreeMap<&'a str, Object<'a>>,
}

impl<'a> Payload<'a> {
    fn value(&mut self, path: &'a str) -> Result<Value, String> {
        let json = self.json(path)?;
        Value::from_json(json)
            .ok_or_else(|| "expected text, got half of a surrogate pair".to_owned())
    }

    /// The JSON text at a dotted path such as `order.id`.
    fn json(&mut self, path: &'a str) -> Result<&'a str, String> {
        let (parent_path, key) = path.rsplit_once('.').unwrap_or(("", path));
        let parent_name = || {
            if parent_path.is_empty() {
                "the payload".to_owned()
            } else {
                format!("the payload's {parent_path}")
            }
        };

        let bytes = if parent_path.is_empty() {
            self.bytes
        } else {
            self.json(parent_path)?.as_bytes()
        };
        let object = match self.objects.entry(parent_path) {
            Entry::Occupied(parsed) => parsed.into_mut(),
            Entry::Vacant(new) => new.insert(serde_json::from_slice(bytes).map_err(|_| {
                format!(
                    "expected {} to be a JSON object with the key {key:?}, got {}",
                    parent_name(),
                    what(bytes)
                )
            })?),
        };

        match object.get(key) {
            Some(json) => Ok(json.get()),
            None => Err(format!(
                "expected the key {key:?} in {}, got {}",
                parent_name(),
                keys_of(object)
            )),
        }
    }
}

/// Names the type of a value that is no object.
fn what(bytes: &[u8]) -> &'static str {
    if bytes.is_empty() {
        return "nothing";
    }

    match serde_json::from_slice::<&RawValue>(bytes).map(|json| json.get().as_bytes()) {
        Ok([b'[', ..]) => "an array",
        Ok([b'"', ..]) => "a string",
        Ok(b"null") => "null",
        Ok(b"true" | b"false") => "a boolean",
        Ok([b'{', ..]) | Err(_) => "invalid JSON",
        Ok(_) => "a number",
    }
}

fn keys_of(object: &Object<'_>) -> String {
    let quote = |key: &String| format!("{:?}", capped(key.clone(), KEY_BYTES_SHOWN));
    let keys = object
        .keys()
        .take(KEYS_SHOWN)
        .map(quote)
        .collect::<Vec<_>>()
        .join(", ");
    match object.len() {
        0 => "no keys".to_owned(),
        1..=KEYS_SHOWN => format!("only {keys}"),
        count => format!("{keys} and {} more", count - KEYS_SHOWN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(text: &str, payload: &str) -> Result<Vec<Value>, String> {
        let job = GuestJob {
            id: "j".into(),
            payload: payload.to_owned().into(),
            ..GuestJob::default()
        };
        bound_in(text, &job)
    }

    fn bound_in(text: &str, job: &GuestJob) -> Result<Vec<Value>, String> {
        let script = crate::Script::parse(text.as_bytes()).unwrap();
        let (dialect, steps) = script.steps(None, hourhand_sql::Access::Write).unwrap();
        parameters(steps, dialect, job).map(|all| all.concat())
    }

    #[test]
    fn values_keep_their_digits_and_their_text() {
        let text = |text: &str| Value::Text(text.to_owned());
        for (json, expected) in [
            ("-9223372036854775808", Value::Integer(i64::MIN)),
            (
                "9223372036854775808",
                Value::Decimal("9223372036854775808".to_owned()),
            ),
            (
                "0.10000000000000000000000000000000010",
                Value::Decimal("0.10000000000000000000000000000000010".to_owned()),
            ),
            ("1e999", Value::Decimal("1e999".to_owned())),
            (r#""'; \u00e9""#, text("'; é")),
            ("false", Value::Boolean(false)),
            ("null", Value::Null),
            ("[1.10, {}]", Value::Json("[1.10, {}]".to_owned())),
        ] {
            let payload = format!(r#" {{"a": {json} , "b": {{"c": {json}}}}}"#);
            assert_eq!(
                bound("select :a; select :b.c", &payload),
                Ok(vec![expected; 2])
            );
        }
    }

    #[test]
    fn job_fields_need_no_json_payload() {
        let facts = bound(
            "select :hourhand.job_id, :hourhand.scheduled_for",
            "no JSON",
        );
        assert_eq!(facts, Ok(vec![Value::Text("j".to_owned()), Value::Null]));
    }

    #[test]
    fn times_are_in_utc_and_the_day_is_the_schedules() {
        let meta = vec![(
            META_SCHEDULED_FOR.to_owned(),
            "2026-01-01T02:00:00+08:00".to_owned(),
        )];
        let job = GuestJob {
            enqueued_ms: 1_250,
            meta,
            ..GuestJob::default()
        };
        let text = "select :hourhand.scheduled_utc, :hourhand.scheduled_ms, :hourhand.scheduled_day, :hourhand.enqueued_utc";
        let expected = vec![
            Value::Time("2025-12-31 18:00:00".into()),
            Value::Milliseconds(1_767_204_000_000),
            Value::Time("2026-01-01".into()),
            Value::Time("1970-01-01 00:00:01.250000".into()),
        ];
        assert_eq!(bound_in(text, &job), Ok(expected));
        assert!(
            bound(text, "")
                .unwrap_err()
                .starts_with(":hourhand.scheduled_utc needs a job of a schedule")
        );
    }

    #[test]
    fn an_unfit_payload_is_described_without_its_values() {
        for (payload, expected) in [
            (
                "",
                "expected the payload to be a JSON object with the key \"a\", got nothing",
            ),
            ("[\"secret\"]", "got an array"),
            ("{secret", "got invalid JSON"),
            (
                "{}",
                "for :a.b, expected the key \"a\" in the payload, got no keys",
            ),
            (
                r#"{"a": "secret"}"#,
                "the payload's a to be a JSON object with the key \"b\", got a string",
            ),
            (
                r#"{"a": {"B": "secret", "c": 1}}"#,
                "\"b\" in the payload's a, got only \"B\", \"c\"",
            ),
            (
                r#"{"a": {"b": "secret\ud800"}}"#,
                "half of a surrogate pair",
            ),
        ] {
            let message = bound("select :a.b", payload).unwrap_err();
            assert!(
                message.contains(expected) && !message.contains("secret"),
                "{message}"
            );
        }
    }

    #[test]
    fn the_total_size_of_parameters_is_limited() {
        let large = format!(r#"{{"a": "{}"}}"#, "x".repeat(1 << 20));
        assert!(
            bound(&"select :a;".repeat(16), &large)
                .unwrap_err()
                .contains("may have 16777216 bytes")
        );
    }
}
