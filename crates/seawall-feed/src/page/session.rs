//! Who looks: signing up, logging in and out.
//!
//! The cookie holds the user's token, the same that programs show. Scripts cannot read it (`HttpOnly`), and it does not
//! come with what other sites' forms send (`SameSite`).

use std::sync::Arc;

use askama::Template;
use axum::extract::{Request, State};
use axum::response::Response;
use http::header::{COOKIE, ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::visit::{Form, Trouble, Visit, go, html, secret, sentence};
use crate::api::Api;
use crate::api::problems::problem;
use crate::refusal::Refusal;

const NAME: &str = "seawall_feed";
/// Browsers keep no cookie for longer.
const DAYS: u32 = 400;

/// What a browser shows of itself.
pub(super) fn token(headers: &HeaderMap) -> Option<&str> {
    let all = headers.get_all(COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
    let mut each =
        all.flat_map(|cookies| cookies.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
    each.find(|(name, _)| *name == NAME).map(|(_, token)| token).filter(|token| !token.is_empty())
}

/// Makes a browser keep a token, or forget the one it has.
fn remember(mut response: Response, headers: &HeaderMap, token: &str) -> Response {
    let seconds = if token.is_empty() { 0 } else { DAYS * 24 * 3600 };
    // Only the browser knows whether there is TLS before the last proxy.
    let is_secure = headers.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let secure = if is_secure { "; Secure" } else { "" };
    let cookie = format!("{NAME}={token}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
    // A token is letters, digits and `-_.`.
    if let Ok(cookie) = HeaderValue::try_from(cookie) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}

#[derive(Template)]
#[template(path = "door.html")]
struct Door<'a> {
    once: String,
    handle: &'a str,
    name: &'a str,
    /// What was wrong with the token.
    no_login: Option<String>,
    /// What was wrong with the new user.
    no_sign_up: Option<String>,
}

#[derive(Template)]
#[template(path = "welcome.html")]
struct Welcome<'a> {
    is_known: bool,
    name: &'a str,
    handle: &'a str,
    token: &'a str,
}

/// Where one comes in.
pub(super) async fn door(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Trouble> {
    let visit = Visit::new(&api, request).await?;
    if visit.viewer.is_some() {
        return Ok(go("/"));
    }
    let once = secret()?;
    let door = Door { once, handle: "", name: "", no_login: None, no_sign_up: None };
    Ok(html(StatusCode::OK, &door))
}

pub(super) async fn log_in(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Trouble> {
    let form = Form::read(&api, request).await?;
    let (token, call) = (form.field("token"), &form.visit.call);
    let token = token.trim();
    let user = match call.service().user_of(token).await {
        Ok(user) => user,
        Err(Refusal::Nobody) => {
            let no_login =
                Some("This token is not valid. Tokens are shown once, when you sign up.".to_owned());
            let once = secret()?;
            let door = Door { once, handle: "", name: "", no_login, no_sign_up: None };
            return Ok(html(StatusCode::UNAUTHORIZED, &door));
        }
        Err(refusal) => return Err(refusal.into()),
    };
    if let Err(refusal) = call.service().warm(user, call.deadline).await {
        tracing::debug!(%user, %refusal, "a feed is not made ahead");
    }
    Ok(remember(go("/"), call.headers(), token))
}

pub(super) async fn sign_up(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Trouble> {
    let form = Form::read(&api, request).await?;
    let (handle, name, call) = (form.field("handle"), form.field("name"), &form.visit.call);
    let handle = handle.trim().trim_start_matches('@').to_lowercase();
    let name = if name.trim().is_empty() { &handle } else { name.trim() };
    match call.service().sign_up(&handle, name, form.key(), call.deadline).await {
        Ok(made) => {
            let token = &made.token;
            let page = html(StatusCode::CREATED, &Welcome { is_known: true, name, handle: &handle, token });
            Ok(remember(page, call.headers(), token))
        }
        Err(refusal) => {
            let problem = problem(refusal);
            let no_sign_up = Some(sentence(&problem.message));
            // Where it may have been done, it is to be the same one.
            let once =
                if problem.status.is_server_error() { form.field("once").into_owned() } else { secret()? };
            let door = Door { once, handle: &handle, name, no_login: None, no_sign_up };
            Ok(html(problem.status, &door))
        }
    }
}

pub(super) async fn log_out(State(api): State<Arc<Api>>, request: Request) -> Result<Response, Trouble> {
    let form = Form::read(&api, request).await?;
    Ok(remember(go("/login"), form.visit.call.headers(), ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_found_among_other_cookies() {
        let with = |text| HeaderMap::from_iter([(COOKIE, HeaderValue::from_static(text))]);
        assert_eq!(token(&with("a=b; seawall_feed=abc.def; c=d")), Some("abc.def"));
        for none in ["", "seawall_feed=", "xseawall_feed=abc", "a=seawall_feed"] {
            assert_eq!(token(&with(none)), None, "{none}");
        }
    }
}
