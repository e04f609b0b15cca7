//! Signing in with a token, or by single sign-on.

use askama::Template;
use axum::response::Response;
use http::StatusCode;
use seawall_net::access::{Level, Resource, TokenError};
use seawall_net::page::{Credential, Form, redirect, sentence};
use seawall_net::problem::Problem;
use seawall_oidc::Sso;

use super::HOME;
use super::page::Page;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    page: &'a Page,
    next: &'a str,
    sso: Option<&'a Sso>,
    error: Option<String>,
    has_tokens: bool,
}

/// Sends the browser to the login page, and from there back here.
pub(super) fn demand(page: &Page) -> Response {
    let here = page.head.uri.path_and_query().filter(|_| page.head.method.is_safe());
    redirect(&page.login.url(here.map_or(HOME, |here| here.as_str())))
}

pub(super) fn show(page: &Page) -> Response {
    match page.query.text("next") {
        next if page.user.is_some() => redirect(page.login.safe_next(next)),
        next => render(page, next, None),
    }
}

pub(super) fn sign_in(page: &Page, form: &Form) -> Result<Response, Problem> {
    let secret = form.text("token");
    let next = form.text("next");
    // Every host, also a removed one, has the cookies' key and the tokens' hashes.
    let Some(credential) = Credential::unhashed(secret) else {
        return Ok(render(page, next, Some(sentence("this token is too long for a browser's session"))));
    };

    let error = match page.console.context.host.node().tokens.authenticate(secret.as_bytes()) {
        Ok(token) if token.allows("operator", Level::Read, Resource::Whole) => {
            tracing::info!(user = token.name, "signed in to the console");
            return page.session.replace(Some(credential), page.login.safe_next(next));
        }
        Ok(token) => token.lacks("operator:read").message,
        Err(TokenError::Unknown) => "this token is unknown or has been revoked".to_owned(),
        Err(error) => error.to_string(),
    };
    Ok(render(page, next, Some(sentence(&error))))
}

pub(super) async fn single_sign_on(page: &Page) -> Result<Response, Problem> {
    let sso = page.console.sso.as_ref().ok_or_else(Sso::not_configured)?;
    sso.sign_in(&page.head, &page.login, &page.session).await
}

fn render(page: &Page, next: &str, error: Option<String>) -> Response {
    let status = if error.is_some() { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
    let has_tokens = !page.console.context.host.node().tokens.is_empty();
    let sso = page.console.sso.as_ref();
    page.render(
        status,
        "Sign in",
        &LoginPage { page, next: page.login.safe_next(next), sso, error, has_tokens },
    )
}
