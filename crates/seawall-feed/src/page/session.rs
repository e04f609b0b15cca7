//! Browser sessions: sign-up, login and logout.
//!
//! The cookie holds the same token that API clients use. Scripts cannot read it (`HttpOnly`), and browsers do
//! not send it with cross-site forms (`SameSite`).

use askama::Template;
use axum::response::Response;
use http::header::{COOKIE, ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::context::{Form, PageContext, PageError, html, random_key, redirect, to_sentence};
use crate::api::ApiCall;
use crate::api::problems::problem;
use crate::error::FeedError;

const COOKIE_NAME: &str = "seawall_feed";
/// The longest cookie lifetime that browsers accept.
const COOKIE_MAX_AGE_DAYS: u32 = 400;

pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    let cookie_headers = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let mut pairs = cookie_headers
        .flat_map(|cookies| cookies.split(';'))
        .filter_map(|cookie| cookie.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE_NAME).map(|(_, token)| token).filter(|token| !token.is_empty())
}

/// Sets the session cookie, or clears it if `token` is empty.
fn set_cookie(mut response: Response, call: &ApiCall, token: &str) -> Response {
    let seconds = if token.is_empty() { 0 } else { COOKIE_MAX_AGE_DAYS * 24 * 3600 };
    // Behind a proxy that is not trusted or names no scheme, only the browser's `Origin` shows that TLS is in use.
    let origin = call.headers().get(ORIGIN);
    let is_secure =
        call.is_https() || origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie = format!("{COOKIE_NAME}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    // Tokens contain only letters, digits and `-_.`, so this cannot fail.
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    idempotency_key: String,
    handle: &'a str,
    name: &'a str,
    login_error: Option<String>,
    sign_up_error: Option<String>,
}

#[derive(Template)]
#[template(path = "welcome.html")]
struct WelcomePage<'a> {
    is_logged_in: bool,
    name: &'a str,
    handle: &'a str,
    token: &'a str,
}

/// Shows the login and sign-up forms.
pub(super) async fn login_page(ctx: PageContext) -> Result<Response, PageError> {
    if ctx.viewer.is_some() {
        return Ok(redirect("/"));
    }
    let idempotency_key = random_key()?;
    let page = LoginPage { idempotency_key, handle: "", name: "", login_error: None, sign_up_error: None };
    Ok(html(StatusCode::OK, &page))
}

pub(super) async fn log_in(form: Form) -> Result<Response, PageError> {
    let (token, call) = (form.field("token"), &form.ctx.call);
    let token = token.trim();
    let user = match call.service().authenticate(token).await {
        Ok(user) => user,
        Err(FeedError::Unauthenticated) => {
            let login_error =
                Some("This token is not valid. Tokens are shown once, when you sign up.".to_owned());
            let idempotency_key = random_key()?;
            let page = LoginPage { idempotency_key, handle: "", name: "", login_error, sign_up_error: None };
            return Ok(html(StatusCode::UNAUTHORIZED, &page));
        }
        Err(error) => return Err(error.into()),
    };
    call.service().warm(user, call.deadline).await;
    Ok(set_cookie(redirect("/"), call, token))
}

pub(super) async fn sign_up(form: Form) -> Result<Response, PageError> {
    let (handle, name, call) = (form.field("handle"), form.field("name"), &form.ctx.call);
    let handle = handle.trim().trim_start_matches('@').to_lowercase();
    let name = if name.trim().is_empty() { &handle } else { name.trim() };
    match call.service().sign_up(&handle, name, form.idempotency_key(), call.deadline).await {
        Ok(account) => {
            let token = &account.token;
            let page =
                html(StatusCode::CREATED, &WelcomePage { is_logged_in: true, name, handle: &handle, token });
            Ok(set_cookie(page, call, token))
        }
        Err(error) => {
            let problem = problem(error);
            let sign_up_error = Some(to_sentence(&problem.message));
            // After a server error the sign-up may have succeeded, so the retry must use the same key.
            let idempotency_key = if problem.status.is_server_error() {
                form.field("once").into_owned()
            } else {
                random_key()?
            };
            let page = LoginPage { idempotency_key, handle: &handle, name, login_error: None, sign_up_error };
            Ok(html(problem.status, &page))
        }
    }
}

pub(super) async fn log_out(form: Form) -> Result<Response, PageError> {
    Ok(set_cookie(redirect("/login"), &form.ctx.call, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_found_among_other_cookies() {
        let headers_with = |text| HeaderMap::from_iter([(COOKIE, HeaderValue::from_static(text))]);
        assert_eq!(token(&headers_with("a=b; seawall_feed=abc.def; c=d")), Some("abc.def"));
        for cookie in ["", "seawall_feed=", "xseawall_feed=abc", "a=seawall_feed"] {
            assert_eq!(token(&headers_with(cookie)), None, "{cookie}");
        }
    }
}
