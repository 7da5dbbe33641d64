//! The style sheet, the script and the icon.

use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::{Path, RawQuery};
use hourhand_core::hex;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use sha2::{Digest, Sha256};

use super::security_headers::with_security_headers;

struct StaticAsset {
    name: &'static str,
    content_type: &'static str,
    content: &'static str,
}

const ASSETS: [StaticAsset; 3] = [
    StaticAsset {
        name: "style.css",
        content_type: "text/css; charset=utf-8",
        content: include_str!("assets/style.css"),
    },
    StaticAsset {
        name: "script.js",
        content_type: "text/javascript; charset=utf-8",
        content: include_str!("assets/script.js"),
    },
    StaticAsset {
        name: "icon.svg",
        content_type: "image/svg+xml",
        content: include_str!("assets/icon.svg"),
    },
];

/// A hash of all assets. It is in their URLs, so that browsers cache them until they change.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let all: Vec<&str> = ASSETS.iter().map(|asset| asset.content).collect();
    hex::encode(&Sha256::digest(all.concat())[..4])
});

pub(super) fn asset_url(name: &str) -> String {
    format!("./assets/{name}?v={}", *VERSION)
}

pub(super) async fn serve(Path(name): Path<String>, RawQuery(query): RawQuery) -> Response<Body> {
    let Some(asset) = ASSETS.iter().find(|asset| asset.name == name) else {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NOT_FOUND;
        return with_security_headers(response);
    };

    let mut response = Response::new(Body::from(asset.content));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(asset.content_type));

    // Behind a load balancer, the page may come from a runner of another version.
    let is_own_version = query.is_some_and(|query| query.strip_prefix("v=") == Some(&VERSION));
    if is_own_version {
        let cache_forever = HeaderValue::from_static("public, max-age=31536000, immutable");
        headers.insert(CACHE_CONTROL, cache_forever);
    }
    with_security_headers(response)
}
