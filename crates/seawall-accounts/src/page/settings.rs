//! The account page, and the endpoint that tells the system's scripts who is logged in.

use askama::Template;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::{CACHE_CONTROL, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use seawall_net::page::{Form, redirect};
use seawall_net::problem::Problem;
use serde_json::json;

use super::cookie::{is_https, set_login_cookie};
use super::sso::Choices;
use super::visit::{Visit, caller, message, require_same_origin};
use crate::attempts::Limit;
use crate::identities::{is_identity, is_locked};
use crate::logins::{Caller, Purpose};
use crate::{Accounts, SignUp, System};

#[derive(Template)]
#[template(path = "settings.html")]
struct SettingsPage<'a> {
    system: &'a System,
    csrf: &'a str,
    choices: Choices<'a>,
    name: &'a str,
    has_password: bool,
    has_identity: bool,
    /// Whether the user can log in without a token.
    can_log_in: bool,
    can_invite: bool,
    pages: Vec<(&'a str, &'a str)>,
    new_invite: Option<String>,
    new_token: Option<String>,
    error: Option<String>,
}

/// The user's name and token, for scripts of the same origin.
pub(super) async fn session(accounts: &Accounts, head: &Parts) -> Result<Response, Problem> {
    require_same_origin(head)?;
    let Some((caller, name)) = named_caller(accounts, head).await? else {
        return Err(Problem::new(
            StatusCode::UNAUTHORIZED,
            "token_required",
            "this browser is not logged in",
        ));
    };
    let body = Json(json!({ "id": caller.user.to_string(), "name": name, "token": caller.token }));
    Ok(([(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], body).into_response())
}

async fn named_caller(accounts: &Accounts, head: &Parts) -> Result<Option<(Caller, String)>, Problem> {
    let Some(caller) = caller(accounts, head).await? else { return Ok(None) };
    Ok(accounts.directory.name(caller.user).await?.map(|name| (caller, name)))
}

pub(super) async fn serve(visit: &Visit<'_>, body: Option<Body>) -> Result<Response, Problem> {
    let accounts = visit.accounts;
    let Some((caller, name)) = named_caller(accounts, visit.head).await? else {
        return Ok(redirect("/login"));
    };
    let hash = accounts.password_hash(caller.user).await?;
    let has_identity = hash.as_deref().is_some_and(is_identity);
    let mut page = SettingsPage {
        system: visit.system,
        csrf: visit.session.csrf_token(),
        choices: Choices::new(visit, "/login"),
        name: &name,
        has_password: hash.is_some() && !has_identity,
        has_identity,
        can_log_in: hash.as_deref().is_some_and(|hash| !is_locked(hash)),
        can_invite: !visit.system.has_groups && accounts.sign_up != SignUp::Closed,
        pages: accounts.directory.pages().to_vec(),
        new_invite: None,
        new_token: None,
        error: None,
    };
    let error = match visit.form(body).await? {
        None => None,
        Some(form) => match apply(visit, &caller, &form, &mut page).await {
            Ok(Some(response)) => return Ok(response),
            result => result.err(),
        },
    };
    page.error = message(error.as_ref());
    Ok(visit.render("Account", &page, error.as_ref()))
}

/// Carries out a form. It either responds, or adds a secret to the page, which is the only time that it is shown.
async fn apply(
    visit: &Visit<'_>,
    caller: &Caller,
    form: &Form,
    page: &mut SettingsPage<'_>,
) -> Result<Option<Response>, Problem> {
    let accounts = visit.accounts;
    let secrets = [accounts.counter(Limit::Secrets, &caller.user.to_string()).await?];
    match form.text("do") {
        "password" if !page.has_identity => {
            return change_password(visit, caller, page.name, form).await.map(Some);
        }
        // Otherwise the user could never log in again.
        "logout-everywhere" if page.can_log_in => {
            accounts.log_out_everywhere(caller).await?;
            return visit.switch_user("", "/login").map(Some);
        }
        "invite" if page.can_invite => {
            accounts.count_attempt(&secrets).await?;
            page.new_invite = Some(origin(visit.head) + &accounts.create_invite(caller.user).await?.path);
        }
        "token" => {
            accounts.count_attempt(&secrets).await?;
            let proof = accounts.require_token(caller);
            page.new_token = Some(accounts.issue_token(caller.user, Purpose::Api, proof).await?);
        }
        _ => return Err(Problem::bad_request("this action is not available")),
    }
    Ok(None)
}

async fn change_password(
    visit: &Visit<'_>,
    caller: &Caller,
    name: &str,
    form: &Form,
) -> Result<Response, Problem> {
    let passwords = (form.get("current").unwrap_or_default(), form.get("password").unwrap_or_default());
    let Some(token) = visit.accounts.change_password(caller, name, passwords, visit.client).await? else {
        return Ok(visit.session.redirect_with("/account", "Your password is set. Your tokens still work."));
    };
    let message = "Your password is changed. Other browsers are logged out, and your API tokens are revoked.";
    let mut response = visit.session.redirect_with("/account", message);
    set_login_cookie(visit.system.cookie, &token, visit.head, response.headers_mut());
    Ok(response)
}

/// The scheme and host in the browser's address bar. `Origin` comes first, because a proxy may rewrite `Host`.
fn origin(head: &Parts) -> String {
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let scheme = if is_https(head) { "https" } else { "http" };
    header(ORIGIN).map_or_else(|| format!("{scheme}://{}", header(HOST).unwrap_or_default()), str::to_owned)
}
