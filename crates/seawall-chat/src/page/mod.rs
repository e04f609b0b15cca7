//! Serves the web client: one page of plain ES modules, embedded in the binary. It uses only the public REST
//! API and gateway. Start reading at `page.js`.
//!
//! To prevent cross-site scripting, all user content becomes text nodes (`dom.js`). As a second defence, the
//! content security policy blocks scripts, styles and images from other origins.

mod assets;
mod emoji;

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderName, StatusCode};

use self::assets::FILES;

/// `connect-src` lists the schemes because browsers disagree on whether 'self' covers same-origin WebSockets.
const CSP: &str = "default-src 'self'; connect-src 'self' ws: wss:; base-uri 'none'; form-action 'self'; \
                      frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

const INDEX: &str = include_str!("index.html");

/// Serves `/app` and its assets, and redirects `/` there. WebSocket upgrades on `/` belong to the gateway and
/// must be handled before this router.
pub fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        .route("/", get(async || Redirect::to("/app")))
        .route("/app", get(async || file(HTML, INDEX)))
        .route("/app/{name}", get(serve_asset))
}

async fn serve_asset(Path(name): Path<String>) -> Response {
    match FILES.iter().find(|(known, ..)| *known == name) {
        Some((_, text)) => file(content_type(&name), text),
        None if name == "emoji.json" => file("application/json", emoji::TABLE.as_str()),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.') {
        Some((_, "css")) => CSS,
        Some((_, "svg")) => SVG,
        _ => JS,
    }
}

fn file(content_type: &'static str, text: &'static str) -> Response {
    let headers: [(HeaderName, &str); 5] = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, CSP),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // After an upgrade, the browser must not mix old and new files.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the files that `text` references as `from "./x.js"` or `/app/x`.
    fn references(text: &str) -> impl Iterator<Item = &str> {
        let imports = text.split("from \"./").skip(1);
        let links = text.split("\"/app/").skip(1);
        imports.chain(links).filter_map(|rest| rest.split('"').next())
    }

    #[test]
    fn all_referenced_assets_are_served() {
        let texts = FILES.iter().map(|(_, text)| *text).chain([INDEX]);
        for name in texts.flat_map(references) {
            assert!(FILES.iter().any(|(known, ..)| *known == name), "{name}");
        }
    }

    #[test]
    fn assets_avoid_html_injection_and_external_resources() {
        for (name, text) in FILES.iter().filter(|(name, _)| content_type(name) != SVG) {
            for forbidden in
                ["innerHTML =", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "url("]
            {
                assert!(!text.contains(forbidden), "{name}: {forbidden}");
            }
        }
        assert!(
            !INDEX.contains("//") && !INDEX.contains("style="),
            "the content security policy would block this"
        );
    }
}
