//! A stored job as a line of NDJSON, from which [`job_in`](super::job_in) makes a new job.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_core::job::hidden::META_CALLER;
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
    /// `None` for the jobs of schedules and of a run's calls, which only Hourhand can enqueue, and for a job that is due after
    /// its deadline.
    pub fn of(view: &'a JobView) -> Option<Self> {
        let job = &view.job;
        let has = |key| reserved::value(&job.meta, key).is_some();
        let is_internal =
            has(reserved::META_SCHEDULE) || (has(reserved::META_EVENT) && has(META_CALLER));
        // A run starts again without its steps, so the end of its sleep or wait doesn't apply.
        let due_ms = if job.has_stepped() {
            job.enqueued_ms
        } else {
            view.due_ms
        };
        if is_internal
            || job
                .deadline_ms()
                .is_some_and(|deadline_ms| deadline_ms <= due_ms)
        {
            return None;
        }
        let payload = one_line_of_json(&job.payload);
        Some(Self {
            id: job.id.as_str(),
            kind: job.kind.as_str(),
            queue: job.queue.as_str(),
            priority: job.priority,
            at: (!has(reserved::META_EVENT)).then(|| rfc3339(due_ms)),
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
    use hourhand_core::job::hidden::{META_COMPLETED, META_STEPPED};

    use super::*;
    use crate::samples::sample;

    #[test]
    fn an_exported_line_lacks_the_metadata_that_only_hourhand_sets() {
        let mut view = sample();
        let keys = [
            "from",
            reserved::META_BATCH,
            reserved::META_PARENT,
            reserved::META_OUTBOX_ROW,
            META_COMPLETED,
        ];
        view.job.meta = keys.map(|key| (key.to_owned(), "1".to_owned())).to_vec();
        let line = JobLine::of(&view).expect("a line");
        assert_eq!(
            line.meta,
            BTreeMap::from([("from", "1"), (reserved::META_BATCH, "1")])
        );
    }

    #[test]
    fn an_export_skips_what_cannot_be_enqueued_and_wakes_a_parked_run() {
        let due_with = |key: &str, value: &str| {
            let mut view = sample();
            (view.job.enqueued_ms, view.due_ms) = (1_000, 9_000);
            view.job.meta = vec![
                (META_CALLER.to_owned(), "{}".to_owned()),
                (key.to_owned(), value.to_owned()),
            ];
            JobLine::of(&view).map(|line| line.at.expect("a due time"))
        };
        assert_eq!(due_with(reserved::META_EVENT, "call@1-1"), None);
        assert_eq!(due_with(reserved::META_DEADLINE, "@9000"), None);
        assert_eq!(
            due_with(reserved::META_DEADLINE, "@9001"),
            Some(rfc3339(9_000))
        );
        assert_eq!(due_with(META_STEPPED, "2000000"), Some(rfc3339(1_000)));
    }
}
