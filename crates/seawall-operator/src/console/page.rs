//! One request for the console: its user, and the frame around its response.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::StatusCode;
use http::request::Parts;
use seawall_net::access::{Level, Resource, Scope, Token};
use seawall_net::page::{Credential, Escaped, Form, Layout, Login, Session};
use seawall_net::problem::Problem;
use seawall_policy::Wall;
use serde_json::Value;

use super::{ASSETS, Console, NAVIGATION, SITE, view};
use crate::collect::{Cluster, Health, Instance};
use crate::health::Observation;

/// Holds a token and the URL of the next page.
const FORM_MAX: usize = 32 << 10;
/// How long a page waits for a peer before it shows that part as unknown.
const PEER_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) struct Page {
    pub(super) console: Arc<Console>,
    pub(super) head: Parts,
    pub(super) query: Form,
    pub(super) login: Arc<Login>,
    pub(super) session: Session,
    /// `None` if the browser must sign in.
    pub(super) user: Option<Arc<Token>>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) now: Wall,
}

impl Page {
    pub(super) fn new(console: Arc<Console>, head: Parts) -> Result<Page, Problem> {
        let login = console.login.borrow().clone();
        let session = login.session(&head)?;
        let user = match session.credential() {
            Some(secret) => {
                login.token(&Credential::of(secret.as_str())).or_else(|| console.sso.as_ref()?.token(secret))
            }
            None => login.is_open_to(&head).then(|| local_user(&console)),
        };
        let query = Form::parse(head.uri.query().unwrap_or_default().as_bytes())?;
        let (cluster, now) = (console.context.cluster.borrow().clone(), console.context.host.clock.wall());
        Ok(Page { console, head, query, login, session, user, cluster, now })
    }

    pub(super) fn observation(&self) -> Observation {
        self.console.context.health.observation(self.cluster.clone(), self.now)
    }

    pub(super) fn user_name(&self) -> &str {
        self.user.as_ref().map_or("", |user| &user.name)
    }

    pub(super) fn allows(&self, system: &str, level: Level, resource: Resource<'_>) -> bool {
        self.user.as_ref().is_some_and(|user| user.allows(system, level, resource))
    }

    /// Fails with 403 unless the user has this level on the whole system.
    pub(super) fn require(&self, system: &str, level: Level) -> Result<(), Problem> {
        match &self.user {
            Some(user) if user.allows(system, level, Resource::Whole) => Ok(()),
            Some(user) => Err(user.lacks(&format!("{system}:{}", level.as_str()))),
            None => Err(Problem::new(StatusCode::UNAUTHORIZED, "token_required", "sign in first")),
        }
    }

    /// Whether to offer an action that needs this scope besides `operator:admin`.
    pub(super) fn may_change(&self, system: &str, level: Level) -> bool {
        self.require("operator", Level::Admin).and(self.require(system, level)).is_ok()
    }

    /// Reads a form and checks its CSRF token.
    pub(super) async fn read_form(&self, body: Body) -> Result<Form, Problem> {
        let form = Form::read(&self.head.headers, body, FORM_MAX).await?;
        self.session.verify(&self.head.headers, form.text(Session::CSRF_FIELD))?;
        Ok(form)
    }

    /// The JSON at an instance's `path`, for a user who has `level` on its system.
    pub(super) async fn fetch(&self, instance: &Instance, level: Level, path: &str) -> Result<Value, String> {
        self.require(instance.system, level).map_err(|problem| problem.message)?;
        if instance.health == Health::Down {
            return Err("it is down".to_owned());
        }
        in_time(self.console.context.peers.get_json(instance, path)).await
    }

    /// Renders on another thread, because long queries would delay the probes.
    pub(super) async fn compute(
        self: &Arc<Self>,
        render: impl FnOnce(&Page) -> Response + Send + 'static,
    ) -> Result<Response, Problem> {
        let page = self.clone();
        let rendered = self.console.context.host.tasks.blocking(move || render(&page)).await;
        rendered.map_err(|panic| Problem::internal(&panic.to_string()))
    }

    /// Such as "3m ago", for milliseconds since 1970.
    pub(super) fn ago(&self, at: &i64) -> String {
        format!("{} ago", view::age(self.now.0.saturating_sub(*at) / 1000))
    }

    /// A page that the script keeps current.
    pub(super) fn live(&self, title: &str, content: &dyn Display) -> Response {
        let (heading, time) = (Escaped(title), view::time_of_day(self.now));
        let content = format!(
            r#"<p id="offline" class="notice bad" role="alert" hidden><strong>The operator is not responding.</strong> This page shows the state at <time>{time}</time>. Retrying…</p>
<div id="live" class="stack"><div class="spread"><h1 class="url">{heading}</h1><span class="updated small muted">As of <time id="updated">{time}</time></span></div>
{content}</div>"#
        );
        self.render(StatusCode::OK, title, &content)
    }

    pub(super) fn render(&self, status: StatusCode, title: &str, content: &dyn Display) -> Response {
        self.layout(title).render(status, content)
    }

    pub(super) fn error(&self, problem: &Problem) -> Response {
        if !self.head.method.is_safe() {
            let (user, path) = (self.user_name(), self.head.uri.path());
            tracing::warn!(user, path, error = problem.message, "console action failed or was refused");
        }
        self.layout("").error(problem)
    }

    fn layout<'a>(&'a self, title: &'a str) -> Layout<'a> {
        let pages = NAVIGATION.len() - usize::from(self.console.regions.status().is_none());
        let navigation = if self.user.is_some() { &NAVIGATION[..pages] } else { &[] };
        let signed_in = self.session.credential().and(self.user.as_ref()).map(|user| user.name.as_str());
        let layout = Layout::new(SITE, title).navigation(navigation, self.head.uri.path());
        layout.session(&self.session, signed_in).assets(&ASSETS)
    }
}

/// A browser on this machine, while the process accepts no tokens. If the process presents one to others, that user
/// must not borrow it.
fn local_user(console: &Console) -> Arc<Token> {
    let has_credential = console.context.host.node().tokens.credential().is_some();
    let scope = if has_credential { "operator:admin" } else { "all:admin" };
    Arc::new(Token::new("local", "", scope.parse::<Scope>().into_iter().collect()))
}

/// Limits a page's call to a peer.
pub(super) async fn in_time<T>(call: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let late = |_| Err(format!("no response within {} s", PEER_TIMEOUT.as_secs_f64()));
    tokio::time::timeout(PEER_TIMEOUT, call).await.unwrap_or_else(late)
}
