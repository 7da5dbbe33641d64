//! The builder for an HTTP request.

use std::fmt::Display;
use std::pin::Pin;
use std::time::Duration;

use serde::Serialize;

use super::redirect::{self, RedirectPolicy};
use super::{HttpError, Response, Url};

/// The runner's limit on the total size of a request's headers.
const HEADERS_BYTES_MAX: usize = 32 << 10;
/// The size that the runner counts for each header, in addition to its name and value.
const HEADER_OVERHEAD_BYTES: usize = 72;

/// A builder for an HTTP request. [`send`](Self::send) sends the request and blocks. In an [async handler](crate::task),
/// await the request instead.
#[derive(Debug, Clone)]
#[must_use = "nothing is sent until `.send()` or `.await`"]
pub struct Request {
    /// The request so far, or the first error of a builder method.
    request: Result<OutgoingRequest, HttpError>,
    redirects: RedirectPolicy,
}

/// A request as the host gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutgoingRequest {
    pub(crate) method: String,
    pub(crate) url: Url,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Option<Vec<u8>>,
    /// The time limit until the last byte of the response, redirects included.
    pub(crate) timeout: Option<Duration>,
}

impl OutgoingRequest {
    fn new(method: String, url: &str) -> Result<Self, HttpError> {
        let url = Url::parse(url)?;
        if !is_token(&method) {
            return Err(HttpError::Invalid(format!(
                "{method:?} is no method, as GET or POST are"
            )));
        }

        Ok(Self {
            method,
            url,
            headers: Vec::new(),
            body: None,
            timeout: None,
        })
    }

    /// Puts the method and origin before `reason`. Path and query stay out, as they may be secret.
    pub(crate) fn error_message(&self, reason: impl Display) -> String {
        format!("{} {}: {reason}", self.method, self.url.origin())
    }

    /// Rejects headers for which the runner returns no useful error. For example, it would end
    /// the job if they are too large.
    fn check_headers(&self) -> Result<(), HttpError> {
        let invalid = |reason: &str| HttpError::Invalid(self.error_message(reason));

        let content_length = find_header(&self.headers, "content-length").unwrap_or("0");
        if self.body.is_none() && content_length.bytes().any(|b| b != b'0') {
            return Err(invalid(
                "there is no body of the Content-Length that it says",
            ));
        }

        if self.header_bytes() > HEADERS_BYTES_MAX {
            return Err(invalid(
                "its header fields are too large, expected 32 KiB at most with 72 bytes for each",
            ));
        }
        Ok(())
    }

    /// The size of the headers as the runner counts it.
    fn header_bytes(&self) -> usize {
        let mut bytes = 0;
        for (name, value) in &self.headers {
            bytes += name.len() + value.len() + HEADER_OVERHEAD_BYTES;
        }

        if self.body.is_some() {
            // The runner adds a header with the body's length.
            bytes += 2 * HEADER_OVERHEAD_BYTES;
        }
        bytes
    }
}

impl Request {
    pub(super) fn new(method: String, url: &str) -> Self {
        Self {
            request: OutgoingRequest::new(method, url),
            redirects: RedirectPolicy::default(),
        }
    }

    fn modify(mut self, change: impl FnOnce(&mut OutgoingRequest)) -> Self {
        if let Ok(request) = &mut self.request {
            change(request);
        }
        self
    }

    /// Adds a header. The runner sets `Host`, `Connection` and the framing of the body itself.
    pub fn header(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.modify(|request| request.headers.push((name.into(), value.into())))
    }

    /// Adds a pair to the URL's query, and percent-encodes it.
    pub fn query(self, name: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.modify(|request| request.url.add_query(name.as_ref(), value.as_ref()))
    }

    /// Sets the body to a value as JSON. Also sets `Content-Type`, unless the request has one.
    pub fn json<T: Serialize + ?Sized>(mut self, value: &T) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => self.modify(|request| {
                if find_header(&request.headers, "content-type").is_none() {
                    request
                        .headers
                        .push(("content-type".to_owned(), "application/json".to_owned()));
                }
                request.body = Some(body);
            }),
            Err(error) => {
                let message = format!("the body cannot be written as JSON: {error}");
                self.request = self.request.and(Err(HttpError::Invalid(message)));
                self
            }
        }
    }

    /// Sets the body.
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        self.modify(|request| request.body = Some(body.into()))
    }

    /// Limits the time from connecting to the last byte of the response, including redirects.
    /// The manifest's timeout for each phase applies as well, and so does the job's own.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        if timeout.is_zero() {
            let message = "a timeout of 0 leaves time for nothing".to_owned();
            self.request = self.request.and(Err(HttpError::Invalid(message)));
        }
        self.modify(|request| request.timeout = Some(timeout))
    }

    /// Follows up to `max` redirects. The default is none. The manifest must grant each target.
    /// A redirect to another scheme, host or port drops `Authorization` and `Cookie`.
    ///
    /// As in a browser, 301, 302 and 303 turn a POST into a GET without the body. To deliver something, use
    /// [`follow_preserving_redirects`](Self::follow_preserving_redirects).
    pub fn follow_redirects(mut self, max: u32) -> Self {
        self.redirects = RedirectPolicy {
            max,
            statuses: redirect::ALL_STATUSES,
        };
        self
    }

    /// Like [`follow_redirects`](Self::follow_redirects), but only for 307 and 308, which preserve method and body. Any other
    /// redirect is the response.
    pub fn follow_preserving_redirects(mut self, max: u32) -> Self {
        self.redirects = RedirectPolicy {
            max,
            statuses: redirect::PRESERVING_STATUSES,
        };
        self
    }

    /// Sends the request, and waits for the whole response. A response with any status is `Ok`.
    ///
    /// # Errors
    /// [`HttpError`] if the request is denied or invalid, or gets no response.
    pub fn send(self) -> Result<Response, HttpError> {
        let request = self.request?;
        request.check_headers()?;

        redirect::send(request, self.redirects)
    }
}

/// Like [`Request::send`], while other futures advance. The request first waits for one of the manifest's `connections`,
/// which doesn't count towards its [timeout](Request::timeout). Dropping the future ends the request.
impl IntoFuture for Request {
    type Output = Result<Response, HttpError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + Sync>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let request = self.request?;
            request.check_headers()?;

            redirect::send_async(request, self.redirects).await
        })
    }
}

/// Whether this can be a method, or the name of a header field.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

/// The value of the first header with this name, ignoring case.
pub(super) fn find_header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.as_str())
}
