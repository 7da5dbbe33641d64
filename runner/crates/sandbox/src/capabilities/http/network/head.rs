//! The head of a request as it is sent.

use std::sync::Arc;
use std::time::Duration;

use http::header::{
    ACCEPT_ENCODING, CONNECTION, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, RANGE,
    TRANSFER_ENCODING, UPGRADE, USER_AGENT,
};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Uri, Version};
use hyper::body::Body as _;
use wasmtime_wasi_http::Error;

use crate::capabilities::http::body::{FirstRequestBodyAction, GuestRequestBody};
use crate::capabilities::http::job_requests::AttemptHttpTracker;
use crate::capabilities::http::request_error::HttpRequestError;
use crate::capabilities::http::target::RequestTarget;

/// How long a request's head waits for the guest to begin or end its body.
const BODY_START_TIMEOUT: Duration = Duration::from_millis(250);
const DEFAULT_USER_AGENT: &str = concat!("hourhand/", env!("CARGO_PKG_VERSION"));

/// Leaves only the path in the URI, and adds the runner's headers and secrets.
pub(super) fn prepare(
    job: &AttemptHttpTracker,
    target: &RequestTarget,
    head: &mut Parts,
) -> Result<(), HttpRequestError> {
    let path = head.uri.path();
    let path = if path.starts_with('/') { path } else { "/" };
    let path = match head.uri.query() {
        Some(query) => [path, "?", query].concat(),
        None => path.to_owned(),
    };
    let invalid = |_| HttpRequestError::new(Error::HttpRequestUriInvalid, "its path is not valid");
    head.uri = Uri::from(PathAndQuery::try_from(path).map_err(invalid)?);
    head.version = Version::HTTP_11;

    let host = HeaderValue::try_from(target.host_header()).map_err(|_| {
        HttpRequestError::new(Error::HttpRequestUriInvalid, "its host is not valid")
    })?;
    head.headers.insert(HOST, host);
    head.headers.remove(UPGRADE);
    head.headers
        .entry(USER_AGENT)
        .or_insert(HeaderValue::from_static(DEFAULT_USER_AGENT));
    if job.grant().keep_alive_ms == 0 {
        head.headers
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }

    inject_secrets(job, target, &mut head.headers)
}

/// Asks for gzip, and returns whether the runner has to unpack the response. A handler that names encodings itself gets
/// the bytes as they come. So does one that asks for a range, because a part of a packed body can't be unpacked.
pub(super) fn accept_gzip(head: &mut Parts) -> bool {
    let wants_raw_body = head.method == Method::HEAD
        || head.headers.contains_key(ACCEPT_ENCODING)
        || head.headers.contains_key(RANGE);
    if !wants_raw_body {
        head.headers
            .insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    }
    !wants_raw_body
}

/// The length in `Content-Length`.
pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    let text = headers.get(CONTENT_LENGTH)?.to_str().ok()?;
    // Rust's parser would accept a plus.
    if text.starts_with('+') {
        return None;
    }
    text.parse().ok()
}

/// Adds the framing headers (Content-Length, Transfer-Encoding) that hyper omits. hyper writes no length for an empty
/// body, though servers expect one for most methods (RFC 9110, 8.6). It also drops a body of unknown length after GET
/// and HEAD.
pub(super) async fn add_framing_headers(
    job: &Arc<AttemptHttpTracker>,
    head: &mut Parts,
    body: &mut GuestRequestBody,
) {
    let usually_has_body = match head.method {
        Method::POST | Method::PUT | Method::PATCH => true,
        Method::GET | Method::HEAD => false,
        _ => return,
    };

    if head.headers.contains_key(CONTENT_LENGTH) {
        if content_length(&head.headers) != Some(0) && !body.is_end_stream() {
            // Then the head and the first chunk leave in one packet.
            let _ = tokio::time::timeout(BODY_START_TIMEOUT, body.wait_for_start()).await;
        }
        return;
    }

    // Many guests open a body and write nothing.
    let begun = tokio::time::timeout(BODY_START_TIMEOUT, body.wait_for_start()).await;
    match (begun, usually_has_body) {
        (Ok(FirstRequestBodyAction::Ended), true) => {
            head.headers
                .insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        (Ok(FirstRequestBodyAction::Written), false) => {
            head.headers
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        // The guest is most likely waiting for the response and will never write. Nor will a guest that has dropped its body.
        (Err(_) | Ok(FirstRequestBodyAction::Dropped), false) => {
            let job = Arc::clone(job);
            let method = head.method.clone();
            body.discard(move || job.log_late_body(&method, BODY_START_TIMEOUT));
        }
        _ => {}
    }
}

/// Adds the secrets for this target. They replace headers that the guest has set.
fn inject_secrets(
    job: &AttemptHttpTracker,
    target: &RequestTarget,
    headers: &mut HeaderMap,
) -> Result<(), HttpRequestError> {
    for secret in &job.gateway.grants.secrets {
        for injection in &secret.injections {
            if !target.matches(&injection.to) {
                continue;
            }

            let text = injection.format.replace("{}", &secret.value.0);
            let header = HeaderName::try_from(injection.header.as_str());
            let value = HeaderValue::from_bytes(text.as_bytes());
            let (Ok(header), Ok(mut value)) = (header, value) else {
                // The value is never shown.
                let name = &secret.name;
                let header = &injection.header;
                let reason = format!("the secret {name} does not fit into the header {header}");
                return Err(HttpRequestError::new(Error::ConfigurationError, &reason));
            };

            value.set_sensitive(true);
            headers.insert(header, value);
        }
    }
    Ok(())
}
