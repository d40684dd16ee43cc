//! The static files of the web UI: one stylesheet, one script and one icon.
//!
//! They are compiled into the program. The URLs of the stylesheet and the script contain a hash of
//! their content, so browsers can cache them for ever and still load new ones after an upgrade.

use crate::html::Path;
use axum::extract;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::LazyLock;

/// A static file.
struct Asset {
    path: &'static str,
    content_type: &'static str,
    content: &'static str,
}

const STYLESHEET: Asset = Asset {
    path: "/ui/asset/page.css",
    content_type: "text/css; charset=utf-8",
    content: include_str!("page.css"),
};

const SCRIPT: Asset = Asset {
    path: "/ui/asset/page.js",
    content_type: "text/javascript; charset=utf-8",
    content: include_str!("page.js"),
};

const ICON: Asset = Asset {
    path: "/ui/asset/icon.svg",
    content_type: "image/svg+xml",
    content: include_str!("icon.svg"),
};

static STYLESHEET_HASH: LazyLock<String> = LazyLock::new(|| content_hash(&STYLESHEET));
static SCRIPT_HASH: LazyLock<String> = LazyLock::new(|| content_hash(&SCRIPT));

fn content_hash(asset: &Asset) -> String {
    blake3::hash(asset.content.as_bytes()).to_hex().chars().take(16).collect()
}

/// Returns the URL of the stylesheet.
pub(super) fn stylesheet() -> Path {
    Path::new(STYLESHEET.path).query("of", &*STYLESHEET_HASH)
}

/// Returns the URL of the script.
pub(super) fn script() -> Path {
    Path::new(SCRIPT.path).query("of", &*SCRIPT_HASH)
}

/// Returns the URL of the icon.
pub(super) fn icon() -> Path {
    Path::new(ICON.path)
}

/// Serves `GET /ui/asset/{name}`. Responds with 404 if there is no such file.
pub async fn show(extract::Path(name): extract::Path<String>) -> Response {
    let has_name = |asset: &Asset| asset.path.rsplit('/').next() == Some(name.as_str());
    let Some(asset) = [STYLESHEET, SCRIPT, ICON].into_iter().find(has_name) else {
        return StatusCode::NOT_FOUND.into_response();
    };

    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(asset.content_type)),
        (header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=31536000, immutable")),
    ];
    (headers, asset.content).into_response()
}
