//! `/{code}`: a fast path serves in-process cache hits, and the router handles misses, passwords and visit limits.
//! Both decide in `target` and write the response in `response`.

mod path;
mod response;
mod restricted;
mod target;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use http::header::{CACHE_CONTROL, HOST};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use seawall_net::access::{ClientAddr, Requirement};
use seawall_net::body;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;
use seawall_policy::priority::Priority;
use seawall_store::cache::Tier;
use url::{Url, form_urlencoded};

use self::response::{Caching, NO_STORE, write_fallback, write_problem, write_redirect};
use self::target::{Target, decide};
use crate::api::{self, problems};
use crate::config::Config;
use crate::metrics::{RedirectLabels, RedirectOutcome};
use crate::resolution::Resolution;
use crate::service::{LinkError, Resolved, Service};
use crate::visitor::{self, Visit};
use crate::{analytics, name, stack};

pub(crate) use path::code_in;

/// One in this many in-process cache hits is sampled for the hot links list.
const HOT_SAMPLE_INTERVAL: u64 = 64;
/// Holds the longest password, with every byte escaped.
const FORM_MAX: usize = 2048;

/// The fast path: sees every request on the port, serves cached redirects and passes the rest to the router.
pub struct Redirects {
    service: Arc<Service>,
    caching: Caching,
    root_url: Option<HeaderValue>,
    not_found_url: Option<HeaderValue>,
    /// The task set to panic in; `Some` only if the `panic` failpoint is enabled.
    panic_tasks: Option<Tasks>,
}

impl Redirects {
    /// `cdn_ttl` is how long shared caches may keep a redirect. With `panic_tasks`, a request for the code
    /// `panic-now` panics a critical task in that set.
    #[must_use]
    pub fn new(service: Arc<Service>, cdn_ttl: Duration, panic_tasks: Option<Tasks>) -> Redirects {
        Redirects {
            service,
            caching: Caching::new(cdn_ttl),
            root_url: None,
            not_found_url: None,
            panic_tasks,
        }
    }

    /// Applies `links.root_url` and `links.not_found_url`.
    #[must_use]
    pub fn with_fallbacks(self, config: &Config) -> Redirects {
        let location = |url: &str| HeaderValue::from_str(Url::parse(url).ok()?.as_str()).ok();
        Redirects {
            root_url: location(&config.root_url),
            not_found_url: location(&config.not_found_url),
            ..self
        }
    }

    #[inline]
    fn serve_cached(
        &self,
        head: &Head<'_>,
        address: IpAddr,
        now: Mono,
        out: &mut InlineResponse,
    ) -> Next<Infallible> {
        let Some(code) = path::exact_code(head.path).filter(|_| is_get(head.method)) else {
            return Next::General;
        };
        let code = &*code;
        if let Some(tasks) = self.panic_tasks.as_ref().filter(|_| code == "panic-now") {
            tasks.critical("failpoint", async { panic!("failpoint") });
        }
        if self.service.abuse.scanning.wait(address, now).is_some() {
            return Next::General;
        }
        let Some(resolution) = self.service.resolve_cached(code, now) else { return Next::General };
        let visit = Visit { code, host: head.host, query: head.query, headers: head.headers, address };
        let decision = match decide(resolution, &visit, &self.service) {
            // A crowd at a used-up link must not reach the store.
            Ok(target) if target.is_exhausted && !visit.is_retry() => Err(problems::link_expired()),
            decision => decision,
        };
        if decision.as_ref().is_ok_and(Target::is_restricted) {
            return Next::General;
        }
        self.respond(decision, &visit, head.method, Some(Tier::App), RedirectOutcome::Found, out);
        Next::Replied
    }

    /// Decides on a visit that missed the fast path. `None` for a HEAD request or a preview that must not learn
    /// the target, because it uses up no visit.
    async fn serve(
        &self,
        resolved: Resolved,
        visit: &Visit<'_>,
        head: &Parts,
        body: Body,
        deadline: Deadline,
    ) -> Result<Option<Target>, Problem> {
        let decision = decide(resolved.resolution, visit, &self.service);
        let target = match decision {
            Err(problem) if problem.code == "link_not_found" && resolved.is_stale => {
                return Err(crate::edge::may_exist());
            }
            Err(problem) if problem.code == "link_not_found" && !is_get(&head.method) => {
                return Err(problems::method_not_allowed());
            }
            decision => decision?,
        };
        // First, so that a used-up link shows neither a preview nor a password form.
        restricted::check_exhausted(&target, visit, &self.service).await?;

        let is_form = target.has_password && head.method == Method::POST;
        let keeps_method =
            matches!(target.status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if !(is_get(&head.method) || is_form || keeps_method) {
            return Err(problems::method_not_allowed());
        }
        let is_preview = || {
            head.method == Method::HEAD
                || head.method == Method::GET && analytics::is_crawler(visit.user_agent())
        };
        if target.max_visits.is_some() && !target.has_password && is_preview() {
            return Ok(None);
        }
        let form =
            if is_form { body::read(&head.headers, body, FORM_MAX).await? } else { Default::default() };
        let password =
            form_urlencoded::parse(&form).find_map(|(name, value)| (name == "password").then_some(value));
        let target = restricted::admit(target, visit, password.as_deref(), &self.service, deadline).await?;
        // Any other status could make the browser send the password on to the target.
        let status = if is_form { StatusCode::SEE_OTHER } else { target.status };
        Ok(Some(Target { status, ..target }))
    }

    /// Writes the response and counts the visit, unless it is a HEAD request. `found` is the outcome of a redirect.
    #[inline]
    fn respond(
        &self,
        decision: Result<Target, Problem>,
        visit: &Visit<'_>,
        method: &Method,
        tier: Option<Tier>,
        found: RedirectOutcome,
        out: &mut InlineResponse,
    ) {
        let is_replay = decision.as_ref().is_ok_and(|target| target.is_replay);
        let written = decision.and_then(|mut target| {
            let domain = target.domain.take();
            write_redirect(target, &self.caching, out).map(|()| domain)
        });
        let status = match &written {
            Ok(_) => out.status,
            Err(problem) => {
                self.write_error(problem, visit, out);
                problem.status
            }
        };
        let service = &self.service;
        // The standby may have the link in a moment.
        if status == StatusCode::NOT_FOUND && service.storage.shards().get(0).is_read_only() {
            out.header(CACHE_CONTROL, NO_STORE);
        }
        let outcome = match status {
            _ if method == Method::HEAD => return,
            _ if written.is_ok() => found,
            StatusCode::METHOD_NOT_ALLOWED => return,
            StatusCode::NOT_FOUND => RedirectOutcome::NotFound,
            StatusCode::GONE => RedirectOutcome::Gone,
            status if status.is_client_error() => RedirectOutcome::Denied,
            // The next incarnation serves the request, and counts it.
            _ if service.is_outdated() => return,
            _ => RedirectOutcome::Unavailable,
        };
        let previous_count = service.metrics.record_redirect(RedirectLabels { outcome, tier });
        if let Ok(domain) = written {
            if !is_replay {
                service.analytics.record(visit, domain.as_deref());
            }
            if tier == Some(Tier::App) && previous_count.is_multiple_of(HOT_SAMPLE_INTERVAL) {
                service.cache.record_access(visit.code);
            }
        }
    }

    fn write_error(&self, problem: &Problem, visit: &Visit<'_>, out: &mut InlineResponse) {
        match &self.not_found_url {
            Some(url) if problem.code == "link_not_found" && visitor::accepts_html(visit.headers) => {
                write_fallback(url, out);
            }
            _ => write_problem(problem, visit.headers, out),
        }
    }
}

fn is_get(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

impl Exchange for Redirects {
    type Held = Infallible;

    fn priority(&self, head: &Head<'_>) -> Priority {
        stack::priority(head.method, head.path)
    }

    fn system(&self) -> &'static str {
        crate::NAME
    }

    fn requirement(&self, method: &Method, path: &str) -> Requirement {
        stack::requirement(method, path)
    }

    /// A POST to a link gives its password.
    fn is_login(&self, path: &str) -> bool {
        matches!(path, "/admin/login" | "/admin/logout") || code_in(path).is_some()
    }

    fn route_template(&self, path: &str) -> Option<String> {
        code_in(path).map(|_| "/{code}".to_owned())
    }

    /// [`crate::caller`] verifies it.
    fn verifies_key(&self, path: &str, headers: &http::HeaderMap) -> bool {
        path.starts_with("/api/v1/") && crate::keys::presented(headers).is_some()
    }

    /// Anonymous creates are allowed; `links.create_rate` limits each client.
    fn is_public_without_tokens(&self, method: &Method, path: &str) -> bool {
        method == Method::POST && path == "/api/v1/links"
    }

    fn is_mostly_inline(&self) -> bool {
        true
    }

    fn on_head(&self, head: &Head<'_>, now: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        self.serve_cached(head, head.peer.ip(), now, out)
    }

    fn on_request(
        &self,
        head: &Head<'_>,
        client: ClientAddr,
        now: Mono,
        out: &mut InlineResponse,
    ) -> Next<Infallible> {
        self.serve_cached(head, client.ip, now, out)
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

/// Also returns the code that the visit is for.
async fn resolve<'a>(service: &Service, code: &'a str) -> (&'a str, Result<Resolved, LinkError>) {
    let resolved = service.resolve(code).await;
    let is_unknown = matches!(resolved, Ok(Resolved { resolution: Resolution::NotFound, .. }));
    match path::without_symbols(code) {
        Some(shorter) if is_unknown => (shorter, service.resolve(shorter).await),
        _ => (code, resolved),
    }
}

/// The router's fallback: a visit that missed the fast path, or an unknown path.
pub(crate) async fn slow_path(
    State(redirects): State<Arc<Redirects>>,
    Extension(client): Extension<ClientAddr>,
    Extension(deadline): Extension<Deadline>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let mut out = InlineResponse::default();
    let path = head.uri.path();
    let code = match code_in(path) {
        Some(code) => code,
        None if path.len() > 1 && !path[1..].contains('/') => "".into(),
        None => {
            match &redirects.root_url {
                Some(url) if path == "/" && is_get(&head.method) => write_fallback(url, &mut out),
                _ => write_problem(&problems::unknown_endpoint(), &head.headers, &mut out),
            }
            return out.into();
        }
    };
    if let Err(problem) = redirects.service.abuse.scanning.admit(client.ip, redirects.service.clock.now()) {
        write_problem(&problem, &head.headers, &mut out);
        return out.into();
    }
    let authority = head.headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = head.uri.host().or(authority.as_ref().map(Authority::host)).unwrap_or_default();
    let (code, resolved) = resolve(&redirects.service, &code).await;
    let visit = Visit { code, host, query: head.uri.query(), headers: &head.headers, address: client.ip };
    let (decision, tier, is_stale) = match resolved {
        Ok(resolved @ Resolved { tier, is_stale, .. }) => {
            (redirects.serve(resolved, &visit, &head, body, deadline).await, tier, is_stale)
        }
        Err(error) => (Err(api::problem(error)), None, false),
    };
    // Without an id, a repeat could use up a second visit.
    if decision.as_ref().is_err_and(problems::may_have_written) && visit.id().is_none() {
        out.header(HeaderName::from_static(seawall_cluster::NO_RETRY), HeaderValue::from_static("true"));
    }
    let found = if is_stale { RedirectOutcome::Stale } else { RedirectOutcome::Found };
    match decision.transpose() {
        Some(decision) => redirects.respond(decision, &visit, &head.method, tier, found, &mut out),
        None => out.header(CACHE_CONTROL, NO_STORE),
    }
    // A purge names only the exact short URL.
    if path.strip_prefix('/') != Some(&*name::in_url(code)) && redirects.service.notifications.purges() {
        out.header(CACHE_CONTROL, NO_STORE);
    }
    if is_stale {
        // The link may have changed since, so the response must not be cached.
        out.header(CACHE_CONTROL, NO_STORE);
        out.header(seawall_cluster::STALE, HeaderValue::from_static("true"));
    }
    out.into()
}
