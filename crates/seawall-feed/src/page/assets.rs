//! The pages' static files.

use std::sync::LazyLock;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderValue};
use xxhash_rust::xxh3::xxh3_64;

use super::context::with_security_headers;
use crate::api;

const JS: &str = "text/javascript; charset=utf-8";
const WORKER: &str = include_str!("worker.js");

pub(super) const ASSETS: &[(&str, &str, &str)] = &[
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("main.js", JS, include_str!("main.js")),
    ("complete.js", JS, include_str!("complete.js")),
    ("compose.js", JS, include_str!("compose.js")),
    ("events.js", JS, include_str!("events.js")),
    ("forms.js", JS, include_str!("forms.js")),
    ("offline.js", JS, include_str!("offline.js")),
    ("parts.js", JS, include_str!("parts.js")),
    ("pictures.js", JS, include_str!("pictures.js")),
];

/// A hash of the assets. It is a segment of their paths, so that a module's imports have it too: browsers cache assets for
/// a day, but fetch new ones right after an upgrade.
pub(super) static VERSION: LazyLock<String> = LazyLock::new(|| {
    let texts: String = ASSETS.iter().map(|(_, _, text)| *text).collect();
    format!("{:08x}", xxh3_64(texts.as_bytes()) >> 32)
});

/// Serves `NAME` or `VERSION/NAME`.
pub(super) async fn asset(Path(path): Path<String>, headers: HeaderMap) -> Response {
    let (version, name) = path.split_once('/').unwrap_or((VERSION.as_str(), path.as_str()));
    let Some((_, content_type, text)) = ASSETS.iter().find(|(asset_name, ..)| *asset_name == name) else {
        return api::not_found().await.into_response();
    };
    let mut response = api::with_etag(&headers, content_type, text.as_bytes().to_vec());
    // During an upgrade, the page may come from another version. This file must not be kept under that name.
    if version == *VERSION {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=86400"));
    }
    with_security_headers(response)
}

/// The service worker controls only paths below its own, so it is served at the root.
pub(super) async fn worker(headers: HeaderMap) -> Response {
    with_security_headers(api::with_etag(&headers, JS, WORKER.into()))
}
