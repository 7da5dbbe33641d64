//! Mocks a handler's HTTP requests, and checks them by the runner's rules
//! (`runner/crates/sandbox/src/capabilities/http`). A test of the runner compares the two.

use std::fmt;
use std::net::Ipv6Addr;
use std::rc::Rc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::{HttpError, OutgoingRequest, Response, is_token};

const METHOD_BYTES_MAX: usize = 64;
const AUTHORITY_BYTES_MAX: usize = 512;
const PATH_BYTES_MAX: usize = 16 << 10;
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// Headers that only the runner may set. It also removes them from responses.
const RESERVED_HEADERS: [&str; 9] = [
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
    /// The method, such as `POST`.
    pub method: String,
    /// The whole URL, percent-encoded.
    pub url: String,
    /// The headers as the handler wrote them, without those that a runner adds, such as `Host` and
    /// the manifest's secrets.
    pub headers: Vec<(String, String)>,
    /// The body; empty when there is none.
    pub body: Vec<u8>,
    /// The timeout, if the handler set one.
    pub timeout: Option<Duration>,
}

impl SentRequest {
    pub(super) fn from_outgoing(request: &OutgoingRequest) -> Self {
        Self {
            method: request.method.clone(),
            url: request.url.to_string(),
            headers: request.headers.clone(),
            body: request.body.clone().unwrap_or_default(),
            timeout: request.timeout,
        }
    }

    /// The value of the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// The body, read as JSON.
    ///
    /// # Panics
    /// If the body is not a `T`.
    pub fn read<T: DeserializeOwned>(&self) -> T {
        super::expect_json(&self.body, "request's body")
    }
}

/// A mock server's response to a request, or the request's error.
#[derive(Debug, Clone)]
pub struct Answer(Result<MockResponse, HttpError>);

#[derive(Debug, Clone)]
struct MockResponse {
    status: u16,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Answer {
    /// A response with this status and nothing else.
    pub fn new(status: u16) -> Self {
        Self(Ok(MockResponse {
            status,
            headers: Vec::new(),
            body: Vec::new(),
        }))
    }

    /// No response: the request failed.
    pub fn failed(error: HttpError) -> Self {
        Self(Err(error))
    }

    /// Adds a header field.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        if let Ok(response) = &mut self.0 {
            let name = name.into().to_ascii_lowercase();
            response.headers.push((name, value.into()));
        }
        self
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        if let Ok(response) = &mut self.0 {
            response.body = bytes.into();
        }
        self
    }

    /// Sets the body to a value, written as JSON.
    ///
    /// # Panics
    /// If the value cannot be written as JSON.
    #[must_use]
    pub fn json<T: Serialize + ?Sized>(self, value: &T) -> Self {
        let body =
            serde_json::to_vec(value).unwrap_or_else(|error| panic!("an answer's body: {error}"));
        self.header("content-type", "application/json").body(body)
    }
}

/// The test's function that answers requests. Without one, every request is denied.
#[derive(Clone, Default)]
pub(super) struct HttpMock(Option<Rc<HttpResponderFn>>);

type HttpResponderFn = dyn Fn(&SentRequest) -> Answer;

impl HttpMock {
    pub(super) fn new(answers: impl Fn(&SentRequest) -> Answer + 'static) -> Self {
        Self(Some(Rc::new(answers)))
    }

    pub(super) fn answer(
        &self,
        outgoing: &OutgoingRequest,
        recorded: &SentRequest,
    ) -> Result<Response, HttpError> {
        let Some(respond) = &self.0 else {
            let message = outgoing.error_message("the test answers nothing, see TestHost::http");
            return Err(HttpError::Denied(message));
        };

        let Answer(result) = respond(recorded);
        let MockResponse {
            status,
            mut headers,
            body,
        } = result?;
        headers.retain(|(name, _)| !RESERVED_HEADERS.contains(&name.as_str()));
        Ok(Response::new(outgoing, status, headers, body))
    }
}

impl fmt::Debug for HttpMock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(_) => f.write_str("Answers"),
            None => f.write_str("no answers"),
        }
    }
}

/// Rejects a request that a runner would not send under any manifest.
pub(super) fn check_request(request: &OutgoingRequest) -> Result<(), HttpError> {
    let invalid = |reason: &str| HttpError::Invalid(request.error_message(reason));

    check_headers(&request.headers).map_err(|reason| invalid(&reason))?;
    check_method_and_url(request).map_err(invalid)
}

fn check_method_and_url(request: &OutgoingRequest) -> Result<(), &'static str> {
    if matches!(&*request.method, "TRACE" | "CONNECT") || request.method.len() > METHOD_BYTES_MAX {
        return Err("the method is not allowed");
    }

    let authority = &request.url.authority;
    if authority.len() > AUTHORITY_BYTES_MAX || !has_valid_host(authority) {
        return Err("its host and port cannot be sent");
    }
    if request.url.path_and_query.len() > PATH_BYTES_MAX {
        return Err("its path and query cannot be sent");
    }
    Ok(())
}

/// Whether the host is a valid name or IP address. [`Url`](crate::http::Url) has checked the port.
fn has_valid_host(authority: &str) -> bool {
    if let Some(rest) = authority.strip_prefix('[')
        && let Some((address, _)) = rest.split_once(']')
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
        && !is_malformed_ipv4(name)
}

/// A name that ends in a number must be an IPv4 address in some notation, such as `127.1` or
/// `0x7f000001`.
fn is_malformed_ipv4(name: &str) -> bool {
    const ADDRESS_BYTES: usize = 4;

    let parts: Vec<&str> = name.split('.').collect();
    let Some((last, leading)) = parts.split_last() else {
        return false;
    };

    let ends_in_number =
        parse_ipv4_part(last).is_some() || last.bytes().all(|b| b.is_ascii_digit());
    if !ends_in_number {
        return false;
    }
    if parts.len() > ADDRESS_BYTES {
        return true;
    }

    // Each leading part is one byte, and the last part fills the remaining bytes.
    let last_limit = 1_u64 << (8 * (ADDRESS_BYTES - leading.len()));
    let is_below = |part: &str, limit| parse_ipv4_part(part).is_some_and(|number| number < limit);
    let all_fit = is_below(last, last_limit) && leading.iter().all(|part| is_below(part, 256));
    !all_fit
}

/// Parses a decimal, octal (`0177`) or hexadecimal (`0x7f`) number. Saturates on overflow.
fn parse_ipv4_part(part: &str) -> Option<u64> {
    let hex_digits = part.strip_prefix("0x").or_else(|| part.strip_prefix("0X"));
    let (digits, radix) = match hex_digits {
        Some("") => return Some(0),
        Some(digits) => (digits, 16),
        None if part.len() > 1 && part.starts_with('0') => (&part[1..], 8),
        None => (part, 10),
    };

    let is_number = digits.chars().all(|digit| digit.is_digit(radix));
    is_number.then(|| u64::from_str_radix(digits, radix).unwrap_or(u64::MAX))
}

fn check_headers(headers: &[(String, String)]) -> Result<(), String> {
    let mut content_length_count = 0;

    for (name, value) in headers {
        let lowercase_name = name.to_ascii_lowercase();
        if RESERVED_HEADERS.contains(&lowercase_name.as_str()) {
            return Err(format!("the header {name} is the runner's to say"));
        }

        let is_valid_value = if lowercase_name == "content-length" {
            content_length_count += 1;
            content_length_count == 1
                && value.bytes().all(|b| b.is_ascii_digit())
                && value.parse::<u64>().is_ok()
        } else {
            !value.chars().any(|c| c.is_ascii_control() && c != '\t')
        };
        if !is_token(name) || !is_valid_value {
            return Err(format!("{name:?} and its value are no header field"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::has_valid_host;

    #[test]
    fn a_host_that_ends_in_a_number_must_be_an_ipv4_address() {
        for host in [
            "127.0.0.1",
            "127.1",
            "0x7f000001",
            "0177.0.0.1",
            "2130706433",
            "1.example",
            "0x.example",
        ] {
            assert!(has_valid_host(host), "{host}");
        }
        for host in [
            "256.1.1.1",
            "1.2.3.4.5",
            "4294967296",
            "a.0x4",
            "1.2.3.08",
            "example.1",
        ] {
            assert!(!has_valid_host(host), "{host}");
        }
    }
}
