//! Gateway endpoints, and empty lists for features that this server lacks.

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use http::header::{CACHE_CONTROL, HeaderMap, HeaderValue};
use seawall_net::access::ClientAddr;
use serde_json::{Value, json};

use super::context::{HandlerResult, Reply, RequestContext};
use super::dispatch::RouteTable;
use super::rate::Bucket;
use super::{Api, errors};

pub(super) fn register(table: &mut RouteTable) {
    table.route("GET", "/gateway", axum::routing::get(gateway));
    table.get("/gateway/bot", Bucket::Reads, gateway_bot);
    table.get("/voice/regions", Bucket::Reads, list_empty);
    // py-cord reads this before it reports that it is ready.
    table.get("/soundboard-default-sounds", Bucket::Reads, list_empty);
    table.get("/guilds/{guild_id}/emojis", Bucket::Reads, list_empty_in_guild);
    table.get("/guilds/{guild_id}/stickers", Bucket::Reads, list_empty_in_guild);
}

/// The only endpoint that needs no token: libraries call it before they log in.
async fn gateway(
    State(api): State<Arc<Api>>,
    Extension(client): Extension<ClientAddr>,
    headers: HeaderMap,
) -> Response {
    let (rate_status, mut response) =
        match api.limits.local.admit_unauthenticated(client.rate_key(), api.clock.now()) {
            Ok(rate_status) => {
                (rate_status, Reply::Json(json!({ "url": gateway_url(&api, &headers) })).into())
            }
            Err(limited) => (limited.status, errors::rate_limited(limited.retry_after, limited.scope)),
        };
    rate_status.write_headers(response.headers_mut(), api.clock.wall());
    // The URL may come from the request's headers, and clients send their tokens to it.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn gateway_url(api: &Api, headers: &HeaderMap) -> String {
    api.hub.as_ref().and_then(|hub| hub.proxy_url(headers)).unwrap_or_else(|| api.gateway_url.clone())
}

/// One shard is enough for any client. Session starts are limited per 5 s, with no daily limit.
async fn gateway_bot(ctx: RequestContext) -> HandlerResult {
    Ok(Reply::Json(json!({
        "url": gateway_url(&ctx.api, &ctx.headers),
        "shards": 1,
        "session_start_limit": {
            "total": 1000,
            "remaining": 1000,
            "reset_after": 0,
            "max_concurrency": ctx.api.identify_max,
        },
    })))
}

async fn list_empty(_: RequestContext) -> HandlerResult {
    Ok(empty_list())
}

async fn list_empty_in_guild(ctx: RequestContext) -> HandlerResult {
    ctx.guild().await?;
    Ok(empty_list())
}

fn empty_list() -> Reply {
    Reply::Json(Value::Array(Vec::new()))
}
