//! Renders a page with a browser's session, and a [`Problem`] as a page.

use std::fmt::Display;

use axum::response::{IntoResponse, Response};
use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use seawall_page::{Account, Assets, Document, Escaped, sentence};

use super::Session;
use crate::exchange::InlineResponse;
use crate::problem::Problem;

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
        let account = self.session.zip(self.user);
        let document = Document {
            site: self.site.name,
            home: self.site.home,
            title: self.title,
            navigation: self.navigation,
            path: self.path,
            account: account.map(|(session, user)| Account { user, csrf_field: session.csrf_field() }),
            flash: self.session.and_then(Session::flash),
            assets: self.assets,
        };
        let Ok(mut response) = document.render(status, content) else {
            return Problem::internal("cannot render a page").into_response();
        };

        if let Some(session) = self.session {
            session.write_cookies(response.headers_mut());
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
}

/// Writes a page for visitors: one card with `content`, which is HTML, and no navigation or script. A form on it may
/// redirect to another origin. The caller sets the status and `Cache-Control`.
pub fn write_bare(title: &str, content: &dyn Display, out: &mut InlineResponse) {
    out.body = seawall_page::bare(title, content, &mut out.headers).into();
}
