//! Checks each call against the key and service prefixes of the caller's token, and protects the cluster's tokens.
//!
//! The server has already checked the level ([`super::route::level`]). As in Consul, a list is filtered. A call that
//! names something outside the token's prefixes is refused, because an empty result would claim that it is absent.

use std::fmt::Display;

use http::StatusCode;
use seawall_net::access::{Denial, Grant, Level, Resource, Scope, Token, TokenError};

use super::error::ApiError;
use super::fields::Result;
use super::parse::{Call, Read};
use super::tools::ToolCall;
use crate::machine::probe::{Probe, Target};
use crate::machine::transaction::{Operation, Outcome, ReadOp, Record, WriteOp};
use crate::machine::{Check, CheckSpec, Command, Machine, Registration, ServiceSpec, Shared};
use crate::result::{ReadQuery, ReadResult};
use crate::service::Registry;

pub(super) const SYSTEM: &str = "registry";
/// A caller that can change one of these keys can create a token with every scope.
const TOKENS: &str = seawall_cluster::tokens::PREFIX;

/// A token that may read all names of these kinds may list the sessions.
pub(super) const SESSION_LIST: [&str; 3] = ["key", "service", "node"];
/// Of the scopes that are stored with an alias.
const ALIAS_SCOPES_BYTES_MAX: usize = 4096;

/// Consul's clients recognise a refusal by status 403 and by these two beginnings.
const DENIED: &str = "Permission denied";
const NOT_FOUND: &str = "ACL not found";

pub(super) fn denied(cause: impl Display) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, format!("{DENIED}: {cause}"))
}

pub(super) fn invalid_token(cause: impl Display) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, format!("{NOT_FOUND}: {cause}"))
}

/// The server's refusal in Consul's form. `None` keeps the 401 for a missing or unknown token, which clients of a
/// registry with anonymous reads know.
pub(super) fn consul_error(denial: &Denial) -> Option<ApiError> {
    let message = &denial.problem.message;
    match denial.token_error {
        Some(TokenError::Unknown) | None if denial.anonymous_reads && !denial.lacks_scope() => None,
        Some(_) => Some(invalid_token(message)),
        None => Some(denied(message)),
    }
}

/// The server admits a token that has the admin level on any area of the API. This checks the area.
pub(super) fn check_admin(grant: &Grant, method: &str, path: &str) -> Result<()> {
    let Some(token) = grant.token().filter(|_| super::route::level(method, path) == Level::Admin) else {
        return Ok(());
    };
    let is_operator = path.starts_with("/v1/operator/") || path.starts_with("/v1/agent/force-leave/");
    let resource = if is_operator { Resource::Operator } else { Resource::Whole };
    Limited(token)
        .need(Level::Admin, if path.starts_with(super::acl::PATH) { Resource::Acl } else { resource })
}

/// What one request may touch.
pub(super) struct Access<'a> {
    pub(super) grant: &'a Grant,
    pub(super) registry: &'a Registry,
}

impl Access<'_> {
    /// Refuses a call that touches anything outside the token's scopes. Lists pass, and must be filtered.
    pub(super) async fn check(&self, call: &Call) -> Result<()> {
        self.protect_tokens(call)?;
        let level = if is_read(call) { Level::Read } else { Level::Write };
        let Some(limited) = self.limited(level) else { return Ok(()) };
        if !limited.0.scopes.iter().any(|scope| scope.allows_some(SYSTEM, level)) {
            return limited.need(level, Resource::Whole);
        }
        if depends_on_state(call) {
            self.registry.catch_up().await?;
        }
        let servers = self.registry.server_records().into_iter().map(|record| record.node);
        let agent_nodes: Vec<_> = servers.chain([self.registry.me.node_name.clone()]).collect();
        limited.check(call, &self.registry.state.machine(), &agent_nodes)
    }

    /// [`Access::check`] for a read, which depends on no state.
    pub(super) fn check_read(&self, read: &Read) -> Result<()> {
        self.filter().map_or(Ok(()), |limited| limited.read(&read.query))
    }

    /// Refuses the response to a call whose token was revoked while it waited.
    pub(super) fn refresh(&self) -> Result<()> {
        self.grant.refresh().map_err(invalid_token)
    }

    /// `None` if the caller may read everything.
    pub(super) fn filter(&self) -> Option<Limited<'_>> {
        self.limited(Level::Read)
    }

    pub(super) fn limited(&self, level: Level) -> Option<Limited<'_>> {
        self.grant.token().filter(|token| !token.allows(SYSTEM, level, Resource::Whole)).map(Limited)
    }

    fn protect_tokens(&self, call: &Call) -> Result<()> {
        match call {
            Call::Put { key, .. } | Call::Delete { key, .. } | Call::Release { key, .. } => self.change(key),
            Call::Acquire { key, .. } => refuse_lock(key),
            Call::DeleteTree(prefix) => self.change_tree(prefix),
            Call::Restore(_) => self.change_tree(""),
            Call::Transact { operations, .. } => {
                operations.iter().try_for_each(|operation| match operation {
                    Operation::Write(WriteOp::Lock { key, .. }) => refuse_lock(key),
                    Operation::Write(WriteOp::Put { key, .. } | WriteOp::Delete { key, .. }) => {
                        self.change(key)
                    }
                    Operation::Write(WriteOp::DeleteTree { prefix }) => self.change_tree(prefix),
                    Operation::Write(WriteOp::Set { .. } | WriteOp::Remove { .. }) | Operation::Read(_) => {
                        Ok(())
                    }
                })
            }
            _ => Ok(()),
        }
    }

    fn change(&self, key: &str) -> Result<()> {
        let is_allowed = match self.grant.token() {
            _ if !key.starts_with(TOKENS) => true,
            Some(token) => token.scopes.contains(&Scope::EVERYTHING),
            None => !self.grant.has_tokens(),
        };
        if is_allowed {
            return Ok(());
        }
        Err(denied(format!(
            "this request can change the keys under {TOKENS}, which needs the scope all:admin"
        )))
    }

    fn change_tree(&self, prefix: &str) -> Result<()> {
        if !TOKENS.starts_with(prefix) {
            return self.change(prefix);
        }
        // A local caller that needs no token may clear or restore a registry that holds none.
        let is_local = self.grant.token().is_none();
        if is_local && self.registry.state.machine().keys(TOKENS).next().is_none() {
            return Ok(());
        }
        self.change(TOKENS)
    }
}

/// The end of a session can delete its keys, and any writer can end a session.
fn refuse_lock(key: &str) -> Result<()> {
    if key.starts_with(TOKENS) {
        Err(denied(format!("the keys under {TOKENS} cannot be locked")))
    } else {
        Ok(())
    }
}

fn is_read(call: &Call) -> bool {
    match call {
        Call::Transact { operations, .. } => operations.iter().all(|op| matches!(op, Operation::Read(_))),
        Call::Query(call) => matches!(call, super::prepared::QueryCall::Read { .. }),
        Call::Tool(call) => call.is_read(),
        Call::SelfPreservation { release } => !release,
        Call::Read(_)
        | Call::AgentServices(_)
        | Call::AgentService { .. }
        | Call::AgentChecks(_)
        | Call::AgentSelf
        | Call::AgentMembers
        | Call::Agents
        | Call::AgentHealthByName { .. }
        | Call::AgentHealthById { .. }
        | Call::Datacenters
        | Call::Leader
        | Call::Peers
        | Call::RaftConfiguration => true,
        _ => false,
    }
}

/// Whether the check looks up who owns an id, so that a lagging node could decide wrongly.
fn depends_on_state(call: &Call) -> bool {
    match call {
        Call::Put { .. } | Call::Delete { .. } | Call::DeleteTree(_) => false,
        Call::Acquire { .. } | Call::Release { .. } | Call::CreateSession(_) => false,
        Call::Transact { operations, .. } => operations.iter().any(|operation| {
            matches!(operation, Operation::Write(WriteOp::Set { .. } | WriteOp::Remove { .. }))
        }),
        call => !is_read(call),
    }
}

/// A token that covers only some keys or services.
#[derive(Clone, Copy)]
pub(super) struct Limited<'a>(&'a Token);

impl Limited<'_> {
    /// `agent_nodes` are all nodes on which the agent API could find an id.
    pub(super) fn check(self, call: &Call, machine: &Machine, agent_nodes: &[String]) -> Result<()> {
        let mut nodes = agent_nodes.iter().map(|node| Catalog { token: self, machine, node });
        match call {
            Call::Put { key, .. }
            | Call::Delete { key, .. }
            | Call::Acquire { key, .. }
            | Call::Release { key, .. } => self.need(Level::Write, Resource::Key(key)),
            Call::DeleteTree(prefix) => self.need(Level::Write, Resource::Tree(prefix)),
            Call::Read(read) => self.read(&read.query),
            Call::Transact { operations, .. } => {
                operations.iter().try_for_each(|op| self.operation(op, machine))
            }
            // Its handler checks the query's service.
            Call::Query(_) if is_read(call) => Ok(()),
            // A query can give any name to any service.
            Call::Query(_) => self.need(Level::Write, Resource::Query("")),
            Call::CreateSession(_) => self.need_some_key(Level::Write),
            Call::DestroySession(id) | Call::RenewSession(id) => {
                self.need_some_key(Level::Write)?;
                machine.keys_locked_by(id).try_for_each(|key| {
                    // The message must not name a key that the caller may not read.
                    self.need(Level::Write, Resource::Key(key))
                        .or_else(|_| self.need(Level::Write, Resource::Whole))
                })
            }
            Call::RegisterService { service, checks, .. } => {
                nodes.try_for_each(|node| node.register(Some(service), checks))
            }
            Call::DeregisterService(id) | Call::SetMaintenance { id, .. } => {
                nodes.try_for_each(|node| node.change_service(id))
            }
            Call::RegisterCheck(check) => nodes.try_for_each(|node| node.set_check(check)),
            Call::DeregisterCheck(id) | Call::UpdateCheck { id, .. } => {
                nodes.try_for_each(|node| node.change_check(id))
            }
            Call::CatalogRegister(Registration { node, skip_node_update: true, service, checks, .. }) => {
                match machine.node_ignoring_case(&node.name) {
                    Some(node) => {
                        Catalog { token: self, machine, node: &node.name }.register(service.as_ref(), checks)
                    }
                    None => {
                        self.on(machine, &node.name, |node| node.register_with_node(service.as_ref(), checks))
                    }
                }
            }
            Call::CatalogRegister(Registration { node, service, checks, .. }) => {
                self.on(machine, &node.name, |node| node.register_with_node(service.as_ref(), checks))
            }
            Call::CatalogDeregister(Command::DeregisterNode { node }) => {
                self.on(machine, node, |node| node.change_node())
            }
            Call::CatalogDeregister(Command::DeregisterService { node, id }) => {
                self.on(machine, node, |node| node.change_service(id))
            }
            Call::CatalogDeregister(Command::DeregisterCheck { node, id }) => {
                self.on(machine, node, |node| node.change_check(id))
            }
            Call::CatalogDeregister(_) => self.need(Level::Write, Resource::Whole),
            Call::AgentHealthByName { name, .. } => self.read_service(name),
            Call::Tool(call) => match call {
                ToolCall::Version | ToolCall::ListEvents(_) => Ok(()),
                ToolCall::FireEvent(event) => self.need(Level::Write, Resource::Event(&event.name)),
                ToolCall::SetNodeMaintenance { .. } => nodes.try_for_each(Catalog::change_node),
                ToolCall::WanMembers if self.sees_all("node") => Ok(()),
                ToolCall::WanMembers => self.need(Level::Read, Resource::Whole),
                ToolCall::Metrics { .. } => self.need(Level::Metrics, Resource::Whole),
                ToolCall::AutopilotHealth | ToolCall::AutopilotState | ToolCall::AutopilotConfiguration => {
                    self.need(Level::Read, Resource::Operator)
                }
            },
            // Their handlers filter what they find.
            Call::AgentServices(_)
            | Call::AgentChecks(_)
            | Call::AgentService { .. }
            | Call::AgentHealthById { .. } => Ok(()),
            // Clients ask for these before anything else.
            Call::AgentSelf | Call::Datacenters | Call::Leader | Call::Peers => Ok(()),
            Call::AgentMembers | Call::Agents
                if self.0.scopes.iter().any(|s| s.allows_some_node(SYSTEM, Level::Read)) =>
            {
                Ok(())
            }
            Call::AgentMembers | Call::Agents => self.need(Level::Read, Resource::Whole),
            Call::RaftConfiguration => self.need(Level::Read, Resource::Operator),
            Call::AgentHeartbeat(node) => self.on(machine, &node.name, |node| node.change_node()),
            Call::SelfPreservation { release: false } => self.need(Level::Read, Resource::Operator),
            Call::SelfPreservation { release: true } => self.need(Level::Admin, Resource::Operator),
            Call::RemoveMember(_) | Call::TransferLeadership(_) => {
                self.need(Level::Admin, Resource::Operator)
            }
            Call::Join(_) | Call::Snapshot { .. } | Call::Restore(_) => {
                self.need(Level::Admin, Resource::Whole)
            }
        }
    }

    /// Keeps the aliases that `call` registers from following a service that this token may not read.
    pub(super) fn limit_aliases(self, call: &mut Call) -> Result<()> {
        let checks = match call {
            _ if self.sees_all("service") => return Ok(()),
            Call::RegisterService { checks, .. } => checks.as_mut_slice(),
            Call::RegisterCheck(check) => std::slice::from_mut(check),
            _ => return Ok(()),
        };
        for stored in
            checks.iter_mut().filter_map(|check| check.probe.as_mut()).filter(|probe| probe.is_alias())
        {
            let all = format!("{SYSTEM}:write:service:").parse::<Scope>().map_err(ApiError::internal)?;
            let own: Vec<Scope> = self.0.scopes.iter().filter(|scope| all.includes(scope)).cloned().collect();
            if own.iter().map(|scope| scope.to_string().len()).sum::<usize>() > ALIAS_SCOPES_BYTES_MAX {
                return Err(denied(
                    "this token has too many service scopes for an alias; let it read all services",
                ));
            }
            let mut probe = Probe::clone(stored);
            if let Target::Alias { scopes, .. } = &mut probe.target {
                *scopes = Some(own);
            }
            *stored = Shared::new(probe);
        }
        Ok(())
    }

    fn read(self, read: &ReadQuery) -> Result<()> {
        match read {
            ReadQuery::Key(key) => self.read_key(key),
            ReadQuery::Tree(_) | ReadQuery::Keys(..) | ReadQuery::Session(_) => {
                self.need_some_key(Level::Read)
            }
            ReadQuery::CatalogService(filter) | ReadQuery::HealthService(filter) => {
                self.read_service(&filter.name)
            }
            ReadQuery::ServiceChecks(name, _) => self.read_service(name),
            ReadQuery::Refined(refined) => self.read(&refined.read),
            ReadQuery::Services(_)
            | ReadQuery::Empty
            | ReadQuery::NodeServices(_)
            | ReadQuery::CatalogNode(_)
            | ReadQuery::NodeChecks(_)
            | ReadQuery::ChecksIn(..)
            | ReadQuery::NoChecks => Ok(()),
            ReadQuery::Nodes(_) if self.0.scopes.iter().any(|s| s.allows_some_node(SYSTEM, Level::Read)) => {
                Ok(())
            }
            // Sessions name their nodes and checks, and the keys show the ids of those that hold locks.
            ReadQuery::Sessions | ReadQuery::SessionsOn(_)
                if SESSION_LIST.iter().all(|kind| self.sees_all(kind)) =>
            {
                Ok(())
            }
            ReadQuery::Nodes(_) | ReadQuery::Sessions | ReadQuery::SessionsOn(_) => {
                self.need(Level::Read, Resource::Whole)
            }
        }
    }

    fn operation(self, operation: &Operation, machine: &Machine) -> Result<()> {
        match operation {
            Operation::Read(
                ReadOp::Key { key }
                | ReadOp::KeyOrEmpty { key }
                | ReadOp::Modified { key, .. }
                | ReadOp::Held { key, .. }
                | ReadOp::Absent { key },
            ) => self.read_key(key),
            // Filtered afterwards.
            Operation::Read(ReadOp::Tree { .. } | ReadOp::Record(_)) => Ok(()),
            Operation::Write(
                WriteOp::Put { key, .. } | WriteOp::Lock { key, .. } | WriteOp::Delete { key, .. },
            ) => self.need(Level::Write, Resource::Key(key)),
            Operation::Write(WriteOp::DeleteTree { prefix }) => {
                self.need(Level::Write, Resource::Tree(prefix))
            }
            Operation::Write(WriteOp::Set { record, .. }) => match &**record {
                Record::Node(spec) => self.on(machine, &spec.name, |node| node.change_node()),
                Record::Service { node, spec } => {
                    self.on(machine, node, |node| node.register(Some(spec), &[]))
                }
                Record::Check { node, spec } => self.on(machine, node, |node| node.set_check(spec)),
            },
            Operation::Write(WriteOp::Remove { record, .. }) => match &**record {
                Record::Node(spec) => self.on(machine, &spec.name, |node| node.change_node()),
                Record::Service { node, spec } => {
                    // As in Consul, the writer of a node may remove what is on it.
                    self.on(machine, node, |node| {
                        node.change_service(&spec.id).or_else(|error| node.change_node().or(Err(error)))
                    })
                }
                Record::Check { node, spec } => self.on(machine, node, |node| {
                    node.change_check(&spec.id).or_else(|error| node.change_node().or(Err(error)))
                }),
            },
        }
    }

    /// Checks both the node with exactly this name and the one that a lookup ignoring case finds.
    fn on(self, machine: &Machine, name: &str, check: impl Fn(Catalog<'_>) -> Result<()>) -> Result<()> {
        let stored = machine.node_ignoring_case(name).map(|node| node.name.as_str());
        stored.into_iter().chain([name]).try_for_each(|node| check(Catalog { token: self, machine, node }))
    }

    /// Whether every result of `read` is readable, so that it can come from the cache that all callers share.
    pub(super) fn covers(self, read: &ReadQuery) -> bool {
        match read {
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) => {
                self.sees_key(prefix)
                    && self.0.allows(SYSTEM, Level::Read, Resource::Tree(prefix))
                    && !TOKENS.starts_with(prefix)
            }
            ReadQuery::Key(key) => self.sees_key(key),
            ReadQuery::Refined(refined) => self.covers(&refined.read),
            ReadQuery::CatalogService(filter) | ReadQuery::HealthService(filter) => {
                self.sees_service(&filter.name)
            }
            _ => false,
        }
    }

    /// Removes what the token may not read.
    pub(super) fn retain(self, result: &mut ReadResult) {
        match result {
            ReadResult::Entries(entries) => entries.retain(|(key, _)| self.sees_key(key)),
            ReadResult::Keys(_, keys) => keys.retain(|key| self.sees_key(key)),
            ReadResult::Names(names) => names.retain(|name, _| self.sees_service(name)),
            ReadResult::Checks(checks) => checks.retain(|check| self.sees_check(check)),
            ReadResult::CatalogService(instances) | ReadResult::HealthService(instances) => {
                instances.retain(|instance| self.sees_service(&instance.service.name));
            }
            ReadResult::CatalogNode(found) | ReadResult::NodeServices(found) => {
                found.take_if(|(node, services)| {
                    services.retain(|service| self.sees_service(&service.name));
                    services.is_empty() && !self.sees_node(&node.name)
                });
            }
            ReadResult::Nodes(nodes) => nodes.retain(|node| self.sees_node(&node.name)),
            // Only the lookup by id gets here, and the id is what lets a client use a session.
            ReadResult::Sessions(_) => {}
        }
    }

    pub(super) fn sees_outcome(self, outcome: &Outcome) -> bool {
        match outcome {
            Outcome::Key(key, _) => self.sees_key(key),
            Outcome::Service(service) => self.sees_service(&service.name),
            Outcome::Check(check) => self.sees_check(check),
            Outcome::Node(node) => self.sees_node(&node.name),
        }
    }

    pub(super) fn sees_service(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Service(name))
    }

    pub(super) fn sees_event(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Event(name))
    }

    pub(super) fn sees_check(self, check: &Check) -> bool {
        if check.service_id.is_empty() {
            self.sees_node(&check.node)
        } else {
            self.sees_service(&check.service_name)
        }
    }

    pub(super) fn sees_node(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Node(name))
    }

    fn sees_all(self, kind: &str) -> bool {
        let all = format!("{SYSTEM}:read:{kind}:").parse();
        all.is_ok_and(|all| self.0.scopes.iter().any(|scope| scope.includes(&all)))
    }

    fn sees_key(self, key: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, key_resource(key))
    }

    fn read_key(self, key: &str) -> Result<()> {
        self.need(Level::Read, key_resource(key))
    }

    fn read_service(self, name: &str) -> Result<()> {
        self.need(Level::Read, Resource::Service(name))
    }

    /// Refuses an instance that was found by its id, without revealing its service's name.
    pub(super) fn read_instance(self, service: &str) -> Result<()> {
        self.read_service(service).or_else(|_| self.need(Level::Read, Resource::Whole))
    }

    pub(super) fn read_all(self) -> Result<()> {
        self.need(Level::Read, Resource::Whole)
    }

    fn need_some_key(self, level: Level) -> Result<()> {
        if self.0.scopes.iter().any(|scope| scope.allows_some_key(SYSTEM, level)) {
            return Ok(());
        }
        self.need(level, Resource::Key("PREFIX"))
    }

    fn need(self, level: Level, resource: Resource<'_>) -> Result<()> {
        if self.0.allows(SYSTEM, level, resource) {
            return Ok(());
        }
        let limit = match resource {
            Resource::Key(key) | Resource::Tree(key) => format!(":key:{key}"),
            Resource::Node(name) => format!(":node:{name}"),
            Resource::Service(name) => format!(":service:{name}"),
            Resource::Event(name) => format!(":event:{name}"),
            _ => String::new(),
        };
        Err(denied(self.0.lacks(&format!("{SYSTEM}:{}{limit}", level.as_str())).message))
    }
}

/// No prefix covers the tokens' keys.
fn key_resource(key: &str) -> Resource<'_> {
    if key.starts_with(TOKENS) { Resource::Whole } else { Resource::Key(key) }
}

/// Checks writes to one node. Clients choose ids freely, so a write also needs the scope of what it would replace.
#[derive(Clone, Copy)]
struct Catalog<'a> {
    token: Limited<'a>,
    machine: &'a Machine,
    node: &'a str,
}

impl Catalog<'_> {
    fn register(self, service: Option<&ServiceSpec>, checks: &[CheckSpec]) -> Result<()> {
        if let Some(service) = service {
            self.token.need(Level::Write, Resource::Service(&service.name))?;
            self.change_service(&service.id)?;
        }
        checks.iter().try_for_each(|check| self.set_check(check))
    }

    fn register_with_node(self, service: Option<&ServiceSpec>, checks: &[CheckSpec]) -> Result<()> {
        self.change_node().and_then(|()| self.register(service, checks))
    }

    fn change_node(self) -> Result<()> {
        self.token.need(Level::Write, Resource::Node(self.node))
    }

    fn set_check(self, check: &CheckSpec) -> Result<()> {
        if let Some(Target::Alias { node, service, .. }) = check.probe.as_ref().map(|probe| &probe.target) {
            // Its output repeats that of other checks.
            let node = if node.is_empty() { self.node } else { node };
            self.token.on(self.machine, node, |node| node.read_checks(service))?;
        }
        if check.service_id.is_empty() {
            // A node's check affects every service on it.
            return self.change_node().and_then(|()| self.change_check(&check.id));
        }
        self.change_service(&check.service_id)?;
        self.change_check(&check.id)
    }

    /// The checks of the service with this id, or the node's own if it is empty.
    fn read_checks(self, id: &str) -> Result<()> {
        if id.is_empty() {
            return self.token.need(Level::Read, Resource::Node(self.node));
        }
        self.machine.service(self.node, id).map_or(Ok(()), |service| self.token.read_instance(&service.name))
    }

    fn change_service(self, id: &str) -> Result<()> {
        self.machine.service(self.node, id).map_or(Ok(()), |service| self.change(Some(&service.name)))
    }

    fn change_check(self, id: &str) -> Result<()> {
        let Some(check) = self.machine.check(self.node, id) else { return Ok(()) };
        if check.service_id.is_empty() { self.change_node() } else { self.change(Some(&check.service_name)) }
    }

    /// The error does not name a service that the caller may not read.
    fn change(self, service: Option<&String>) -> Result<()> {
        let visible = service.filter(|name| self.token.sees_service(name));
        self.token.need(Level::Write, visible.map_or(Resource::Whole, |name| Resource::Service(name)))
    }
}
