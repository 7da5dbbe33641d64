//! The response to an HTTP request.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::request::find_header;
use super::{HttpError, OutgoingRequest};
use crate::host;

/// How much of a failed response's body an error quotes.
const EXCERPT_BYTES: usize = 200;

/// An HTTP response with its whole body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
    /// The request's method and origin, for errors. Its path and query may be secret.
    asked: String,
}

impl Response {
    pub(crate) fn new(
        request: &OutgoingRequest,
        status: u16,
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    ) -> Self {
        Self {
            status,
            headers,
            body,
            asked: format!("{} {}", request.method, request.url.origin()),
        }
    }

    /// The status code, such as 200.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// Whether the status is 200 to 299.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The value of the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// All headers, with names in lower case. Invalid UTF-8 is replaced.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The body.
    #[doc(alias = "body")]
    pub fn bytes(&self) -> &[u8] {
        &self.body
    }

    /// Consumes the response, and returns its body.
    pub fn into_bytes(self) -> Vec<u8> {
        self.body
    }

    /// The body as text.
    ///
    /// # Errors
    /// [`HttpError::Decode`] when it is not UTF-8.
    pub fn text(&self) -> Result<&str, HttpError> {
        std::str::from_utf8(&self.body).map_err(|error| {
            HttpError::Decode(format!("{}: the response is no text: {error}", self.asked))
        })
    }

    /// The body, read as JSON.
    ///
    /// # Errors
    /// [`HttpError::Decode`] if the body is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, HttpError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            HttpError::Decode(format!(
                "{}: the response is not what is expected: {error}",
                self.asked
            ))
        })
    }

    /// The delay in the `Retry-After` header, which has seconds or a date. `None` without one.
    /// It can be zero, or decades: [`Context::retry_delay`](crate::Context::retry_delay) bounds it.
    pub fn retry_after(&self) -> Option<Duration> {
        let value = self.header("retry-after")?.trim();
        if let Ok(seconds) = value.parse::<u32>() {
            return Some(Duration::from_secs(seconds.into()));
        }

        let retry_at = httpdate::parse_http_date(value).ok()?;
        Some(
            retry_at
                .duration_since(host::now())
                .unwrap_or(Duration::ZERO),
        )
    }

    /// Returns the response if its status is 200 to 299.
    ///
    /// # Errors
    /// [`HttpError::Status`] for any other status. That includes a redirect, because the server
    /// has not carried out the request.
    pub fn error_unless_success(self) -> Result<Self, HttpError> {
        let response = self.error_for_status()?;
        if response.is_success() {
            return Ok(response);
        }

        let Self { status, asked, .. } = &response;
        // The hint leaves out the new URL, whose path or query may be a secret.
        let hint = match response.header("location") {
            Some(_) => "a redirect that is not followed: use the URL in its Location header",
            None => "expected 200 to 299",
        };
        Err(HttpError::Status {
            status: *status,
            message: format!("{asked}: status {status}, {hint}"),
        })
    }

    /// Returns the response unless its status is 400 or above. A redirect passes, unlike with
    /// [`error_unless_success`](Self::error_unless_success).
    ///
    /// # Errors
    /// [`HttpError::Status`], with the beginning of the body.
    pub fn error_for_status(self) -> Result<Self, HttpError> {
        if self.status < 400 {
            return Ok(self);
        }

        let text = String::from_utf8_lossy(&self.body);
        let text = text.trim();
        let excerpt = if text.is_empty() {
            String::new()
        } else {
            format!(": {}", &text[..text.floor_char_boundary(EXCERPT_BYTES)])
        };

        let message = format!("{}: status {}{excerpt}", self.asked, self.status);
        Err(HttpError::Status {
            status: self.status,
            message,
        })
    }
}
