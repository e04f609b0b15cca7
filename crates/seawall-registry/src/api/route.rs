//! The routing table: paths and their allowed methods.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::error::ApiError;
use super::query::decode;
use crate::filter::Kind;
use http::StatusCode;
use seawall_net::access::Level;

/// `PUT` is an agent's heartbeat, and `GET` lists the agents.
pub(crate) const AGENTS: &str = "/v1/internal/agents";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ToolEndpoint {
    Maintenance,
    Version,
    Metrics,
    Reload,
    EventFire,
    EventList,
    AutopilotHealth,
    AutopilotState,
    AutopilotConfiguration,
    NodeServices,
    /// The instances of a service that are in the mesh.
    Connect(Kind),
    ConfigEntries,
    Coordinates,
    NodeCoordinates,
}

/// An API endpoint. For prefix routes, [`route`] also returns the rest of the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    Acl,
    AgentServices,
    AgentChecks,
    AgentSelf,
    AgentMembers,
    AgentService,
    AgentRegister,
    AgentDeregister,
    AgentMaintenance,
    AgentHealthByName,
    AgentHealthById,
    CheckRegister,
    CheckDeregister,
    CheckPass,
    CheckWarn,
    CheckFail,
    CheckUpdate,
    Tool(ToolEndpoint),
    Datacenters,
    Federation,
    Nodes,
    Services,
    CatalogService,
    CatalogNode,
    CatalogRegister,
    CatalogDeregister,
    HealthService,
    HealthChecks,
    HealthNode,
    HealthState,
    Kv,
    Leader,
    Peers,
    Queries,
    Query,
    SessionCreate,
    SessionDestroy,
    SessionRenew,
    SessionInfo,
    SessionNode,
    SessionList,
    Transaction,
    RaftConfiguration,
    RaftPeer,
    RaftTransfer,
    Preservation,
    PreservationRelease,
    Leave,
    ForceLeave,
    Join,
    Agents,
    Caller,
    Snapshot,
}

use Endpoint::*;

/// The backup and restore path, which has its own, much larger body limit.
pub const SNAPSHOT: &str = "/v1/snapshot";
/// Tells an agent the scopes of the token with which the port admits a read (`GET`) or a write (`PUT`); `null` if it
/// admits the request without one.
pub(crate) const CALLER: &str = "/v1/internal/caller";

/// A path, its methods and its endpoint.
type Route = (&'static str, &'static str, Endpoint);

/// Exact paths, and prefixes (with a trailing slash). An exact match wins, then the first matching prefix.
const TABLE: &[Route] = &[
    ("/v1/acl/bootstrap", "PUT", Acl),
    ("/v1/acl/policies", "GET", Acl),
    ("/v1/acl/policy", "PUT", Acl),
    ("/v1/acl/policy/name/", "GET", Acl),
    ("/v1/acl/policy/", "GET,PUT,DELETE", Acl),
    ("/v1/acl/tokens", "GET", Acl),
    ("/v1/acl/token", "PUT", Acl),
    ("/v1/acl/token/self", "GET", Acl),
    ("/v1/acl/token/", "GET,PUT,DELETE", Acl),
    ("/v1/acl/", "GET,PUT,POST,DELETE", Acl),
    ("/v1/agent/services", "GET", AgentServices),
    ("/v1/agent/checks", "GET", AgentChecks),
    ("/v1/agent/self", "GET", AgentSelf),
    ("/v1/agent/members", "GET", AgentMembers),
    ("/v1/agent/service/register", "PUT", AgentRegister),
    ("/v1/agent/service/deregister/", "PUT", AgentDeregister),
    ("/v1/agent/service/maintenance/", "PUT", AgentMaintenance),
    ("/v1/agent/service/", "GET", AgentService),
    ("/v1/agent/health/service/name/", "GET", AgentHealthByName),
    ("/v1/agent/health/service/id/", "GET", AgentHealthById),
    ("/v1/agent/check/register", "PUT", CheckRegister),
    ("/v1/agent/check/deregister/", "PUT", CheckDeregister),
    ("/v1/agent/check/pass/", "PUT", CheckPass),
    ("/v1/agent/check/warn/", "PUT", CheckWarn),
    ("/v1/agent/check/fail/", "PUT", CheckFail),
    ("/v1/agent/check/update/", "PUT", CheckUpdate),
    ("/v1/agent/maintenance", "PUT", Tool(ToolEndpoint::Maintenance)),
    ("/v1/agent/version", "GET", Tool(ToolEndpoint::Version)),
    ("/v1/agent/metrics", "GET", Tool(ToolEndpoint::Metrics)),
    ("/v1/agent/reload", "PUT", Tool(ToolEndpoint::Reload)),
    ("/v1/event/fire/", "PUT", Tool(ToolEndpoint::EventFire)),
    ("/v1/event/list", "GET", Tool(ToolEndpoint::EventList)),
    ("/v1/operator/autopilot/health", "GET", Tool(ToolEndpoint::AutopilotHealth)),
    ("/v1/operator/autopilot/state", "GET", Tool(ToolEndpoint::AutopilotState)),
    ("/v1/operator/autopilot/configuration", "GET,PUT", Tool(ToolEndpoint::AutopilotConfiguration)),
    ("/v1/coordinate/datacenters", "GET", Tool(ToolEndpoint::Coordinates)),
    ("/v1/coordinate/nodes", "GET", Tool(ToolEndpoint::Coordinates)),
    ("/v1/coordinate/node/", "GET", Tool(ToolEndpoint::NodeCoordinates)),
    ("/v1/config/", "GET", Tool(ToolEndpoint::ConfigEntries)),
    ("/v1/health/connect/", "GET", Tool(ToolEndpoint::Connect(Kind::HealthService))),
    ("/v1/catalog/connect/", "GET", Tool(ToolEndpoint::Connect(Kind::CatalogService))),
    ("/v1/catalog/node-services/", "GET", Tool(ToolEndpoint::NodeServices)),
    ("/v1/catalog/datacenters", "GET", Datacenters),
    ("/v1/federation/datacenters", "GET", Federation),
    ("/v1/federation/summary", "GET", Federation),
    ("/v1/catalog/nodes", "GET", Nodes),
    ("/v1/catalog/services", "GET", Services),
    ("/v1/catalog/service/", "GET", CatalogService),
    ("/v1/catalog/node/", "GET", CatalogNode),
    ("/v1/catalog/register", "PUT", CatalogRegister),
    ("/v1/catalog/deregister", "PUT", CatalogDeregister),
    ("/v1/health/service/", "GET", HealthService),
    ("/v1/health/checks/", "GET", HealthChecks),
    ("/v1/health/node/", "GET", HealthNode),
    ("/v1/health/state/", "GET", HealthState),
    ("/v1/kv/", "GET,PUT,DELETE", Kv),
    ("/v1/status/leader", "GET", Leader),
    ("/v1/status/peers", "GET", Peers),
    ("/v1/query", "GET,POST", Queries),
    ("/v1/query/", "GET,PUT,DELETE", Query),
    ("/v1/session/create", "PUT", SessionCreate),
    ("/v1/session/destroy/", "PUT", SessionDestroy),
    ("/v1/session/renew/", "PUT", SessionRenew),
    ("/v1/session/info/", "GET", SessionInfo),
    ("/v1/session/node/", "GET", SessionNode),
    ("/v1/session/list", "GET", SessionList),
    ("/v1/txn", "PUT", Transaction),
    ("/v1/operator/raft/configuration", "GET", RaftConfiguration),
    ("/v1/operator/raft/peer", "DELETE", RaftPeer),
    ("/v1/operator/raft/transfer-leader", "PUT,POST", RaftTransfer),
    ("/v1/operator/self-preservation", "GET", Preservation),
    ("/v1/operator/self-preservation/release", "PUT", PreservationRelease),
    ("/v1/agent/leave", "PUT", Leave),
    ("/v1/agent/force-leave/", "PUT", ForceLeave),
    ("/v1/agent/join/", "PUT", Join),
    (AGENTS, "GET,PUT", Agents),
    (CALLER, "GET,PUT", Caller),
    (SNAPSHOT, "GET,PUT", Snapshot),
];

/// [`TABLE`] by [`initial`], so that a request does not pay for the routes of other sections.
static SECTIONS: LazyLock<BTreeMap<Option<u8>, Vec<Route>>> = LazyLock::new(|| {
    let mut sections: BTreeMap<_, Vec<Route>> = BTreeMap::new();
    for route in TABLE {
        sections.entry(initial(route.0)).or_default().push(*route);
    }
    sections
});

/// The first letter after `/v1/`.
fn initial(path: &str) -> Option<u8> {
    path.strip_prefix("/v1/")?.bytes().next()
}

fn find(path: &str) -> Option<&'static Route> {
    let section = SECTIONS.get(&initial(path))?;
    let exact = section.iter().find(|(pattern, ..)| *pattern == path);
    exact.or_else(|| section.iter().find(|(pattern, ..)| pattern.ends_with('/') && path.starts_with(pattern)))
}

/// The endpoint's path, with `{*name}` in place of what follows a prefix.
pub(crate) fn template(path: &str) -> Option<String> {
    find(path)
        .map(|(pattern, ..)| format!("{pattern}{}", if pattern.ends_with('/') { "{*name}" } else { "" }))
}

/// `/v1/…` for `//v1/…`, which a client sends if its base URL ends with a slash. Any other path is unchanged.
pub(super) fn without_extra_slashes(path: &str) -> &str {
    let slashes = path.len() - path.trim_start_matches('/').len();
    Some(&path[slashes.saturating_sub(1)..]).filter(|rest| rest.starts_with("/v1/")).unwrap_or(path)
}

/// Every method and path. A path that ends with a slash is a prefix.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    TABLE.iter().flat_map(|(path, methods, _)| methods.split(',').map(move |method| (method, *path)))
}

/// The level that a request needs on some part of the registry. A transaction's operations may need more.
#[must_use]
pub fn level(method: &str, path: &str) -> Level {
    let is_safe = matches!(method, "GET" | "HEAD" | "OPTIONS");
    if is_safe && path != SNAPSHOT {
        return Level::Read;
    }
    match find(path).map(|(.., endpoint)| endpoint) {
        Some(Snapshot | RaftPeer | RaftTransfer | Leave | ForceLeave | Join) => Level::Admin,
        Some(PreservationRelease | Tool(ToolEndpoint::AutopilotConfiguration)) => Level::Admin,
        Some(Transaction | Caller) => Level::Read,
        // A JWT authorises a login, and any token its own logout.
        Some(Acl) if matches!(path, "/v1/acl/login" | "/v1/acl/logout") => Level::Read,
        Some(Acl) => Level::Admin,
        _ => Level::Write,
    }
}

/// Finds the endpoint for `path` and decodes the rest of the path.
///
/// # Errors
/// 404 for an unknown path, 405 for another method, 400 for invalid percent encoding.
pub fn route(method: &str, path: &str) -> Result<(Endpoint, String), ApiError> {
    let Some((pattern, methods, endpoint)) = find(path) else {
        if crate::eureka::is_path(path) {
            return Err(ApiError::bad_request("Only registry servers and gossip nodes serve Eureka's API"));
        }
        let message = "Invalid URL path: not a recognized HTTP API endpoint";
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    };
    if !methods.split(',').any(|m| m == method) {
        return Err(ApiError::method_not_allowed(method, methods));
    }
    Ok((*endpoint, decode(&path[pattern.len()..], false)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_suffix_is_decoded_and_may_contain_slashes() {
        for (path, rest) in [
            ("/v1/agent/service/deregister/service%3Aweb2", "service:web2"),
            ("/v1/kv//a/b", "/a/b"),
            ("/v1/kv/", ""),
            ("/v1/kv/a+b%20c", "a+b c"),
        ] {
            let method = if path.contains("kv") { "GET" } else { "PUT" };
            assert_eq!(route(method, path).unwrap().1, rest);
        }
    }

    #[test]
    fn every_route_is_reachable() {
        for (pattern, ..) in TABLE {
            let name = if pattern.ends_with('/') { "x" } else { "" };
            assert_eq!(find(&format!("{pattern}{name}")).map(|route| route.0), Some(*pattern));
        }
    }

    #[test]
    fn register_path_is_not_a_service_id() {
        assert_eq!(route("PUT", "/v1/agent/service/register").unwrap().0, AgentRegister);
        assert_eq!(route("GET", "/v1/agent/service/web").unwrap(), (AgentService, "web".into()));
        let error = route("GET", "/v1/agent/service/register").unwrap_err();
        assert_eq!((error.status.as_u16(), error.allow), (405, Some("PUT")));
        assert_eq!(error.message, "method GET not allowed");
    }

    #[test]
    fn unimplemented_paths_return_404() {
        for path in ["/", "/v1/kv", "/v1/session", "/v1/operator/keyring", "/v2/kv/a"] {
            assert_eq!(route("PUT", path).unwrap_err().status.as_u16(), 404, "{path}");
        }
    }

    #[test]
    fn invalid_percent_encoding_is_rejected() {
        for path in ["/v1/kv/%", "/v1/kv/%4", "/v1/kv/%zz", "/v1/kv/%ff"] {
            assert_eq!(route("GET", path).unwrap_err().status.as_u16(), 400, "{path}");
        }
    }
}
