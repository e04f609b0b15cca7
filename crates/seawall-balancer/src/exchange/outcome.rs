//! The responses that the balancer gives itself.

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_policy::Mono;
use seawall_proxy::Reply;
use seawall_proxy::handler::Error;

use crate::admission::RouteRejection;
use crate::metrics::RequestOutcome;

/// `Retry-After` when a pool or a route has no room: one health check interval.
const RETRY_AFTER_SECONDS: u32 = 1;

/// A response instead of a backend's.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    /// `None` if admission control has counted it.
    pub(super) outcome: Option<RequestOutcome>,
    pub(crate) reply: Reply,
}

impl Refusal {
    pub(super) fn with(outcome: RequestOutcome, reply: impl Into<Reply>) -> Refusal {
        Refusal { outcome: Some(outcome), reply: reply.into() }
    }

    /// The standard error for `outcome`.
    pub(super) fn new(outcome: RequestOutcome) -> Refusal {
        let unavailable =
            |code, message| Problem::unavailable(message).with_code(code).retry_after(RETRY_AFTER_SECONDS);
        let problem = match outcome {
            RequestOutcome::NoRoute => {
                Problem::not_found("no route for this host and path").with_code("no_route")
            }
            RequestOutcome::RouteFull => {
                unavailable("route_full", "too many requests in flight on this route; retry shortly")
            }
            RequestOutcome::PoolFull => {
                unavailable("pool_full", "the backends are at their concurrency limit; retry shortly")
            }
            RequestOutcome::AuthUnavailable => {
                unavailable("auth_unavailable", "cannot authenticate the request; retry shortly")
            }
            _ => unavailable("no_backends", "no backend is available; retry shortly"),
        };
        Refusal::with(outcome, problem)
    }

    /// 400: the request is not fit to forward.
    pub(super) fn bad(code: &'static str, message: impl ToString) -> Refusal {
        Refusal::with(RequestOutcome::Refused, Problem::bad_request(message.to_string()).with_code(code))
    }

    pub(super) fn by_route(rejection: RouteRejection, now: Mono) -> Refusal {
        let RouteRejection::RateLimited(retry_at) = rejection else {
            return Refusal::new(RequestOutcome::RouteFull);
        };
        let message = "rate limit exceeded; retry after the time in Retry-After";
        let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message);
        Refusal::with(RequestOutcome::RateLimited, problem.retry_in(retry_at.since(now)))
    }

    /// The response for a forwarded request that got none.
    pub(super) fn after(error: &Error) -> Refusal {
        if *error == Error::QueueTimeout {
            return Refusal::new(RequestOutcome::PoolFull);
        }

        let problem = error.problem();
        let outcome = match problem.status {
            StatusCode::BAD_GATEWAY => RequestOutcome::BadGateway,
            StatusCode::GATEWAY_TIMEOUT => RequestOutcome::UpstreamTimeout,
            _ => RequestOutcome::Refused,
        };
        Refusal::with(outcome, problem)
    }
}
