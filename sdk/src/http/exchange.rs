//! Passes a request from WebAssembly to the runner, and reads the response.

use std::time::Duration;

use super::{HttpError, OutgoingRequest, Response};
use crate::bindings::hourhand::job::http::{self, Fault};

/// The largest chunk of a body that the runner accepts.
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Sends one request, and waits for the whole response. A redirect doesn't restart the timeout.
pub(crate) fn exchange(
    request: &OutgoingRequest,
    is_redirect: bool,
) -> Result<Response, HttpError> {
    round_trip(request, is_redirect).map_err(|fault| from_fault(request, fault))
}

fn round_trip(request: &OutgoingRequest, is_redirect: bool) -> Result<Response, Fault> {
    let body = request.body.as_deref().unwrap_or_default();
    let mut later_chunks = body.chunks(CHUNK_BYTES_MAX).skip(1);
    let mut answer = http::send(&to_wit_request(request, is_redirect))?;

    // The runner returns `None` while it needs more of the request's body.
    let mut response = loop {
        match answer {
            Some(response) => break response,
            None => answer = http::write(later_chunks.next().unwrap_or_default())?,
        }
    };

    while response.has_more {
        let (chunk, has_more) = http::read()?;
        response.body.extend_from_slice(&chunk);
        response.has_more = has_more;
    }
    Ok(from_wit_response(request, response))
}

/// The request with the first chunk of its body.
pub(super) fn to_wit_request(request: &OutgoingRequest, is_redirect: bool) -> http::Request {
    let body = request.body.as_deref().unwrap_or_default();
    let first_chunk = body.chunks(CHUNK_BYTES_MAX).next().unwrap_or_default();

    http::Request {
        method: request.method.clone(),
        https: request.url.https,
        authority: request.url.authority.clone(),
        path: request.url.path_and_query.clone(),
        headers: request.headers.clone(),
        body_length: request.body.as_ref().map(|body| body.len() as u64),
        body: first_chunk.to_vec(),
        timeout_ns: request.timeout.map(to_nanos),
        is_redirect,
    }
}

pub(super) fn to_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(super) fn from_wit_response(request: &OutgoingRequest, response: http::Response) -> Response {
    let headers = parse_headers(&response.headers);
    Response::new(request, response.status, headers, response.body)
}

pub(super) fn from_fault(request: &OutgoingRequest, fault: Fault) -> HttpError {
    let (to_error, reason): (fn(String) -> HttpError, _) = match fault {
        Fault::Denied(reason) => (HttpError::Denied, reason),
        Fault::Invalid(reason) => (HttpError::Invalid, reason),
        Fault::Limit(reason) => (HttpError::Limit, reason),
        Fault::TimedOut(reason) => (HttpError::TimedOut, reason),
        Fault::Connection(reason) => (HttpError::Connection, reason),
        Fault::Response(reason) => (HttpError::Response, reason),
    };
    to_error(request.error_message(reason))
}

/// Parses lines of the form `name:value`.
fn parse_headers(lines: &str) -> Vec<(String, String)> {
    lines
        .split('\n')
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
