//! The request stack, outermost layer first.
//!
//! 1. The server: connection and header limits, the operational endpoints (`/-/ready` responds even when
//!    everything else is shed), authorization ([`requirement`]), and admission control, so
//!    a shed request costs almost nothing. `api::priority` decides what is shed first.
//! 2. Forwarding to the owner of the user's range ([`cluster::route`]). Most home pages take a shortcut
//!    around this and the following layers ([`api::home`]).
//! 3. The in-flight gauge, for autoscaling. This layer also renders errors from all inner layers as HTML for
//!    browsers.
//! 4. The deadline: work stops once the caller has given up. Writes already started still complete.
//! 5. The API and the web pages, which call the same service. Sign-ups are rate limited per address.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::{any, get};
use http::{HeaderMap, Method};
use seawall_net::access::{Denial, Level, Requirement};
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next as Then, Step, Upstream};
use seawall_net::host::Host;
use seawall_net::layer::deadline::DeadlineLayer;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::problem::Problem;
use seawall_net::telemetry::Gauge;
use seawall_policy::Mono;
use seawall_policy::priority::Priority;
use tower::ServiceExt;

use crate::api::{self, Api, InFlight};
use crate::cluster::{self, broadcast};
use crate::config::Config;
use crate::page;

/// What a route of the feed's port or the ranker's requires of its caller.
fn requirement(path: &str) -> Requirement {
    let first_segment = path.split('/').nth(1).unwrap_or_default();
    match first_segment {
        _ if path.starts_with(api::OPERATOR_PATHS) => Requirement::Operator(Level::Admin),
        _ if path == cluster::REPORT_PATH => Requirement::Operator(Level::Admin),
        _ if path.starts_with(cluster::PEER_PATHS) => Requirement::Internal,
        _ if path == "/v1/rank" => Requirement::Level(Level::Read),
        _ if seawall_accounts::is_page(path) => Requirement::Public,
        "settings" | "signup" | "assets" | "media" | "worker.js" | "openapi.json" => Requirement::Public,
        // The handlers show public posts and profiles to anyone, and ask for a user's token for the rest.
        "" | "api" | "post" | "find" | "me" | "notifications" | "notices" | "events" => {
            Requirement::UserToken
        }
        "report" | "moderation" => Requirement::UserToken,
        _ if first_segment.starts_with('@') => Requirement::UserToken,
        _ => Requirement::Unlisted,
    }
}

/// Assigns each request a priority and passes it to the router.
pub(crate) struct PortHandler;

impl Exchange for PortHandler {
    type Held = Infallible;

    fn priority(&self, head: &Head<'_>) -> Priority {
        api::priority(head.method, head.path)
    }

    fn system(&self) -> &'static str {
        crate::NAME
    }

    fn requirement(&self, _: &Method, path: &str) -> Requirement {
        requirement(path)
    }

    fn is_login(&self, path: &str) -> bool {
        matches!(path, "/login" | "/logout" | "/api/v1/login")
    }

    fn denied(&self, path: &str, headers: &HeaderMap, denial: Denial) -> Response {
        page::error_response(page::is_page_request(headers, path), denial.problem)
    }

    fn refused(&self, head: &Head<'_>, problem: Problem) -> Response {
        page::error_response(page::is_page_request(head.headers, head.path), problem)
    }

    fn is_mostly_inline(&self) -> bool {
        true
    }

    fn on_head(&self, _: &Head<'_>, _: Mono, _: &mut InlineResponse) -> Then<Infallible> {
        Then::General
    }

    fn on_upstream(&self, held: &mut Infallible, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }

    fn on_end(&self, held: Infallible, _: Finish, _: Mono) {
        match held {}
    }
}

/// Builds the router for everything except the operational endpoints.
pub(crate) fn router(api: &Arc<Api>, config: &Config, host: &Host) -> Router {
    // The API and the form share one limiter, or a script could use both to double its limit.
    let sign_ups = RateLimitLayer::new("sign_ups", &config.sign_up_rate, host);
    let deps = api.service.deps();
    let levels = seawall_net::degradation::router(Box::new(deps.degradation.clone()), host)
        .route_layer(from_fn_with_state(api.service.clone(), broadcast::spread_pin));
    let routes = api::router(sign_ups.clone())
        .route("/media/{key}/{*name}", get(api::media::serve))
        .merge(page::router(sign_ups))
        .fallback(api::not_found)
        .method_not_allowed_fallback(api::method_not_allowed)
        .with_state(api.clone())
        .merge(levels)
        .layer(DeadlineLayer::new(host.clock.clone()))
        .layer(from_fn_with_state(api.depth.clone(), track_request));
    let routes = seawall_net::trace::record_routes(cluster::route::wrap(routes, &deps.ownership, host), host);
    let stack = Arc::new(Stack { api: api.clone(), routes });
    let entry = Router::new().route(api::home::PATH, any(home)).fallback(enter).with_state(stack);
    cluster::peer_api::router(api, host).merge(entry)
}

struct Stack {
    api: Arc<Api>,
    routes: Router,
}

async fn enter(State(stack): State<Arc<Stack>>, mut request: Request) -> Response {
    cluster::route::mark_routed(request.headers_mut());
    cluster::route::remove_ignored_key(&mut request);
    // The refusal of a forwarded request is for the process that sent it, which needs its headers.
    let is_page = !cluster::route::is_forwarded(request.headers())
        && page::is_page_request(request.headers(), request.uri().path());
    let Ok(response) = stack.routes.clone().oneshot(request).await;
    render_error(is_page, response)
}

async fn home(stack: State<Arc<Stack>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    match api::home::try_shortcut(&stack.api, &head).await {
        Some(response) => response,
        None => Box::pin(enter(stack, Request::from_parts(head, body))).await,
    }
}

/// Counts the request as in flight until it completes or is dropped, and renders errors as HTML for browsers.
async fn track_request(State(depth): State<Gauge>, request: Request, next: Next) -> Response {
    let _in_flight = InFlight::new(&depth);
    let is_page = page::is_page_request(request.headers(), request.uri().path());
    render_error(is_page, next.run(request).await)
}

fn render_error(is_page: bool, response: Response) -> Response {
    match response.extensions().get::<Problem>() {
        Some(problem) if is_page => page::error_response(true, problem.clone()),
        _ => response,
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http::header::{ACCEPT, CONTENT_TYPE};
    use seawall_net::clock::SystemClock;
    use seawall_policy::Clock;
    use seawall_policy::deadline::Deadline;

    use super::*;

    #[tokio::test]
    async fn deadline_error_is_html_only_for_page_requests() {
        let clock = Arc::new(SystemClock::new());
        let deadline = Deadline::after(clock.now(), std::time::Duration::ZERO);
        let never = get(async || std::future::pending::<()>().await);
        let router: Router = Router::new()
            .route("/", never.clone())
            .route("/api/v1/home", never)
            .layer(DeadlineLayer::new(clock))
            .layer(from_fn_with_state(Gauge::default(), track_request));
        for (path, accept, content_type) in [
            ("/", "text/html,application/xhtml+xml", "text/html; charset=utf-8"),
            ("/", "*/*", "application/json"),
            ("/api/v1/home", "text/html", "application/json"),
        ] {
            let request = Request::get(path).header(ACCEPT, accept).extension(deadline);
            let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
            assert_eq!(response.status().as_u16(), 504, "{path}");
            assert_eq!(response.headers()[CONTENT_TYPE], content_type, "{path} for {accept}");
        }
    }
}
