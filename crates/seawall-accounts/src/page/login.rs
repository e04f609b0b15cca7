//! Logging in with a password or a token, and logging out.

use askama::Template;
use axum::body::Body;
use axum::response::Response;
use http::request::Parts;
use seawall_net::body;
use seawall_net::page::{Form, Session, redirect};
use seawall_net::problem::Problem;

use super::cookie::{clear_storage, login_token, set_login_cookie};
use super::sso::{self, Choices};
use super::visit::{BODY_MAX, Visit, caller, is_code, is_page_path, message, require_same_origin};
use crate::identities::LoginMethod;
use crate::{Accounts, SignUp, System};

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    system: &'a System,
    csrf: &'a str,
    choices: Choices<'a>,
    name: &'a str,
    /// The code of the invite at which to continue.
    invite: Option<&'a str>,
    is_open: bool,
    admits_by_sso: bool,
    has_users: bool,
    is_token_form: bool,
    error: Option<String>,
}

pub(super) async fn serve(visit: &Visit<'_>, body: Option<Body>) -> Result<Response, Problem> {
    let (accounts, head) = (visit.accounts, visit.head);
    let query = Form::parse(head.uri.query().unwrap_or_default().as_bytes())?;
    let invite = query.filled("invite").filter(|code| is_code(code));
    let page = query.filled("next").filter(|path| is_page_path(path)).unwrap_or(visit.system.home);
    let next = invite.map_or_else(|| page.to_owned(), |code| format!("/invite/{code}"));
    let Some(body) = body else {
        if visit.person.is_none() && caller(accounts, head).await?.is_some() {
            return Ok(redirect(&next));
        }
        if !accounts.has_users().await?
            && accounts.invite_without_code(visit.is_operator, false).await?.is_some()
        {
            return Ok(redirect("/join"));
        }
        return render(visit, &Form::default(), invite, &next, None).await;
    };
    require_same_origin(head)?;
    let form = Form::parse(&body::read(&head.headers, body, BODY_MAX).await?)?;
    let result = match form.get("password") {
        Some(password) => {
            visit.session.verify(&head.headers, form.text(Session::CSRF_FIELD))?;
            let name = form.text("name");
            match sso::method(visit, &form)? {
                LoginMethod::Password(_) => accounts.log_in(name, password, visit.client).await,
                LoginMethod::Identity(person) => accounts.connect(person, name, password, visit.client).await,
            }
        }
        // Without a CSRF token, because scripts post this form too.
        None => accounts.log_in_with_token(form.text("token"), visit.client).await,
    };
    match result {
        Ok(caller) => {
            accounts.directory.logged_in(caller.user).await;
            visit.switch_user(&caller.token, &next)
        }
        Err(error) => render(visit, &form, invite, &next, Some(&error)).await,
    }
}

async fn render(
    visit: &Visit<'_>,
    form: &Form,
    invite: Option<&str>,
    next: &str,
    error: Option<&Problem>,
) -> Result<Response, Problem> {
    let has_users = visit.accounts.has_users().await?;
    let page = LoginPage {
        system: visit.system,
        csrf: visit.session.csrf_token(),
        choices: Choices::new(visit, next),
        name: form.text("name"),
        invite,
        is_open: visit.accounts.sign_up == SignUp::Open || has_users && visit.is_admitted(),
        admits_by_sso: visit.accounts.sso.as_ref().is_some_and(|sso| sso.config().sign_up),
        has_users,
        is_token_form: form.get("token").is_some(),
        error: message(error),
    };
    Ok(visit.render("Log in", &page, error))
}

/// The system's own pages post this form, so it has no CSRF token.
pub(super) async fn log_out(accounts: &Accounts, head: &Parts) -> Result<Response, Problem> {
    require_same_origin(head)?;
    // The browser forgets the token even if it cannot be revoked: someone else may use it next.
    if let Some(token) = login_token(accounts.system.cookie, &head.headers)
        && let Err(problem) = accounts.log_out(token).await
    {
        tracing::warn!(error = problem.message, "cannot revoke a login");
    }
    let mut response = redirect("/login");
    set_login_cookie(accounts.system.cookie, "", head, response.headers_mut());
    clear_storage(response.headers_mut());
    Ok(response)
}
