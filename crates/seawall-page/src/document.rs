//! The document around a page's content, and the headers of its response.

use std::fmt::{self, Display, Write as _};

use axum::response::{IntoResponse, Response};
use http::header::{
    ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};

use crate::assets::{Assets, SHARED};
use crate::text::Escaped;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Without `form-action`, which browsers also apply to the redirect that follows a form.
const BARE_POLICY: &str =
    "default-src 'none'; style-src 'self'; img-src 'self'; base-uri 'none'; frame-ancestors 'none'";
const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// A page with the site's header.
pub struct Document<'a> {
    /// The site's name, which is not escaped.
    pub site: &'static str,
    /// The path of the site's first page, which is not escaped.
    pub home: &'static str,
    /// The window's title.
    pub title: &'a str,
    /// Entries of a label and a path.
    pub navigation: &'a [(&'a str, &'a str)],
    /// The entry with the longest prefix of this path is marked as current.
    pub path: &'a str,
    /// Who is offered to sign out.
    pub account: Option<Account<'a>>,
    /// A notice above the content.
    pub flash: Option<&'a str>,
    /// The site's own stylesheet and script.
    pub assets: Option<&'a Assets>,
}

/// The signed-in user.
pub struct Account<'a> {
    /// The name to show.
    pub user: &'a str,
    /// The hidden field of the sign-out form, as HTML.
    pub csrf_field: String,
}

impl Document<'_> {
    /// Renders the page around `content`, which is HTML. It is not cached.
    ///
    /// # Errors
    /// `content` cannot be formatted.
    pub fn render(&self, status: StatusCode, content: &dyn Display) -> Result<Response, fmt::Error> {
        let mut html = String::new();
        self.write(&mut html, content)?;

        let mut response = (status, html).into_response();
        let headers = response.headers_mut();
        // Not `no-referrer`: browsers would then send `Origin: null` with our own forms.
        write_headers(headers, POLICY, "same-origin");
        headers.insert(CACHE_CONTROL, NO_STORE);
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        Ok(response)
    }

    fn write(&self, html: &mut String, content: &dyn Display) -> fmt::Result {
        let Document { site: name, home, .. } = self;
        let version = &SHARED.version;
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
        if let Some(Account { user, csrf_field }) = &self.account {
            write!(
                html,
                r#"<form class="account" method="post" action="{home}/logout"><span>{}</span>{csrf_field}<button class="plain">Sign out</button></form>"#,
                Escaped(user),
            )?;
        }
        html.push_str("</div></header>\n<main id=\"content\">\n");
        if let Some(message) = self.flash {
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

/// Returns a page of one card with `content`, which is HTML, and no navigation or script. Adds its `headers`.
pub fn bare(title: &str, content: &dyn Display, headers: &mut HeaderMap) -> String {
    let mut html = String::new();
    let written = write_head(&mut html, title).and_then(|()| {
        write!(
            html,
            "</head>\n<body class=\"bare\">\n<main class=\"card\">\n{content}\n</main>\n</body>\n</html>\n"
        )
    });
    write_headers(headers, BARE_POLICY, "no-referrer");
    if written.is_ok() { html } else { Escaped(title).to_string() }
}

/// Leaves `<head>` open.
fn write_head(html: &mut String, title: &str) -> fmt::Result {
    let title = Escaped(title);
    let version = &SHARED.version;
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
    let url = HeaderValue::from_bytes(url.as_bytes()).unwrap_or(HeaderValue::from_static("/"));
    (StatusCode::SEE_OTHER, [(LOCATION, url), (CACHE_CONTROL, NO_STORE)]).into_response()
}

/// Whether the client asks for a page, as a browser does when it navigates.
#[must_use]
pub fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"))
}
