//! A stored job as a line of NDJSON, from which [`job_in`](super::job_in) makes a new job.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_core::job::{JobView, Priority, reserved};
use hourhand_util::units::rfc3339;
use serde::Serialize;
use serde_json::value::RawValue;

/// The parts of a job that a program can set.
#[derive(Debug, Serialize)]
pub struct JobLine<'a> {
    id: &'a str,
    kind: &'a str,
    queue: &'a str,
    priority: Priority,
    /// An event has no due time.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    /// Overrides the deadline in `meta`, which can count from the enqueue.
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_attempts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

impl<'a> JobLine<'a> {
    /// `None` for the job of a schedule, which only its schedule can enqueue.
    pub fn of(view: &'a JobView) -> Option<Self> {
        let job = &view.job;
        if reserved::value(&job.meta, reserved::META_SCHEDULE).is_some() {
            return None;
        }
        let payload = one_line_of_json(&job.payload);
        Some(Self {
            id: job.id.as_str(),
            kind: job.kind.as_str(),
            queue: job.queue.as_str(),
            priority: job.priority,
            at: reserved::value(&job.meta, reserved::META_EVENT).is_none().then(|| rfc3339(view.due_ms)),
            deadline: job.deadline_ms().map(rfc3339),
            max_attempts: job.max_attempts,
            timeout: job.timeout_ms.map(|ms| format!("{ms}ms")),
            meta: job
                .shown_meta()
                .filter(|pair| reserved::check_given(std::slice::from_ref(*pair), &[]).is_ok())
                .map(|(key, value)| (key.as_str(), value.as_str()))
                .collect(),
            payload,
            payload_base64: payload.is_none().then(|| BASE64.encode(&job.payload)),
        })
    }
}

/// The payload as a JSON value, if a line can hold it byte for byte.
fn one_line_of_json(payload: &[u8]) -> Option<&RawValue> {
    let value: &RawValue = serde_json::from_slice(payload).ok()?;
    (value.get().len() == payload.len() && !value.get().contains(['\n', '\r'])).then_some(value)
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::hidden::META_COMPLETED;

    use super::*;
    use crate::samples::sample;

    #[test]
    fn an_exported_line_lacks_the_metadata_that_only_hourhand_sets() {
        let mut view = sample();
        let keys =
            ["from", reserved::META_BATCH, reserved::META_PARENT, reserved::META_OUTBOX_ROW, META_COMPLETED];
        view.job.meta = keys.map(|key| (key.to_owned(), "1".to_owned())).to_vec();
        let line = JobLine::of(&view).expect("a line");
        assert_eq!(line.meta, BTreeMap::from([("from", "1"), (reserved::META_BATCH, "1")]));
    }
}
