//! Submitted forms, and the fingerprints that detect a form from an outdated page.

use std::hash::{Hash, Hasher};

use hourhand_core::job::JobView;
use maud::Html;
use url::form_urlencoded;

use crate::api::ApiError;
use crate::dashboard::parts::markup::hidden;

/// Limits the fields of a form. A list of jobs has two for each row.
const FIELDS_MAX: usize = 2_000;
/// Longest name or value of a field, in bytes. Only a payload may be longer.
const FIELD_BYTES_MAX: usize = 4 << 10;

/// The fields that a browser has sent.
#[derive(Debug, Default)]
pub(super) struct SubmittedForm(Vec<(String, String)>);

impl SubmittedForm {
    /// # Errors
    /// When there are too many fields, or one is too long.
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let mut fields = Vec::new();
        for (name, value) in form_urlencoded::parse(body) {
            if fields.len() == FIELDS_MAX {
                return Err(ApiError::bad_request(format!(
                    "expected a form with at most {FIELDS_MAX} fields, got more"
                )));
            }

            let bytes = name.len().max(value.len());
            if bytes > FIELD_BYTES_MAX && name != "payload" {
                let detail = format!(
                    "expected fields of at most {FIELD_BYTES_MAX} bytes, got one of {bytes}"
                );
                return Err(ApiError::bad_request(detail));
            }

            fields.push((name.into_owned(), value.into_owned()));
        }
        Ok(Self(fields))
    }

    /// The values of all fields with this name.
    pub(super) fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(given, _)| given == name)
            .map(|(_, value)| value.as_str())
    }

    /// # Errors
    /// When the form has another field than these.
    pub(super) fn check_fields(&self, known: &[&str]) -> Result<(), ApiError> {
        match self.0.iter().find(|(name, _)| !known.contains(&&**name)) {
            None => Ok(()),
            Some((name, _)) => Err(ApiError::bad_request(format!(
                "unknown field {name:?}: expected one of {}",
                known.join(", ")
            ))),
        }
    }
}

/// A hash of a job or schedule. A button acts only if its form has the current one. Unlike a time,
/// it also tells apart two changes in one millisecond, and two jobs that had the same id.
pub(super) struct ShownItemFingerprint(pub(super) String);

impl ShownItemFingerprint {
    /// Another build may hash differently: a page from before an upgrade must then be loaded again.
    pub(super) fn new(shown: &impl Hash) -> Self {
        let mut hasher = std::hash::DefaultHasher::new();
        shown.hash(&mut hasher);
        Self(format!("{:x}", hasher.finish()))
    }

    /// A job in a list, which has only the start of its payload. Becoming due is no change.
    pub(super) fn for_list_row(view: &JobView) -> Self {
        let job = &view.job;
        let events: Vec<_> = view
            .history
            .iter()
            .map(|event| (event.at_us, &event.event))
            .collect();
        Self::new(&(
            &job.queue,
            &job.id,
            &job.kind,
            job.enqueued_ms,
            view.started_us,
            events,
        ))
    }

    /// A job on its own page.
    pub(super) fn for_job_page(view: &JobView) -> Self {
        Self::new(&(Self::for_list_row(view).0, &view.job.payload))
    }

    /// A job whose payload is edited. Its attempts in the meantime don't matter.
    pub(super) fn for_payload(view: &JobView) -> Self {
        let job = &view.job;
        Self::new(&(&job.queue, &job.id, job.enqueued_ms, &job.payload))
    }

    pub(super) fn hidden_input(&self) -> Html {
        hidden("seen", &self.0)
    }
}
