//! One request for a page: who sent it, its form, and its response.

use std::fmt::Display;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use http::header::RETRY_AFTER;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use seawall_net::access::ClientAddr;
use seawall_net::page::{Form, Layout, Session, origin, sentence};
use seawall_net::problem::Problem;
use seawall_oidc::Person;

use super::cookie::{clear_storage, login_token, set_login_cookie};
use crate::attempts::Limit;
use crate::logins::Caller;
use crate::{Accounts, System};

/// Two passwords of the greatest length, percent-encoded.
pub(super) const BODY_MAX: usize = 8 << 10;
/// Longer codes are not looked up.
const CODE_LEN_MAX: usize = 80;

pub(super) struct Visit<'a> {
    pub(super) accounts: &'a Arc<Accounts>,
    pub(super) system: &'static System,
    pub(super) head: &'a Parts,
    pub(super) session: Session,
    /// See [`super::sso::pending`].
    pub(super) person: Option<Person>,
    /// The key of the client's address; `None` on this machine.
    pub(super) client: Option<u64>,
    /// Whether the client is on this machine, and the server has no operator tokens.
    pub(super) is_operator: bool,
}

impl<'a> Visit<'a> {
    pub(super) async fn new(accounts: &'a Arc<Accounts>, head: &'a Parts) -> Result<Visit<'a>, Problem> {
        let login = &accounts.keys().await?.login;
        let session = login.session(head)?;
        Ok(Visit {
            accounts,
            system: accounts.system,
            head,
            person: super::sso::pending(accounts, &session),
            session,
            client: head.extensions.get::<ClientAddr>().and_then(ClientAddr::rate_key),
            is_operator: login.is_open_to(head),
        })
    }

    /// Whether single sign-on lets the visitor sign up without an invite.
    pub(super) fn is_admitted(&self) -> bool {
        self.person.is_some() && self.accounts.sso.as_ref().is_some_and(|sso| sso.config().sign_up)
    }

    /// Reads a form and checks its CSRF token.
    pub(super) async fn form(&self, body: Option<Body>) -> Result<Option<Form>, Problem> {
        let Some(body) = body else { return Ok(None) };
        let form = Form::read(&self.head.headers, body, BODY_MAX).await?;
        self.session.verify(&self.head.headers, form.text(Session::CSRF_FIELD))?;
        Ok(Some(form))
    }

    /// Runs the lookup of a link's code. One that finds nothing counts as an attempt of the client's address.
    pub(super) async fn look_up<T>(
        &self,
        code: &str,
        lookup: impl Future<Output = Result<Option<T>, Problem>>,
    ) -> Result<Option<T>, Problem> {
        let counters = self.accounts.address_counter(Limit::Links, self.client).await?;
        self.accounts.check_attempts(&counters).await?;
        let found = if is_code(code) { lookup.await? } else { None };
        if found.is_none() {
            self.accounts.count_dead_link(code, self.client).await?;
        }
        Ok(found)
    }

    /// Renders a page, with the status of the error that it shows.
    pub(super) fn render(&self, title: &str, content: &dyn Display, error: Option<&Problem>) -> Response {
        let status = error.map_or(StatusCode::OK, |error| error.status);
        let mut response =
            Layout::new(self.accounts.site(), title).session(&self.session, None).render(status, content);
        if let Some(seconds) = error.and_then(|error| error.retry_after) {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }

    /// Makes `token` the browser's login, or logs it out if that is empty, and redirects. The CSRF token changes too.
    pub(super) fn switch_user(&self, token: &str, path: &str) -> Result<Response, Problem> {
        let mut response = self.session.replace(None, path)?;
        set_login_cookie(self.system.cookie, token, self.head, response.headers_mut());
        clear_storage(response.headers_mut());
        Ok(response)
    }
}

/// The user that the browser is logged in as.
pub(super) async fn caller(accounts: &Accounts, head: &Parts) -> Result<Option<Caller>, Problem> {
    let Some(token) = login_token(accounts.system.cookie, &head.headers) else { return Ok(None) };
    accounts.authenticate(token).await
}

/// The whole CSRF check of requests that carry no CSRF token.
pub(super) fn require_same_origin(head: &Parts) -> Result<(), Problem> {
    if origin::is_cross_origin(&head.headers) {
        let message = "the request came from a site that is not ours; nothing was changed";
        return Err(Problem::new(StatusCode::FORBIDDEN, "foreign_page", message));
    }
    Ok(())
}

/// Whether `text` may be a link's code, and is safe as a path segment.
pub(super) fn is_code(text: &str) -> bool {
    (1..=CODE_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// Whether a login may continue at `text`: a plain path and perhaps a fragment, which cannot lead to another host.
pub(super) fn is_page_path(text: &str) -> bool {
    text.starts_with('/')
        && !text.contains("//")
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/@_-#".contains(&byte))
}

pub(super) fn message(error: Option<&Problem>) -> Option<String> {
    error.map(|error| sentence(&error.message))
}
