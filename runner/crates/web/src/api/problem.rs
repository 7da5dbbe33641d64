//! Errors of the API: `application/problem+json` (RFC 9457).

use std::fmt::Display;

use axum::body::Body;
use hourhand_admin::operate::exit::{ActionError, ExitCode, JobChangeError};
use hourhand_client::EnqueueError;
use hourhand_store::StoreError;
use hourhand_util::schema;
use http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Response, StatusCode};
use schemars::JsonSchema;
use serde::Serialize;

/// Bytes that stay of the start, and of the end, of a long detail. Errors quote their input, which
/// may have megabytes.
const DETAIL_BYTES_PER_END: usize = 500;

/// A failed request: its HTTP status, and the message for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    pub(crate) status: StatusCode,
    /// What was expected, what came, and what to do.
    pub(crate) detail: String,
    /// Whether the store has failed. The detail can then have its address.
    is_store_failure: bool,
    /// The cause as a word for programs, and the state of the job.
    result: Option<&'static str>,
    state: Option<&'static str>,
}

/// An error, with the content type `application/problem+json`.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(super) struct ApiErrorOut<'a> {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    /// For people: what was expected, and what to do.
    detail: &'a str,
    /// Only in some errors: the cause, for programs. `not_found`: the route exists, but the item doesn't. `conflict`: the job's
    /// state forbids the change. `ambiguous`: several queues have the id. `asked`: the job's runner did not release it.
    /// `rescheduled`: the job was rescheduled, and has ended since.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["not_found", "conflict", "ambiguous", "asked", "rescheduled"]))]
    result: Option<&'static str>,
    /// Only in some errors about a job: its state. With `not_found`, it means that the job has ended and its record is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "schema::JobStateSchema")]
    state: Option<&'static str>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let mut detail: String = detail.into();
        if detail.len() > 2 * DETAIL_BYTES_PER_END {
            detail = elide_middle(&detail);
        }

        Self {
            status,
            detail,
            is_store_failure: false,
            result: None,
            state: None,
        }
    }

    /// Adds a machine-readable cause, and the job's state.
    pub(crate) fn with_cause(self, result: &'static str, state: Option<&'static str>) -> Self {
        Self {
            result: Some(result),
            state,
            ..self
        }
    }

    pub(crate) fn bad_request(detail: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail.to_string())
    }

    /// A bad request that names its wrong parameter.
    pub(crate) fn in_param(name: &str, error: impl Display) -> Self {
        Self::bad_request(format!("{name}: {error}"))
    }

    /// The caller may not do this.
    pub(crate) fn forbidden(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, detail)
    }

    /// The same request may succeed in a moment.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    pub(crate) fn timed_out() -> Self {
        Self::unavailable("the request took too long: it may or may not have been done")
    }

    /// Hides the details of a store failure from a bound caller, and logs them instead.
    pub(crate) fn redacted_if_bound(self, is_bound: bool) -> Self {
        if !(self.is_store_failure && is_bound) {
            return self;
        }

        tracing::debug!(
            error = self.detail,
            "the store failed a request of a bound token"
        );
        Self::new(
            self.status,
            "the store is unavailable or has failed: a change may or may not have been made",
        )
    }

    pub(crate) fn to_response(&self) -> Response<Body> {
        let out = ApiErrorOut {
            r#type: "about:blank",
            title: self.status.canonical_reason().unwrap_or("Error"),
            status: self.status.as_u16(),
            detail: &self.detail,
            result: self.result,
            state: self.state,
        };

        let mut response = Response::new(Body::from(serde_json::to_vec(&out).unwrap_or_default()));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        match self.status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            _ => {}
        }
        response
    }
}

/// Keeps only the start and the end of a long detail, cut between characters.
fn elide_middle(detail: &str) -> String {
    let start = &detail[..detail.floor_char_boundary(DETAIL_BYTES_PER_END)];
    let end = &detail[detail.ceil_char_boundary(detail.len() - DETAIL_BYTES_PER_END)..];
    format!("{start} … {end}")
}

impl From<ActionError> for ApiError {
    fn from(error: ActionError) -> Self {
        let status = match error.code {
            ExitCode::Usage => StatusCode::BAD_REQUEST,
            ExitCode::NotFound => StatusCode::NOT_FOUND,
            ExitCode::Conflict => StatusCode::CONFLICT,
            ExitCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ExitCode::Done | ExitCode::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let result = (status == StatusCode::NOT_FOUND).then_some("not_found");
        Self {
            is_store_failure: status.is_server_error(),
            result,
            ..Self::new(status, error.message)
        }
    }
}

impl From<JobChangeError> for ApiError {
    fn from(JobChangeError { error, state }: JobChangeError) -> Self {
        let problem = Self::from(error);
        match state {
            Some(state) => problem.with_cause("conflict", Some(state.as_str())),
            None => problem,
        }
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        ActionError::from(error).into()
    }
}

impl From<EnqueueError> for ApiError {
    fn from(error: EnqueueError) -> Self {
        ActionError::from(error).into()
    }
}
