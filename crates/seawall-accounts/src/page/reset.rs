//! Choosing a new password with the operator's link. Opening the link changes nothing, because chat programs and mail
//! scanners open it too.

use askama::Template;
use axum::body::Body;
use axum::response::Response;
use seawall_net::problem::Problem;

use super::visit::{Visit, message};
use crate::UserId;

#[derive(Template)]
#[template(path = "reset.html")]
struct ResetPage<'a> {
    csrf: &'a str,
    name: &'a str,
    error: Option<String>,
}

pub(super) async fn serve(visit: &Visit<'_>, code: &str, body: Option<Body>) -> Result<Response, Problem> {
    let accounts = visit.accounts;
    let invalid = || {
        Problem::not_found(
            "this link has expired or was used already; ask the server's operator for a new one",
        )
    };
    let form = visit.form(body).await?;
    let user = visit.look_up(code, accounts.user_of_reset(code)).await?.ok_or_else(invalid)?;
    let name = accounts.directory.name(user).await?.ok_or_else(invalid)?;
    let error = match &form {
        None => None,
        Some(form) => match reset(visit, user, &name, code, form.get("password").unwrap_or_default()).await {
            Ok(response) => return Ok(response),
            Err(error) => Some(error),
        },
    };
    let page = ResetPage { csrf: visit.session.csrf_token(), name: &name, error: message(error.as_ref()) };
    Ok(visit.render("Choose a password", &page, error.as_ref()))
}

async fn reset(
    visit: &Visit<'_>,
    user: UserId,
    name: &str,
    code: &str,
    password: &str,
) -> Result<Response, Problem> {
    let hash = visit.accounts.hash_new(password, name).await?;
    visit.switch_user(&visit.accounts.reset_password(user, code, hash).await?, visit.system.home)
}
