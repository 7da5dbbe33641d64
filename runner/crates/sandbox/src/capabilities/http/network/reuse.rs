//! Decides from the heads of an exchange whether its connection may serve another request, perhaps of another job.
//!
//! hyper decides what HTTP itself says: a close, and a message that is not complete. The rules here are about servers
//! that might mix up two requests all the same.

use std::time::Duration;

use http::header::{AUTHORIZATION, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode};
use hyper::ext::ReasonPhrase;

use super::head;

/// A connection is given up this long before the server says that it will close it.
const MARGIN: Duration = Duration::from_secs(1);

/// What matters of a request.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    is_head: bool,
    pub(super) has_body: bool,
    /// Servers expect a body with its method.
    is_for_a_body: bool,
    /// It signs in with a scheme that holds for the whole connection.
    signs_in: bool,
}

impl Asked {
    pub(super) fn of(request: &Parts, has_body: bool) -> Self {
        let signs_in = request.headers.get_all(AUTHORIZATION).iter().any(|value| {
            let scheme = value
                .as_bytes()
                .split(|byte| *byte == b' ')
                .next()
                .unwrap_or_default();
            scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
        });
        let is_for_a_body = matches!(request.method, Method::POST | Method::PUT | Method::PATCH);
        Self {
            is_head: request.method == Method::HEAD,
            has_body,
            is_for_a_body,
            signs_in,
        }
    }

    /// How long the connection may be idle after this response; zero if it must be closed.
    pub(super) fn idle_max<T>(self, response: &Response<T>) -> Duration {
        let (status, headers) = (response.status(), response.headers());
        // A server that has not read the body would take it for the beginning of the next request.
        let may_be_unread = self.has_body && !(self.is_for_a_body && status.is_success());
        // A server that announces a body where none belongs may send it, and it would pass for the next response.
        let has_none =
            self.is_head || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let announces = head::length(headers).is_some_and(|bytes| bytes > 0)
            || headers.contains_key(TRANSFER_ENCODING);
        if may_be_unread || (has_none && announces) || self.signs_in || status.is_informational() {
            return Duration::ZERO;
        }
        let seconds = stated_seconds(headers).unwrap_or(u32::MAX);
        Duration::from_secs(seconds.into()).saturating_sub(MARGIN)
    }
}

/// Whether the server has refused the request's first line: as too long, or with a quote of it. Python's `http.server` does that if a handler
/// left the body of the last request unread: it takes that body for the beginning of the line. So this request had no
/// effect, and the response may show what another job has sent.
pub(super) fn refuses_request_line<T>(response: &Response<T>, method: &Method) -> bool {
    if response.status() == StatusCode::URI_TOO_LONG {
        return true;
    }
    let is_refused = matches!(
        response.status(),
        StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED
    );
    let reason = response
        .extensions()
        .get::<ReasonPhrase>()
        .filter(|_| is_refused);
    reason.is_some_and(|reason| {
        let reason = String::from_utf8_lossy(reason.as_bytes());
        let quoted = ["Unsupported method (", "Bad request syntax ("]
            .map(|words| reason.strip_prefix(words));
        quoted
            .into_iter()
            .flatten()
            .any(|line| line.contains(method.as_str()))
    })
}

/// The number in `Keep-Alive: timeout=5, max=100`.
fn stated_seconds(headers: &HeaderMap) -> Option<u32> {
    let parts = headers.get("keep-alive")?.to_str().ok()?.split(',');
    parts
        .filter_map(|part| part.split_once('='))
        .find_map(|(name, seconds)| {
            name.trim()
                .eq_ignore_ascii_case("timeout")
                .then(|| seconds.trim().parse().ok())?
        })
}
