//! Parses a job from JSON, such as a line of NDJSON.
//!
//! The keys are named like the options of `enqueue`. The payload is the text of the JSON value, byte for byte, with its
//! white space and repeated keys. Unknown and repeated keys are errors. `null` means "not given", but a payload of `null`
//! is the text `null`. A value of another type is accepted if it has one meaning, such as a number as an id.

use hourhand_core::aliases::KindAliases;
use hourhand_core::job::{ConcurrencyKey, DueTime, IdReservation, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event;
use hourhand_core::words;
use hourhand_store::JobAmendment;
use hourhand_util::units;

use self::values::{
    parse_meta, parse_payload, parse_string, parse_string_or_integer, parse_text_with,
};
use crate::fields::{RawJsonObject, excerpt};

pub mod keys;
mod values;

/// Why the JSON of a job, a target, an edit or a schedule is invalid. The message names the key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct JobInputError(String);

hourhand_core::error_into_string!(JobInputError);

impl From<String> for JobInputError {
    fn from(message: String) -> Self {
        Self(message)
    }
}

/// Parses a job. `now_ms` is the current time since 1970, and `source` says who enqueues.
///
/// # Errors
/// When the job is wrong. The message names the key.
pub fn parse(text: &[u8], now_ms: u64, source: &str) -> Result<NewJob, JobInputError> {
    let fields = RawJsonObject::parse(text, keys::JOB)?;

    let Some(kind) = fields.get("kind") else {
        return Err(JobInputError(
            "kind: expected the kind of the job, got none".to_owned(),
        ));
    };
    let kind = Name::new(&parse_string("kind", kind)?)
        .map_err(|error| JobInputError(format!("kind: {error}")))?;
    let mut job = NewJob {
        source: source.to_owned(),
        ..NewJob::new(kind)
    };

    set_options(&mut job, &fields)?;
    job.due = parse_due_time(&fields, now_ms)?.unwrap_or(DueTime::NOW);
    job = with_expiry(job, &fields, now_ms)?;
    job = with_key_batch_and_id_options(job, &fields)?;
    job = with_deadline(job, &fields, now_ms)?;
    job.payload = parse_payload(
        fields.get_including_null("payload"),
        fields.get("payload_base64"),
    )?;
    job = with_event(job, &fields)?;

    job.validate()?;
    Ok(job)
}

/// Sets the optional fields of the job that each come from one key.
fn set_options(job: &mut NewJob, fields: &RawJsonObject<'_>) -> Result<(), String> {
    if let Some(raw) = fields.get("queue") {
        job.queue = parse_name("queue", raw)?;
    }
    if let Some(raw) = fields.get("id") {
        job.id = Some(parse_job_id("id", raw)?);
    }
    if let Some(raw) = fields.get("on_conflict") {
        job.on_conflict = parse_text_with("on_conflict", raw, str::parse)?;
        if job.id.is_none() {
            return Err("on_conflict: expected an id beside it, got none".to_owned());
        }
    }

    if let Some(raw) = fields.get("priority") {
        job.priority = parse_text_with("priority", raw, str::parse)?;
    }
    if let Some(raw) = fields.get("timeout") {
        let timeout_ms = parse_text_with("timeout", raw, units::parse_duration_ms_rounded)?;
        job.timeout_ms = Some(timeout_ms);
    }
    if let Some(raw) = fields.get("max_attempts") {
        let invalid = || {
            format!(
                "max_attempts: expected a whole number, got {}",
                excerpt(raw)
            )
        };
        let number = parse_text_with("max_attempts", raw, units::parse_whole_number)
            .map_err(|_| invalid())?;
        job.max_attempts = Some(number.try_into().map_err(|_| invalid())?);
    }

    if let Some(raw) = fields.get("traceparent") {
        job.traceparent = Some(parse_string("traceparent", raw)?);
    }
    if let Some(raw) = fields.get("meta") {
        job.meta = parse_meta(raw)?;
    }
    Ok(())
}

fn with_expiry(job: NewJob, fields: &RawJsonObject<'_>, now_ms: u64) -> Result<NewJob, String> {
    let Some(raw) = fields.get("expires_in") else {
        return Ok(job);
    };

    let expires_in_ms = parse_text_with("expires_in", raw, units::parse_duration_ms_rounded)?;
    job.expiring_in(expires_in_ms, now_ms)
        .map_err(|error| format!("expires_in: {error}, got {}", excerpt(raw)))
}

/// Sets the deadline from its key, or else validates the one in the job's metadata.
fn with_deadline(job: NewJob, fields: &RawJsonObject<'_>, now_ms: u64) -> Result<NewJob, String> {
    if let Some(raw) = fields.get("deadline") {
        let deadline = parse_text_with("deadline", raw, |text| parse_time_or_delay(text, now_ms))?;
        return job
            .with_deadline(deadline, now_ms)
            .map_err(|error| format!("deadline {}: {error}", excerpt(raw)));
    }

    // The metadata may be a copy of another job's.
    if let Some(deadline_ms) = job.deadline_ms(now_ms) {
        job.clone()
            .with_deadline(DueTime::At(deadline_ms), now_ms)
            .map_err(|error| format!("meta: hourhand.deadline: {error}"))?;
    }
    Ok(job)
}

/// Turns the job into an event for a run, if its keys or its metadata name one.
fn with_event(mut job: NewJob, fields: &RawJsonObject<'_>) -> Result<NewJob, String> {
    if let Some(raw) = fields.get("event_id") {
        job = job.with_event_id(&parse_string_or_integer("event_id", raw)?);
    }

    match (fields.get("to"), fields.get("event")) {
        (None, None) => Ok(event::from_meta(job)?),
        (Some(run_id), Some(name)) => {
            let run_id = parse_job_id("to", run_id)?;
            let name = parse_string("event", name)?;
            job.into_event(&run_id, &name)
                .map_err(|error| format!("event: {error}"))
        }
        (Some(_), None) => {
            Err("to: expected the name of an event beside it, got no event".to_owned())
        }
        (None, Some(_)) => Err("event: expected the id of its workflow in to, got none".to_owned()),
    }
}

/// Adds the job's key, its batch, and the settings of its id.
fn with_key_batch_and_id_options(
    mut job: NewJob,
    fields: &RawJsonObject<'_>,
) -> Result<NewJob, String> {
    if let Some(raw) = fields.get("ordering_key") {
        let key = parse_string_or_integer("ordering_key", raw)?;
        job = job.with_only_key(ConcurrencyKey::Ordering(&key))?;
    }
    if let Some(raw) = fields.get("limit_key") {
        if fields.get("ordering_key").is_some() {
            return Err(
                "limit_key: expected either ordering_key or limit_key, got both".to_owned(),
            );
        }
        let key = parse_string_or_integer("limit_key", raw)?;
        job = job.with_only_key(ConcurrencyKey::Limit(&key))?;
    }

    if let Some(raw) = fields.get("after_batch") {
        if job.key().is_some() {
            return Err("after_batch: expected no ordering_key or limit_key beside it".to_owned());
        }
        let batch = parse_string_or_integer("after_batch", raw)?;
        job = job.with_key(ConcurrencyKey::AfterBatch(&batch));
    }
    if let Some(raw) = fields.get("batch") {
        job = job.in_batch(&parse_string_or_integer("batch", raw)?);
    }

    for key in ["id_until", "at_latest"] {
        if fields.get(key).is_some() && job.id.is_none() {
            return Err(format!("{key}: expected an id beside it, got none"));
        }
    }
    if let Some(raw) = fields.get("id_until") {
        job = job.id_until(parse_text_with("id_until", raw, parse_id_until)?);
    }
    if let Some(raw) = fields.get("at_latest") {
        let max_delay_ms = parse_text_with("at_latest", raw, units::parse_duration_ms_rounded)?;
        job = job.at_latest(max_delay_ms);
    }
    Ok(job)
}

fn parse_name(key: &str, raw: &str) -> Result<Name, String> {
    Name::new(&parse_string_or_integer(key, raw)?).map_err(|error| format!("{key}: {error}"))
}

fn parse_job_id(key: &str, raw: &str) -> Result<JobId, String> {
    JobId::new(&parse_string_or_integer(key, raw)?).map_err(|error| format!("{key}: {error}"))
}

/// The job that a cancel or a reschedule is for, and its new due time.
pub struct CancelOrRescheduleTarget {
    pub id: JobId,
    pub kind: Option<Name>,
    pub queue: Option<Name>,
    pub due: Option<DueTime>,
    /// The target means a job under either name of a renamed kind.
    pub aliases: KindAliases,
}

impl CancelOrRescheduleTarget {
    /// The target with the names under which jobs are stored.
    pub fn with_aliases(self, aliases: &KindAliases) -> Self {
        let stored_name = |name: Name| aliases.stored_name(&name).clone();
        Self {
            kind: self.kind.map(stored_name),
            queue: self.queue.map(stored_name),
            aliases: aliases.clone(),
            ..self
        }
    }

    /// Whether it may mean a job with this kind and queue.
    pub fn matches(&self, kind: &Name, queue: &Name) -> bool {
        let is_match = |wanted: &Option<Name>, name| {
            let stored_name = self.aliases.stored_name(name);
            wanted.as_ref().is_none_or(|wanted| wanted == stored_name)
        };
        is_match(&self.kind, kind) && is_match(&self.queue, queue)
    }
}

/// Parses a target. The other keys of a job are ignored, so that the JSON of an enqueue also cancels its job.
///
/// # Errors
/// When the target is wrong. The message names the key.
pub fn parse_target(text: &[u8], now_ms: u64) -> Result<CancelOrRescheduleTarget, JobInputError> {
    let fields = RawJsonObject::parse(text, keys::JOB)?;
    let Some(id) = fields.get("id") else {
        return Err(JobInputError(
            "id: expected the id of the job, got none".to_owned(),
        ));
    };

    let optional_name = |key: &str| fields.get(key).map(|raw| parse_name(key, raw)).transpose();
    Ok(CancelOrRescheduleTarget {
        id: parse_job_id("id", id)?,
        kind: optional_name("kind")?,
        queue: optional_name("queue")?,
        due: parse_due_time(&fields, now_ms)?,
        aliases: KindAliases::default(),
    })
}

/// The id in the JSON of a job or a target, whose other values may be wrong.
pub fn parse_id(text: &[u8]) -> Option<JobId> {
    let fields = RawJsonObject::parse(text, keys::JOB).ok()?;
    let valid_id = |key: &str| parse_job_id(key, fields.get(key)?).ok();
    if let Some(id) = valid_id("id") {
        return Some(id);
    }

    // The id of an event's job is derived from the event and its run.
    let event = event::WorkflowEventRef {
        name: valid_id("event")?.to_string(),
        id: valid_id("event_id").map(|id| id.to_string()),
    };
    Some(event.job_id(&valid_id("to")?))
}

/// Parses an edit of a job: its new payload, whether to retry it, and its new deadline.
///
/// # Errors
/// When the edit is wrong. The message names the key.
pub fn parse_edit(
    text: &[u8],
    now_ms: u64,
) -> Result<(JobAmendment, Option<DueTime>), JobInputError> {
    let fields = RawJsonObject::parse(text, keys::EDIT)?;

    let retry = match fields.get("retry") {
        None | Some("false") => false,
        Some("true") => true,
        Some(raw) => {
            return Err(JobInputError(format!(
                "retry: expected true or false, got {}",
                excerpt(raw)
            )));
        }
    };
    let deadline = match fields.get("deadline") {
        Some(raw) => Some(parse_text_with("deadline", raw, |text| {
            parse_time_or_delay(text, now_ms)
        })?),
        None => None,
    };
    let priority = match fields.get("priority") {
        Some(raw) => Some(parse_text_with("priority", raw, str::parse)?),
        None => None,
    };
    let payload = match (
        fields.get_including_null("payload"),
        fields.get("payload_base64"),
    ) {
        (None, None) if deadline.is_some() || priority.is_some() => None,
        (None, None) => {
            return Err(JobInputError(
                "payload: expected payload or payload_base64, got neither".to_owned(),
            ));
        }
        (text, base64) => Some(parse_payload(text, base64)?),
    };

    let amendment = JobAmendment {
        payload,
        priority,
        meta: Vec::new(),
        requeue: retry,
    };
    Ok((amendment, deadline))
}

/// Parses how long a job reserves its id: `started`, `ended` or a duration.
pub fn parse_id_until(text: &str) -> Result<IdReservation, JobInputError> {
    if words::is(text, "started") {
        return Ok(IdReservation::Started);
    }
    if words::is(text, "ended") {
        return Ok(IdReservation::Ended);
    }

    units::parse_duration_ms_rounded(text)
        .map(IdReservation::For)
        .map_err(|error| JobInputError(format!("expected started, ended or a duration: {error}")))
}

/// Parses a time if the text begins with a year, and else a duration.
pub fn parse_time_or_delay(text: &str, now_ms: u64) -> Result<DueTime, units::UnitParseError> {
    let begins_with_year = text
        .split_once('-')
        .is_some_and(|(year, _)| year.len() == 4 && year.parse::<u16>().is_ok());

    if begins_with_year {
        units::parse_due_time_ms(text, now_ms).map(DueTime::At)
    } else {
        units::parse_delay_ms(text).map(DueTime::In)
    }
}

/// The due time from `delay` or `at`, if either is given.
fn parse_due_time(fields: &RawJsonObject<'_>, now_ms: u64) -> Result<Option<DueTime>, String> {
    match (fields.get("delay"), fields.get("at")) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err("at: expected either delay or at, got both".to_owned()),
        (Some(raw), None) => {
            let delay_ms = parse_text_with("delay", raw, units::parse_delay_ms)?;
            Ok(Some(DueTime::In(delay_ms)))
        }
        (None, Some(raw)) => {
            let due_ms = parse_text_with("at", raw, |text| units::parse_due_time_ms(text, now_ms))?;
            Ok(Some(DueTime::At(due_ms)))
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use hourhand_core::job::{OnConflict, PAYLOAD_BYTES_MAX, Priority};

    use super::*;

    const NOW: u64 = 1_790_000_000_000;

    fn job(text: &str) -> Result<NewJob, String> {
        parse(text.as_bytes(), NOW, "test").map_err(|error| error.to_string())
    }

    #[test]
    fn hidden_keys_are_dropped() {
        let job = job(
            r#"{"kind":"k","meta":{"hourhand.request":"1f.2e","a":"b","hourhand.awaited":"1"}}"#,
        );
        assert_eq!(job.expect("valid").meta, [("a".to_owned(), "b".to_owned())]);
    }

    #[test]
    fn every_key_sets_its_field_of_the_job() {
        let job = job(concat!(
            r#"{"kind":"k","payload":{"a":1},"delay":"1h30m","id":"7","on_conflict":"replace","queue":"q","#,
            r#""priority":"low","max_attempts":3,"timeout":"2s","meta":{"b":"1","a":"é"},"traceparent":"00-ab-cd-01"}"#
        ))
        .expect("valid");
        assert_eq!((job.kind.as_str(), job.queue.as_str()), ("k", "q"));
        assert_eq!(&job.payload[..], br#"{"a":1}"#);
        assert_eq!(job.due, DueTime::In(5_400_000));
        assert_eq!(job.id.expect("id").as_str(), "7");
        assert_eq!(job.on_conflict, OnConflict::Replace);
        assert_eq!(job.priority, Priority::Low);
        assert_eq!((job.max_attempts, job.timeout_ms), (Some(3), Some(2_000)));
        assert_eq!(
            job.meta,
            [
                ("b".to_owned(), "1".to_owned()),
                ("a".to_owned(), "é".to_owned())
            ]
        );
        assert_eq!(job.traceparent.as_deref(), Some("00-ab-cd-01"));
        assert_eq!(job.source, "test");
    }

    #[test]
    fn a_job_may_expire() {
        let job = job(r#"{"kind":"k","delay":"1m","expires_in":"10m"}"#).expect("valid");
        assert_eq!(
            job.meta,
            [("hourhand.expires_in".to_owned(), "600000".to_owned())]
        );
    }

    #[test]
    fn a_kind_is_enough_and_null_is_not_given() {
        let plain = job(r#"{"kind":"k"}"#).expect("valid");
        assert_eq!(
            (plain.queue.as_str(), plain.due, plain.payload.len()),
            ("k", DueTime::NOW, 0)
        );
        let nulls = job(
            r#"{"kind":"k","delay":null,"at":null,"id":null,"on_conflict":null,"queue":null,"priority":null,"max_attempts":null,"timeout":null,"meta":null,"traceparent":null,"payload_base64":null}"#,
        );
        assert_eq!(nulls, Ok(plain));
    }

    #[test]
    fn the_payload_is_the_values_own_text() {
        for text in [
            "[]",
            "{}",
            r#"{"x":[],"y":{}}"#,
            r#"{"b":1,"a":2,"a":3}"#,
            "[ 1 ]",
            r#""""#,
            "null",
            "0",
            "1e400",
            "18446744073709551616",
            "0.1000",
            r#""\u0041\/é""#,
            "{ \"a\" :\t1 }",
        ] {
            let line = format!("{{\"kind\":\"k\", \"payload\" : {text} }}");
            assert_eq!(&job(&line).expect(text).payload[..], text.as_bytes());
        }
        assert_eq!(
            &job(r#"{"kind":"k","payload_base64":"/wA="}"#)
                .expect("valid")
                .payload[..],
            b"\xff\x00"
        );
    }

    #[test]
    fn an_invalid_job_is_rejected_with_the_key_at_fault() {
        for (line, part) in [
            (r#"{"kind":"k","payload":1"#, "expected one JSON object"),
            (r#"["k"]"#, "expected one JSON object"),
            (
                r#"{"kind":"k"} {"kind":"k"}"#,
                "trailing characters at column 14",
            ),
            (r#"{"kind":"k","payload":{"a":}}"#, "at column 28"),
            (
                r#"{"kind":"k","paylod":1}"#,
                r#"unknown key "paylod": expected one of kind, payload"#,
            ),
            (
                r#"{"kind":"k","kind":"k"}"#,
                "kind: expected once, got it twice",
            ),
            (r#"{"kind":"k","id":null,"id":"7"}"#, "id: expected once"),
            (r#"{"payload":1}"#, "kind: expected the kind"),
            (r#"{"kind":null}"#, "kind: expected the kind"),
            (r#"{"kind":7}"#, "kind: expected a text in quotes, got 7"),
            (r#"{"kind":"a b"}"#, "kind: invalid name"),
            (r#"{"kind":""}"#, "kind: invalid name"),
            (r#"{"kind":"k","queue":"a*"}"#, "queue: invalid name"),
            (r#"{"kind":"k","id":" 7"}"#, "id: invalid id"),
            (r#"{"kind":"k","id":7.5}"#, "id: expected a text"),
            (
                r#"{"kind":"k","on_conflict":"keep"}"#,
                "on_conflict: expected an id beside it",
            ),
            (
                r#"{"kind":"k","id":"7","on_conflict":"maybe"}"#,
                "on_conflict: invalid value",
            ),
            (r#"{"kind":"k","delay":5}"#, "as in 5s"),
            (r#"{"kind":"k","delay":"5"}"#, "as in 5s"),
            (r#"{"kind":"k","delay":"-1s"}"#, "negative"),
            (
                r#"{"kind":"k","delay":"1s","at":"2026-12-01T09:00:00Z"}"#,
                "either delay or at",
            ),
            (r#"{"kind":"k","at":"1969-12-31T23:59:59Z"}"#, "before 1970"),
            (r#"{"kind":"k","priority":1}"#, "priority: invalid priority"),
            (
                r#"{"kind":"k","max_attempts":"five"}"#,
                "max_attempts: expected a whole number",
            ),
            (
                r#"{"kind":"k","max_attempts":5.5}"#,
                "max_attempts: expected a whole number",
            ),
            (
                r#"{"kind":"k","max_attempts":-1}"#,
                "max_attempts: expected a whole number",
            ),
            (r#"{"kind":"k","max_attempts":0}"#, "max_attempts of 0"),
            (r#"{"kind":"k","timeout":"0s"}"#, "timeout of 0 ms"),
            (
                r#"{"kind":"k","meta":["a"]}"#,
                "meta: expected an object of texts",
            ),
            (
                r#"{"kind":"k","meta":{"a":[1]}}"#,
                r#"meta: expected a text in quotes, got [1] for "a""#,
            ),
            (
                r#"{"kind":"k","meta":{"a":"1","a":"2"}}"#,
                r#"got "a" twice"#,
            ),
            (r#"{"kind":"k","meta":{"":"1"}}"#, "empty meta key"),
            (
                r#"{"kind":"k","meta":{"hourhand.schedule":"s"}}"#,
                "meta: hourhand.schedule: only Hourhand",
            ),
            (
                r#"{"kind":"k","meta":{"hourhand.expires_in":"1m"}}"#,
                "meta: hourhand.expires_in: expected",
            ),
            (r#"{"kind":"k","expires_in":"5"}"#, "expires_in: "),
            (
                r#"{"kind":"k","expires_in":"1h","delay":"2h"}"#,
                "expires_in: expected longer than until the job is due",
            ),
            (
                r#"{"kind":"k","payload":1,"payload_base64":"MQ=="}"#,
                "either payload or payload_base64",
            ),
            (r#"{"kind":"k","payload_base64":"MQ"}"#, "expected base64"),
            (
                r#"{"kind":"k","payload_base64":"M Q=="}"#,
                "expected base64",
            ),
        ] {
            let message = job(line).expect_err(line);
            assert!(message.contains(part), "{line}: {message}");
        }
        assert!(
            parse(b"{\"kind\":\"k\xff\"}", NOW, "")
                .expect_err("bytes")
                .to_string()
                .contains("not UTF-8 at byte 11")
        );
    }

    #[test]
    fn a_payload_may_have_a_mebibyte_and_not_a_byte_more() {
        let line =
            |bytes: usize| format!(r#"{{"kind":"k","payload":"{}"}}"#, "x".repeat(bytes - 2));
        assert!(job(&line(PAYLOAD_BYTES_MAX)).is_ok());
        assert!(
            job(&line(PAYLOAD_BYTES_MAX + 1))
                .expect_err("too large")
                .contains("1048577 bytes")
        );

        let line = |bytes: usize| {
            format!(
                r#"{{"kind":"k","payload_base64":"{}"}}"#,
                BASE64.encode(vec![0xff; bytes])
            )
        };
        assert!(job(&line(PAYLOAD_BYTES_MAX)).is_ok());
        assert!(
            job(&line(PAYLOAD_BYTES_MAX + 1))
                .expect_err("too large")
                .contains("1 MiB")
        );
        assert!(
            job(&line(4 * PAYLOAD_BYTES_MAX))
                .expect_err("too large")
                .contains("1 MiB")
        );
    }

    #[test]
    fn a_deeply_nested_payload_is_accepted() {
        let deep = "[".repeat(200_000) + &"]".repeat(200_000);
        let line = format!(r#"{{"kind":"k","payload":{deep}}}"#);
        assert_eq!(job(&line).expect("valid").payload.len(), 400_000);
    }
}
