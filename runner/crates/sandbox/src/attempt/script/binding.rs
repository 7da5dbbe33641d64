//! Finds the parameters of a `.sql` handler in the payload and the job. No message quotes a value.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use hourhand_core::job::facts::{META_SCHEDULED_FOR, ReservedMetadata};
use hourhand_core::outcome::capped;
use hourhand_sql::{SqlDialect, SqlValue, Statement};
use hourhand_util::units::rfc3339;
use jiff::Timestamp;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;

use crate::GuestJob;
use crate::module::script::{
    JobTimestampKind, SqlJobFieldParameter, SqlParameterSource, SqlScriptStatement, TimestampFormat,
};

/// The size of all parameters together, in bytes. A file can name one large value many times.
const PARAMETER_BYTES_MAX: usize = 16 << 20;
/// How many keys of the payload a message lists, and how many bytes of each.
const KEYS_SHOWN: usize = 20;
const KEY_BYTES_SHOWN: usize = 64;

type RawJsonObject<'a> = BTreeMap<String, &'a RawValue>;

/// The parameters of each statement.
///
/// # Errors
/// What the payload lacks, or where it has a list that `IN` cannot take.
pub(super) fn bind_parameters(
    parsed_statements: &[SqlScriptStatement],
    dialect: SqlDialect,
    job: &GuestJob,
) -> Result<Vec<Vec<SqlValue>>, String> {
    let mut payload = LazyJsonPayload {
        bytes: &job.payload,
        objects: BTreeMap::new(),
    };
    let mut total_bytes = 0;
    let mut value_of = |source| {
        let value = match source {
            &SqlParameterSource::Job(field) => job_field_value(field, job)?,
            SqlParameterSource::Payload(keys) => payload
                .value_at(keys)
                .map_err(|reason| format!("for :{keys}, {reason}"))?,
        };
        total_bytes += value.memory_bytes();
        if total_bytes > PARAMETER_BYTES_MAX {
            return Err(format!(
                "the values of all :names may have {PARAMETER_BYTES_MAX} bytes, and these have more"
            ));
        }
        Ok(value)
    };

    let mut per_statement = Vec::new();
    for parsed in parsed_statements {
        let parameters = parsed
            .sources
            .iter()
            .map(&mut value_of)
            .collect::<Result<Vec<_>, _>>()?;
        let statement = Statement {
            parameters: &parameters,
            ..parsed.statement()
        };
        statement.check_lists(dialect)?;
        per_statement.push(parameters);
    }
    Ok(per_statement)
}

fn job_field_value(field: SqlJobFieldParameter, job: &GuestJob) -> Result<SqlValue, String> {
    let (text, time_format) = match field {
        SqlJobFieldParameter::JobId => return Ok(SqlValue::Text(job.id.clone())),
        SqlJobFieldParameter::Attempt => return Ok(SqlValue::Integer(job.attempt.into())),
        SqlJobFieldParameter::Time(JobTimestampKind::Enqueued, time_format) => {
            (Some(rfc3339(job.enqueued_ms)), time_format)
        }
        SqlJobFieldParameter::Time(JobTimestampKind::Scheduled, time_format) => {
            let scheduled_for = ReservedMetadata::new(&job.meta)
                .scheduled_for()
                .map(str::to_owned);
            (scheduled_for, time_format)
        }
    };
    if time_format == TimestampFormat::Rfc3339 {
        return Ok(text.map_or(SqlValue::Null, SqlValue::Text));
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
            field.name()
        ));
    };

    Ok(match time_format {
        TimestampFormat::Milliseconds => SqlValue::Milliseconds(time.as_millisecond()),
        TimestampFormat::Day => SqlValue::Time(day.to_string()),
        // As Django and Rails write it, so that equal times are equal texts in SQLite.
        TimestampFormat::Utc | TimestampFormat::Rfc3339 => {
            let text = time.strftime("%F %T%.6f").to_string();
            SqlValue::Time(text.trim_end_matches(".000000").to_owned())
        }
    })
}

struct LazyJsonPayload<'a> {
    bytes: &'a [u8],
    /// The objects that are parsed so far, by their dotted paths. That of the payload is empty.
    objects: BTreeMap<&'a str, RawJsonObject<'a>>,
}

impl<'a> LazyJsonPayload<'a> {
    fn value_at(&mut self, path: &'a str) -> Result<SqlValue, String> {
        let json = self.json_at(path)?;
        SqlValue::from_json(json)
            .ok_or_else(|| "expected text, got half of a surrogate pair".to_owned())
    }

    /// The JSON text at a dotted path such as `order.id`.
    fn json_at(&mut self, path: &'a str) -> Result<&'a str, String> {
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
            self.json_at(parent_path)?.as_bytes()
        };
        let object = match self.objects.entry(parent_path) {
            Entry::Occupied(parsed) => parsed.into_mut(),
            Entry::Vacant(new) => new.insert(serde_json::from_slice(bytes).map_err(|_| {
                format!(
                    "expected {} to be a JSON object with the key {key:?}, got {}",
                    parent_name(),
                    json_type_name(bytes)
                )
            })?),
        };

        match object.get(key) {
            Some(json) => Ok(json.get()),
            None => Err(format!(
                "expected the key {key:?} in {}, got {}",
                parent_name(),
                describe_keys(object)
            )),
        }
    }
}

/// Names the type of a value that is no object.
fn json_type_name(bytes: &[u8]) -> &'static str {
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

fn describe_keys(object: &RawJsonObject<'_>) -> String {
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

    fn bind_payload(text: &str, payload: &str) -> Result<Vec<SqlValue>, String> {
        let job = GuestJob {
            id: "j".into(),
            payload: payload.to_owned().into(),
            ..GuestJob::default()
        };
        bind_job(text, &job)
    }

    fn bind_job(text: &str, job: &GuestJob) -> Result<Vec<SqlValue>, String> {
        let script = crate::SqlScript::parse(text.as_bytes()).unwrap();
        let (dialect, statements) = script
            .statements_for(None, hourhand_sql::DatabaseAccess::Write)
            .unwrap();
        bind_parameters(statements, dialect, job).map(|all| all.concat())
    }

    #[test]
    fn values_keep_their_digits_and_their_text() {
        let text = |text: &str| SqlValue::Text(text.to_owned());
        for (json, expected) in [
            ("-9223372036854775808", SqlValue::Integer(i64::MIN)),
            (
                "9223372036854775808",
                SqlValue::Decimal("9223372036854775808".to_owned()),
            ),
            (
                "0.10000000000000000000000000000000010",
                SqlValue::Decimal("0.10000000000000000000000000000000010".to_owned()),
            ),
            ("1e999", SqlValue::Decimal("1e999".to_owned())),
            (r#""'; \u00e9""#, text("'; é")),
            ("false", SqlValue::Boolean(false)),
            ("null", SqlValue::Null),
            ("[1.10, {}]", SqlValue::Json("[1.10, {}]".to_owned())),
        ] {
            let payload = format!(r#" {{"a": {json} , "b": {{"c": {json}}}}}"#);
            assert_eq!(
                bind_payload("select :a; select :b.c", &payload),
                Ok(vec![expected; 2])
            );
        }
    }

    #[test]
    fn job_fields_need_no_json_payload() {
        let values = bind_payload(
            "select :hourhand.job_id, :hourhand.scheduled_for",
            "no JSON",
        );
        assert_eq!(
            values,
            Ok(vec![SqlValue::Text("j".to_owned()), SqlValue::Null])
        );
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
            SqlValue::Time("2025-12-31 18:00:00".into()),
            SqlValue::Milliseconds(1_767_204_000_000),
            SqlValue::Time("2026-01-01".into()),
            SqlValue::Time("1970-01-01 00:00:01.250000".into()),
        ];
        assert_eq!(bind_job(text, &job), Ok(expected));
        assert!(
            bind_payload(text, "")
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
            let message = bind_payload("select :a.b", payload).unwrap_err();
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
            bind_payload(&"select :a;".repeat(16), &large)
                .unwrap_err()
                .contains("may have 16777216 bytes")
        );
    }
}
