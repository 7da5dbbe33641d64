//! The span of a request, and its header `traceparent`.

use std::sync::Arc;

use http::{HeaderValue, Request, StatusCode};

use super::job_requests::AttemptHttpTracker;
use super::target::RequestTarget;
use crate::{AttemptTrace, OpenSpanGuard, SpanAttributeValue, TraceContext};

const METHODS: [&str; 7] = ["DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"];
/// The longest part of a path that a span shows, in bytes.
const SEGMENT_BYTES_MAX: usize = 24;

/// Begins the span of a request. The journal has the request already, so replays don't see the header.
pub(super) fn begin<T>(
    trace: &Arc<AttemptTrace>,
    job: &AttemptHttpTracker,
    target: &RequestTarget,
    request: &mut Request<T>,
) -> Option<OpenSpanGuard> {
    let span = trace.begin_call_span(|| {
        let method = METHODS
            .into_iter()
            .find(|method| request.method() == *method);
        let origin = target.origin();
        let path = job.log().scrubber().redacted(request.uri().path());
        let url = format!("{origin}{}", redact_path(&path));

        let attributes = vec![
            (
                "http.request.method",
                SpanAttributeValue::text(method.unwrap_or("_OTHER")),
            ),
            ("url.full", SpanAttributeValue::text(url)),
            (
                "server.port",
                SpanAttributeValue::Number(origin.port.into()),
            ),
            ("server.address", SpanAttributeValue::text(origin.host)),
        ];
        (method.unwrap_or("HTTP").to_owned(), attributes)
    });

    // A header of a module stays, because the module may have signed it.
    let is_webhook = job.gateway.grants.webhook.is_some();
    if is_webhook || !request.headers().contains_key(TraceContext::NAME) {
        let context = span.as_ref().map_or(trace.context, |span| span.context);
        if let Ok(value) = HeaderValue::try_from(context.to_string()) {
            // A map that the guest has filled takes no more.
            let _ = request.headers_mut().try_insert(TraceContext::NAME, value);
        }
    }
    span
}

pub(super) fn record_status(span: &OpenSpanGuard, status: StatusCode) {
    let code = (
        "http.response.status_code",
        SpanAttributeValue::Number(status.as_u16().into()),
    );
    let error = (status.as_u16() >= 400).then(|| status.as_str().to_owned());
    span.record_response(Some(code), error);
}

/// The path with `*` for each part that is no plain word or version. Paths have ids from payloads, and tokens of webhooks.
fn redact_path(path: &str) -> String {
    let is_plain = |segment: &str| {
        let is_version = segment
            .strip_prefix('v')
            .is_some_and(|number| number.parse::<u8>().is_ok());
        let is_word = segment
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte));
        segment.len() <= SEGMENT_BYTES_MAX && (is_word || is_version)
    };

    path.split('/')
        .map(|segment| if is_plain(segment) { segment } else { "*" })
        .collect::<Vec<_>>()
        .join("/")
}
