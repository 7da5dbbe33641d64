//! Passes a request from WebAssembly to the runner, and reads the response.

use super::{HttpError, OutgoingRequest, Response};
use crate::bindings::hourhand::job::http::{self, Fault, Request};

/// The largest chunk of a body that the runner accepts.
const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Sends one request, and waits for the whole response. A redirect doesn't restart the timeout.
pub(crate) fn exchange(
    request: &OutgoingRequest,
    is_redirect: bool,
) -> Result<Response, HttpError> {
    round_trip(request, is_redirect).map_err(|fault| {
        let (to_error, reason): (fn(String) -> HttpError, _) = match fault {
            Fault::Denied(reason) => (HttpError::Denied, reason),
            Fault::Invalid(reason) => (HttpError::Invalid, reason),
            Fault::Limit(reason) => (HttpError::Limit, reason),
            Fault::TimedOut(reason) => (HttpError::TimedOut, reason),
            Fault::Connection(reason) => (HttpError::Connection, reason),
            Fault::Response(reason) => (HttpError::Response, reason),
        };
        to_error(request.error_message(reason))
    })
}

fn round_trip(request: &OutgoingRequest, is_redirect: bool) -> Result<Response, Fault> {
    let mut chunks = request
        .body
        .as_deref()
        .unwrap_or_default()
        .chunks(CHUNK_BYTES_MAX);
    let timeout_ns = request
        .timeout
        .map(|timeout| u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));

    let mut answer = http::send(&Request {
        method: request.method.clone(),
        https: request.url.https,
        authority: request.url.authority.clone(),
        path: request.url.path_and_query.clone(),
        headers: request.headers.clone(),
        body_length: request.body.as_ref().map(|body| body.len() as u64),
        body: chunks.next().unwrap_or_default().to_vec(),
        timeout_ns,
        is_redirect,
    })?;

    // The runner returns `None` while it needs more of the request's body.
    let mut response = loop {
        match answer {
            Some(response) => break response,
            None => answer = http::write(chunks.next().unwrap_or_default())?,
        }
    };

    while response.has_more {
        let (chunk, has_more) = http::read()?;
        response.body.extend_from_slice(&chunk);
        response.has_more = has_more;
    }

    let headers = parse_headers(&response.headers);
    Ok(Response::new(
        request,
        response.status,
        headers,
        response.body,
    ))
}

/// Parses lines of the form `name:value`.
fn parse_headers(lines: &str) -> Vec<(String, String)> {
    lines
        .split('\n')
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
