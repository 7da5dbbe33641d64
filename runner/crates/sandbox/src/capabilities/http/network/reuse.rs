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

/// A connection is closed this long before the server's keep-alive timeout.
const KEEP_ALIVE_MARGIN: Duration = Duration::from_secs(1);

/// The properties of a request that decide whether its connection may be reused.
#[derive(Clone, Copy)]
pub(super) struct ConnectionReuseCheck {
    is_head: bool,
    pub(super) has_body: bool,
    method_expects_body: bool,
    /// The request uses NTLM or Negotiate, which hold for the whole connection.
    authenticates_connection: bool,
}

impl ConnectionReuseCheck {
    pub(super) fn for_request(request: &Parts, has_body: bool) -> Self {
        let authenticates_connection = request.headers.get_all(AUTHORIZATION).iter().any(|value| {
            let scheme = value
                .as_bytes()
                .split(|byte| *byte == b' ')
                .next()
                .unwrap_or_default();
            scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
        });
        let method_expects_body =
            matches!(request.method, Method::POST | Method::PUT | Method::PATCH);

        Self {
            is_head: request.method == Method::HEAD,
            has_body,
            method_expects_body,
            authenticates_connection,
        }
    }

    /// How long the connection may be idle after this response; zero if it must be closed.
    pub(super) fn idle_max<T>(self, response: &Response<T>) -> Duration {
        let status = response.status();
        let headers = response.headers();

        // A server that has not read the body would take it for the beginning of the next request.
        let may_be_unread = self.has_body && !(self.method_expects_body && status.is_success());

        // A server that announces a body where none belongs may send it, and it would pass for the next response.
        let must_be_empty =
            self.is_head || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let announces_body = head::content_length(headers).is_some_and(|bytes| bytes > 0)
            || headers.contains_key(TRANSFER_ENCODING);
        let may_send_stray_body = must_be_empty && announces_body;

        if may_be_unread
            || may_send_stray_body
            || self.authenticates_connection
            || status.is_informational()
        {
            return Duration::ZERO;
        }

        let seconds = keep_alive_seconds(headers).unwrap_or(u32::MAX);
        Duration::from_secs(seconds.into()).saturating_sub(KEEP_ALIVE_MARGIN)
    }
}

/// Whether the server has refused the request's first line: as too long, or with a quote of it.
///
/// Python's `http.server` does that if a handler left the body of the last request unread: it takes
/// that body for the beginning of the line. So this request had no effect, and the response may
/// show what another job has sent.
pub(super) fn refuses_request_line<T>(response: &Response<T>, method: &Method) -> bool {
    if response.status() == StatusCode::URI_TOO_LONG {
        return true;
    }

    let is_refused = matches!(
        response.status(),
        StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED
    );
    if !is_refused {
        return false;
    }
    let Some(reason) = response.extensions().get::<ReasonPhrase>() else {
        return false;
    };

    let reason = String::from_utf8_lossy(reason.as_bytes());
    ["Unsupported method (", "Bad request syntax ("]
        .into_iter()
        .filter_map(|prefix| reason.strip_prefix(prefix))
        .any(|quoted_line| quoted_line.contains(method.as_str()))
}

/// The number in `Keep-Alive: timeout=5, max=100`.
fn keep_alive_seconds(headers: &HeaderMap) -> Option<u32> {
    let parts = headers.get("keep-alive")?.to_str().ok()?.split(',');
    parts
        .filter_map(|part| part.split_once('='))
        .filter(|(name, _)| name.trim().eq_ignore_ascii_case("timeout"))
        .find_map(|(_, seconds)| seconds.trim().parse().ok())
}
