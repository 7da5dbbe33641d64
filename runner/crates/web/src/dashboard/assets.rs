//! The style sheet, the script and the icon.

use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::{Path, RawQuery};
use hourhand_core::hex;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use sha2::{Digest, Sha256};

use super::visit::guarded;

/// Name, type and content of each.
const FILES: [(&str, &str, &str); 3] = [
    (
        "style.css",
        "text/css; charset=utf-8",
        include_str!("assets/style.css"),
    ),
    (
        "script.js",
        "text/javascript; charset=utf-8",
        include_str!("assets/script.js"),
    ),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// Ends the address of each, so that browsers keep them until they change.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let all: Vec<&str> = FILES.iter().map(|(_, _, content)| *content).collect();
    hex::encode(&Sha256::digest(all.concat())[..4])
});

pub(super) fn address(name: &str) -> String {
    format!("./assets/{name}?v={}", *VERSION)
}

pub(super) async fn serve(Path(name): Path<String>, RawQuery(query): RawQuery) -> Response<Body> {
    let Some((_, kind, content)) = FILES.iter().find(|(file, _, _)| *file == name) else {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_FOUND;
        return guarded(response);
    };
    let mut response = Response::new(Body::from(*content));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    // Behind a load balancer, the page may come from a runner of another version.
    if query.is_some_and(|query| query.strip_prefix("v=") == Some(&VERSION)) {
        let kept = HeaderValue::from_static("public, max-age=31536000, immutable");
        response.headers_mut().insert(CACHE_CONTROL, kept);
    }
    guarded(response)
}
