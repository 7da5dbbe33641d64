//! A stored job as a line of NDJSON, from which [`hourhand_input::job_in`] makes a new job.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_core::job::{JobView, Mark, Priority, facts};
use hourhand_store::checks::lasting_record;
use hourhand_util::units::rfc3339;
use serde::Serialize;
use serde_json::value::RawValue;

/// The parts of a job that a program can set.
#[derive(Debug, Serialize)]
pub struct ExportedJobLine<'a> {
    /// `None` for an event whose id a newer event has taken. The import derives that id again.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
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

/// Why a job can't be exported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExportSkipReason {
    /// The job of a schedule, or of a run's call. Only Hourhand enqueues those.
    Internal,
    /// It only waits for a runner to cancel it.
    Cancelled,
    /// It would never start.
    Expired,
    /// Its `expires_in` would count again from the import.
    ExpiresIn,
    /// It comes after a batch whose jobs are not all in the export.
    LastOfBatch,
}

impl<'a> ExportedJobLine<'a> {
    /// `is_untouched` if the job has neither started nor been requeued. `now_ms` is the store's time.
    ///
    /// # Errors
    /// When an import could not recreate the job. The caller checks the last jobs of batches.
    pub fn from_view(
        view: &'a JobView,
        is_untouched: bool,
        now_ms: u64,
    ) -> Result<Self, ExportSkipReason> {
        let job = &view.job;
        let facts = job.facts();
        let is_internal =
            facts.schedule().is_some() || facts.event_name().is_some() && facts.has_caller();
        if is_internal {
            return Err(ExportSkipReason::Internal);
        }
        if view.marks.has(Mark::Cancelling) {
            return Err(ExportSkipReason::Cancelled);
        }

        // A run starts again without its steps, so the end of its sleep or wait doesn't apply.
        let due_ms = if job.has_stepped() {
            job.enqueued_ms
        } else {
            view.due_ms
        };
        let start_by_ms = job.start_by_ms(due_ms, is_untouched);
        let expires_in_applies = start_by_ms != job.deadline_ms();
        if expires_in_applies {
            if start_by_ms.is_some_and(|ms| ms < now_ms) {
                return Err(ExportSkipReason::Expired);
            }
            return Err(ExportSkipReason::ExpiresIn);
        }
        if start_by_ms.is_some_and(|ms| ms <= due_ms) {
            return Err(ExportSkipReason::Expired);
        }

        // The store writes the payload of a batch's last job.
        let bytes: &[u8] = if facts.after_batch().is_some() {
            &[]
        } else {
            &job.payload
        };
        let payload = as_single_line_json(bytes);

        let is_renamed_event = job.event().is_some() && lasting_record(&job.id).is_some();
        let settable_meta = job
            .shown_meta()
            .filter(|pair| facts::check_given(std::slice::from_ref(*pair), &[]).is_ok())
            .filter(|(key, _)| key != facts::META_EXPIRES)
            .map(|(key, value)| (key.as_str(), value.as_str()));

        Ok(Self {
            id: (!is_renamed_event).then(|| job.id.as_str()),
            kind: job.kind.as_str(),
            queue: job.queue.as_str(),
            priority: job.priority,
            at: facts.event_name().is_none().then(|| rfc3339(due_ms)),
            deadline: job.deadline_ms().map(rfc3339),
            max_attempts: job.max_attempts,
            timeout: job.timeout_ms.map(|ms| format!("{ms}ms")),
            meta: settable_meta.collect(),
            payload,
            payload_base64: payload.is_none().then(|| BASE64.encode(bytes)),
        })
    }
}

/// The payload as a JSON value, if a line can hold it byte for byte.
fn as_single_line_json(payload: &[u8]) -> Option<&RawValue> {
    let value: &RawValue = serde_json::from_slice(payload).ok()?;
    let has_outer_whitespace = value.get().len() != payload.len();
    if has_outer_whitespace || value.get().contains(['\n', '\r']) {
        return None;
    }
    Some(value)
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::facts::{META_COMPLETED, META_STEPPED};
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn an_exported_line_lacks_the_metadata_that_only_hourhand_sets() {
        let mut view = dead_job();
        let keys = [
            "from",
            facts::META_BATCH,
            facts::META_PARENT,
            facts::META_OUTBOX_ROW,
            META_COMPLETED,
        ];
        view.job.meta = keys.map(|key| (key.to_owned(), "1".to_owned())).to_vec();
        let line = ExportedJobLine::from_view(&view, true, 0).expect("a line");
        assert_eq!(
            line.meta,
            BTreeMap::from([("from", "1"), (facts::META_BATCH, "1")])
        );
    }

    #[test]
    fn a_job_is_left_out_while_its_expires_in_holds() {
        let mut view = dead_job();
        view.job.enqueued_ms = 1_000;
        view.job.meta = vec![(facts::META_EXPIRES.to_owned(), "10000".to_owned())];

        for (due_ms, is_untouched, now_ms, expected) in [
            (1_000, true, 5_000, Err(ExportSkipReason::ExpiresIn)),
            (1_000, true, 12_000, Err(ExportSkipReason::Expired)),
            (1_000, false, 12_000, Ok(0)),
            (20_000, true, 5_000, Ok(0)),
        ] {
            view.due_ms = due_ms;
            let line = ExportedJobLine::from_view(&view, is_untouched, now_ms);
            assert_eq!(
                line.map(|line| line.meta.len()),
                expected,
                "{due_ms} {now_ms}"
            );
        }
    }

    #[test]
    fn an_export_skips_what_cannot_be_enqueued_and_wakes_a_parked_run() {
        let due_with = |key: &str, value: &str| {
            let mut view = dead_job();
            view.job.enqueued_ms = 1_000;
            view.due_ms = 9_000;
            view.job.meta = vec![
                (facts::META_CALLER.to_owned(), "{}".to_owned()),
                (key.to_owned(), value.to_owned()),
            ];
            ExportedJobLine::from_view(&view, true, 0)
                .ok()
                .map(|line| line.at.expect("a due time"))
        };
        assert_eq!(due_with(facts::META_EVENT, "call@1-1"), None);
        assert_eq!(due_with(facts::META_DEADLINE, "@9000"), None);
        assert_eq!(
            due_with(facts::META_DEADLINE, "@9001"),
            Some(rfc3339(9_000))
        );
        assert_eq!(due_with(META_STEPPED, "2000000"), Some(rfc3339(1_000)));
    }
}
