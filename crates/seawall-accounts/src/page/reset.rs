//! Choosing a new password with the operator's link. Opening the link changes nothing, because chat programs and mail
//! scanners open it too.

use askama::Template;
use axum::body::Body;
use axum::response::Response;
use seawall_net::page::Form;
use seawall_net::problem::Problem;

use super::sso::{self, Choices};
use super::visit::{Visit, message};
use crate::UserId;

#[derive(Template)]
#[template(path = "reset.html")]
struct ResetPage<'a> {
    csrf: &'a str,
    choices: Choices<'a>,
    heading: &'a str,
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
        Some(form) => match reset(visit, user, &name, code, form).await {
            Ok(response) => return Ok(response),
            Err(error) => Some(error),
        },
    };
    let heading = if accounts.sso.is_some() { "Choose how to log in" } else { "Choose a password" };
    let page = ResetPage {
        heading,
        csrf: visit.session.csrf_token(),
        choices: Choices::new(visit, visit.head.uri.path()),
        name: &name,
        error: message(error.as_ref()),
    };
    Ok(visit.render(heading, &page, error.as_ref()))
}

async fn reset(
    visit: &Visit<'_>,
    user: UserId,
    name: &str,
    code: &str,
    form: &Form,
) -> Result<Response, Problem> {
    let method = sso::method(visit, form)?;
    let hash = visit.accounts.stored_form(method, name, Some(user)).await?;
    visit.switch_user(&visit.accounts.reset_password(user, code, hash).await?, visit.system.home)
}
