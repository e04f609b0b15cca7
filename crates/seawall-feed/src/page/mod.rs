//! Server-rendered web pages, which work without JavaScript.
//!
//! Each page is rendered from [`service`](crate::service) results. Every button is a form, and a successful
//! form redirects back to its page. One small script adds live hints for new posts and notifications.
//!
//! User content must never execute (XSS). Templates escape all values, and only `http` and `https` URLs
//! become links ([`view`]). If both failed, the Content Security Policy would still block inline and foreign
//! scripts and styles.
//!
//! | module | contents |
//! |---|---|
//! | [`context`] | request handling: authentication, CSRF check, response helpers |
//! | [`session`] | sign-up, login and logout |
//! | [`home`], [`post`], [`profile`] | the pages and their forms |

mod context;
mod home;
mod post;
mod profile;
mod session;
mod view;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::header::{ACCEPT, CACHE_CONTROL};
use http::{HeaderMap, HeaderValue};
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::problem::Problem;
use xxhash_rust::xxh3::xxh3_64;

use self::context::{PageContext, PageError};
pub(crate) use self::session::token;
use crate::api::{self, Api};

/// Static assets, served under `/assets/`.
const ASSETS: &[(&str, &str, &str)] = &[
    ("icon.svg", "image/svg+xml", include_str!("icon.svg")),
    ("page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
];

/// Cache-busting hash for asset URLs. Browsers cache assets for a day, but fetch new ones right after an
/// upgrade.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let texts: String = ASSETS.iter().map(|(_, _, text)| *text).collect();
    format!("{:08x}", xxh3_64(texts.as_bytes()) >> 32)
});

pub(crate) fn router(sign_ups: RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route("/", get(home::home))
        .route("/post", post(home::create_post))
        .route("/post/{id}", get(post::show))
        .route("/post/{id}/why", get(post::explain))
        .route("/post/{id}/{action}", post(post::apply_action))
        .route("/@{user}", get(profile::show))
        .route("/@{user}/{action}", get(profile::list_follows).post(profile::apply_action))
        .route("/find", get(profile::find))
        .route("/me", post(profile::update_profile))
        .route("/notifications", get(profile::notifications))
        .route("/notices", get(profile::notifications))
        .merge(session::router(sign_ups))
        .route("/events", get(events))
        .route("/assets/{name}", get(asset))
}

/// Whether the request is a browser's page request rather than an API call.
pub(crate) fn is_page_request(headers: &HeaderMap, path: &str) -> bool {
    let is_browser = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"));
    is_browser && !path.starts_with("/api/")
}

/// Renders an error as HTML for page requests and as JSON otherwise.
pub(crate) fn error_response(is_page: bool, problem: Problem) -> Response {
    if is_page { PageError::from(problem).into_response() } else { problem.into_response() }
}

async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some((_, content_type, text)) = ASSETS.iter().find(|(asset_name, ..)| *asset_name == name) else {
        return api::not_found().await.into_response();
    };
    let mut response = api::with_etag(&headers, content_type, text.as_bytes().to_vec());
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, max-age=86400"));
    context::with_security_headers(response)
}

/// The event stream that `page.js` subscribes to.
async fn events(ctx: PageContext) -> Result<Response, PageError> {
    Ok(api::events::event_stream(&ctx.call, ctx.require_user()?, ctx.query_param("last").as_deref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATES: &[(&str, &str)] = &[
        ("card.html", include_str!("../../templates/card.html")),
        ("error.html", include_str!("../../templates/error.html")),
        ("explanation.html", include_str!("../../templates/explanation.html")),
        ("home.html", include_str!("../../templates/home.html")),
        ("layout.html", include_str!("../../templates/layout.html")),
        ("notifications.html", include_str!("../../templates/notifications.html")),
        ("post.html", include_str!("../../templates/post.html")),
        ("profile.html", include_str!("../../templates/profile.html")),
        ("users.html", include_str!("../../templates/users.html")),
        ("welcome.html", include_str!("../../templates/welcome.html")),
    ];

    #[test]
    fn templates_have_no_unescaped_output_or_inline_code() {
        for (name, text) in TEMPLATES {
            for forbidden in ["safe", "escape", "style=", "<style", "onclick", "javascript:", "//"] {
                assert!(!text.contains(forbidden), "{name}: {forbidden}");
            }
            assert_eq!(
                text.matches("<script").count(),
                text.matches("<script src=\"/assets/").count(),
                "{name}"
            );
        }
    }

    #[test]
    fn all_referenced_assets_are_served() {
        let referenced = TEMPLATES.iter().flat_map(|(_, text)| text.split("\"/assets/").skip(1));
        let referenced: Vec<&str> = referenced.filter_map(|rest| rest.split('?').next()).collect();
        assert!(referenced.len() >= ASSETS.len());
        for name in referenced {
            assert!(ASSETS.iter().any(|(asset_name, ..)| *asset_name == name), "{name}");
        }
    }
}
