//! What pages load: one style, one script, one icon. They are part of the program, and asked for under a hash of their content, so
//! that a browser keeps them and an upgrade is seen at once.

use super::html::Path;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::LazyLock;

/// One file.
struct Asset {
    path: &'static str,
    kind: &'static str,
    content: &'static str,
}

const STYLE: Asset =
    Asset { path: "/ui/asset/page.css", kind: "text/css; charset=utf-8", content: include_str!("page.css") };
const SCRIPT: Asset =
    Asset { path: "/ui/asset/page.js", kind: "text/javascript; charset=utf-8", content: include_str!("page.js") };
const ICON: Asset = Asset { path: "/ui/asset/icon.svg", kind: "image/svg+xml", content: include_str!("icon.svg") };

static STYLE_SUM: LazyLock<String> = LazyLock::new(|| sum(&STYLE));
static SCRIPT_SUM: LazyLock<String> = LazyLock::new(|| sum(&SCRIPT));

fn sum(asset: &Asset) -> String {
    blake3::hash(asset.content.as_bytes()).to_hex().chars().take(16).collect()
}

/// Where the style is.
pub(super) fn style() -> Path {
    Path::to(STYLE.path).ask("of", &*STYLE_SUM)
}

/// Where the script is.
pub(super) fn script() -> Path {
    Path::to(SCRIPT.path).ask("of", &*SCRIPT_SUM)
}

/// Where the icon is.
pub(super) fn icon() -> Path {
    Path::to(ICON.path)
}

/// `GET /ui/asset/{name}`
pub async fn show(axum::extract::Path(name): axum::extract::Path<String>) -> Response {
    let held = [STYLE, SCRIPT, ICON].into_iter().find(|asset| asset.path.rsplit('/').next() == Some(name.as_str()));
    match held {
        None => StatusCode::NOT_FOUND.into_response(),
        Some(asset) => {
            let keep = HeaderValue::from_static("public, max-age=31536000, immutable");
            let kind = HeaderValue::from_static(asset.kind);
            ([(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, keep)], asset.content).into_response()
        }
    }
}
