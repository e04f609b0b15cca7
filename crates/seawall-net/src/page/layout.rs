//! The document around a page's content, and the headers of its response.

use std::fmt::{self, Display, Write as _};

use axum::response::{IntoResponse, Response};
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, RETRY_AFTER,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::assets::SHARED;
use super::{Assets, Escaped, Session, sentence};
use crate::exchange::InlineResponse;
use crate::problem::Problem;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Without `form-action`, which browsers also apply to the redirect that follows a form.
const BARE_POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src 'self'; base-uri 'none'; frame-ancestors 'none'";
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// One system's pages.
#[derive(Debug, Clone, Copy)]
pub struct Site {
    pub(super) name: &'static str,
    pub(super) home: &'static str,
}

impl Site {
    /// Pages under the path `home`, such as `/admin`. The system serves `{home}/login` and `{home}/logout`.
    #[must_use]
    pub const fn new(name: &'static str, home: &'static str) -> Site {
        Site { name, home }
    }
}

/// A page with the site's header. Everything but the content is escaped here.
pub struct Layout<'a> {
    site: Site,
    title: &'a str,
    navigation: &'a [(&'a str, &'a str)],
    path: &'a str,
    session: Option<&'a Session>,
    user: Option<&'a str>,
    assets: Option<&'a Assets>,
}

impl<'a> Layout<'a> {
    /// A page without navigation. `title` is the window's; the content has its own `<h1>`.
    #[must_use]
    pub fn new(site: Site, title: &'a str) -> Layout<'a> {
        Layout { site, title, navigation: &[], path: "", session: None, user: None, assets: None }
    }

    /// Adds entries of a label and a path, and marks the one with the longest prefix of `path` as current.
    #[must_use]
    pub fn navigation(self, navigation: &'a [(&'a str, &'a str)], path: &'a str) -> Layout<'a> {
        Layout { navigation, path, ..self }
    }

    /// Shows the session's flash message, sends its cookies, and offers `user` to sign out.
    #[must_use]
    pub fn session(self, session: &'a Session, user: Option<&'a str>) -> Layout<'a> {
        Layout { session: Some(session), user, ..self }
    }

    /// Loads the site's own stylesheet and script after the shared ones.
    #[must_use]
    pub fn assets(self, assets: &'a Assets) -> Layout<'a> {
        Layout { assets: Some(assets), ..self }
    }

    /// Renders the page around `content`, which is HTML. It is not cached.
    #[must_use]
    pub fn render(&self, status: StatusCode, content: &dyn Display) -> Response {
        let mut html = String::new();
        if self.write(&mut html, content).is_err() {
            return Problem::internal("cannot render a page").into_response();
        }
        let mut response = (status, html).into_response();
        let headers = response.headers_mut();
        // Not `no-referrer`: browsers would then send `Origin: null` with our own forms.
        write_headers(headers, POLICY, "same-origin");
        headers.insert(CACHE_CONTROL, NO_STORE);
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(session) = self.session {
            session.write_cookies(headers);
        }
        response
    }

    /// Renders an error page, under a title of its own.
    #[must_use]
    pub fn error(&self, problem: &Problem) -> Response {
        let title = match problem.status.as_u16() {
            401 | 403 => "Not allowed",
            404 => "Not found",
            410 => "Gone",
            429 => "Too many requests",
            500.. => "Not available right now",
            _ => "That did not work",
        };
        let content = format!(
            r#"<section class="card narrow"><h1>{title}</h1><p>{}</p><p><a href="{}">Back to {}</a></p></section>"#,
            Escaped(&sentence(&problem.message)),
            self.site.home,
            self.site.name,
        );
        let mut response = Layout { title, ..*self }.render(problem.status, &content);
        if let Some(seconds) = problem.retry_after {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        // Outer layers decide by it whether to repeat the request.
        response.extensions_mut().insert(problem.clone());
        response
    }

    fn write(&self, html: &mut String, content: &dyn Display) -> fmt::Result {
        let (Site { name, home }, version) = (self.site, SHARED.version.as_str());
        write_head(html, &format!("{} · {name}", self.title))?;
        let own_assets = self.assets.map(Assets::elements).unwrap_or_default();
        write!(
            html,
            r##"<script src="/static/page.js?{version}" defer></script>
{own_assets}</head>
<body>
<a class="skip" href="#content">Skip to content</a>
<header class="top"><div>
<a class="brand" href="{home}"><img src="/static/icon.svg?{version}" alt="" width="28" height="28">{name}</a>
"##
        )?;
        self.write_navigation(html)?;
        if let (Some(session), Some(user)) = (self.session, self.user) {
            write!(
                html,
                r#"<form class="account" method="post" action="{home}/logout"><span>{}</span>{}<button class="plain">Sign out</button></form>"#,
                Escaped(user),
                session.csrf_field(),
            )?;
        }
        html.push_str("</div></header>\n<main id=\"content\">\n");
        if let Some(message) = self.session.and_then(Session::flash) {
            writeln!(html, r#"<p class="notice good" role="status">{}</p>"#, Escaped(message))?;
        }
        write!(html, "{content}\n</main>\n</body>\n</html>\n")
    }

    fn write_navigation(&self, html: &mut String) -> fmt::Result {
        if self.navigation.is_empty() {
            return Ok(());
        }
        let paths = self.navigation.iter().map(|(_, path)| *path);
        let current = paths.filter(|path| self.path.starts_with(path)).max_by_key(|path| path.len());
        html.push_str(r#"<nav aria-label="Main">"#);
        for (label, path) in self.navigation {
            let mark = if current == Some(*path) { r#" aria-current="page""# } else { "" };
            write!(html, r#"<a href="{}"{mark}>{}</a>"#, Escaped(path), Escaped(label))?;
        }
        writeln!(html, "</nav>")
    }
}

/// Writes a page for visitors: one card with `content`, which is HTML, and no navigation or script. A form on it may
/// redirect to another origin. The caller sets the status and `Cache-Control`.
pub fn write_bare(title: &str, content: &dyn Display, out: &mut InlineResponse) {
    let mut html = String::new();
    let written = write_head(&mut html, title).and_then(|()| {
        write!(
            html,
            "</head>\n<body class=\"bare\">\n<main class=\"card\">\n{content}\n</main>\n</body>\n</html>\n"
        )
    });
    write_headers(&mut out.headers, BARE_POLICY, "no-referrer");
    out.body = if written.is_ok() { html } else { Escaped(title).to_string() }.into();
}

/// Leaves `<head>` open.
fn write_head(html: &mut String, title: &str) -> fmt::Result {
    let (title, version) = (Escaped(title), SHARED.version.as_str());
    write!(
        html,
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta name="robots" content="noindex">
<title>{title}</title>
<link rel="icon" href="/static/icon.svg?{version}">
<link rel="stylesheet" href="/static/page.css?{version}">
"#
    )
}

fn write_headers(headers: &mut HeaderMap, policy: &'static str, referrer: &'static str) {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static(referrer));
}

/// Redirects with 303, so that the browser follows with GET.
#[must_use]
pub fn redirect(url: &str) -> Response {
    let url = HeaderValue::try_from(url).unwrap_or(HeaderValue::from_static("/"));
    (StatusCode::SEE_OTHER, [(LOCATION, url), (CACHE_CONTROL, NO_STORE)]).into_response()
}

/// Whether the client asks for a page, as a browser does when it navigates.
#[must_use]
pub fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"))
}
