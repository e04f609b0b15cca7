//! `GET /{code}`: a fast path serves in-process cache hits, and the router handles misses. Both build the
//! same response.
//!
//! The status is 302, not 301: browsers cache a permanent redirect forever, so a deleted link would keep
//! working for earlier visitors, and repeat visits would never reach this service. A CDN may be allowed to
//! cache a redirect (`links.cdn_ttl`); browsers never are.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, LOCATION};
use http::{HeaderValue, Method, StatusCode};
use seawall_net::access::Requirement;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;

use crate::api;
use crate::metrics::{RedirectLabels, RedirectOutcome};
use crate::name;
use crate::resolution::Resolution;
use crate::service::Service;
use crate::stack;

/// Forbids caching, so that a delete takes effect at once.
const NO_STORE: HeaderValue = HeaderValue::from_static("private, max-age=0, no-store");
/// Matches the TTL of negative cache entries.
const NOT_FOUND_MAX_AGE: HeaderValue = HeaderValue::from_static("max-age=10");
const ROBOTS: HeaderName = HeaderName::from_static("x-robots-tag");

/// The fast path: sees every request on the port, serves cached redirects and passes the rest to the router.
pub struct Redirects {
    service: Arc<Service>,
    /// `Cache-Control` for a redirect that is not stale.
    cache_control: HeaderValue,
    /// The task set to panic in; `Some` only if the `panic` failpoint is enabled.
    panic_tasks: Option<Tasks>,
}

impl Redirects {
    /// `cdn_ttl` is how long shared caches may keep a redirect. With `panic_tasks`, a request for the code
    /// `panic-now` panics a critical task in that set.
    #[must_use]
    pub fn new(service: Arc<Service>, cdn_ttl: Duration, panic_tasks: Option<Tasks>) -> Redirects {
        let cache_control = match cdn_ttl.as_secs() {
            0 => NO_STORE,
            seconds => HeaderValue::try_from(format!("public, max-age=0, s-maxage={seconds}"))
                .expect("the value is ASCII"),
        };
        Redirects { service, cache_control, panic_tasks }
    }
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

    /// Anonymous creates are allowed; `links.create_rate` limits each client.
    fn is_public_without_tokens(&self, method: &Method, path: &str) -> bool {
        method == Method::POST && path == "/api/v1/links"
    }

    fn on_head(&self, head: &Head<'_>, now: Mono, out: &mut InlineResponse) -> Next<Infallible> {
        // HEAD is handled like GET but not counted as a visit.
        let is_visit = match *head.method {
            Method::GET => true,
            Method::HEAD => false,
            _ => return Next::General,
        };
        // Percent-escapes and longer paths are left to the router.
        let Some(code) = head.path.strip_prefix('/').filter(|c| name::is_valid(c)) else {
            return Next::General;
        };
        if let Some(tasks) = self.panic_tasks.as_ref().filter(|_| code == "panic-now") {
            tasks.critical("failpoint", async { panic!("failpoint") });
        }
        let Some(resolution) = self.service.resolve_cached(code, now) else { return Next::General };
        write_response(&resolution, self.cache_control.clone(), out);
        if is_visit {
            self.service.record_visit(code, &resolution);
        }
        Next::Replied
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

/// Handles a redirect that missed the fast path.
pub(crate) async fn slow_path(
    State(redirects): State<Arc<Redirects>>,
    Path(code): Path<String>,
    method: Method,
) -> Response {
    let service = &redirects.service;
    let count = |labels| {
        if method == Method::GET {
            service.metrics.record_redirect(labels);
        }
    };
    match service.resolve_marked(&code).await {
        Ok((resolution, labels, is_stale)) => {
            count(labels);
            let mut out = InlineResponse::default();
            // A stale link may have been deleted since, so it must not be cached.
            let cache_control = if is_stale { NO_STORE } else { redirects.cache_control.clone() };
            write_response(&resolution, cache_control, &mut out);
            if is_stale {
                out.header(seawall_cluster::forward::STALE, HeaderValue::from_static("true"));
            }
            out.into()
        }
        Err(error) => {
            // Otherwise the next incarnation serves the request, and counts it.
            if !service.is_outdated() {
                count(RedirectLabels { outcome: RedirectOutcome::Unavailable, tier: None });
            }
            api::problem(error).into_response()
        }
    }
}

/// Writes the response for a lookup result. `cache_control` applies only to a redirect.
fn write_response(resolution: &Resolution, cache_control: HeaderValue, out: &mut InlineResponse) {
    out.header(ROBOTS, HeaderValue::from_static("noindex"));
    match resolution {
        // Stored URLs are normalized, so they are ASCII without spaces or control characters.
        Resolution::Link(url) => match HeaderValue::from_maybe_shared(url.clone()) {
            Ok(location) => {
                out.status = StatusCode::FOUND;
                out.header(LOCATION, location);
                out.header(CACHE_CONTROL, cache_control);
            }
            Err(_) => write_problem(&api::problems::invalid_stored_url(), NO_STORE, out),
        },
        Resolution::Deleted => write_problem(&api::problems::link_deleted(), NO_STORE, out),
        Resolution::NotFound => write_problem(&api::problems::link_not_found(), NOT_FOUND_MAX_AGE, out),
    }
}

fn write_problem(problem: &Problem, cache_control: HeaderValue, out: &mut InlineResponse) {
    out.status = problem.status;
    out.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    out.header(CACHE_CONTROL, cache_control);
    out.body = problem.body().into();
}
