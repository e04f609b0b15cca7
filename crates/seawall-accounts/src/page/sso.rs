//! Single sign-on. A person who has no account yet is kept in the browser's session, and continues at one of the
//! ordinary forms: sign-up, a reset link, or the login that connects an existing account.

use std::time::Duration;

use axum::response::Response;
use seawall_net::page::{Form, Session, redirect};
use seawall_net::problem::Problem;
use seawall_oidc::{Person, Sso, Step};

use super::visit::{Visit, caller, is_code, is_page_path};
use crate::Accounts;
use crate::identities::LoginMethod;

pub(crate) const PATH: &str = "/login/sso";
/// Time to fill in that form, in milliseconds. The browser may be a shared one.
const PENDING_MS: i64 = 15 * 60 * 1000;

/// What `sso.html` shows, and which fields a form has.
pub(super) struct Choices<'a> {
    /// The provider's name, and the link that starts a sign-in.
    pub(super) link: Option<(&'a str, String)>,
    pub(super) person: Option<&'a Person>,
    pub(super) has_passwords: bool,
}

impl<'a> Choices<'a> {
    pub(super) fn new(visit: &'a Visit<'_>, next: &str) -> Choices<'a> {
        Choices {
            link: visit.accounts.sso.as_ref().map(|sso| (sso.config().name.as_str(), sso.url(next))),
            person: visit.person.as_ref(),
            has_passwords: visit.accounts.has_passwords(),
        }
    }

    pub(super) fn has_form(&self) -> bool {
        self.has_passwords || self.person.is_some()
    }
}

pub(super) async fn serve(visit: &Visit<'_>) -> Result<Response, Problem> {
    let accounts = visit.accounts;
    let sso = accounts.sso.as_ref().ok_or_else(Sso::not_configured)?;
    if visit.head.uri.query() == Some("cancel") {
        return visit.session.replace(None, "/login");
    }
    let (person, next) = match sso.step(visit.head).await? {
        Step::Redirect(response) => return Ok(response),
        Step::SignedIn { person, next } => (person, next),
    };

    let is_invite = next.strip_prefix("/invite/").is_some_and(is_code);
    let connects = next == "/login" || next.strip_prefix("/reset/").is_some_and(is_code);
    if !connects {
        let path = if is_page_path(&next) { next.as_str() } else { visit.system.home };
        // Any site can link here, and a new login would clear the browser's drafts.
        if caller(accounts, visit.head).await?.is_some() {
            return Ok(redirect(path));
        }
        if let Some(login) = accounts.log_in_as(&person).await? {
            accounts.directory.logged_in(login.user).await;
            return visit.switch_user(&login.token, path);
        }
    }

    let form = if is_invite || connects {
        next.as_str()
    } else if accounts.invite_without_code(visit.is_operator, sso.config().sign_up).await?.is_some() {
        "/join"
    } else {
        "/login"
    };
    visit.session.replace(Some(sso.credential(&person)?), form)
}

/// The person who has just signed in at the provider, and has not chosen an account yet.
pub(super) fn pending(accounts: &Accounts, session: &Session) -> Option<Person> {
    let person = accounts.sso.as_ref()?.person(session.credential()?)?;
    (accounts.time(Duration::ZERO) < person.signed_in_at.saturating_add(PENDING_MS)).then_some(person)
}

/// What a form chooses. It names the person whom its page showed, so that no account is connected unawares.
pub(super) fn method<'a>(visit: &'a Visit<'_>, form: &'a Form) -> Result<LoginMethod<'a>, Problem> {
    match (form.get("identity"), &visit.person) {
        (None, None) => Ok(LoginMethod::Password(form.get("password").unwrap_or_default())),
        (Some(id), Some(person)) if id == person.id => Ok(LoginMethod::Identity(person)),
        _ => Err(Problem::bad_request("this form has expired; try again")),
    }
}
