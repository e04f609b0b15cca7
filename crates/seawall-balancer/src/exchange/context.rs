//! What the balancer reads from a request, apart from its route and its origin.

use std::borrow::Cow;
use std::net::IpAddr;

use http::{Method, StatusCode};
use seawall_net::problem::Problem;
use seawall_policy::Mono;
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::placement::hash;
use seawall_policy::priority::{self, Priority};
use seawall_policy::retry::{self, Attempt};
use seawall_proxy::{Reply, Request, path};

use super::forwarded::FORWARDED_FOR;
use super::outcome::Refusal;
use crate::config::HashKey;
use crate::metrics::RequestOutcome;
use crate::owner_hints::OwnerHints;
use crate::pick::Affinity;
use crate::pool::Pool;
use crate::table::parameter;

/// Makes a POST or PATCH retryable.
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// A request that has passed this many proxies is in a loop. Counting them costs no header of our own.
const HOPS_MAX: usize = 20;
const GATEWAY_COOKIE: &str = "seawall-gateway";

/// The values of Seawall's own request headers.
pub(super) struct RequestContext {
    pub(super) deadline: Option<Deadline>,
    pub(super) priority: Option<Priority>,
    pub(super) attempt: Attempt,
}

impl RequestContext {
    pub(super) fn parse(request: &Request, now: Mono) -> Result<RequestContext, Refusal> {
        let get = |name| request.fields.get_str(name);
        let own = get(deadline::HEADER).map(|value| Deadline::parse(value, now));
        let grpc = get(deadline::GRPC_HEADER).map(|value| Deadline::parse_grpc_unclamped(value, now));
        let [own, grpc] =
            [own, grpc].map(|parsed| parsed.transpose().map_err(|e| Refusal::bad("bad_deadline", e)));
        let priority = get(priority::HEADER).map(Priority::parse).transpose();
        let attempt = get(retry::HEADER).map_or(Ok(Attempt::FIRST), Attempt::parse);
        Ok(RequestContext {
            deadline: own?.into_iter().chain(grpc?).min(),
            priority: priority.map_err(|e| Refusal::bad("bad_priority", e))?,
            attempt: attempt.map_err(|e| Refusal::bad("bad_attempt", e))?,
        })
    }
}

/// Refuses TRACE, which would reflect credentials, and resolves the dot segments of the path. Returns the target as
/// sent, if it has changed.
pub(crate) fn normalize(request: &mut Request) -> Result<Option<String>, Refusal> {
    if request.method == Method::TRACE {
        return Err(Refusal::with(
            RequestOutcome::Refused,
            Problem::method_not_allowed("TRACE is not forwarded"),
        ));
    }
    let path = request.path();
    let resolved = path::resolve(path)
        .map_err(|_| Refusal::bad("bad_target", "the path has a NUL or a disguised dot segment"))?;
    let Cow::Owned(resolved) = resolved else { return Ok(None) };
    let target = resolved + &request.target[path.len()..];
    Ok(Some(std::mem::replace(&mut request.target, target)))
}

/// Detects loops, and obeys `Max-Forwards` (RFC 9110 §7.6.2).
pub(super) fn count_hop(request: &mut Request) -> Result<(), Refusal> {
    if request.fields.list(FORWARDED_FOR).nth(HOPS_MAX - 1).is_some() {
        let message = format!(
            "the request has passed {HOPS_MAX} proxies; a route probably leads back to this balancer"
        );
        return Err(Refusal::with(
            RequestOutcome::Refused,
            Problem::new(StatusCode::LOOP_DETECTED, "loop_detected", message),
        ));
    }
    if request.method == Method::OPTIONS {
        match request.fields.get_str("max-forwards").and_then(|value| value.parse::<u64>().ok()) {
            Some(0) => return Err(Refusal::with(RequestOutcome::Responded, Reply::default())),
            Some(left) => request.fields.set("max-forwards", (left - 1).to_string()),
            None => {}
        }
    }
    Ok(())
}

/// Whether a request is safe to repeat.
pub(crate) fn is_idempotent(request: &Request) -> bool {
    match request.method {
        Method::GET | Method::HEAD | Method::OPTIONS | Method::PUT | Method::DELETE => true,
        Method::POST | Method::PATCH => has_idempotency_key(request),
        _ => false,
    }
}

pub(crate) fn has_idempotency_key(request: &Request) -> bool {
    request.fields.get(IDEMPOTENCY_KEY).is_some_and(|key| !key.is_empty())
}

/// The name of the cookie that keeps the request's client on its backend. A gateway's REST API needs none.
pub(super) fn sticky_cookie(pool: &Pool, is_upgrade: bool) -> Option<&str> {
    let default = (pool.settings.is_gateway && is_upgrade).then_some(GATEWAY_COOKIE);
    pool.settings.own.sticky_cookie.as_deref().or(default)
}

/// The member of `pool` at which the client's connection is logged in, or else the one that the request's sticky cookie
/// names, or else the path of a gateway's resume URL. The cookie precedes the URL because it follows a failover, whereas
/// a session's resume URL never changes.
pub(super) fn sticky_member(pool: &Pool, request: &Request) -> Option<usize> {
    let with_endpoint = |id: &u64| pool.members.iter().position(|member| member.endpoint.id() == *id);
    if let Some(pinned) = request.pinned.iter().find_map(with_endpoint) {
        return Some(pinned);
    }

    let member = |id: &[u8]| pool.members.iter().position(|member| member.sticky_id.as_bytes() == id);
    let cookie = sticky_cookie(pool, request.upgrade.is_some()).and_then(|name| request.cookie(name));
    cookie.and_then(member).or_else(|| {
        let path = pool.settings.is_gateway.then(|| request.path())?;
        // Some libraries append a slash.
        member(path.trim_end_matches('/').rsplit_once("/g/")?.1.as_bytes())
    })
}

pub(super) fn affinity(pool: &Pool, request: &Request, client: IpAddr) -> Affinity {
    let own = &pool.settings.own;
    let key = own.algorithm.is_hashed().then(|| match own.hash_on.as_ref().unwrap_or(&HashKey::Client) {
        HashKey::Client => Some(hash::of(client.to_string().as_bytes())),
        HashKey::Path => Some(hash::of(request.path().as_bytes())),
        HashKey::Header(name) => request.fields.get(name).map(hash::of),
        HashKey::Cookie(name) => request.cookie(name).map(hash::of),
        HashKey::Query(name) => parameter(request, name).map(|value| hash::of(&value)),
    });
    let hints = pool.owner_hints.as_ref().filter(|_| request.upgrade.is_none());
    let hint_key = hints.and_then(|_| OwnerHints::key(request));
    let owner = || hints?.find(hint_key?, pool.members.iter().map(|member| member.address_hash));
    Affinity {
        sticky: sticky_member(pool, request).or_else(owner),
        key: key.flatten(),
        hint_key,
        is_long_lived: false,
    }
}
