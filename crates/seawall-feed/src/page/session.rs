//! Routes of the account pages, and sign-up without a password.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{get, post};
use http::{HeaderMap, StatusCode};
use seawall_accounts::{login_token, set_login_cookie};
use seawall_net::layer::rate::RateLimitLayer;

use super::context::{Form, PageError, html, redirect};
use crate::accounts::SYSTEM;
use crate::api::Api;

/// The token in the login's cookie, unverified.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    login_token(SYSTEM.cookie, headers)
}

/// `sign_ups` limits sign-ups per address.
pub(super) fn router(sign_ups: RateLimitLayer) -> Router<Arc<Api>> {
    Router::new()
        .route("/login", get(page).post(page))
        .route("/login/sso", get(page))
        .route("/logout", post(page))
        .route("/join", get(page).post(page.layer(sign_ups.clone())))
        .route("/invite/{code}", get(page).post(page))
        .route("/reset/{code}", get(page).post(page))
        .route("/account", get(page).post(page))
        .route("/account/session", get(page))
        .route("/settings", get(async || redirect("/account")))
        .route("/signup", post(sign_up).layer(sign_ups))
        .merge(seawall_net::page::assets().with_state(()))
}

async fn page(State(api): State<Arc<Api>>, request: Request) -> Response {
    api.accounts.clone().serve(request).await
}

#[derive(Template)]
#[template(path = "welcome.html")]
struct WelcomePage<'a> {
    is_logged_in: bool,
    name: &'a str,
    handle: &'a str,
    token: &'a str,
}

/// Creates an account that has only a token. No page has this form, but scripts post it.
async fn sign_up(form: Form) -> Result<Response, PageError> {
    let (handle, name, call) = (form.field("handle"), form.field("name"), &form.ctx.call);
    call.require_open_sign_up()?;
    let handle = handle.trim().trim_start_matches('@').to_lowercase();
    let name = if name.trim().is_empty() { &handle } else { name.trim() };
    let token = &call.service().sign_up(&handle, name, form.idempotency_key(), call.deadline).await?.token;
    let mut page =
        html(StatusCode::CREATED, &WelcomePage { is_logged_in: true, name, handle: &handle, token });
    set_login_cookie(SYSTEM.cookie, token, call.head(), page.headers_mut());
    Ok(page)
}
