//! Server-rendered pages: those under `/admin`, and those for visitors.
//!
//! A handler under `/admin` takes a [`Page`] if it only reads, and a [`Submitted`] for a form. Any [`Problem`] that it
//! returns becomes an error page. A page's images and downloads must be under `/admin` too, because the API does not
//! accept the session cookie.

mod administer;
mod context;
mod edit;
mod fields;
mod form_error;
mod import;
mod keys;
mod link;
mod list;
mod login;
mod overview;
mod review;
mod shorten;
mod stats;
mod view;
pub(crate) mod visitor;
mod zone;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{any, get};
use seawall_net::access::Level;
use seawall_net::host::Host;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::{self, Site};
use seawall_net::problem::Problem;

use crate::api::Api;
use crate::authenticator::Authenticator;

pub(crate) use context::{Page, PageError, Submitted, Unverified};
pub(crate) use login::{SSO_PATH, offer_home};

const HOME: &str = "/admin";
pub(crate) const SITE: Site = Site::new("Seawall links", HOME);

/// Each entry's label and path, and the level from which it is shown.
const NAVIGATION: [(&str, &str, Level); 5] = [
    ("Links", HOME, Level::Read),
    ("Stats", overview::PATH, Level::Read),
    ("Import", "/admin/import", Level::Write),
    ("Review", "/admin/review", Level::Admin),
    ("Keys", "/admin/keys", Level::Admin),
];

/// Whether the path belongs to [`router`], which checks the session itself.
pub(crate) fn serves(path: &str) -> bool {
    path == HOME || path.starts_with("/admin/") || path.starts_with("/static/")
}

pub(crate) fn router(
    api: Arc<Api>,
    authenticator: Arc<Authenticator>,
    creates: &RateLimitLayer,
    host: &Host,
) -> Router {
    Router::new()
        .merge(import::routes(host))
        .merge(link::routes(creates))
        .merge(keys::routes())
        .merge(login::routes(host))
        .merge(overview::routes())
        .merge(review::routes())
        .route("/admin/", get(async || page::redirect(HOME)))
        .route("/admin/{*unknown}", any(async || Problem::not_found("there is no such page")))
        .method_not_allowed_fallback(async || {
            Problem::method_not_allowed("this page cannot be opened that way")
        })
        .layer(from_fn_with_state(authenticator, context::enter))
        .with_state(api)
        .merge(page::assets())
}
