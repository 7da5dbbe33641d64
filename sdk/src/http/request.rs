//! A request that is being described, and sent.

use std::time::Duration;

use serde::Serialize;

use super::redirect::{self, Redirects};
use super::{HttpError, Response, Url};

/// What a runner takes of header fields, with what each costs it beside its text.
const FIELDS_BYTES_MAX: usize = 32 << 10;
const FIELD_COSTS_BYTES: usize = 72;

/// A request that is being described; [`send`](Self::send) sends it.
#[derive(Debug, Clone)]
#[must_use = "nothing is sent until `.send()`"]
pub struct Request {
    sent: Result<Sent, HttpError>,
    redirects: Redirects,
}

/// One request as it goes out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) method: String,
    pub(crate) url: Url,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Option<Vec<u8>>,
    /// From here to the last byte of the response, redirects included.
    pub(crate) timeout: Option<Duration>,
}

impl Sent {
    /// What a runner has no good answer to: it ends a job whose header fields are too large.
    fn fault_of_fields(&self) -> Option<&'static str> {
        let length = header(&self.headers, "content-length").unwrap_or("0");
        if self.body.is_none() && length.bytes().any(|b| b != b'0') {
            return Some("there is no body of the Content-Length that it says");
        }
        let bytes = |(name, value): &(String, String)| name.len() + value.len() + FIELD_COSTS_BYTES;
        // The body's length is a field, too.
        let own = if self.body.is_some() {
            2 * FIELD_COSTS_BYTES
        } else {
            0
        };
        let all = own + self.headers.iter().map(bytes).sum::<usize>();
        (all > FIELDS_BYTES_MAX).then_some(
            "its header fields are too large, expected 32 KiB at most with 72 bytes for each",
        )
    }
}

impl Request {
    pub(super) fn new(method: String, url: &str) -> Self {
        let sent = Url::parse(url).and_then(|url| {
            if !is_token(&method) {
                return Err(HttpError::Invalid(format!(
                    "{method:?} is no method, as GET or POST are"
                )));
            }
            Ok(Sent {
                method,
                url,
                headers: Vec::new(),
                body: None,
                timeout: None,
            })
        });
        Self {
            sent,
            redirects: Redirects::default(),
        }
    }

    fn with(mut self, change: impl FnOnce(&mut Sent)) -> Self {
        if let Ok(sent) = &mut self.sent {
            change(sent);
        }
        self
    }

    /// Adds a header field. The runner itself says `Host`, `Connection` and how the body is framed.
    pub fn header(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.with(|sent| sent.headers.push((name.into(), value.into())))
    }

    /// Adds a pair to the URL's query, encoded as it must be.
    pub fn query(self, name: impl AsRef<str>, value: impl AsRef<str>) -> Self {
        self.with(|sent| sent.url.add_query(name.as_ref(), value.as_ref()))
    }

    /// Sets the body to a value, written as JSON, and says so in `Content-Type` unless that is there already.
    pub fn json<T: Serialize + ?Sized>(mut self, value: &T) -> Self {
        match serde_json::to_vec(value) {
            Ok(body) => self.with(|sent| {
                if header(&sent.headers, "content-type").is_none() {
                    sent.headers
                        .push(("content-type".to_owned(), "application/json".to_owned()));
                }
                sent.body = Some(body);
            }),
            Err(error) => {
                let why = format!("the body cannot be written as JSON: {error}");
                self.sent = self.sent.and(Err(HttpError::Invalid(why)));
                self
            }
        }
    }

    /// Sets the body.
    pub fn body(self, body: impl Into<Vec<u8>>) -> Self {
        self.with(|sent| sent.body = Some(body.into()))
    }

    /// Sets how long all of it may take, from the connection to the last byte of the response, with all redirects that it follows. The
    /// manifest's timeout for each step applies as well, and so does the job's own.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        if timeout.is_zero() {
            let why = "a timeout of 0 leaves time for nothing".to_owned();
            self.sent = self.sent.and(Err(HttpError::Invalid(why)));
        }
        self.with(|sent| sent.timeout = Some(timeout))
    }

    /// Follows so many redirects at most; none unless somebody says. Each must be allowed like the first. Where one leads to another
    /// scheme, host or port, `Authorization` and `Cookie` are not sent along.
    ///
    /// As in a browser, 301, 302 and 303 turn a POST into a GET without the body. To deliver something, use
    /// [`follow_preserving_redirects`](Self::follow_preserving_redirects).
    pub fn follow_redirects(mut self, max: u32) -> Self {
        self.redirects = Redirects {
            max,
            statuses: redirect::ALL,
        };
        self
    }

    /// Like [`follow_redirects`](Self::follow_redirects), but only for 307 and 308, which preserve method and body. Any other
    /// redirect is the response.
    pub fn follow_preserving_redirects(mut self, max: u32) -> Self {
        self.redirects = Redirects {
            max,
            statuses: redirect::PRESERVING,
        };
        self
    }

    /// Sends it, and waits for all of the response. A response of any status is one.
    ///
    /// # Errors
    /// [`HttpError`]: it is not allowed, makes no sense, or did not come about.
    pub fn send(self) -> Result<Response, HttpError> {
        let sent = self.sent?;
        if let Some(fault) = sent.fault_of_fields() {
            return Err(HttpError::Invalid(format!(
                "{} {}: {fault}",
                sent.method,
                sent.url.origin()
            )));
        }
        redirect::send(sent, self.redirects)
    }
}

/// Whether this can be a method, or the name of a header field.
pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

/// The first field of this name, which is in lower case.
pub(super) fn header<'a>(headers: &'a [(String, String)], name: &str) -> Option<&'a str> {
    headers
        .iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.as_str())
}
