//! What a handler under `/admin` knows about its request: the session, the user and the form.

use std::fmt::Display;
use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri};
use seawall_net::access::Level;
use seawall_net::page::{self, Credential, Form, Layout, Session};
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

use super::{HOME, NAVIGATION, SITE};
use crate::api::{Api, problem};
use crate::authenticator::Authenticator;
use crate::caller::{self, Caller};
use crate::keys;
use crate::service::{LinkError, Service};

/// Holds a link with all its rules.
const FORM_MAX: usize = 256 << 10;

/// Why a page cannot be shown. [`enter`] renders it.
#[derive(Debug)]
pub(crate) struct PageError(pub(crate) Problem);

impl From<Problem> for PageError {
    fn from(problem: Problem) -> PageError {
        PageError(problem)
    }
}

impl From<LinkError> for PageError {
    fn from(error: LinkError) -> PageError {
        PageError(problem(error))
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

#[derive(Clone)]
pub(super) struct User {
    caller: Caller,
    level: Level,
    /// The key's or token's name. `None` for a browser on this machine that has not signed in.
    name: Option<String>,
}

impl User {
    /// Fails with 401 unless `credential` is a key, token or person that may read links.
    pub(super) async fn find(
        credential: &Credential,
        request: &Parts,
        authenticator: &Authenticator,
    ) -> Result<User, Problem> {
        let Authenticator { service, login, sso, .. } = authenticator;
        let Some(token) = login.token(credential).or_else(|| sso.as_ref()?.token(credential)) else {
            let key = keys::authenticate(service, credential).await?;
            let caller = Caller::with_key(&key, request, service);
            return Ok(User { caller, level: key.level.into(), name: Some(key.name) });
        };
        let lacks_scope = || Problem { status: StatusCode::UNAUTHORIZED, ..token.lacks("links:read") };
        let level = caller::level_of(&token).ok_or_else(lacks_scope)?;
        Ok(User { caller: Caller::operator(request), level, name: Some(token.name.clone()) })
    }
}

/// A request extension: a browser, which may not have signed in.
#[derive(Clone)]
pub(super) struct Browser {
    pub(super) authenticator: Arc<Authenticator>,
    pub(super) session: Session,
    user: Option<User>,
    uri: Uri,
}

impl Browser {
    fn with_layout(&self, title: &str, render: &dyn Fn(&Layout<'_>) -> Response) -> Response {
        let user = self.user.as_ref();
        let shown = NAVIGATION.iter().filter(|(.., level)| user.is_some_and(|user| user.level >= *level));
        let navigation: Vec<_> = shown.map(|&(label, path, _)| (label, path)).collect();
        let layout = Layout::new(SITE, title).navigation(&navigation, self.uri.path());
        render(&layout.session(&self.session, user.and_then(|user| user.name.as_deref())))
    }

    pub(super) fn render(&self, status: StatusCode, title: &str, content: &dyn Display) -> Response {
        self.with_layout(title, &|layout| layout.render(status, content))
    }

    fn error(&self, problem: &Problem) -> Response {
        self.with_layout("", &|layout| layout.error(problem))
    }
}

/// The middleware of the pages: finds the user, and turns errors into pages.
pub(super) async fn enter(
    State(authenticator): State<Arc<Authenticator>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();
    let session = authenticator.login.session(&head)?;
    let user = match session.credential() {
        Some(credential) => User::find(credential, &head, &authenticator).await.map(Some),
        None => Ok(authenticator.login.is_open_to(&head).then(|| User {
            caller: Caller::local(&head),
            level: Level::Admin,
            name: None,
        })),
    };
    let mut browser = Browser { authenticator, session, user: None, uri: head.uri.clone() };
    match user {
        Ok(user) => browser.user = user,
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED => {}
        // A browser can sign out while the store is down.
        Err(_) if head.uri.path() == "/admin/logout" => {}
        Err(problem) => return Ok(browser.error(&problem)),
    }
    head.extensions.insert(browser.clone());
    let response = next.run(Request::from_parts(head, body)).await;
    Ok(response.extensions().get::<Problem>().map(|problem| browser.error(problem)).unwrap_or(response))
}

/// A request of a user who may read. Anyone else is sent to the login page.
pub(crate) struct Page {
    pub(crate) service: Arc<Service>,
    pub(crate) caller: Caller,
    pub(crate) level: Level,
    pub(crate) deadline: Deadline,
    /// The parameters in the URL.
    pub(crate) query: Form,
    browser: Browser,
}

impl Page {
    fn new(request: &Parts) -> Result<Page, Box<Response>> {
        let refuse = |problem: Problem| Box::new(problem.into_response());
        let (Some(browser), Some(&deadline)) =
            (request.extensions.get::<Browser>(), request.extensions.get())
        else {
            return Err(refuse(Problem::internal("the route is not under /admin")));
        };
        let Some(User { caller, level, .. }) = browser.user.clone() else {
            let here = request.uri.path_and_query().filter(|_| request.method.is_safe());
            let login = browser.authenticator.login.url(here.map_or(HOME, |here| here.as_str()));
            return Err(Box::new(page::redirect(&login)));
        };
        let query = Form::parse(request.uri.query().unwrap_or_default().as_bytes()).map_err(refuse)?;
        let service = browser.authenticator.service.clone();
        Ok(Page { service, caller, level, deadline, query, browser: browser.clone() })
    }

    /// Fails with 403 below this level.
    pub(crate) fn require(&self, level: Level) -> Result<(), Problem> {
        caller::require(self.level, level)
    }

    /// The value of every form's hidden field `csrf`, which `{% include "csrf.html" %}` writes.
    pub(crate) fn csrf_token(&self) -> &str {
        self.browser.session.csrf_token()
    }

    /// Puts a template into the layout. `title` is the window's; the template has the `<h1>`.
    pub(crate) fn render(&self, title: &str, content: &dyn Display) -> Response {
        self.render_as(StatusCode::OK, title, content)
    }

    /// Like [`Page::render`], for a form that is shown again with an error.
    pub(crate) fn render_as(&self, status: StatusCode, title: &str, content: &dyn Display) -> Response {
        self.browser.render(status, title, content)
    }

    /// Redirects to the login page, which continues at `next`.
    pub(crate) fn sign_in(&self, next: &str) -> Response {
        page::redirect(&self.browser.authenticator.login.url(next))
    }

    /// Redirects to a page that shows `message` once.
    pub(crate) fn redirect(&self, url: &str, message: &str) -> Response {
        self.browser.session.redirect_with(url, message)
    }
}

impl FromRequestParts<Arc<Api>> for Page {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, _: &Arc<Api>) -> Result<Page, Response> {
        if !request.method.is_safe() {
            return Err(Problem::internal("a form's handler must check its CSRF token").into_response());
        }
        Page::new(request).map_err(|refusal| *refusal)
    }
}

/// A form from a user who may write, whose handler reads the body itself, as for a file upload.
pub(crate) struct Unverified {
    page: Page,
    headers: HeaderMap,
}

impl Unverified {
    /// `csrf_token` is the form's field `csrf`.
    pub(crate) fn verify(self, csrf_token: &str) -> Result<Page, Problem> {
        self.page.browser.session.verify(&self.headers, csrf_token)?;
        Ok(self.page)
    }
}

impl FromRequestParts<Arc<Api>> for Unverified {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, _: &Arc<Api>) -> Result<Unverified, Response> {
        let page = Page::new(request).map_err(|refusal| *refusal)?;
        page.require(Level::Write).map_err(Problem::into_response)?;
        Ok(Unverified { page, headers: request.headers.clone() })
    }
}

/// A form from a user who may write, with a valid CSRF token.
pub(crate) struct Submitted {
    pub(crate) page: Page,
    pub(crate) form: Form,
}

impl FromRequest<Arc<Api>> for Submitted {
    type Rejection = Response;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Submitted, Response> {
        let (mut head, body) = request.into_parts();
        let unverified = Unverified::from_request_parts(&mut head, api).await?;
        let form = Form::read(&head.headers, body, FORM_MAX).await.map_err(Problem::into_response)?;
        let page = unverified.verify(form.text(Session::CSRF_FIELD)).map_err(Problem::into_response)?;
        Ok(Submitted { page, form })
    }
}
