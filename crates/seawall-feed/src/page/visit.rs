//! A request from a browser, and what it is answered with: a page, another place to go, or the words of a refusal.
//!
//! ## Who may write
//!
//! A browser sends our cookie wherever a form comes from, so a page of somebody else's could post in a reader's name.
//! Browsers say where a request comes from, and what comes from elsewhere is refused: by `Sec-Fetch-Site` where there is
//! one, because it holds behind any proxy, and by `Origin` where there is not. What has neither is no browser of the last
//! years; the cookie's `SameSite` is left for it.

use std::borrow::Cow;
use std::sync::Arc;

use askama::Template;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, LOCATION, ORIGIN, REFERER, REFERRER_POLICY,
    RETRY_AFTER, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use seawall_net::problem::Problem;
use url::form_urlencoded;

use super::session;
use crate::api::problems::problem;
use crate::api::{self, Api, Call};
use crate::id::Id;
use crate::refusal::Refusal;

const HTML: &str = "text/html; charset=utf-8";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Why there is no such page now.
#[derive(Debug)]
pub(super) enum Trouble {
    /// It is for users only.
    LogIn,
    /// Everything else.
    Problem(Problem),
}

impl From<Refusal> for Trouble {
    fn from(refusal: Refusal) -> Trouble {
        match refusal {
            Refusal::Nobody => Trouble::LogIn,
            refusal => Trouble::Problem(problem(refusal)),
        }
    }
}

impl From<Problem> for Trouble {
    fn from(problem: Problem) -> Trouble {
        Trouble::Problem(problem)
    }
}

impl IntoResponse for Trouble {
    fn into_response(self) -> Response {
        match self {
            Trouble::LogIn => go("/login"),
            Trouble::Problem(problem) => refused(problem, None),
        }
    }
}

/// A form that was not done, to be sent once more.
struct Again<'a> {
    to: &'a str,
    text: Option<&'a str>,
    rest: Vec<(&'a str, &'a str)>,
}

#[derive(Template)]
#[template(path = "trouble.html")]
struct TroublePage<'a> {
    title: &'a str,
    words: String,
    again: Option<Again<'a>>,
}

fn refused(problem: Problem, again: Option<Again<'_>>) -> Response {
    let title = match problem.status.as_u16() {
        404 => "There is nothing here",
        403 => "This is not possible",
        429 => "One moment",
        500.. => "Not right now",
        _ => "That did not work",
    };
    let words = sentence(&problem.message);
    let mut response = html(problem.status, &TroublePage { title, words, again });
    if let Some(seconds) = problem.retry_after {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// The words of an error as people write them.
pub(super) fn sentence(words: &str) -> String {
    let mut rest = words.chars();
    let first = rest.next().map(|first| first.to_uppercase().to_string()).unwrap_or_default();
    let end = if words.ends_with(['.', '!', '?']) { "" } else { "." };
    format!("{first}{}{end}", rest.as_str())
}

/// A page that nobody keeps.
pub(super) fn html(status: StatusCode, page: &impl Template) -> Response {
    match page.render() {
        Ok(text) => {
            guarded((status, [(CONTENT_TYPE, HTML), (CACHE_CONTROL, "no-store")], text).into_response())
        }
        // Only a `Display` of our own could fail.
        Err(error) => problem(Refusal::Broken(error.to_string())).into_response(),
    }
}

/// Adds what keeps a browser from running what it should only show.
pub(super) fn guarded(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Not `no-referrer`: browsers then leave the origin out of our own forms, too.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    response
}

/// Sends a browser elsewhere, always by GET.
pub(super) fn go(to: &str) -> Response {
    let to = HeaderValue::try_from(to).unwrap_or(HeaderValue::from_static("/"));
    (StatusCode::SEE_OTHER, [(LOCATION, to), (CACHE_CONTROL, HeaderValue::from_static("no-store"))])
        .into_response()
}

/// Somebody looks at a page.
pub(super) struct Visit<'a> {
    pub(super) call: Call<'a>,
    /// Who, where they are logged in.
    pub(super) viewer: Option<Id>,
    uri: Uri,
}

impl<'a> Visit<'a> {
    pub(super) async fn new(api: &'a Arc<Api>, request: Request) -> Result<Visit<'a>, Trouble> {
        let uri = request.uri().clone();
        let call = Call::new(api, request)?;
        let viewer = match session::token(call.headers()) {
            None => None,
            Some(token) => match call.service().user_of(token).await {
                Ok(user) => Some(user),
                // It has ended: a stranger like others.
                Err(Refusal::Nobody) => None,
                Err(refusal) => return Err(refusal.into()),
            },
        };
        Ok(Visit { call, viewer, uri })
    }

    /// Who is logged in. Whoever is not, is sent to where they can.
    pub(super) fn user(&self) -> Result<Id, Trouble> {
        self.viewer.ok_or(Trouble::LogIn)
    }

    /// A parameter of the address.
    pub(super) fn asked(&self, name: &str) -> Option<String> {
        let query = self.uri.query().unwrap_or_default().as_bytes();
        form_urlencoded::parse(query).find(|(known, _)| known == name).map(|(_, value)| value.into_owned())
    }

    /// Seconds since 1970.
    pub(super) fn now(&self) -> u32 {
        u32::try_from(self.call.service().parts().clock.wall().0 / 1000).unwrap_or(u32::MAX)
    }

    /// A page that its reader may keep.
    pub(super) fn page(&self, page: &impl Template) -> Result<Response, Trouble> {
        let text = page.render().map_err(|error| Refusal::Broken(error.to_string()))?;
        Ok(guarded(api::kept(self.call.headers(), HTML, text.into_bytes())))
    }
}

/// Somebody has pressed a button.
pub(super) struct Form<'a> {
    pub(super) visit: Visit<'a>,
    fields: Vec<(String, String)>,
    /// Makes that the form is done once, however often it is sent.
    once: String,
}

impl<'a> Form<'a> {
    pub(super) async fn read(api: &'a Arc<Api>, request: Request) -> Result<Form<'a>, Trouble> {
        if is_foreign(request.headers()) {
            let words = "this came from a page that is not ours, and nothing was done";
            return Err(Problem::new(StatusCode::FORBIDDEN, "foreign_page", words).into());
        }
        let mut visit = Visit::new(api, request).await?;
        let body = visit.call.bytes().await?;
        let fields: Vec<(String, String)> = form_urlencoded::parse(&body).into_owned().collect();
        let once = match fields.iter().find(|(name, _)| name == "once") {
            Some((_, once)) if !once.is_empty() => once.clone(),
            _ => secret()?,
        };
        Ok(Form { visit, fields, once })
    }

    /// What was written into a field, with line ends as everybody but browsers writes them.
    pub(super) fn field(&self, name: &str) -> Cow<'_, str> {
        match self.raw(name).unwrap_or_default() {
            text if text.contains('\r') => text.replace("\r\n", "\n").replace('\r', "\n").into(),
            text => text.into(),
        }
    }

    fn raw(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The key under which this is done once.
    pub(super) fn key(&self) -> Option<&[u8]> {
        Some(self.once.as_bytes())
    }

    /// Back to the page with the button, at this post.
    pub(super) fn back(&self, post: Option<Id>) -> String {
        let came_from = self.visit.call.headers().get(REFERER).and_then(|from| from.to_str().ok());
        let to = self.raw("back").or(came_from).and_then(own_page).unwrap_or_else(|| "/".to_owned());
        match post {
            Some(post) => format!("{to}#p{post}"),
            None => to,
        }
    }

    /// Sends them on when it is done; otherwise nothing that was written is lost.
    pub(super) fn answer(&self, done: Result<String, Refusal>) -> Response {
        let refusal = match done {
            Ok(to) => return go(&to),
            Err(Refusal::Nobody) => return go("/login"),
            Err(refusal) => refusal,
        };
        let problem = problem(refusal);
        let (text, back) = (self.raw("text"), self.back(None));
        // Without words to mend, only what may be done in a moment is worth another try.
        let again = (text.is_some() || problem.retry_after.is_some() || problem.status.is_server_error())
            .then(|| {
                let ours = ["text", "once", "back"];
                let fields = self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
                let mut rest: Vec<(&str, &str)> = fields.filter(|(name, _)| !ours.contains(name)).collect();
                rest.push(("back", &back));
                // What was refused for its words is another one when it comes again.
                if problem.status.is_server_error() {
                    rest.push(("once", &self.once));
                }
                Again { to: self.visit.uri.path(), text, rest }
            });
        refused(problem, again)
    }
}

/// What nobody can guess, for a form.
pub(super) fn secret() -> Result<String, Refusal> {
    seawall_net::random::hex_id().map_err(|error| Refusal::Broken(error.to_string()))
}

/// Whether a browser says that a form stands on somebody else's page.
fn is_foreign(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let from =
        origin.to_str().ok().and_then(|origin| origin.split_once("://")).map(|(_, from)| from.as_bytes());
    from.is_none() || from != headers.get(HOST).map(HeaderValue::as_bytes)
}

/// The path and query of a page of ours. Never something that leads to another server: a browser reads `//x` as one.
fn own_page(from: &str) -> Option<String> {
    let uri: Uri = from.parse().ok()?;
    let page = uri.path_and_query()?.as_str();
    let is_ours = page.starts_with('/') && !page[1..].starts_with(['/', '\\']);
    is_ours.then(|| page.to_owned())
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    #[test]
    fn a_form_of_somebody_elses_page_is_foreign_by_whichever_header_says_so() {
        for (headers, is) in [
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
            let named = headers
                .iter()
                .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
            let host = (HOST, HeaderValue::from_static("feed.example"));
            assert_eq!(is_foreign(&named.chain([host]).collect()), is, "{headers:?}");
        }
    }

    #[test]
    fn the_way_back_never_leads_to_another_server() {
        assert_eq!(own_page("http://feed.example/@ada?after=5-1").as_deref(), Some("/@ada?after=5-1"));
        assert_eq!(own_page("/post/5").as_deref(), Some("/post/5"));
        assert_eq!(own_page("https://evil.example").as_deref(), Some("/"));
        for odd in
            ["http://feed.example//evil.example/", "//evil.example", "/\\evil.example", "", "javascript:x"]
        {
            let back = own_page(odd);
            let leads_away = |back: &str| back[1..].starts_with(['/', '\\']) || back.contains("evil");
            assert!(!back.as_deref().is_some_and(leads_away), "{odd}: {back:?}");
        }
    }

    #[test]
    fn a_refusal_is_a_sentence() {
        assert_eq!(sentence("there is no such user"), "There is no such user.");
        assert_eq!(sentence("Éa va?"), "Éa va?");
        assert_eq!(sentence(""), ".");
    }
}
