//! Builds the API and registers its endpoints.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use seawall_media::Media;
use seawall_net::host::Host;
use seawall_net::trace::record_routes;

use super::auth::TokenCache;
use super::dispatch::RouteTable;
use super::rate::{ClusterLimits, Rates};
use super::{
    Api, IdempotencyKeys, admin, applications, audit, avatars, channels, commands, errors, files, groups,
    guilds, inbox, interactions, invites, members, messages, meta, notification_settings, push, reactions,
    read_states, retention, roles, search, server, threads, url_token, users, webhooks,
};
use crate::degradation::Degradation;
use crate::error::ApiError;
use crate::gateway::{Hub, Replica, session_admin};
use crate::owner::Client;
use crate::search::Search;
use crate::storage::Storage;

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
    pub sessions: Option<session_admin::SessionsHandle>,
    /// The gateway, for online member counts. `None` if this process runs no gateway.
    pub hub: Option<Arc<Hub>>,
    /// `None` if this process runs no gateway.
    pub push: Option<Arc<crate::push::Push>>,
    /// `None` if this process serves no files.
    pub media: Option<Arc<Media>>,
    /// `None` if this process serves no account pages.
    pub accounts: Option<Arc<seawall_accounts::Accounts>>,
    /// The gateway URL given to clients: `ws://host:port`, without a trailing slash.
    pub gateway_url: String,
    /// Sessions a client may start per 5 s, reported as `max_concurrency`.
    pub identify_max: u32,
    /// Maximum request body size in bytes.
    pub body_max: usize,
    /// Rate limits per token.
    pub rates: Rates,
}

/// Builds the REST router. It relies on the server for each request's `ClientAddr` and for guarding the admin API.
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
        accounts: parts.accounts,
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
        .route("/embed/avatars/{name}", axum::routing::get(avatars::serve_default))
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
    audit::register(&mut table);
    applications::register(&mut table);
    server::register(&mut table);
    channels::register(&mut table);
    groups::register(&mut table);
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
    inbox::register(&mut table);
    notification_settings::register(&mut table);
    search::register(&mut table);
    retention::register(&mut table);
    push::register(&mut table);
    table
}
