//! The files under `/static/`.

use std::sync::LazyLock;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, StatusCode, Uri};
use seawall_policy::placement::hash;

const ASSETS: [(&str, &str, &str); 3] = [
    ("/static/icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("/static/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/static/page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
];

/// The query of an asset's URL, so that browsers fetch new assets right after an upgrade.
pub(super) static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{:016x}", hash::of(ASSETS.map(|(.., text)| text).concat().as_bytes())));

/// Serves the stylesheet, script and icon that every page refers to. The port must make `/static/` public.
pub fn assets() -> Router {
    ASSETS.into_iter().fold(Router::new(), |router, (path, content_type, text)| {
        let handler = move |uri: Uri, headers: HeaderMap| {
            std::future::ready(respond(&uri, &headers, content_type, text))
        };
        router.route(path, get(handler))
    })
}

fn respond(uri: &Uri, request: &HeaderMap, content_type: &str, text: &'static str) -> Response {
    // During a rolling upgrade, a process may be asked for another version than it has.
    let is_current = uri.query() == Some(VERSION.as_str());
    let caching = if is_current { "public, max-age=31536000, immutable" } else { "no-cache" };
    let etag = format!("\"{}\"", *VERSION);
    let headers = [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, caching),
        (ETAG, etag.as_str()),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    let known = request.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    if known.is_some_and(|tags| tags.contains(&etag)) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, text).into_response()
}
