//! Signing in and out.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::StatusCode;
use http::request::Parts;
use seawall_net::host::Host;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::{self, Credential, Form, Session};
use seawall_net::problem::Problem;
use seawall_oidc::Sso;

use super::HOME;
use super::context::{Browser, User};
use crate::api::Api;
use crate::authenticator::Authenticator;

pub(crate) const SSO_PATH: &str = "/admin/login/sso";
/// Holds a secret and the URL of the next page.
const FORM_MAX: usize = 32 << 10;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    /// For its CSRF token.
    page: &'a Session,
    next: &'a str,
    sso: Option<&'a Sso>,
    error: Option<String>,
    /// Whether this browser needs no key.
    is_open: bool,
}

pub(super) fn routes(host: &Host) -> Router<Arc<Api>> {
    Router::new()
        .route("/admin/login", get(show).post(sign_in.layer(RateLimitLayer::logins(host))))
        .route(SSO_PATH, get(single_sign_on))
        .route("/admin/logout", post(sign_out))
}

async fn show(Extension(browser): Extension<Browser>, request: Parts) -> Result<Response, Problem> {
    let query = Form::parse(request.uri.query().unwrap_or_default().as_bytes())?;
    Ok(render(&browser, &request, query.text("next"), None))
}

async fn sign_in(Extension(browser): Extension<Browser>, request: Request) -> Result<Response, Problem> {
    let (request, form) = read_form(&browser, request).await?;
    let (credential, next) = (Credential::of(form.text("key")), form.text("next"));
    match User::find(&credential, &request, &browser.authenticator).await {
        Ok(_) => browser.session.replace(Some(credential), browser.authenticator.login.safe_next(next)),
        Err(problem) => Ok(render(&browser, &request, next, Some(problem))),
    }
}

async fn single_sign_on(Extension(browser): Extension<Browser>, request: Parts) -> Result<Response, Problem> {
    let sso = browser.authenticator.sso.as_ref().ok_or_else(Sso::not_configured)?;
    sso.sign_in(&request, &browser.authenticator.login, &browser.session).await
}

async fn sign_out(Extension(browser): Extension<Browser>, request: Request) -> Result<Response, Problem> {
    read_form(&browser, request).await?;
    browser.session.replace(None, HOME)
}

async fn read_form(browser: &Browser, request: Request) -> Result<(Parts, Form), Problem> {
    let (head, body) = request.into_parts();
    let form = Form::read(&head.headers, body, FORM_MAX).await?;
    browser.session.verify(&head.headers, form.text(Session::CSRF_FIELD))?;
    Ok((head, form))
}

fn render(browser: &Browser, request: &Parts, next: &str, problem: Option<Problem>) -> Response {
    let login = &browser.authenticator.login;
    let content = LoginPage {
        page: &browser.session,
        next: login.safe_next(next),
        error: problem.as_ref().map(|problem| page::sentence(&problem.message)),
        sso: browser.authenticator.sso.as_ref(),
        is_open: login.is_open_to(request),
    };
    browser.render(problem.map_or(StatusCode::OK, |problem| problem.status), "Sign in", &content)
}

/// The middleware of `/`: sends a browser that needs no key to the pages. Visitors are not shown a login form.
pub(crate) async fn offer_home(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    if head.method.is_safe() && page::accepts_html(&head.headers) && authenticator.login.is_open_to(&head) {
        return page::redirect(HOME);
    }
    next.run(Request::from_parts(head, body)).await
}
