//! Addresses that work behind a proxy, which may add a prefix and pick any runner.

use http::header::CONNECTION;
use http::{HeaderValue, StatusCode, Uri};
use maud::Markup;
use url::form_urlencoded;

use super::parts::text::link;
use super::visit::lead_to;
use crate::api::call::Answer;

/// The parameter that counts how often a request was sent back to the load balancer.
pub(super) const HOP: &str = "hop";
/// Browsers follow 16 to 20 redirects.
const HOPS_MAX: u8 = 14;

/// The first parameter with this name.
pub(super) fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut given = form_urlencoded::parse(uri.query()?.as_bytes());
    given
        .find(|(given, _)| given == name)
        .map(|(_, value)| value.into_owned())
}

/// Makes the browser repeat its request, so that a load balancer picks a runner again. `None` after too many tries.
pub(super) fn at_another_runner(uri: &Uri) -> Option<Answer> {
    let hops = parameter(uri, HOP).map_or(Some(0), |hops| hops.parse().ok());
    let next = (hops.filter(|hops| *hops < HOPS_MAX)? + 1).to_string();
    let given = Vec::from_iter(form_urlencoded::parse(
        uri.query().unwrap_or_default().as_bytes(),
    ));
    let kept = given
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .filter(|(name, _)| *name != HOP);
    let mut answer = lead_to(&link(
        uri.path(),
        &Vec::from_iter(kept.chain([(HOP, next.as_str())])),
    ));
    answer.status = StatusCode::TEMPORARY_REDIRECT;
    // Some load balancers pick a runner for each connection.
    answer
        .headers
        .push((CONNECTION, HeaderValue::from_static("close")));
    Some(answer)
}

/// The way from the page at this path to the overview.
pub(super) fn root_from(path: &str) -> String {
    match path.matches('/').count() {
        0 | 1 => "./".to_owned(),
        depth => "../".repeat(depth - 1),
    }
}

/// A page as it must be at this path: [`link`] makes addresses for paths of one segment.
pub(super) fn moved_to(path: &str, page: &Markup) -> String {
    // Text has its quotes escaped, so this finds only attributes.
    page.0.replace("=\"./", &format!("=\"{}", root_from(path)))
}
