//! The files under `/static/`.

use std::sync::LazyLock;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, StatusCode, Uri};
use seawall_policy::placement::hash;

const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// What every page refers to.
pub(crate) static SHARED: LazyLock<Assets> = LazyLock::new(|| {
    let mut files = files("page", include_str!("page.css"), include_str!("page.js"));
    files.push(("/static/icon.svg".to_owned(), "image/svg+xml", include_str!("icon.svg")));
    Assets::of("page", files)
});

/// A path, its media type and its content.
type File = (String, &'static str, &'static str);

/// A stylesheet and a script that a site adds to the shared ones.
#[derive(Debug)]
pub struct Assets {
    name: &'static str,
    files: Vec<File>,
    /// The query of an asset's URL, so that browsers fetch new assets right after an upgrade.
    pub(crate) version: String,
}

impl Assets {
    /// The contents of `/static/{name}.css` and `/static/{name}.js`.
    #[must_use]
    pub fn new(name: &'static str, stylesheet: &'static str, script: &'static str) -> Assets {
        Assets::of(name, files(name, stylesheet, script))
    }

    fn of(name: &'static str, files: Vec<File>) -> Assets {
        let contents: String = files.iter().map(|(.., text)| *text).collect();
        Assets { name, files, version: format!("{:016x}", hash::of(contents.as_bytes())) }
    }

    /// Serves the files. The port must make `/static/` public.
    pub fn router(&'static self) -> Router {
        self.files.iter().fold(Router::new(), |router, (path, content_type, text)| {
            let handler = move |uri: Uri, headers: HeaderMap| {
                std::future::ready(respond(&uri, &headers, &self.version, content_type, text))
            };
            router.route(path, get(handler))
        })
    }

    /// The elements that load the files.
    pub(crate) fn elements(&self) -> String {
        let Assets { name, version, .. } = self;
        format!(
            "<link rel=\"stylesheet\" href=\"/static/{name}.css?{version}\">\n\
             <script src=\"/static/{name}.js?{version}\" defer></script>\n"
        )
    }
}

fn files(name: &str, stylesheet: &'static str, script: &'static str) -> Vec<File> {
    vec![(format!("/static/{name}.css"), CSS, stylesheet), (format!("/static/{name}.js"), JAVASCRIPT, script)]
}

/// Serves the stylesheet, script and icon that every page refers to. The port must make `/static/` public.
pub fn assets() -> Router {
    SHARED.router()
}

fn respond(
    uri: &Uri,
    request: &HeaderMap,
    version: &str,
    content_type: &str,
    text: &'static str,
) -> Response {
    // During a rolling upgrade, a process may be asked for another version than it has.
    let is_current = uri.query() == Some(version);
    let caching = if is_current { "public, max-age=31536000, immutable" } else { "no-cache" };
    let etag = format!("\"{version}\"");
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
