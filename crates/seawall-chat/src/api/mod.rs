//! REST API: Discord's v10 endpoints under `/api/v10`, `/api/v9` and `/api`, and the operator's under
//! `/api/admin`.
//!
//! Every request takes the same path (`Api::handle`): authentication, rate limits, the handler, then the rate
//! limit headers. Handlers validate their input and may read. Writes are submitted to the owner process,
//! which authorizes and applies them. Reads are authorized here, against the same guild state that the
//! gateway uses.
//!
//! | module | endpoints |
//! |---|---|
//! | `meta` | gateway URL, current application, lists that are always empty |
//! | `users` | users, the current user's guilds and DM channels |
//! | `guilds`, `members`, `roles` | guilds, bans, members, roles |
//! | `channels`, `invites` | channels, permission overwrites, typing, invites |
//! | `messages`, `reactions` | messages, pins, reactions |
//! | `files`, `avatars` | attachments and avatars |
//! | `threads` | threads and their members |
//! | `commands`, `interactions`, `webhooks` | application commands, interactions, incoming webhooks |
//! | `url_token`, `token_messages` | the routes that the token of a webhook or an interaction authorizes |
//! | `read_states` | acks, unread marks and mention counts |
//! | `search` | message search |
//! | `retention` | retention policies, deleting the current user |
//! | `push` | Web Push subscriptions |
//! | `accounts` | the account pages, outside `/api` |
//! | [`admin`] | operator endpoints |

pub(crate) mod accounts;
pub mod admin;
mod auth;
mod avatars;
mod body;
mod channels;
mod commands;
mod context;
mod errors;
pub(crate) mod files;
mod guilds;
mod interactions;
mod invites;
mod members;
mod mentions;
mod messages;
mod meta;
mod push;
mod rate;
mod reactions;
mod read_states;
mod retention;
mod revoked_invites;
mod roles;
mod search;
mod threads;
mod token_messages;
mod url_token;
mod users;
mod webhooks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use seawall_media::Media;
use seawall_net::access::ClientAddr;
use seawall_net::host::Host;
use seawall_net::telemetry::Counter;
use seawall_net::trace::record_routes;
use seawall_policy::deadline::Deadline;
use seawall_policy::placement::hash;
use seawall_policy::{Clock, Mono};

pub(crate) use self::rate::ClusterLimits;
pub use self::rate::Rates;

use self::auth::TokenCache;
use self::context::{Reply, RequestContext};
use self::rate::{Bucket, RateLimitStatus, RateLimited};
use crate::degradation::Degradation;
use crate::error::ApiError;
use crate::gateway::{Hub, Replica};
use crate::owner::Client;
use crate::search::Search;
use crate::state::GuildState;
use crate::storage::{Storage, StorageError};

/// Dependencies and settings of the REST API.
pub struct ApiParts {
    /// Serves reads.
    pub storage: Arc<Storage>,
    /// Submits writes to the owner process.
    pub owner: Client,
    /// Guild state, shared with the gateway.
    pub replica: Arc<Replica>,
    pub search: Search,
    pub degradation: Degradation,
    /// Gateway sessions, for the admin API. `None` if this process runs no gateway.
    pub sessions: Option<admin::SessionsHandle>,
    /// The gateway, for online member counts. `None` if this process runs no gateway.
    pub hub: Option<Arc<Hub>>,
    /// `None` if this process runs no gateway.
    pub push: Option<Arc<crate::push::Push>>,
    /// `None` if this process serves no files.
    pub media: Option<Arc<Media>>,
    /// The gateway URL given to clients: `ws://host:port`, without a trailing slash.
    pub gateway_url: String,
    /// Sessions a client may start per 5 s, reported as `max_concurrency`.
    pub identify_max: u32,
    /// Maximum request body size in bytes.
    pub body_max: usize,
    /// Rate limits per token.
    pub rates: Rates,
}

/// State shared by all handlers.
pub(crate) struct Api {
    storage: Arc<Storage>,
    owner: Client,
    replica: Arc<Replica>,
    search: Search,
    degradation: Degradation,
    sessions: Option<admin::SessionsHandle>,
    hub: Option<Arc<Hub>>,
    push: Option<Arc<crate::push::Push>>,
    media: Option<Arc<Media>>,
    gateway_url: String,
    identify_max: u32,
    body_max: usize,
    clock: Arc<dyn Clock>,
    tokens: TokenCache,
    limits: Arc<ClusterLimits>,
    rate_limited: Counter,
    keys: IdempotencyKeys,
}

/// Builds the REST router. It relies on the server for each request's [`ClientAddr`] and for guarding the admin API.
pub fn router(parts: ApiParts, host: &Host) -> Router {
    let limits = ClusterLimits::new(&parts.rates, parts.identify_max, parts.owner.ownership(), host);
    if let Some(hub) = &parts.hub {
        hub.share_identify_limit(limits.clone());
    }
    let coordinator = limits.routes();
    // Ids carry this time, and handlers compare it with them.
    let clock = parts.owner.ownership().clock();
    let api = Arc::new(Api {
        storage: parts.storage.clone(),
        owner: parts.owner,
        replica: parts.replica,
        search: parts.search,
        degradation: parts.degradation,
        sessions: parts.sessions,
        hub: parts.hub,
        push: parts.push,
        media: parts.media,
        gateway_url: parts.gateway_url,
        identify_max: parts.identify_max,
        body_max: parts.body_max,
        clock,
        tokens: TokenCache::new(parts.storage),
        limits,
        rate_limited: host.metrics.counter("rest_rate_limited", "REST requests rejected by a rate limit"),
        keys: IdempotencyKeys::new(),
    });
    let versioned = route_table().router;
    let routes = Router::new()
        .route("/attachments/{key}/{*name}", axum::routing::get(files::serve))
        .route("/avatars/{user_id}/{name}", axum::routing::get(avatars::serve))
        .nest("/api/v10", versioned.clone())
        .nest("/api/v9", versioned.clone())
        .nest("/api", versioned)
        .nest(admin::PREFIX, admin::router())
        .fallback(async || errors::response(&ApiError::NotFound))
        .method_not_allowed_fallback(async || errors::response(&ApiError::WrongMethod))
        .with_state(api);
    // A layer runs after its own router has matched, so the rewrite needs an outer one.
    let routes = record_routes(coordinator, host).fallback_service(record_routes(routes, host));
    routes.layer(axum::middleware::map_request(unescape_me))
}

/// Rewrites the path segment `%40me`, as discord.js sends it, to `@me`. Axum matches paths without decoding them.
async fn unescape_me(mut request: Request) -> Request {
    let path = request.uri().path();
    if path.contains("/%40me") {
        let query = request.uri().query().unwrap_or_default();
        if let Ok(uri) = format!("{}?{query}", path.replace("/%40me", "/@me")).parse() {
            *request.uri_mut() = uri;
        }
    }
    request
}

/// Lists the method and path (below the version prefix) of every non-admin route.
#[must_use]
pub fn routes() -> Vec<(&'static str, &'static str)> {
    route_table().routes
}

fn route_table() -> RouteTable {
    let mut table = RouteTable { router: Router::new(), routes: Vec::new() };
    meta::register(&mut table);
    users::register(&mut table);
    guilds::register(&mut table);
    members::register(&mut table);
    roles::register(&mut table);
    channels::register(&mut table);
    invites::register(&mut table);
    messages::register(&mut table);
    reactions::register(&mut table);
    files::register(&mut table);
    threads::register(&mut table);
    commands::register(&mut table);
    interactions::register(&mut table);
    webhooks::register(&mut table);
    url_token::register(&mut table);
    read_states::register(&mut table);
    search::register(&mut table);
    retention::register(&mut table);
    push::register(&mut table);
    table
}

/// Routes by method and path. Axum panics at start-up on a duplicate.
pub(crate) struct RouteTable {
    router: Router<Arc<Api>>,
    routes: Vec<(&'static str, &'static str)>,
}

impl RouteTable {
    fn get<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("GET", path, axum::routing::get(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    fn post<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("POST", path, axum::routing::post(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    fn put<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("PUT", path, axum::routing::put(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    fn patch<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("PATCH", path, axum::routing::patch(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    fn delete<F: RouteHandler>(&mut self, path: &'static str, bucket: Bucket, handler: F) {
        self.route("DELETE", path, axum::routing::delete(Endpoint { bucket, handler: Arc::new(handler) }));
    }
    fn route(
        &mut self,
        method: &'static str,
        path: &'static str,
        handler: axum::routing::MethodRouter<Arc<Api>>,
    ) {
        self.router = std::mem::take(&mut self.router).route(path, handler);
        self.routes.push((method, path));
    }
}

type HandlerResult = Result<Reply, ApiError>;
type BoxFuture<T> = std::pin::Pin<Box<dyn Future<Output = T> + Send>>;

/// An object-safe `async fn(RequestContext) -> HandlerResult`.
trait RouteHandler: Send + Sync + 'static {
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

    fn respond(&self, outcome: Result<(RateLimitStatus, HandlerResult), Rejection>) -> Response {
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

    async fn admit_and_run(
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
            && messages::is_newest_page(&head)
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
    async fn within(&self, deadline: Option<Deadline>, run: BoxFuture<HandlerResult>) -> HandlerResult {
        let Some(deadline) = deadline else { return run.await };
        let run = tokio::time::timeout(deadline.remaining(self.clock.now()), run);
        run.await.unwrap_or(Err(ApiError::OutcomeUnknown))
    }

    /// Adds the fields that the parameter `with_counts` asks for.
    fn add_counts(&self, document: &mut serde_json::Value, guild: &GuildState) {
        document["approximate_member_count"] = guild.members.len().into();
        document["approximate_presence_count"] =
            self.hub.as_ref().map_or(0, |hub| hub.online_count(guild)).into();
    }
}

/// Why a request did not reach its handler.
enum Rejection {
    Unauthenticated(RateLimitStatus),
    RateLimited(RateLimited),
    Failed(ApiError),
}

/// Generates idempotency keys, which make internal retries safe. Keys are unique across processes.
struct IdempotencyKeys {
    process: u64,
    next: AtomicU64,
}

impl IdempotencyKeys {
    fn new() -> IdempotencyKeys {
        use std::hash::{BuildHasher, Hasher, RandomState};
        // `RandomState` is seeded by the operating system, so it serves as a random source.
        let random = || RandomState::new().build_hasher().finish();
        IdempotencyKeys { process: random(), next: AtomicU64::new(hash::of(&random().to_be_bytes())) }
    }

    fn next(&self) -> [u8; 16] {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&self.process.to_be_bytes());
        key[8..].copy_from_slice(&self.next.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_do_not_repeat() {
        let (a, b) = (IdempotencyKeys::new(), IdempotencyKeys::new());
        assert_ne!(a.process, b.process);
        assert_ne!(a.next(), a.next());
    }

    #[test]
    fn routes_are_unique() {
        let mut routes = routes();
        let total = routes.len();
        routes.sort_unstable();
        routes.dedup();
        assert_eq!(routes.len(), total);
        assert!(total > 60, "{total}");
    }
}
