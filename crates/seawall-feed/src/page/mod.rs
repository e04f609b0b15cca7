//! Server-rendered web pages, which work without JavaScript.
//!
//! Each page is rendered from [`service`](crate::service) results. Every button is a form, and a successful
//! form redirects back to its page. Scripts submit the same forms without a reload and copy parts of the
//! response into the page, so there is one renderer and no script builds markup from users' text.
//!
//! User content must never execute (XSS). Templates escape all values, and only `http` and `https` URLs
//! become links ([`view`]). If both failed, the Content Security Policy would still block inline and foreign
//! scripts and styles.
//!
//! | module | contents |
//! |---|---|
//! | [`context`] | request handling: authentication, CSRF check, response helpers |
//! | [`session`] | sign-up, login and logout |
//! | [`home`], [`post`], [`profile`], [`find`], [`notifications`], [`moderation`], [`own_data`] | the pages and their forms |

mod assets;
mod context;
mod find;
mod home;
mod moderation;
mod notifications;
mod own_data;
mod post;
mod profile;
mod session;
mod upload;
mod view;

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http::HeaderMap;
use http::header::ACCEPT;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::problem::Problem;

use self::assets::VERSION;
use self::context::PageError;
pub(crate) use self::session::token;
use crate::api::Api;

pub(crate) fn router(sign_ups: RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route("/", get(home::home))
        .route("/post", post(home::create_post))
        .route("/post/{id}", get(post::show))
        .route("/post/{id}/why", get(post::explain))
        .route("/post/{id}/{action}", get(post::show_form).post(post::apply_action))
        .route("/@{user}", get(profile::show))
        .route("/@{user}/{action}", get(profile::list_users).post(profile::apply_action))
        .route("/find", get(find::find))
        .route("/me", post(profile::update_profile))
        .route("/report", get(moderation::show_report_form).post(moderation::report))
        .route("/moderation", get(moderation::show))
        .route("/moderation/{action}", get(moderation::confirm).post(moderation::apply_action))
        .route("/notifications", get(notifications::show))
        .route("/notices", get(notifications::show))
        .merge(own_data::router())
        .merge(session::router(sign_ups))
        .route("/events", get(notifications::events))
        .route("/assets/{*path}", get(assets::asset))
        .route("/worker.js", get(assets::worker))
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

#[cfg(test)]
mod tests {
    use super::assets::ASSETS;

    fn templates() -> Vec<(String, String)> {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/templates")).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        paths.map(|path| (path.display().to_string(), std::fs::read_to_string(path).unwrap())).collect()
    }

    #[test]
    fn templates_and_scripts_never_turn_text_into_markup() {
        for (name, text) in templates() {
            for forbidden in ["safe", "escape", "style=", "<style", "onclick", "javascript:", "//"] {
                assert!(!text.contains(forbidden), "{name}: {forbidden}");
            }
            assert_eq!(
                text.matches("<script").count(),
                text.matches("<script src=\"/assets/").count(),
                "{name}"
            );
        }
        for (name, _, text) in ASSETS {
            assert!(!text.contains("innerHTML") && !text.contains("insertAdjacentHTML"), "{name}");
        }
    }

    #[test]
    fn all_referenced_assets_are_served() {
        let templates = templates();
        let linked = templates.iter().flat_map(|(_, text)| text.split("VERSION }}/").skip(1));
        let imported = ASSETS.iter().flat_map(|(_, _, text)| text.split(" from \"./").skip(1));
        let referenced: Vec<&str> =
            linked.chain(imported).filter_map(|rest| rest.split('"').next()).collect();
        assert!(referenced.len() >= ASSETS.len());
        for name in referenced {
            assert!(ASSETS.iter().any(|(asset_name, ..)| *asset_name == name), "{name}");
        }
    }
}
