//! Writes a job as the HTTP API and the outbox table take it.

use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::checked_job::CheckedJob;
use crate::durations::{millis_rounded_up, unix_ms};
use crate::fields::{Due, JobFields, Priority};
use crate::finite::FiniteCheck;

/// A payload or a result as JSON. `()` and unit structs are empty, but `None` stays `null`.
pub fn to_json_or_empty<T: Serialize + ?Sized>(value: &T) -> serde_json::Result<Vec<u8>> {
    let bytes = serde_json::to_vec(value)?;
    let is_unit = size_of_val(value) == 0 && bytes == b"null";
    Ok(if is_unit { Vec::new() } else { bytes })
}

/// Like [`to_json_or_empty`], but NaN and infinity are errors.
pub fn to_payload<T: Serialize + ?Sized>(value: &T) -> serde_json::Result<Vec<u8>> {
    let bytes = to_json_or_empty(value)?;
    value.serialize(FiniteCheck)?;
    Ok(bytes)
}

/// The JSON that an empty payload stands for. So a unit struct can gain fields with defaults, and still read its jobs.
pub fn empty_as_json<T: Deserialize<'static>>() -> &'static [u8] {
    match serde_json::from_slice::<T>(b"null") {
        Ok(_) => b"null",
        Err(_) => b"{}",
    }
}

/// The counterpart of [`to_payload`].
#[cfg(feature = "_http")]
pub(crate) fn from_payload<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(if bytes.is_empty() {
        empty_as_json::<T>()
    } else {
        bytes
    })
}

pub(crate) fn job_json(checked: &CheckedJob<'_>) -> String {
    let mut settings = job_settings(checked);
    let payload = &checked.job.fields.payload;
    if payload.is_empty() {
        return settings.to_string();
    }
    if !checked.job.is_payload_json {
        settings["payload_base64"] = BASE64_STANDARD.encode(payload).into();
        return settings.to_string();
    }

    // The payload is appended as text, because a `Value` would reorder its keys and round its numbers.
    let mut open_object = settings.to_string();
    open_object.pop();
    format!(
        r#"{open_object},"payload":{}}}"#,
        String::from_utf8_lossy(payload)
    )
}

/// All keys of a job but its payload.
fn job_settings(checked: &CheckedJob<'_>) -> Value {
    let job = checked.job;
    let fields = &job.fields;
    let mut settings = json!({ "kind": fields.kind });

    if !checked.is_event {
        settings["id"] = json!(checked.id);
    }
    if let Some(queue) = &fields.queue {
        settings["queue"] = json!(queue);
    }
    if fields.due != Due::In(Duration::ZERO) {
        settings[due_key(fields.due)] = json!(due_text(fields.due));
    }
    match fields.priority {
        Priority::High => settings["priority"] = json!("high"),
        Priority::Normal => {}
        Priority::Low => settings["priority"] = json!("low"),
    }
    if let Some(attempts) = fields.max_attempts {
        settings["max_attempts"] = json!(attempts);
    }
    if let Some(timeout) = fields.timeout {
        settings["timeout"] = json!(duration_text(timeout));
    }
    if let Some(rule) = job.on_conflict {
        settings["on_conflict"] = json!(rule);
    }
    if let Some(traceparent) = &job.traceparent {
        settings["traceparent"] = json!(traceparent);
    }

    add_metadata(&mut settings, fields);
    settings
}

/// Most reserved metadata has a key of its own.
fn add_metadata(settings: &mut Value, fields: &JobFields) {
    for (key, value) in &fields.meta {
        let name = key.strip_prefix("hourhand.").unwrap_or_default();
        match name {
            "deadline" => settings[name] = json!(fields.deadline().map(due_text)),
            "id_until" | "expires_in" | "at_latest" => match value.parse::<u64>() {
                Ok(ms) => settings[name] = json!(format!("{ms}ms")),
                Err(_) => settings[name] = json!(value),
            },
            "ordering_key" | "limit_key" | "batch" | "after_batch" | "to" | "event"
            | "event_id" => {
                settings[name] = json!(value);
            }
            _ => settings["meta"][key] = json!(value),
        }
    }
}

pub(crate) fn due_key(due: Due) -> &'static str {
    match due {
        Due::In(_) => "delay",
        Due::At(_) => "at",
    }
}

pub(crate) fn due_text(due: Due) -> String {
    match due {
        Due::In(delay) => duration_text(delay),
        Due::At(time) => rfc3339(time),
    }
}

pub(crate) fn duration_text(duration: Duration) -> String {
    format!("{}ms", millis_rounded_up(duration))
}

/// Such as `2030-12-01T09:00:00.250Z`.
fn rfc3339(time: SystemTime) -> String {
    /// The end of the year 9999, after which formatting fails.
    const MS_MAX: u64 = 253_402_300_799_999;

    let since_epoch = Duration::from_millis(unix_ms(time).min(MS_MAX));
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + since_epoch).to_string()
}
