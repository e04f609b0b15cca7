//! From method, path, query and body to a [`Call`]: a pure function of bytes.

use std::time::Duration;

use http::StatusCode;
use seawall_consensus::SNAPSHOT_BYTES_MAX;

use super::bodies;
use super::query::{Query, boolean};
use super::refusal::Refusal;
use super::route::{Endpoint, SNAPSHOT, route};
use super::{session, transaction};
use crate::machine::transaction::Operation;
use crate::machine::{CheckSpec, Command, Registration, ServiceSpec, SessionSpec, Status};
use crate::read::{Instances, Read};

/// Bytes of a key: far beyond what clients use, and bounded because a write looks at every beginning of it.
pub const KEY_MAX: usize = 2048;
/// Bytes of a body that is not a key's value.
pub const BODY_MAX: usize = 512 * 1024;

/// Where a node listens to its peers unless it is told otherwise.
const PEER_PORT: u16 = 8300;

/// What parsing depends on besides the request.
#[derive(Debug, Clone)]
pub struct Rules {
    /// The only datacenter there is a path to.
    pub datacenter: String,
    /// Bytes of a key's value.
    pub kv_value_max: usize,
}

impl Rules {
    /// Refuses any datacenter but ours; none named is ours.
    ///
    /// # Errors
    /// 500, as Consul.
    pub fn datacenter(&self, named: &str) -> Result<(), Refusal> {
        if named.is_empty() || named == self.datacenter {
            return Ok(());
        }
        Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "No path to datacenter"))
    }

    /// The longest body a request to `path` may have.
    #[must_use]
    pub fn body_max(&self, path: &str) -> usize {
        if path == SNAPSHOT { SNAPSHOT_BYTES_MAX as usize } else { self.kv_value_max.max(BODY_MAX) }
    }
}

/// What a client wants.
#[derive(Debug, PartialEq)]
#[expect(missing_docs, reason = "each is an operation of the service or one read, named alike")]
pub enum Call {
    RegisterService {
        service: ServiceSpec,
        checks: Vec<CheckSpec>,
        replace: bool,
    },
    DeregisterService(String),
    Maintain {
        id: String,
        enable: bool,
        reason: String,
    },
    RegisterCheck(CheckSpec),
    DeregisterCheck(String),
    Report {
        id: String,
        status: Status,
        output: String,
    },
    AgentServices,
    AgentService {
        id: String,
        hash: Option<String>,
        wait: Duration,
    },
    AgentChecks,
    AgentSelf,
    AgentMembers,
    AgentHealthByName {
        name: String,
        as_text: bool,
    },
    AgentHealthById {
        id: String,
        as_text: bool,
    },
    Datacenters,
    Leader,
    Peers,
    Read {
        read: Read,
        watch: Option<(u64, Duration)>,
        consistency: &'static str,
        raw: bool,
    },
    CatalogRegister(Registration),
    CatalogDeregister(Command),
    Put {
        key: String,
        value: Vec<u8>,
        flags: u64,
        cas: Option<u64>,
    },
    Delete {
        key: String,
        cas: Option<u64>,
    },
    DeleteTree(String),
    Acquire {
        key: String,
        value: Vec<u8>,
        flags: u64,
        session: String,
    },
    Release {
        key: String,
        value: Vec<u8>,
        flags: u64,
        session: String,
    },
    CreateSession(SessionSpec),
    DestroySession(String),
    RenewSession(String),
    RaftConfiguration,
    /// By id, name or address; nothing: this node.
    RemoveMember(Option<String>),
    HandOver(Option<String>),
    /// `host:port`.
    Join(String),
    Snapshot {
        consistency: &'static str,
    },
    Restore(Vec<u8>),
    Transact {
        operations: Vec<Operation>,
        consistency: &'static str,
    },
}

/// A call and how its answer is to be written.
#[derive(Debug, PartialEq)]
pub struct Request {
    /// The call.
    pub call: Call,
    /// Indented.
    pub pretty: bool,
}

/// Reads a request.
///
/// # Errors
/// The refusal to answer with.
pub fn parse(
    method: &str,
    path: &str,
    query: &str,
    body: Vec<u8>,
    rules: &Rules,
) -> Result<Request, Refusal> {
    let (endpoint, rest) = route(method, path)?;
    let query = Query::parse(query)?;
    // An agent answers for itself, whatever datacenter its client is configured for.
    if !path.starts_with("/v1/agent/") && endpoint != Endpoint::Datacenters {
        rules.datacenter(query.text("dc").unwrap_or_default())?;
    }
    for name in ["ns", "partition", "peer", "sameness-group"] {
        if query.text(name).is_some_and(|value| value != "default") {
            return Err(Refusal::bad(format!("Invalid query parameter: {name:?} is not supported")));
        }
    }
    if query.text("filter").is_some() {
        return Err(Refusal::bad("?filter is not supported yet; leave it out and filter the answer"));
    }
    if !matches!(endpoint, Endpoint::Kv | Endpoint::Snapshot) && body.len() > BODY_MAX {
        return Err(too_large(BODY_MAX));
    }
    let call = match endpoint {
        Endpoint::Kv => kv(method, rest, &query, body, rules)?,
        Endpoint::Snapshot if method == "PUT" => Call::Restore(body),
        Endpoint::Snapshot => Call::Snapshot { consistency: consistency(&query)? },
        _ => match method {
            "PUT" | "POST" => write(endpoint, rest, &query, &body, rules)?,
            _ => read(endpoint, rest, &query)?,
        },
    };
    Ok(Request { call, pretty: query.flag("pretty") })
}

/// The answer to a body of more than `max` bytes.
#[must_use]
pub fn too_large(max: usize) -> Refusal {
    let text = format!("Request body too large, max size: {max} bytes");
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}

fn write(
    endpoint: Endpoint,
    rest: String,
    query: &Query,
    body: &[u8],
    rules: &Rules,
) -> Result<Call, Refusal> {
    let note = || bodies::cut_output(query.text("note").unwrap_or_default().to_owned());
    let report = |id, status| Call::Report { id, status, output: note() };
    Ok(match endpoint {
        Endpoint::AgentRegister => {
            let (service, checks) = bodies::service_register(body)?;
            Call::RegisterService { service, checks, replace: query.flag("replace-existing-checks") }
        }
        Endpoint::AgentDeregister => Call::DeregisterService(rest),
        Endpoint::AgentMaintenance => {
            if rest.is_empty() {
                return Err(Refusal::bad("Missing service ID"));
            }
            let enable = query.get("enable").ok_or_else(|| Refusal::bad("Missing value for enable"))?;
            let wrong = || Refusal::bad(format!("Invalid value for enable: {enable:?}"));
            let enable = boolean(enable).ok_or_else(wrong)?;
            let reason = bodies::cut_output(query.text("reason").unwrap_or_default().to_owned());
            Call::Maintain { id: rest, enable, reason }
        }
        Endpoint::CheckRegister => Call::RegisterCheck(bodies::check_register(body)?),
        Endpoint::CheckDeregister => Call::DeregisterCheck(rest),
        Endpoint::CheckPass => report(rest, Status::Passing),
        Endpoint::CheckWarn => report(rest, Status::Warning),
        Endpoint::CheckFail => report(rest, Status::Critical),
        Endpoint::CheckUpdate => {
            let (status, output) = bodies::check_update(body)?;
            Call::Report { id: rest, status, output }
        }
        Endpoint::CatalogRegister => Call::CatalogRegister(bodies::catalog_register(body, rules)?),
        Endpoint::SessionCreate => Call::CreateSession(session::create(body)?),
        Endpoint::Leave => Call::RemoveMember(None),
        Endpoint::ForceLeave => Call::RemoveMember(Some(named("node name", rest)?)),
        Endpoint::Join => Call::Join(peer(named("address", rest)?)),
        Endpoint::RaftTransfer => Call::HandOver(query.text("id").map(str::to_owned)),
        Endpoint::SessionDestroy => Call::DestroySession(named("session", rest)?),
        Endpoint::SessionRenew => Call::RenewSession(named("session", rest)?),
        Endpoint::Transaction => Call::Transact {
            operations: transaction::operations(body, rules)?,
            consistency: consistency(query)?,
        },
        _ => {
            let (node, service, check) = bodies::catalog_deregister(body, rules)?;
            Call::CatalogDeregister(match (service, check) {
                (id, _) if !id.is_empty() => Command::DeregisterService { node, id },
                (_, id) if !id.is_empty() => Command::DeregisterCheck { node, id },
                _ => Command::DeregisterNode { node },
            })
        }
    })
}

fn read(endpoint: Endpoint, rest: String, query: &Query) -> Result<Call, Refusal> {
    let as_text = query.get("format") == Some("text");
    let instances = |name: String, passing| Instances {
        name,
        tags: query.all("tag"),
        passing,
        node_meta: query.node_meta(),
    };
    let read = match endpoint {
        Endpoint::AgentServices => return Ok(Call::AgentServices),
        Endpoint::AgentChecks => return Ok(Call::AgentChecks),
        Endpoint::AgentSelf => return Ok(Call::AgentSelf),
        Endpoint::AgentMembers => return Ok(Call::AgentMembers),
        Endpoint::Datacenters => return Ok(Call::Datacenters),
        Endpoint::Leader => return Ok(Call::Leader),
        Endpoint::Peers => return Ok(Call::Peers),
        Endpoint::RaftConfiguration => return Ok(Call::RaftConfiguration),
        Endpoint::RaftPeer => {
            if query.text("id").is_some() && query.text("address").is_some() {
                return Err(Refusal::bad("Bad request: Must specify only one of ?id or ?address"));
            }
            let which = query.text("id").or_else(|| query.text("address"));
            let which = which
                .ok_or_else(|| Refusal::bad("Must specify either ?id with the server's ID or ?address"))?;
            return Ok(Call::RemoveMember(Some(which.to_owned())));
        }
        Endpoint::AgentHealthByName => {
            return Ok(Call::AgentHealthByName { name: named("service Name", rest)?, as_text });
        }
        Endpoint::AgentHealthById => {
            return Ok(Call::AgentHealthById { id: named("service ID", rest)?, as_text });
        }
        Endpoint::AgentService => {
            let hash = query.text("hash").map(str::to_owned);
            return Ok(Call::AgentService { id: rest, hash, wait: query.wait()? });
        }
        Endpoint::Nodes => Read::Nodes(query.node_meta()),
        Endpoint::Services => Read::Services(query.node_meta()),
        Endpoint::CatalogService => Read::CatalogService(instances(named("service name", rest)?, false)),
        Endpoint::CatalogNode => Read::CatalogNode(named("node name", rest)?),
        Endpoint::HealthService => {
            let passing = query.passing()?;
            Read::HealthService(instances(named("service name", rest)?, passing))
        }
        Endpoint::HealthChecks => Read::ServiceChecks(named("service name", rest)?, query.node_meta()),
        Endpoint::HealthNode => Read::NodeChecks(named("node name", rest)?),
        Endpoint::SessionInfo => Read::Session(named("session", rest)?),
        Endpoint::SessionNode => Read::SessionsOn(named("node name", rest)?),
        Endpoint::SessionList => Read::Sessions,
        Endpoint::HealthState if rest == "unknown" => Read::NoChecks,
        _ => Read::ChecksIn(check_state(&named("check state", rest)?)?, query.node_meta()),
    };
    watched(read, query, false)
}

/// An address with its port; Consul's for servers where none is named.
fn peer(address: String) -> String {
    let has_port =
        address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    if has_port { address } else { format!("{address}:{PEER_PORT}") }
}

fn named(what: &str, name: String) -> Result<String, Refusal> {
    if name.is_empty() { Err(Refusal::bad(format!("Missing {what}"))) } else { Ok(name) }
}

fn check_state(word: &str) -> Result<Option<Status>, Refusal> {
    match word {
        "any" => Ok(None),
        word => {
            let wrong = || Refusal::bad(format!("Invalid check state: {word:?}"));
            Status::parse(word).map(Some).ok_or_else(wrong)
        }
    }
}

fn kv(method: &str, key: String, query: &Query, value: Vec<u8>, rules: &Rules) -> Result<Call, Refusal> {
    if key.len() > KEY_MAX {
        return Err(Refusal::bad(format!(
            "The key is {} bytes long; at most {KEY_MAX} are taken",
            key.len()
        )));
    }
    let recurse = query.flag("recurse");
    // There and empty is no "unconditionally": a script whose index came out empty must not overwrite.
    let invalid_cas = || Refusal::bad("Invalid cas");
    let cas = query.get("cas").map(|text| text.parse::<u64>().map_err(|_| invalid_cas())).transpose()?;
    let no_key = || Refusal::bad("Missing key name");
    let conditions =
        ["cas", "acquire", "release"].into_iter().filter(|name| query.get(name).is_some()).count();
    let conflicting =
        || Refusal::bad("Conflicting flags: only one of cas, acquire, release and recurse is taken");
    match method {
        "GET" => {
            let read = if query.flag("keys") {
                // Consul reads the misspelt name too, and older clients send it.
                let separator = query.text("separator").or_else(|| query.text("seperator"));
                Read::Keys(key, separator.unwrap_or_default().to_owned())
            } else if recurse {
                Read::Tree(key)
            } else if key.is_empty() {
                return Err(no_key());
            } else {
                Read::Key(key)
            };
            let raw = query.flag("raw") && matches!(read, Read::Key(_));
            watched(read, query, raw)
        }
        "PUT" => {
            if key.is_empty() {
                return Err(no_key());
            }
            if conditions > 1 {
                return Err(conflicting());
            }
            if value.len() > rules.kv_value_max {
                return Err(too_large(rules.kv_value_max));
            }
            let flags =
                query.number("flags", "Invalid flags: a whole number of 64 bits is wanted")?.unwrap_or(0);
            // There and empty is no plain write either.
            let session = |name| query.get(name).map(|id| named("session", id.to_owned())).transpose();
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

fn watched(read: Read, query: &Query, raw: bool) -> Result<Call, Refusal> {
    let consistency = consistency(query)?;
    Ok(Call::Read { read, watch: query.blocking()?, consistency, raw })
}

fn consistency(query: &Query) -> Result<&'static str, Refusal> {
    let (stale, consistent) = (query.flag("stale"), query.flag("consistent"));
    if stale && consistent {
        return Err(Refusal::bad("Cannot specify ?stale with ?consistent, conflicting semantics."));
    }
    if consistent && query.flag("cached") {
        return Err(Refusal::bad("Cannot specify ?cached with ?consistent, conflicting semantics."));
    }
    let max_stale = query.text("max_stale");
    if let Some(text) = max_stale.filter(|text| seawall_policy::duration::parse(text).is_err()) {
        return Err(Refusal::bad(format!("Invalid max_stale value {text:?}")));
    }
    // A read through the leader meets every bound on staleness.
    Ok(match (stale && max_stale.is_none(), consistent) {
        (true, _) => "stale",
        (_, true) => "consistent",
        _ => "leader",
    })
}
