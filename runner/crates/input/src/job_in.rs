//! Parses a job from JSON, such as a line of NDJSON.
//!
//! The keys are named like the options of `enqueue`. The payload is the text of the JSON value, byte for byte, with its
//! white space and repeated keys. Unknown and repeated keys are errors. `null` means "not given", but a payload of `null`
//! is the text `null`. A value of another type is accepted if it has one meaning, such as a number as an id.

use hourhand_core::job::{Due, IdUntil, Key as JobKey, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event;
use hourhand_core::words;
use hourhand_store::Amendment;
use hourhand_util::units;

use self::values::{label, meta, parsed, payload, string};
use crate::fields::{fields, shown};

pub mod keys;
mod values;

/// Parses a job. `now_ms` is the current time since 1970, and `source` says who enqueues.
///
/// # Errors
/// When the job is wrong. The message names the key.
pub fn parse(text: &[u8], now_ms: u64, source: &str) -> Result<NewJob, String> {
    let fields = fields(text, keys::JOB)?;
    let field = |key: &str| {
        fields
            .iter()
            .find(|(name, _)| *name == key)
            .map(|(_, raw)| raw.get())
    };
    let given = |key: &str| field(key).filter(|raw| *raw != "null");

    let kind =
        given("kind").ok_or_else(|| "kind: expected the kind of the job, got none".to_owned())?;
    let kind = Name::new(&string("kind", kind)?).map_err(|e| format!("kind: {e}"))?;
    let mut job = NewJob {
        source: source.to_owned(),
        ..NewJob::new(kind)
    };

    if let Some(raw) = given("queue") {
        job.queue = Name::new(&label("queue", raw)?).map_err(|e| format!("queue: {e}"))?;
    }
    if let Some(raw) = given("id") {
        job.id = Some(JobId::new(&label("id", raw)?).map_err(|e| format!("id: {e}"))?);
    }
    if let Some(raw) = given("on_conflict") {
        job.on_conflict = parsed("on_conflict", raw, str::parse)?;
        if job.id.is_none() {
            return Err("on_conflict: expected an id beside it, got none".to_owned());
        }
    }
    if let Some(raw) = given("priority") {
        job.priority = parsed("priority", raw, str::parse)?;
    }
    if let Some(raw) = given("timeout") {
        job.timeout_ms = Some(parsed("timeout", raw, units::rounded_ms)?);
    }
    if let Some(raw) = given("max_attempts") {
        let number = parsed("max_attempts", raw, units::whole)
            .ok()
            .and_then(|number| number.try_into().ok());
        let number = number
            .ok_or_else(|| format!("max_attempts: expected a whole number, got {}", shown(raw)))?;
        job.max_attempts = Some(number);
    }
    if let Some(raw) = given("traceparent") {
        job.traceparent = Some(string("traceparent", raw)?);
    }
    if let Some(raw) = given("meta") {
        job.meta = meta(raw)?;
    }
    job.due = due(given("delay"), given("at"), now_ms)?;
    if let Some(raw) = given("expires_in") {
        let ms = parsed("expires_in", raw, units::rounded_ms)?;
        job = job
            .expiring_in(ms, now_ms)
            .map_err(|e| format!("expires_in: {e}, got {}", shown(raw)))?;
    }
    job = with_keys(job, given)?;
    if let Some(raw) = given("deadline") {
        let deadline = parsed("deadline", raw, |text| when(text, now_ms))?;
        job = job
            .with_deadline(deadline, now_ms)
            .map_err(|e| format!("deadline {}: {e}", shown(raw)))?;
    } else if let Some(ms) = job.deadline_ms(now_ms) {
        // The metadata may be a copy of another job's.
        job.clone()
            .with_deadline(Due::At(ms), now_ms)
            .map_err(|e| format!("meta: hourhand.deadline: {e}"))?;
    }
    job.payload = payload(field("payload"), given("payload_base64"))?;
    if let Some(id) = given("event_id") {
        job = job.with_event_id(&label("event_id", id)?);
    }
    job = match (given("to"), given("event")) {
        (None, None) => event::from_meta(job)?,
        (Some(to), Some(name)) => {
            let to = JobId::new(&label("to", to)?).map_err(|e| format!("to: {e}"))?;
            job.into_event(&to, &string("event", name)?)
                .map_err(|e| format!("event: {e}"))?
        }
        (Some(_), None) => {
            return Err("to: expected the name of an event beside it, got no event".to_owned());
        }
        (None, Some(_)) => {
            return Err("event: expected the id of its run in to, got none".to_owned());
        }
    };
    job.validate()?;
    Ok(job)
}

/// Adds the job's key, its batch, and the settings of its id.
fn with_keys<'a>(
    mut job: NewJob,
    given: impl Fn(&str) -> Option<&'a str>,
) -> Result<NewJob, String> {
    if let Some(raw) = given("ordering_key") {
        job = job.with_only_key(JobKey::Ordering(&label("ordering_key", raw)?))?;
    }
    if let Some(raw) = given("limit_key") {
        if given("ordering_key").is_some() {
            return Err(
                "limit_key: expected either ordering_key or limit_key, got both".to_owned(),
            );
        }
        job = job.with_only_key(JobKey::Limit(&label("limit_key", raw)?))?;
    }
    if let Some(raw) = given("after_batch") {
        if job.key().is_some() {
            return Err("after_batch: expected no ordering_key or limit_key beside it".to_owned());
        }
        job = job.with_key(JobKey::AfterBatch(&label("after_batch", raw)?));
    }
    if let Some(raw) = given("batch") {
        job = job.in_batch(&label("batch", raw)?);
    }
    for key in ["id_until", "at_latest"] {
        if given(key).is_some() && job.id.is_none() {
            return Err(format!("{key}: expected an id beside it, got none"));
        }
    }
    if let Some(raw) = given("id_until") {
        job = job.id_until(parsed("id_until", raw, id_until)?);
    }
    if let Some(raw) = given("at_latest") {
        job = job.at_latest(parsed("at_latest", raw, units::rounded_ms)?);
    }
    Ok(job)
}

/// The job that a cancel or a reschedule is for, and its new due time.
pub struct Target {
    pub id: JobId,
    pub kind: Option<Name>,
    pub queue: Option<Name>,
    pub due: Option<Due>,
}

/// Parses a target. The other keys of a job are ignored, so that the JSON of an enqueue also cancels its job.
///
/// # Errors
/// When the target is wrong. The message names the key.
pub fn parse_target(text: &[u8], now_ms: u64) -> Result<Target, String> {
    let fields = fields(text, keys::JOB)?;
    let given = |key: &str| {
        fields
            .iter()
            .find(|(name, raw)| *name == key && raw.get() != "null")
            .map(|(_, raw)| raw.get())
    };
    let id = given("id").ok_or_else(|| "id: expected the id of the job, got none".to_owned())?;
    let name = |key: &str| {
        given(key)
            .map(|raw| Name::new(&label(key, raw)?).map_err(|e| format!("{key}: {e}")))
            .transpose()
    };
    let (delay, at) = (given("delay"), given("at"));
    Ok(Target {
        id: JobId::new(&label("id", id)?).map_err(|e| format!("id: {e}"))?,
        kind: name("kind")?,
        queue: name("queue")?,
        due: delay.or(at).map(|_| due(delay, at, now_ms)).transpose()?,
    })
}

/// The id in the JSON of a job or a target, whose other values may be wrong.
pub fn parse_id(text: &[u8]) -> Option<JobId> {
    let fields = fields(text, keys::JOB).ok()?;
    let given = |key: &str| {
        let (_, raw) = fields
            .iter()
            .find(|(name, raw)| *name == key && raw.get() != "null")?;
        JobId::new(&label(key, raw.get()).ok()?).ok()
    };
    let id_of_event = || {
        let event = event::EventRef {
            name: given("event")?.to_string(),
            id: given("event_id").map(|id| id.to_string()),
        };
        Some(event.job_id(&given("to")?))
    };
    given("id").or_else(id_of_event)
}

/// Parses an edit of a job: its new payload, whether to retry it, and its new deadline.
///
/// # Errors
/// When the edit is wrong. The message names the key.
pub fn parse_edit(text: &[u8], now_ms: u64) -> Result<(Amendment, Option<Due>), String> {
    let fields = fields(text, keys::EDIT)?;
    let field = |key: &str| {
        fields
            .iter()
            .find(|(name, _)| *name == key)
            .map(|(_, raw)| raw.get())
    };
    let retry = match field("retry") {
        None | Some("null" | "false") => false,
        Some("true") => true,
        Some(raw) => return Err(format!("retry: expected true or false, got {}", shown(raw))),
    };
    let deadline = field("deadline").filter(|raw| *raw != "null");
    let deadline = deadline
        .map(|raw| parsed("deadline", raw, |text| when(text, now_ms)))
        .transpose()?;
    let payload = match (
        field("payload"),
        field("payload_base64").filter(|raw| *raw != "null"),
    ) {
        (None, None) if deadline.is_some() => None,
        (None, None) => {
            return Err("payload: expected payload or payload_base64, got neither".to_owned());
        }
        (text, base64) => Some(payload(text, base64)?),
    };
    Ok((
        Amendment {
            payload,
            meta: Vec::new(),
            requeue: retry,
        },
        deadline,
    ))
}

/// How long others may not have an id: `started`, `ended` or a duration.
pub fn id_until(text: &str) -> Result<IdUntil, String> {
    match text {
        _ if words::is(text, "started") => Ok(IdUntil::Started),
        _ if words::is(text, "ended") => Ok(IdUntil::Ended),
        _ => units::rounded_ms(text)
            .map(IdUntil::For)
            .map_err(|error| format!("expected started, ended or a duration: {error}")),
    }
}

/// Parses a time if the text begins with a year, and else a duration.
pub fn when(text: &str, now_ms: u64) -> Result<Due, String> {
    match text
        .split_once('-')
        .is_some_and(|(year, _)| year.len() == 4 && year.parse::<u16>().is_ok())
    {
        true => units::due_instant_ms(text, now_ms).map(Due::At),
        false => units::delay_ms(text, now_ms).map(Due::In),
    }
}

/// The due time from `delay` or `at`; now without either.
fn due(delay: Option<&str>, at: Option<&str>, now_ms: u64) -> Result<Due, String> {
    match (delay, at) {
        (None, None) => Ok(Due::NOW),
        (Some(_), Some(_)) => Err("at: expected either delay or at, got both".to_owned()),
        (Some(raw), None) => parsed("delay", raw, |t| units::delay_ms(t, now_ms)).map(Due::In),
        (None, Some(raw)) => parsed("at", raw, |t| units::due_instant_ms(t, now_ms)).map(Due::At),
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
        parse(text.as_bytes(), NOW, "test")
    }

    #[test]
    fn hidden_keys_are_dropped() {
        let job = job(
            r#"{"kind":"k","meta":{"hourhand.request":"1f.2e","a":"b","hourhand.awaited":"1"}}"#,
        );
        assert_eq!(job.expect("valid").meta, [("a".to_owned(), "b".to_owned())]);
    }

    #[test]
    fn every_key_counts() {
        let job = job(concat!(
            r#"{"kind":"k","payload":{"a":1},"delay":"1h30m","id":"7","on_conflict":"replace","queue":"q","#,
            r#""priority":"low","max_attempts":3,"timeout":"2s","meta":{"b":"1","a":"é"},"traceparent":"00-ab-cd-01"}"#
        ))
        .expect("valid");
        assert_eq!((job.kind.as_str(), job.queue.as_str()), ("k", "q"));
        assert_eq!(&job.payload[..], br#"{"a":1}"#);
        assert_eq!(job.due, Due::In(5_400_000));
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
            ("k", Due::NOW, 0)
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
    fn what_is_wrong_is_named_by_its_key() {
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
    fn a_nest_of_brackets_is_a_payload_as_any_other() {
        let deep = "[".repeat(200_000) + &"]".repeat(200_000);
        let line = format!(r#"{{"kind":"k","payload":{deep}}}"#);
        assert_eq!(job(&line).expect("valid").payload.len(), 400_000);
    }
}
