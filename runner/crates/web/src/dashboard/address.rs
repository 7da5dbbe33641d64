//! Addresses that work behind a proxy, which may add a prefix and pick any runner.

use axum::response::{IntoResponse, Response};
use http::header::{CONNECTION, LOCATION};
use http::{HeaderValue, StatusCode, Uri};
use maud::Html;
use url::form_urlencoded;

use super::parts::text::link;
use crate::api::call::BufferedHttpResponse;

/// The parameter that counts how often a request was sent back to the load balancer.
pub(super) const HOP_PARAM: &str = "hop";
/// Browsers follow 16 to 20 redirects.
const HOPS_MAX: u8 = 14;

/// The first parameter with this name.
pub(super) fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut given = form_urlencoded::parse(uri.query()?.as_bytes());
    given
        .find(|(given, _)| given == name)
        .map(|(_, value)| value.into_owned())
}

/// Makes the browser repeat its request, so that a load balancer picks a runner again. `None` after
/// too many tries.
pub(super) fn redirect_to_another_runner(uri: &Uri) -> Option<BufferedHttpResponse> {
    let hops: u8 = match parameter(uri, HOP_PARAM) {
        Some(text) => text.parse().ok()?,
        None => 0,
    };
    if hops >= HOPS_MAX {
        return None;
    }

    let query = uri.query().unwrap_or_default();
    let decoded = Vec::from_iter(form_urlencoded::parse(query.as_bytes()));
    let mut params: Vec<(&str, &str)> = decoded
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .filter(|(name, _)| *name != HOP_PARAM)
        .collect();
    let next_hop = (hops + 1).to_string();
    params.push((HOP_PARAM, &next_hop));

    let mut answer = redirect_to(&link(uri.path(), &params));
    answer.status = StatusCode::TEMPORARY_REDIRECT;
    // Some load balancers pick a runner for each connection.
    answer
        .headers
        .push((CONNECTION, HeaderValue::from_static("close")));
    Some(answer)
}

/// A 303 redirect to a path, or to a URL from [`link`].
pub(super) fn redirect_to(path: &str) -> BufferedHttpResponse {
    let mut answer = BufferedHttpResponse::text("text/plain", String::new());
    answer.status = StatusCode::SEE_OTHER;
    if let Ok(location) = HeaderValue::from_str(&link(path, &[])) {
        answer.headers.push((LOCATION, location));
    }
    answer
}

/// The relative URL of the overview, from the page at this path.
pub(super) fn relative_root(path: &str) -> String {
    match path.matches('/').count() {
        0 | 1 => "./".to_owned(),
        depth => "../".repeat(depth - 1),
    }
}

/// A page as the response to a request for this path. [`link`] assumes a path of one segment, so its links are adjusted.
pub(super) fn html_response(path: &str, status: StatusCode, page: Html) -> Response {
    // Text has its quotes escaped, so this finds only attributes.
    let text = page
        .into_string()
        .replace("=\"./", &format!("=\"{}", relative_root(path)));
    (status, axum::response::Html(text)).into_response()
}
