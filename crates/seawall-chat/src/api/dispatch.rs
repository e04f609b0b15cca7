//! The route table, and the path of every request: authentication, rate limits, then its handler.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use seawall_net::access::ClientAddr;
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;

use super::context::{BoxFuture, HandlerResult, RequestContext};
use super::rate::{Bucket, RateLimitStatus, RateLimited};
use super::{Api, auth, errors};
use crate::error::ApiError;
use crate::storage::StorageError;

/// Routes by method and path. Axum panics at start-up on a duplicate.
pub(crate) struct RouteTable {
    pub(super) router: Router<Arc<Api>>,
    pub(super) routes: Vec<(&'static str, &'static str)>,
}

impl RouteTable {
    pub(super) fn get<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("GET", path, axum::routing::get(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    pub(super) fn post<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("POST", path, axum::routing::post(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    pub(super) fn put<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("PUT", path, axum::routing::put(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    pub(super) fn patch<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("PATCH", path, axum::routing::patch(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    pub(super) fn delete<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("DELETE", path, axum::routing::delete(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    pub(super) fn route(
        &mut self,
        method: &'static str,
        path: &'static str,
        handler: axum::routing::MethodRouter<Arc<Api>>,
    ) {
        self.router = std::mem::take(&mut self.router).route(path, handler);
        self.routes.push((method, path));
    }
}

/// An object-safe `async fn(RequestContext) -> HandlerResult`.
pub(super) trait RouteHandler: Send + Sync + 'static {
    fn run(&self, ctx: RequestContext) -> BoxFuture<HandlerResult>;
}

impl<F, Fut> RouteHandler for F
where
    F: Fn(RequestContext) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = HandlerResult> + Send + 'static,
{
    fn run(&self, ctx: RequestContext) -> BoxFuture<HandlerResult> {
        Box::pin(self(ctx))
    }
}

/// A handler behind authentication and rate limits. It is not generic, so they are compiled once for all routes.
#[derive(Clone)]
struct Endpoint {
    bucket: Bucket,
    handler: Arc<dyn RouteHandler>,
}

impl Handler<(), Arc<Api>> for Endpoint {
    type Future = BoxFuture<Response>;
    fn call(self, request: Request, api: Arc<Api>) -> BoxFuture<Response> {
        Box::pin(async move { api.handle(self.bucket, request, &*self.handler).await })
    }
}

impl Api {
    /// Handles one request and adds the rate limit headers to its response.
    async fn handle(
        self: Arc<Api>,
        bucket: Bucket,
        request: Request,
        handler: &dyn RouteHandler,
    ) -> Response {
        let now = self.clock.now();
        self.respond(self.clone().admit_and_run(bucket, request, handler, now).await)
    }

    pub(super) fn respond(&self, outcome: Result<(RateLimitStatus, HandlerResult), Rejection>) -> Response {
        let (rate_status, mut response) = match outcome {
            Ok((rate_status, Ok(reply))) => (Some(rate_status), reply.into()),
            Ok((rate_status, Err(error))) => (Some(rate_status), errors::response(&error)),
            Err(Rejection::Unauthenticated(rate_status)) => {
                (Some(rate_status), errors::response(&ApiError::Unauthorized))
            }
            Err(Rejection::RateLimited(limited)) => {
                self.rate_limited.inc();
                (Some(limited.status), errors::rate_limited(limited.retry_after, limited.scope))
            }
            Err(Rejection::Failed(error)) => (None, errors::response(&error)),
        };
        if let Some(rate_status) = rate_status {
            rate_status.write_headers(response.headers_mut(), self.clock.wall());
        }
        response
    }

    pub(super) async fn admit_and_run(
        self: Arc<Api>,
        bucket: Bucket,
        request: Request,
        handler: &dyn RouteHandler,
        now: Mono,
    ) -> Result<(RateLimitStatus, HandlerResult), Rejection> {
        let (mut head, body) = request.into_parts();
        let client = head.extensions.get::<ClientAddr>().and_then(ClientAddr::rate_key);
        // Authenticate before reading the body or looking anything else up.
        let mut found = self.tokens.authenticate(&head.headers, now).await;
        let mut is_stale = false;
        if found.as_ref().is_err_and(StorageError::is_unresponsive)
            && auth::is_newest_page(&head)
            && let Some(caller) = self.tokens.last_known(&head.headers, now)
        {
            (found, is_stale) = (Ok(Some(caller)), true);
        }
        let Some(caller) = found.map_err(|error| Rejection::Failed(error.into()))? else {
            // Rate-limit by address: every guessed token costs a storage lookup.
            let rate_status =
                self.limits.local.admit_unauthenticated(client, now).map_err(Rejection::RateLimited)?;
            return Err(Rejection::Unauthenticated(rate_status));
        };
        let ctx = RequestContext::new(self.clone(), caller.clone(), &mut head, body)
            .await
            .map_err(Rejection::Failed)?;
        let admitted = self.limits.admit(bucket, (caller.user.id, caller.key), ctx.major_param()).await;
        let rate_status = admitted.map_err(Rejection::RateLimited)?;
        let result = self.within(ctx.deadline(), handler.run(ctx)).await;
        Ok((rate_status, result.map(|reply| reply.stale_if(is_stale))))
    }

    /// Stops a handler once the deadline has passed. A submitted command may still be applied.
    pub(super) async fn within(
        &self,
        deadline: Option<Deadline>,
        run: BoxFuture<HandlerResult>,
    ) -> HandlerResult {
        let Some(deadline) = deadline else { return run.await };
        let run = tokio::time::timeout(deadline.remaining(self.clock.now()), run);
        run.await.unwrap_or(Err(ApiError::OutcomeUnknown))
    }
}

/// Why a request did not reach its handler.
pub(super) enum Rejection {
    Unauthenticated(RateLimitStatus),
    RateLimited(RateLimited),
    Failed(ApiError),
}
