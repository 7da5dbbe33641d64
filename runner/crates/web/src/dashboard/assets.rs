//! The style sheet, the script and the icon.

use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::{Path, RawQuery};
use axum::response::IntoResponse;
use hourhand_core::hex;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Response, StatusCode};
use sha2::{Digest, Sha256};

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
        return StatusCode::NOT_FOUND.into_response();
    };

    // Behind a load balancer, the page may come from a runner of another version.
    let is_own_version = query.is_some_and(|query| query.strip_prefix("v=") == Some(&VERSION));
    let caching = if is_own_version {
        "public, max-age=31536000, immutable"
    } else {
        "no-store"
    };

    let headers = [(CONTENT_TYPE, asset.content_type), (CACHE_CONTROL, caching)];
    (headers, asset.content).into_response()
}
