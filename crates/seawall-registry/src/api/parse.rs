//! Parses a request's method, path, query and body into a [`Call`], without reading any state.

use http::StatusCode;
use seawall_net::resolve::{is_host_and_port, with_port};

use super::access::check_readable;
use super::call::ToolCall;
pub use super::call::{Call, Read};
use super::error::ApiError;
use super::fields::Result;
use super::limits::{check_key_len, too_large};
use super::options::BODY_MAX;
pub use super::options::ParseOptions;
use super::query::{Query, consistency};
use super::route::{Endpoint, route};
use super::tools;
use super::{bodies, limits};
use super::{session, transaction};
use crate::boolean::parse_bool;
use crate::caller::Caller;
use crate::filter::Kind;
use crate::machine::{Command, Status};
use crate::result::{InstanceFilter, ReadQuery};

/// The default Raft peer port.
const PEER_PORT: u16 = 8300;

#[derive(Debug, PartialEq)]
pub struct Request {
    pub call: Call,
    /// Whether to indent the JSON (`?pretty`).
    pub pretty: bool,
    /// Not part of the text, so [`parse`] leaves it at the default.
    pub caller: Caller,
}

pub fn parse(
    method: &str,
    path: &str,
    query: &str,
    body: Vec<u8>,
    options: &ParseOptions,
) -> Result<Request> {
    let (endpoint, rest) = route(method, path)?;
    let query = Query::parse(query)?;
    // Agent endpoints are local, whatever datacenter the client is configured for.
    if !path.starts_with("/v1/agent/") && endpoint != Endpoint::Datacenters {
        options.check_datacenter(query.non_empty("dc").unwrap_or_default())?;
    }
    for name in ["ns", "partition", "peer", "sameness-group"] {
        if query.non_empty(name).is_some_and(|value| value != "default") {
            return Err(ApiError::bad_request(format!("Invalid query parameter: {name:?} is not supported")));
        }
    }
    if !matches!(endpoint, Endpoint::Kv | Endpoint::Snapshot) && body.len() > BODY_MAX {
        return Err(too_large(BODY_MAX));
    }
    let call = match endpoint {
        Endpoint::Kv => parse_kv(method, rest, &query, body, options)?,
        Endpoint::Queries => Call::Query(super::prepared::parse(method, None, &query, &body)?),
        Endpoint::Query => Call::Query(super::prepared::parse(method, Some(rest), &query, &body)?),
        Endpoint::Acl => return Err(ApiError::internal("ACL requests have no call")),
        Endpoint::Caller => Call::Caller,
        Endpoint::Snapshot if method == "PUT" => Call::Restore(body),
        Endpoint::Snapshot => Call::Snapshot { consistency: consistency(&query)? },
        Endpoint::Tool(endpoint) => tools::parse(method, endpoint, rest, &query, body)?,
        _ if matches!(method, "PUT" | "POST") => parse_write(endpoint, rest, &query, &body, options)?,
        _ => parse_read(endpoint, rest, &query)?,
    };
    Ok(Request { call, pretty: query.flag("pretty"), caller: Caller::default() })
}

fn parse_write(
    endpoint: Endpoint,
    rest: String,
    query: &Query,
    body: &[u8],
    options: &ParseOptions,
) -> Result<Call> {
    let note = || limits::truncate_output(query.non_empty("note").unwrap_or_default().to_owned());
    let update = |id, status| Call::UpdateCheck { id, status, output: note() };
    Ok(match endpoint {
        Endpoint::AgentRegister => {
            let (service, checks) = bodies::service_register(body)?;
            Call::RegisterService { service, checks, replace: query.flag("replace-existing-checks") }
        }
        Endpoint::AgentDeregister => Call::DeregisterService(rest),
        Endpoint::AgentMaintenance => {
            if rest.is_empty() {
                return Err(ApiError::bad_request("Missing service ID"));
            }
            let (enable, reason) = maintenance(query)?;
            Call::SetMaintenance { id: rest, enable, reason }
        }
        Endpoint::CheckRegister => Call::RegisterCheck(bodies::check_register(body)?),
        Endpoint::CheckDeregister => Call::DeregisterCheck(rest),
        Endpoint::CheckPass => update(rest, Status::Passing),
        Endpoint::CheckWarn => update(rest, Status::Warning),
        Endpoint::CheckFail => update(rest, Status::Critical),
        Endpoint::CheckUpdate => {
            let (status, output) = bodies::check_update(body)?;
            Call::UpdateCheck { id: rest, status, output }
        }
        Endpoint::CatalogRegister => Call::CatalogRegister(bodies::catalog_register(body, options)?),
        Endpoint::SessionCreate => Call::CreateSession(session::create(body)?),
        Endpoint::Agents => Call::AgentHeartbeat(crate::agent::membership::parse(body, options)?),
        Endpoint::Leave => Call::RemoveMember(None),
        Endpoint::ForceLeave => Call::RemoveMember(Some(required("node name", rest)?)),
        Endpoint::Join => Call::Join(peer_address(required("address", rest)?)?),
        Endpoint::RaftTransfer => Call::TransferLeadership(query.non_empty("id").map(str::to_owned)),
        Endpoint::PreservationRelease => Call::SelfPreservation { release: true },
        Endpoint::SessionDestroy => Call::DestroySession(required("session", rest)?),
        Endpoint::SessionRenew => Call::RenewSession(required("session", rest)?),
        Endpoint::Transaction => Call::Transact {
            operations: transaction::operations(body, options)?,
            consistency: consistency(query)?,
        },
        _ => {
            let (node, service, check) = bodies::catalog_deregister(body, options)?;
            Call::CatalogDeregister(match (service, check) {
                (id, _) if !id.is_empty() => Command::DeregisterService { node, id },
                (_, id) if !id.is_empty() => Command::DeregisterCheck { node, id },
                _ => Command::DeregisterNode { node },
            })
        }
    })
}

/// `?enable` and `?reason`.
pub(super) fn maintenance(query: &Query) -> Result<(bool, String)> {
    let enable = query.get("enable").ok_or_else(|| ApiError::bad_request("Missing value for enable"))?;
    let invalid = || ApiError::bad_request(format!("Invalid value for enable: {enable:?}"));
    let reason = limits::truncate_output(query.non_empty("reason").unwrap_or_default().to_owned());
    Ok((parse_bool(enable).ok_or_else(invalid)?, reason))
}

fn parse_read(endpoint: Endpoint, rest: String, query: &Query) -> Result<Call> {
    let as_text = query.get("format") == Some("text");
    let instances = |name: String, passing| InstanceFilter {
        name,
        tags: query.all("tag"),
        departed: query.flag("departed"),
        passing,
        node_meta: query.node_meta(),
    };
    let read = match endpoint {
        Endpoint::AgentServices => return tools::filter(Kind::Service, query).map(Call::AgentServices),
        Endpoint::AgentChecks => return tools::filter(Kind::Check, query).map(Call::AgentChecks),
        Endpoint::AgentSelf => return Ok(Call::AgentSelf),
        Endpoint::AgentMembers if query.flag("wan") => return Ok(Call::Tool(ToolCall::WanMembers)),
        Endpoint::AgentMembers => return Ok(Call::AgentMembers),
        Endpoint::Datacenters => return Ok(Call::Datacenters),
        Endpoint::Federation => return Err(ApiError::new(StatusCode::NOT_FOUND, "Only servers federate")),
        Endpoint::Leader => return Ok(Call::Leader),
        Endpoint::Agents => return Ok(Call::Agents),
        Endpoint::Peers => return Ok(Call::Peers),
        Endpoint::RaftConfiguration => return Ok(Call::RaftConfiguration),
        Endpoint::Preservation => return Ok(Call::SelfPreservation { release: false }),
        Endpoint::RaftPeer => {
            let message = match (query.non_empty("id"), query.non_empty("address")) {
                (Some(peer), None) | (None, Some(peer)) => return Ok(Call::RemoveMember(Some(peer.into()))),
                (Some(_), Some(_)) => "Bad request: Must specify only one of ?id or ?address",
                (None, None) => "Must specify either ?id with the server's ID or ?address",
            };
            return Err(ApiError::bad_request(message));
        }
        Endpoint::AgentHealthByName => {
            return Ok(Call::AgentHealthByName { name: required("service Name", rest)?, as_text });
        }
        Endpoint::AgentHealthById => {
            return Ok(Call::AgentHealthById { id: required("service ID", rest)?, as_text });
        }
        Endpoint::AgentService => {
            let hash = query.non_empty("hash").map(str::to_owned);
            return Ok(Call::AgentService { id: rest, hash, wait: query.wait()? });
        }
        Endpoint::Nodes => ReadQuery::Nodes(query.node_meta()),
        Endpoint::Services => ReadQuery::Services(query.node_meta()),
        Endpoint::CatalogService => {
            ReadQuery::CatalogService(instances(required("service name", rest)?, false))
        }
        Endpoint::CatalogNode => ReadQuery::CatalogNode(required("node name", rest)?),
        Endpoint::HealthService => {
            let passing = query.passing()?;
            ReadQuery::HealthService(instances(required("service name", rest)?, passing))
        }
        Endpoint::HealthChecks => {
            ReadQuery::ServiceChecks(required("service name", rest)?, query.node_meta())
        }
        Endpoint::HealthNode => ReadQuery::NodeChecks(required("node name", rest)?),
        Endpoint::SessionInfo => ReadQuery::Session(required("session", rest)?),
        Endpoint::SessionNode => ReadQuery::SessionsOn(required("node name", rest)?),
        Endpoint::SessionList => ReadQuery::Sessions,
        Endpoint::HealthState if rest == "unknown" => ReadQuery::NoChecks,
        _ => ReadQuery::ChecksIn(check_state(&required("check state", rest)?)?, query.node_meta()),
    };
    read_call(tools::refine(read, query)?, query, false)
}

/// Appends the default peer port if the address has none.
fn peer_address(address: String) -> Result<String> {
    let has_port =
        address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let address = if has_port { address } else { with_port(&address, PEER_PORT) };
    if !is_host_and_port(&address) {
        return Err(ApiError::bad_request("Invalid address: use HOST or HOST:PORT"));
    }
    Ok(address)
}

pub(super) fn required(field: &str, name: String) -> Result<String> {
    if name.is_empty() { Err(ApiError::bad_request(format!("Missing {field}"))) } else { Ok(name) }
}

fn check_state(state: &str) -> Result<Option<Status>> {
    let invalid = || ApiError::bad_request(format!("Invalid check state: {state:?}"));
    if state == "any" { Ok(None) } else { Status::parse(state).map(Some).ok_or_else(invalid) }
}

fn parse_kv(
    method: &str,
    key: String,
    query: &Query,
    value: Vec<u8>,
    options: &ParseOptions,
) -> Result<Call> {
    check_key_len(&key)?;
    let recurse = query.flag("recurse");
    // An empty `cas` is an error: a script with an unset index must not overwrite unconditionally.
    let invalid_cas = || ApiError::bad_request("Invalid cas");
    let cas = query.get("cas").map(|text| text.parse::<u64>().map_err(|_| invalid_cas())).transpose()?;
    let no_key = || ApiError::bad_request("Missing key name");
    let conditions =
        ["cas", "acquire", "release"].into_iter().filter(|name| query.get(name).is_some()).count();
    let conflicting = || {
        ApiError::bad_request("Conflicting flags: only one of cas, acquire, release and recurse is allowed")
    };
    match method {
        "GET" => {
            check_readable(&key)?;
            let read = if query.flag("keys") {
                // Consul also accepts the misspelling, and older clients send it.
                let separator = query.non_empty("separator").or_else(|| query.non_empty("seperator"));
                ReadQuery::Keys(key, separator.unwrap_or_default().to_owned())
            } else if recurse {
                ReadQuery::Tree(key)
            } else if key.is_empty() {
                return Err(no_key());
            } else {
                ReadQuery::Key(key)
            };
            let raw = query.flag("raw") && matches!(read, ReadQuery::Key(_));
            read_call(read, query, raw)
        }
        "PUT" => {
            if key.is_empty() {
                return Err(no_key());
            }
            if conditions > 1 {
                return Err(conflicting());
            }
            if value.len() > options.kv_value_max {
                return Err(too_large(options.kv_value_max));
            }
            let flags =
                query.number("flags", "Invalid flags: expected an unsigned 64-bit integer")?.unwrap_or(0);
            limits::check_identifier("session", query.get("acquire").unwrap_or_default())?;
            // An empty session is an error too, not a plain write.
            let session = |name| query.get(name).map(|id| required("session", id.to_owned())).transpose();
            Ok(match (session("acquire")?, session("release")?) {
                (Some(session), _) => Call::Acquire { key, value, flags, session },
                (_, Some(session)) => Call::Release { key, value, flags, session },
                _ => Call::Put { key, value, flags, cas },
            })
        }
        _ if recurse && conditions > 0 => Err(conflicting()),
        _ if recurse => Ok(Call::DeleteTree(key)),
        _ if key.is_empty() => Err(no_key()),
        _ => Ok(Call::Delete { key, cas }),
    }
}

pub(super) fn read_call(read: ReadQuery, query: &Query, raw: bool) -> Result<Call> {
    let consistency = consistency(query)?;
    Ok(Call::Read(Read { query: read, watch: query.blocking()?, consistency, raw }))
}
