//! Handling of browser requests: the viewer, form parsing, and page, redirect and error responses.
//!
//! ## CSRF protection
//!
//! A browser may send our cookie with a form from any site, so another site could post in a user's name.
//! Cross-origin forms are therefore rejected: by `Sec-Fetch-Site` if present, because it works behind any
//! proxy, and otherwise by `Origin`. A client that sends neither is not a recent browser and is left to the
//! cookie's `SameSite`.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERER, REFERRER_POLICY, RETRY_AFTER,
    X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderValue, Method, StatusCode, Uri};
use seawall_net::page::origin::is_cross_origin;
use seawall_net::page::sentence;
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;
use url::form_urlencoded;

use super::{session, upload};
use crate::api::problems::problem;
use crate::api::{self, Api, ApiCall};
use crate::error::FeedError;
use crate::id::Id;
use crate::model::NewPicture;
use crate::pictures;
use crate::service::ListCursor;
use crate::storage::UserFlag;

const HTML: &str = "text/html; charset=utf-8";
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const OPEN_TO_SUSPENDED: [&str; 2] = ["/me/export", "/me/delete"];

/// The longest wait for something that a page can do without.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// Why a page cannot be shown.
#[derive(Debug)]
pub(super) enum PageError {
    LoginRequired,
    /// The login continues at this path.
    LoginRequiredFor(String),
    /// Shows an error page.
    Problem(Problem),
}

impl From<FeedError> for PageError {
    fn from(error: FeedError) -> PageError {
        match error {
            FeedError::Unauthenticated => PageError::LoginRequired,
            error => PageError::Problem(problem(error)),
        }
    }
}

impl From<Problem> for PageError {
    fn from(problem: Problem) -> PageError {
        PageError::Problem(problem)
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        match self {
            PageError::LoginRequired => redirect("/login"),
            PageError::LoginRequiredFor(path) => {
                let next = String::from_iter(form_urlencoded::byte_serialize(path.as_bytes()));
                redirect(&format!("/login?next={next}"))
            }
            PageError::Problem(problem) => error_page(problem, None),
        }
    }
}

/// A failed form, prefilled for resubmission.
struct RetryForm<'a> {
    action: &'a str,
    text: Option<&'a str>,
    hidden_fields: Vec<(&'a str, &'a str)>,
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    message: String,
    retry: Option<RetryForm<'a>>,
    is_suspended: bool,
}

fn error_page(problem: Problem, retry: Option<RetryForm<'_>>) -> Response {
    let title = match problem.status.as_u16() {
        404 => "There is nothing here",
        403 => "Not allowed",
        429 => "One moment",
        500.. => "Not right now",
        _ => "That did not work",
    };
    let message = sentence(&problem.message);
    let is_suspended = problem.code == "suspended";
    let mut response = html(problem.status, &ErrorPage { title, message, retry, is_suspended });
    if let Some(seconds) = problem.retry_after {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Renders a page that must not be cached.
pub(super) fn html(status: StatusCode, page: &impl Template) -> Response {
    match page.render() {
        Ok(text) => with_security_headers(
            (status, [(CONTENT_TYPE, HTML), (CACHE_CONTROL, "no-store")], text).into_response(),
        ),
        // Only one of our own `Display` impls could fail.
        Err(error) => problem(FeedError::Internal(error.to_string())).into_response(),
    }
}

pub(super) fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CSP));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Not `no-referrer`: browsers would then omit `Origin` from our own forms too.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}

/// Redirects with 303, so the browser follows with GET.
pub(super) fn redirect(url: &str) -> Response {
    let url = HeaderValue::from_bytes(url.as_bytes()).unwrap_or(HeaderValue::from_static("/"));
    (StatusCode::SEE_OTHER, [(LOCATION, url), (CACHE_CONTROL, HeaderValue::from_static("no-store"))])
        .into_response()
}

/// A page request and its viewer.
pub(super) struct PageContext {
    pub(super) call: ApiCall,
    /// The logged-in user, if any.
    pub(super) viewer: Option<Id>,
    uri: Uri,
}

impl FromRequest<Arc<Api>> for PageContext {
    type Rejection = PageError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Self, PageError> {
        let uri = request.uri().clone();
        let is_shared_link = request.method() == Method::GET
            && ["/post/", "/@"].iter().any(|prefix| uri.path().starts_with(prefix));
        let call = ApiCall::from_request(request, api).await?;
        let viewer = match session::token(call.headers()) {
            None => None,
            Some(token) => match call.service().token_owner(token).await {
                Ok(user) if call.service().is_suspended(user) && !OPEN_TO_SUSPENDED.contains(&uri.path()) => {
                    return Err(FeedError::Suspended.into());
                }
                Ok(user) => Some(user),
                // The token was revoked: treat the viewer as logged out.
                Err(FeedError::Unauthenticated) => None,
                Err(error) => return Err(error.into()),
            },
        };
        if api.is_private && viewer.is_none() {
            return Err(match is_shared_link {
                true => PageError::LoginRequiredFor(uri.path().to_owned()),
                false => PageError::LoginRequired,
            });
        }
        Ok(PageContext { call, viewer, uri })
    }
}

impl PageContext {
    /// Returns the logged-in user, or an error that redirects to the login page.
    pub(super) fn require_user(&self) -> Result<Id, PageError> {
        self.viewer.ok_or(PageError::LoginRequired)
    }

    /// Whether to offer the moderators' links. Their actions are authorised separately.
    pub(super) fn is_moderator(&self) -> bool {
        self.viewer.is_some_and(|viewer| self.call.service().deps().flags.has(UserFlag::Moderator, viewer))
    }

    pub(super) fn query_param(&self, name: &str) -> Option<String> {
        let query = self.uri.query().unwrap_or_default().as_bytes();
        form_urlencoded::parse(query).find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    pub(super) fn list_cursor(&self) -> Result<ListCursor, FeedError> {
        self.query_param("after").map_or(Ok(ListCursor::FIRST), |after| ListCursor::parse(&after))
    }

    /// Current time in Unix seconds.
    pub(super) fn now(&self) -> u32 {
        self.call.service().now()
    }

    /// The deadline for an optional part. It leaves time to render the page without it.
    pub(super) fn optional_deadline(&self) -> Deadline {
        let now = self.call.service().deps().clock.now();
        Deadline::after(now, OPTIONAL_WAIT_MAX.min(self.call.deadline.remaining(now) / 2))
    }

    /// Renders a page with an `ETag`, so that the browser can cache it.
    pub(super) fn render(&self, page: &impl Template) -> Result<Response, PageError> {
        let text = page.render().map_err(|error| FeedError::Internal(error.to_string()))?;
        Ok(with_security_headers(api::with_etag(self.call.headers(), HTML, text.into_bytes())))
    }
}

pub(super) struct Form {
    pub(super) ctx: PageContext,
    fields: Vec<(String, String)>,
    /// Makes resubmitting the form idempotent.
    idempotency_key: String,
}

impl FromRequest<Arc<Api>> for Form {
    type Rejection = PageError;

    async fn from_request(request: Request, api: &Arc<Api>) -> Result<Self, PageError> {
        if is_cross_origin(request.headers()) {
            let message = "the form was submitted from a site that is not ours; nothing was changed";
            return Err(Problem::new(StatusCode::FORBIDDEN, "foreign_page", message).into());
        }
        let is_upload = pictures::is_upload(&request);
        let mut ctx = PageContext::from_request(request, api).await?;
        let fields: Vec<(String, String)> = match is_upload {
            true => Box::pin(upload::read_form(&mut ctx)).await?,
            false => form_urlencoded::parse(&ctx.call.bytes().await?).into_owned().collect(),
        };
        let idempotency_key = match fields.iter().find(|(name, _)| name == "once") {
            Some((_, idempotency_key)) if !idempotency_key.is_empty() => idempotency_key.clone(),
            // A process that forwards the form adds the header.
            _ => match ctx.call.idempotency_key()? {
                Some(key) => String::from_utf8_lossy(key).into_owned(),
                None => random_key()?,
            },
        };
        Ok(Form { ctx, fields, idempotency_key })
    }
}

impl Form {
    /// Returns a field's value, with line endings normalised to `\n`.
    pub(super) fn field(&self, name: &str) -> Cow<'_, str> {
        match self.raw(name).unwrap_or_default() {
            text if text.contains('\r') => text.replace("\r\n", "\n").replace('\r', "\n").into(),
            text => text.into(),
        }
    }

    /// The uploaded pictures, each with the description at its position.
    pub(super) fn pictures(&self) -> Vec<NewPicture> {
        let all = |name| {
            self.fields.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.trim().to_owned())
        };
        let mut descriptions = all("alt");
        all(upload::PICTURE)
            .map(|id| NewPicture { id, alt: descriptions.next().unwrap_or_default() })
            .collect()
    }

    fn raw(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn idempotency_key(&self) -> Option<&[u8]> {
        Some(self.idempotency_key.as_bytes())
    }

    /// Returns the URL of the page that held the form, anchored at `post`.
    pub(super) fn return_url(&self, post: Option<Id>) -> String {
        let referer = self.ctx.call.headers().get(REFERER).and_then(|from| from.to_str().ok());
        let url = self.raw("back").or(referer).and_then(local_path).unwrap_or_else(|| "/".to_owned());
        match post {
            Some(post) => format!("{url}#p{post}"),
            None => url,
        }
    }

    /// Redirects on success. On failure, shows an error page that preserves the user's input.
    pub(super) fn respond(&self, result: Result<String, FeedError>) -> Response {
        let error = match result {
            Ok(url) => return redirect(&url),
            Err(FeedError::Unauthenticated) => return redirect("/login"),
            Err(error) => error,
        };
        let problem = problem(error);
        let (text, back) = (self.raw("text"), self.return_url(None));
        // Offer a retry if there is text to correct or the error may be transient.
        let retry = (text.is_some() || problem.retry_after.is_some() || problem.status.is_server_error())
            .then(|| {
                let reserved = ["text", "once", "back"];
                let fields = self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                let mut hidden_fields: Vec<(&str, &str)> =
                    fields.filter(|(name, _)| !reserved.contains(name)).collect();
                hidden_fields.push(("back", &back));
                // Reuse the key only after a server error. Corrected input is a new request.
                if problem.status.is_server_error() {
                    hidden_fields.push(("once", &self.idempotency_key));
                }
                RetryForm { action: self.ctx.uri.path(), text, hidden_fields }
            });
        error_page(problem, retry)
    }
}

/// Generates an unguessable idempotency key for a form.
pub(super) fn random_key() -> Result<String, FeedError> {
    seawall_net::random::hex_id().map_err(|error| FeedError::Internal(error.to_string()))
}

/// Returns the path and query of `from`. Rejects `//x`, which browsers read as another host (open redirect).
fn local_path(from: &str) -> Option<String> {
    let uri: Uri = from.parse().ok()?;
    let page = uri.path_and_query()?.as_str();
    let is_local = page.starts_with('/') && !page[1..].starts_with(['/', '\\']);
    is_local.then(|| page.to_owned())
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use http::header::HOST;

    use super::*;

    #[test]
    fn cross_origin_forms_are_detected_by_either_header() {
        for (headers, expected) in [
            (&[][..], false),
            (&[("origin", "http://feed.example")], false),
            (&[("origin", "https://feed.example")], false),
            (&[("origin", "https://evil.example")], true),
            (&[("origin", "https://feed.example.evil.example")], true),
            (&[("origin", "null")], true),
            (&[("sec-fetch-site", "cross-site")], true),
            (&[("sec-fetch-site", "same-site"), ("origin", "https://feed.example")], true),
            (&[("sec-fetch-site", "same-origin"), ("origin", "https://behind.a.proxy")], false),
        ] {
            let pairs = headers
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            let host = (HOST, HeaderValue::from_static("feed.example"));
            assert_eq!(is_cross_origin(&pairs.chain([host]).collect()), expected, "{headers:?}");
        }
    }

    #[test]
    fn return_url_never_points_to_another_host() {
        assert_eq!(local_path("http://feed.example/@ada?after=5-1").as_deref(), Some("/@ada?after=5-1"));
        assert_eq!(local_path("/post/5").as_deref(), Some("/post/5"));
        assert_eq!(local_path("https://evil.example").as_deref(), Some("/"));
        for url in
            ["http://feed.example//evil.example/", "//evil.example", "/\\evil.example", "", "javascript:x"]
        {
            let back = local_path(url);
            let leads_away = |back: &str| back[1..].starts_with(['/', '\\']) || back.contains("evil");
            assert!(!back.as_deref().is_some_and(leads_away), "{url}: {back:?}");
        }
    }

    #[test]
    fn error_messages_become_sentences() {
        assert_eq!(sentence("there is no such user"), "There is no such user.");
        assert_eq!(sentence("Éa va?"), "Éa va?");
        assert_eq!(sentence(""), ".");
    }
}
