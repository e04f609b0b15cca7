//! The account pages. They work without JavaScript.
//!
//! | path | page |
//! |---|---|
//! | `/login`, `/logout` | `login` |
//! | `/login/sso` | `sso` |
//! | `/join`, `/invite/CODE` | `sign_up` |
//! | `/reset/CODE` | `reset` |
//! | `/account`, `/account/session` | `settings` |
//!
//! The system routes GET and POST of these paths to [`Accounts::serve`], and serves [`seawall_net::page::assets`].

mod cookie;
mod login;
mod reset;
mod settings;
mod sign_up;
pub(crate) mod sso;
mod visit;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::Method;
use http::request::Parts;
use seawall_net::page::{Layout, accepts_html};
use seawall_net::problem::Problem;
use seawall_policy::deadline::Deadline;

pub use self::cookie::{clear_storage, login_token, set_login_cookie};
use self::visit::Visit;
use crate::Accounts;

/// For a request to which the server has given no deadline.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether `path` is one of these pages or their assets. The port must let anyone request them.
#[must_use]
pub fn is_page(path: &str) -> bool {
    let first_segment = path.split('/').nth(1).unwrap_or_default();
    matches!(first_segment, "login" | "logout" | "join" | "invite" | "reset" | "account" | "static")
}

impl Accounts {
    /// Responds to a request for one of the pages.
    pub fn serve(self: Arc<Self>, request: Request) -> Pin<Box<dyn Future<Output = Response> + Send>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let deadline = head.extensions.get::<Deadline>();
            let timeout = deadline.map_or(TIMEOUT, |deadline| deadline.remaining(self.host.clock.now()));
            let result = tokio::time::timeout(timeout, self.route(&head, body)).await;
            match result
                .unwrap_or_else(|_| Err(Problem::deadline_exceeded("the server took too long; try again")))
            {
                Ok(response) => response,
                Err(problem) if accepts_html(&head.headers) => Layout::new(self.site(), "").error(&problem),
                Err(problem) => problem.into_response(),
            }
        })
    }

    async fn route(self: &Arc<Self>, head: &Parts, body: Body) -> Result<Response, Problem> {
        let path = head.uri.path();
        match path {
            "/logout" => return login::log_out(self, head).await,
            "/account/session" => return settings::session(self, head).await,
            _ => {}
        }
        let visit = Visit::new(self, head).await?;
        let body = (head.method == Method::POST).then_some(body);
        match path.trim_start_matches('/').split_once('/') {
            None if path == "/login" => login::serve(&visit, body).await,
            None if path == "/account" => settings::serve(&visit, body).await,
            None if path == "/join" => sign_up::serve(&visit, None, body).await,
            Some(("login", "sso")) => sso::serve(&visit).await,
            Some(("invite", code)) => sign_up::serve(&visit, Some(code), body).await,
            Some(("reset", code)) => reset::serve(&visit, code, body).await,
            _ => Err(Problem::not_found("there is no such page")),
        }
    }
}
