//! Answers to a handler's HTTP requests, in place of the network, and a runner's rules for them (`runner/crates/sandbox/src/capabilities/http`). A test of the
//! runner compares the two.

use std::fmt;
use std::net::Ipv6Addr;
use std::rc::Rc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::{HttpError, Response, Sent, is_token};

const METHOD_BYTES_MAX: usize = 64;
const AUTHORITY_BYTES_MAX: usize = 512;
const PATH_BYTES_MAX: usize = 16 << 10;
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// Header fields that are the runner's to write, and that handlers do not see in responses.
const RUNNERS_FIELDS: [&str; 9] = [
    "connection",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "transfer-encoding",
    "upgrade",
];

/// An HTTP request that a handler sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentRequest {
    /// As in `POST`.
    pub method: String,
    /// All of it, encoded.
    pub url: String,
    /// Names as the handler wrote them. What a runner adds (`Host`, secrets of the manifest) is not there.
    pub headers: Vec<(String, String)>,
    /// The body; empty when there is none.
    pub body: Vec<u8>,
    /// Where the handler set one.
    pub timeout: Option<Duration>,
}

impl SentRequest {
    pub(super) fn of(sent: &Sent) -> Self {
        Self {
            method: sent.method.clone(),
            url: sent.url.to_string(),
            headers: sent.headers.clone(),
            body: sent.body.clone().unwrap_or_default(),
            timeout: sent.timeout,
        }
    }

    /// The first header field of this name, in whatever case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// The body, read as JSON.
    ///
    /// # Panics
    /// When it is something else: the test has failed.
    pub fn read<T: DeserializeOwned>(&self) -> T {
        super::read(&self.body, "request's body")
    }
}

/// What a server answers in a test.
#[derive(Debug, Clone)]
pub struct Answer(Result<Parts, HttpError>);

/// Status, headers and body.
type Parts = (u16, Vec<(String, String)>, Vec<u8>);

impl Answer {
    /// A response with this status and nothing else.
    pub fn new(status: u16) -> Self {
        Self(Ok((status, Vec::new(), Vec::new())))
    }

    /// No response: the request failed.
    pub fn failed(error: HttpError) -> Self {
        Self(Err(error))
    }

    /// Adds a header field.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        if let Ok((_, headers, _)) = &mut self.0 {
            headers.push((name.into().to_ascii_lowercase(), value.into()));
        }
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        if let Ok((_, _, body)) = &mut self.0 {
            *body = bytes.into();
        }
        self
    }

    /// Sets the body to a value, written as JSON.
    ///
    /// # Panics
    /// When it cannot be written as JSON: the test has failed.
    #[must_use]
    pub fn json<T: Serialize + ?Sized>(self, value: &T) -> Self {
        let body =
            serde_json::to_vec(value).unwrap_or_else(|error| panic!("an answer's body: {error}"));
        self.header("content-type", "application/json").body(body)
    }
}

/// Who answers.
#[derive(Clone, Default)]
pub(super) struct Answers(Option<Rc<Answering>>);

type Answering = dyn Fn(&SentRequest) -> Answer;

impl Answers {
    pub(super) fn new(answers: impl Fn(&SentRequest) -> Answer + 'static) -> Self {
        Self(Some(Rc::new(answers)))
    }

    pub(super) fn answer(&self, sent: &Sent, request: &SentRequest) -> Result<Response, HttpError> {
        let Some(answers) = &self.0 else {
            let what = format!(
                "{} {}: the test answers nothing, see TestHost::http",
                sent.method,
                sent.url.origin()
            );
            return Err(HttpError::Denied(what));
        };
        let (status, mut headers, body) = answers(request).0?;
        headers.retain(|(name, _)| !RUNNERS_FIELDS.contains(&&**name));
        Ok(Response::new(sent, status, headers, body))
    }
}

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "Answers"
        } else {
            "no answers"
        })
    }
}

/// Refuses what a runner does not send, whatever its manifest allows.
pub(super) fn check(sent: &Sent) -> Result<(), HttpError> {
    let fault = fault_of_fields(sent).or_else(|| fault_of_target(sent).map(str::to_owned));
    match fault {
        Some(what) => Err(HttpError::Invalid(format!(
            "{} {}: {what}",
            sent.method,
            sent.url.origin()
        ))),
        None => Ok(()),
    }
}

fn fault_of_target(sent: &Sent) -> Option<&'static str> {
    if matches!(&*sent.method, "TRACE" | "CONNECT") || sent.method.len() > METHOD_BYTES_MAX {
        return Some("the method is not allowed");
    }
    let authority = &sent.url.authority;
    if authority.len() > AUTHORITY_BYTES_MAX || !is_host(authority) {
        return Some("its host and port cannot be sent");
    }
    (sent.url.path_and_query.len() > PATH_BYTES_MAX).then_some("its path and query cannot be sent")
}

/// Whether a host and port begin with a name or an address. The port is good: see [`Url`](crate::http::Url).
fn is_host(authority: &str) -> bool {
    if let Some((address, _)) = authority
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
    {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    let name = authority.split(':').next().unwrap_or_default();
    let name = name.strip_suffix('.').unwrap_or(name);
    let labels_fit = name
        .split('.')
        .all(|label| (1..=LABEL_BYTES_MAX).contains(&label.len()));
    labels_fit
        && name.len() <= HOST_BYTES_MAX
        && !name.contains(['[', ']'])
        && !is_wrong_address(name)
}

/// A name whose last part is a number is an address in one of its notations (`127.1`, `0x7f000001`), or nothing.
fn is_wrong_address(name: &str) -> bool {
    let number = |part: &str| {
        let (digits, radix) = match part.strip_prefix("0x").or_else(|| part.strip_prefix("0X")) {
            Some("") => return Some(0),
            Some(digits) => (digits, 16),
            None if part.len() > 1 && part.starts_with('0') => (&part[1..], 8),
            None => (part, 10),
        };
        let is_number = digits.chars().all(|digit| digit.is_digit(radix));
        is_number.then(|| u64::from_str_radix(digits, radix).unwrap_or(u64::MAX))
    };
    let parts: Vec<&str> = name.split('.').collect();
    let Some((last, before)) = parts.split_last() else {
        return false;
    };
    if number(last).is_none() && !last.bytes().all(|b| b.is_ascii_digit()) {
        return false;
    }
    let room = 1_u64
        .checked_shl(8 * (4_u32.saturating_sub(before.len() as u32)))
        .unwrap_or(0);
    let fits = before.len() < 4 && number(last).is_some_and(|last| last < room);
    !(fits
        && before
            .iter()
            .all(|part| number(part).is_some_and(|part| part < 256)))
}

fn fault_of_fields(sent: &Sent) -> Option<String> {
    let mut has_length = false;
    for (name, value) in &sent.headers {
        let lower = name.to_ascii_lowercase();
        if RUNNERS_FIELDS.contains(&&*lower) {
            return Some(format!("the header {name} is the runner's to say"));
        }
        let is_value = if lower == "content-length" {
            !std::mem::replace(&mut has_length, true)
                && value.bytes().all(|b| b.is_ascii_digit())
                && value.parse::<u64>().is_ok()
        } else {
            !value.chars().any(|c| c.is_ascii_control() && c != '\t')
        };
        if !is_token(name) || !is_value {
            return Some(format!("{name:?} and its value are no header field"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::is_host;

    #[test]
    fn a_number_at_the_end_makes_an_address() {
        for host in [
            "127.0.0.1",
            "127.1",
            "0x7f000001",
            "0177.0.0.1",
            "2130706433",
            "1.example",
            "0x.example",
        ] {
            assert!(is_host(host), "{host}");
        }
        for host in [
            "256.1.1.1",
            "1.2.3.4.5",
            "4294967296",
            "a.0x4",
            "1.2.3.08",
            "example.1",
        ] {
            assert!(!is_host(host), "{host}");
        }
    }
}
