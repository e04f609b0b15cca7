//! First-run set-up, sign-up, and accepting an invite.

use askama::Template;
use axum::body::Body;
use axum::response::Response;
use seawall_net::page::{Form, redirect};
use seawall_net::problem::Problem;

use super::sso::{self, Choices};
use super::visit::{Visit, caller, message};
use crate::identities::LoginMethod;
use crate::invites::Invite;
use crate::{NewUser, SignUp, System, UserId, sha256_of};

#[derive(Template)]
#[template(path = "sign_up.html")]
struct SignUpPage<'a> {
    system: &'a System,
    csrf: &'a str,
    choices: Choices<'a>,
    heading: &'a str,
    inviter: Option<&'a str>,
    code: Option<&'a str>,
    is_set_up: bool,
    is_group: bool,
    step: Step,
    name: &'a str,
    display_name: &'a str,
    form: &'a Form,
    error: Option<String>,
}

/// What the visitor can do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    SignUp,
    /// Join the group with the account that is logged in.
    Accept,
    /// Only existing users may accept this invite.
    LogIn,
}

#[derive(Template)]
#[template(path = "no_invite.html")]
struct NoInvitePage<'a> {
    system: &'a System,
    has_code: bool,
}

pub(super) async fn serve(
    visit: &Visit<'_>,
    code: Option<&str>,
    body: Option<Body>,
) -> Result<Response, Problem> {
    let accounts = visit.accounts;
    let form = visit.form(body).await?;
    let user = caller(accounts, visit.head).await?.map(|caller| caller.user);
    let invite = match code {
        Some(code) => visit.look_up(code, accounts.find_invite(code)).await?,
        None if user.is_some() => return Ok(redirect(visit.system.home)),
        None => accounts.invite_without_code(visit.is_operator, visit.is_admitted()).await?,
    };
    let Some(invite) = invite else { return Ok(no_invite(visit, code)) };
    let step = match (&invite, user) {
        (Invite::Group(_), Some(_)) => Step::Accept,
        (_, Some(_)) => {
            let message = "You are logged in already. That link is for someone who has no account yet.";
            return Ok(visit.session.redirect_with("/account", message));
        }
        (Invite::Group(_), None) if accounts.sign_up == SignUp::Closed && !visit.is_admitted() => Step::LogIn,
        (_, None) => Step::SignUp,
    };
    let result = match (&form, step, user.zip(code)) {
        (Some(form), Step::SignUp, _) => sign_up(visit, form, &invite, code).await,
        (Some(_), Step::Accept, Some((user, code))) => accept(visit, user, code).await,
        _ => return Ok(render(visit, (&invite, code), step, &Form::default(), None)),
    };
    Ok(match result {
        Ok(response) => response.unwrap_or_else(|| no_invite(visit, code)),
        Err(error) => render(visit, (&invite, code), step, &form.unwrap_or_default(), Some(&error)),
    })
}

async fn sign_up(
    visit: &Visit<'_>,
    form: &Form,
    invite: &Invite,
    code: Option<&str>,
) -> Result<Option<Response>, Problem> {
    let method = sso::method(visit, form)?;
    // The form may have been sent twice, or from two windows.
    if let LoginMethod::Identity(person) = method
        && let Some(caller) = visit.accounts.log_in_as(person).await?
    {
        return visit.switch_user(&caller.token, visit.head.uri.path()).map(Some);
    }

    let name = form.text("name");
    let new = NewUser {
        name,
        display_name: form.filled("display_name"),
        group: form.filled("group").filter(|_| matches!(invite, Invite::SetUp)),
        // Sending the same form again continues a sign-up that failed halfway. Since a repeat yields a token, it needs
        // both this browser's CSRF token and the password or identity.
        key: sha256_of(&[
            visit.session.csrf_token(),
            code.unwrap_or_default(),
            name,
            form.text("display_name"),
            method.as_str(),
        ]),
    };
    let created = visit.accounts.sign_up(&new, method, (invite, code), visit.client).await?;
    created.map(|(caller, path)| visit.switch_user(&caller.token, &path)).transpose()
}

async fn accept(visit: &Visit<'_>, user: UserId, code: &str) -> Result<Option<Response>, Problem> {
    Ok(visit.accounts.directory.join_group(user, code).await?.map(|path| redirect(&path)))
}

fn render(
    visit: &Visit<'_>,
    (invite, code): (&Invite, Option<&str>),
    step: Step,
    form: &Form,
    error: Option<&Problem>,
) -> Response {
    let (heading, inviter) = match invite {
        Invite::SetUp => (format!("Welcome to {}", visit.system.title), None),
        Invite::Plain => ("Create an account".to_owned(), None),
        Invite::FromUser { name, .. } => ("Create an account".to_owned(), Some(name.as_str())),
        Invite::Group(invite) => (format!("Join {}", invite.group), Some(invite.inviter.as_str())),
    };
    let person = visit.person.as_ref();
    let page = SignUpPage {
        system: visit.system,
        csrf: visit.session.csrf_token(),
        choices: Choices::new(visit, visit.head.uri.path()),
        heading: &heading,
        inviter,
        code,
        is_set_up: matches!(invite, Invite::SetUp),
        is_group: matches!(invite, Invite::Group(_)),
        step,
        name: form.get("name").or(person.map(|person| person.username.as_str())).unwrap_or_default(),
        display_name: form
            .get("display_name")
            .or(person.map(|person| person.display_name.as_str()))
            .unwrap_or_default(),
        form,
        error: message(error),
    };
    visit.render(&heading, &page, error)
}

fn no_invite(visit: &Visit<'_>, code: Option<&str>) -> Response {
    let error = code.map(|_| Problem::not_found("the invite is not valid"));
    visit.render(
        "Invite needed",
        &NoInvitePage { system: visit.system, has_code: code.is_some() },
        error.as_ref(),
    )
}
