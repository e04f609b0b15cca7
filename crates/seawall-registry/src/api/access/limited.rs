//! Checks each call against the scopes or rules of a token that covers only part of the registry.

use seawall_net::access::{Level, Resource, RuleKind, Token};

use super::catalog::Catalog;
use super::denial::{SESSION_LIST, SYSTEM, denied};
use super::sessions::SessionChange;
use crate::api::call::{Call, QueryCall, ToolCall};
use crate::api::fields::Result;
use crate::machine::reserved::{self, TOKENS};
use crate::machine::transaction::{Operation, ReadOp, Record, WriteOp};
use crate::machine::{Command, Machine, NodeSpec, Registration};
use crate::result::ReadQuery;

/// A token that covers only some keys or services.
#[derive(Clone, Copy)]
pub(crate) struct Limited<'a>(pub(super) &'a Token);

impl Limited<'_> {
    /// `agent_nodes` are all nodes on which the agent API could find an id.
    pub(crate) fn check(
        self,
        call: &Call,
        machine: &Machine,
        own_node: &str,
        agent_nodes: &[String],
    ) -> Result<()> {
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
            Call::Query(QueryCall::Change(command)) => self.change_query(command, machine),
            // Its handler checks the query that it finds.
            Call::Query(QueryCall::Read { .. }) => Ok(()),
            Call::CreateSession(_) if !self.has_rules() => self.need_some_key(Level::Write),
            Call::CreateSession(spec) if spec.node.is_empty() => nodes.try_for_each(Catalog::create_session),
            Call::CreateSession(spec) => self.on(machine, &spec.node, |node| node.create_session()),
            Call::DestroySession(id) => self.change_session(id, SessionChange::Destroy, machine),
            Call::RenewSession(id) => self.change_session(id, SessionChange::Renew, machine),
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
            Call::CatalogRegister(registration) => self.register(registration, machine),
            Call::CatalogDeregister(Command::DeregisterNode { node }) => {
                self.on(machine, node, |node| node.change_node())
            }
            Call::CatalogDeregister(Command::DeregisterService { node, id }) => {
                self.on(machine, node, |node| node.or_node_rule(node.change_service(id)))
            }
            Call::CatalogDeregister(Command::DeregisterCheck { node, id }) => {
                self.on(machine, node, |node| node.or_node_rule(node.change_check(id)))
            }
            Call::CatalogDeregister(_) => self.need(Level::Write, Resource::Whole),
            Call::AgentHealthByName { name, .. } => self.read_service(name),
            Call::Tool(call) => match call {
                ToolCall::Version | ToolCall::ListEvents(_) => Ok(()),
                ToolCall::FireEvent(event) => self.need(Level::Write, Resource::Event(&event.name)),
                ToolCall::SetNodeMaintenance { .. } => nodes.try_for_each(Catalog::change_node),
                ToolCall::WanMembers if self.sees_all(RuleKind::Node) => Ok(()),
                ToolCall::WanMembers => self.need(Level::Read, Resource::Whole),
                ToolCall::Reload => self.need(Level::Write, Resource::Agent(own_node)),
                ToolCall::Metrics { .. } => self.need(Level::Metrics, Resource::Agent(own_node)),
                ToolCall::SetServerCleanup { .. } => self.need(Level::Admin, Resource::Operator),
                ToolCall::AutopilotHealth | ToolCall::AutopilotState | ToolCall::AutopilotConfiguration => {
                    self.need(Level::Read, Resource::Operator)
                }
            },
            // Their handlers filter what they find.
            Call::AgentServices(_)
            | Call::AgentChecks(_)
            | Call::AgentService { .. }
            | Call::AgentHealthById { .. } => Ok(()),
            Call::AgentSelf if self.has_rules() => self.need(Level::Read, Resource::Agent(own_node)),
            // Clients ask for these before anything else.
            Call::AgentSelf | Call::Caller | Call::Datacenters | Call::Leader | Call::Peers => Ok(()),
            Call::AgentMembers | Call::Agents
                if self.has_rules()
                    || self.0.scopes.iter().any(|s| s.allows_some_node(SYSTEM, Level::Read)) =>
            {
                Ok(())
            }
            Call::AgentMembers | Call::Agents => self.need(Level::Read, Resource::Whole),
            Call::RaftConfiguration => self.need(Level::Read, Resource::Operator),
            Call::AgentHeartbeat(node) => self.on(machine, &node.name, |node| node.change_node()),
            Call::SelfPreservation { release: false } => self.need(Level::Read, Resource::Operator),
            Call::SelfPreservation { release: true } => self.need(Level::Admin, Resource::Operator),
            Call::RemoveMember(None) | Call::Join(_) => self.need(Level::Admin, Resource::Agent(own_node)),
            Call::RemoveMember(_) | Call::TransferLeadership(_) => {
                self.need(Level::Admin, Resource::Operator)
            }
            Call::Snapshot { .. } => self.read_snapshot(),
            Call::Restore(_) => self.need(Level::Admin, Resource::Whole),
        }
    }

    fn register(self, registration: &Registration, machine: &Machine) -> Result<()> {
        let Registration { node, skip_node_update, service, checks, .. } = registration;
        let keeps_node = *skip_node_update || (self.has_rules() && is_unchanged(node, machine));
        match machine.node_ignoring_case(&node.name).filter(|_| keeps_node) {
            Some(stored) => {
                Catalog { token: self, machine, node: &stored.name }.register(service.as_ref(), checks)
            }
            None => self.on(machine, &node.name, |node| node.register_with_node(service.as_ref(), checks)),
        }
    }

    /// Whether the token gets Consul's decisions.
    pub(crate) fn has_rules(self) -> bool {
        self.0.rules.is_some()
    }

    /// Such a token can create one that has the whole registry.
    pub(super) fn manages_acls(self) -> bool {
        self.has_rules() && self.0.allows(SYSTEM, Level::Admin, Resource::Acl)
    }

    pub(super) fn read_snapshot(self) -> Result<()> {
        self.need(Level::Admin, if self.has_rules() { Resource::Acl } else { Resource::Whole })
    }

    pub(super) fn read(self, read: &ReadQuery) -> Result<()> {
        match read {
            ReadQuery::Key(key) => self.read_key(key),
            // An empty list would tell a process that no token is revoked.
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) if reserved::names(prefix, TOKENS) => {
                self.read_all()
            }
            // Consul filters all other reads.
            _ if self.has_rules() => Ok(()),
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
                if SESSION_LIST.into_iter().all(|kind| self.sees_all(kind)) =>
            {
                Ok(())
            }
            ReadQuery::Nodes(_) | ReadQuery::Sessions | ReadQuery::SessionsOn(_) => {
                self.need(Level::Read, Resource::Whole)
            }
        }
    }

    pub(super) fn operation(self, operation: &Operation, machine: &Machine) -> Result<()> {
        match operation {
            // Consul filters the first two, and counts the third as a write.
            Operation::Read(ReadOp::Key { key } | ReadOp::KeyOrEmpty { key })
                if self.has_rules() && !key.starts_with(TOKENS) =>
            {
                Ok(())
            }
            Operation::Read(ReadOp::Absent { key }) if self.has_rules() => {
                self.need(Level::Write, key_resource(key))
            }
            Operation::Read(
                ReadOp::Key { key }
                | ReadOp::KeyOrEmpty { key }
                | ReadOp::Modified { key, .. }
                | ReadOp::Held { key, .. }
                | ReadOp::Absent { key },
            ) => self.read_key(key),
            Operation::Read(ReadOp::Record(record)) => match &**record {
                // The error for a missing node would tell which ones exist.
                Record::Node(spec) => self.need(Level::Read, Resource::Node(&spec.name)),
                // Filtered afterwards, like a tree.
                Record::Service { .. } | Record::Check { .. } => Ok(()),
            },
            Operation::Read(ReadOp::Tree { .. }) => Ok(()),
            Operation::Write(
                WriteOp::Put { key, .. } | WriteOp::Lock { key, .. } | WriteOp::Delete { key, .. },
            ) => self.need(Level::Write, Resource::Key(key)),
            Operation::Write(WriteOp::DeleteTree { prefix } | WriteOp::DeleteUserTree { prefix }) => {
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
    pub(super) fn on(
        self,
        machine: &Machine,
        name: &str,
        check: impl Fn(Catalog<'_>) -> Result<()>,
    ) -> Result<()> {
        let stored = machine.node_ignoring_case(name).map(|node| node.name.as_str());
        stored.into_iter().chain([name]).try_for_each(|node| check(Catalog { token: self, machine, node }))
    }

    pub(super) fn read_key(self, key: &str) -> Result<()> {
        self.need(Level::Read, key_resource(key))
    }

    pub(super) fn read_service(self, name: &str) -> Result<()> {
        self.need(Level::Read, Resource::Service(name))
    }

    /// Refuses an instance that was found by its id, without revealing its service's name.
    pub(crate) fn read_instance(self, service: &str) -> Result<()> {
        self.read_service(service).or_else(|_| self.need(Level::Read, Resource::Whole))
    }

    pub(crate) fn read_all(self) -> Result<()> {
        self.need(Level::Read, Resource::Whole)
    }

    pub(super) fn need_some_key(self, level: Level) -> Result<()> {
        if self.0.scopes.iter().any(|scope| scope.allows_some_key(SYSTEM, level)) {
            return Ok(());
        }
        self.need(level, Resource::Key("PREFIX"))
    }

    pub(super) fn need(self, level: Level, resource: Resource<'_>) -> Result<()> {
        if self.0.allows(SYSTEM, level, resource) {
            return Ok(());
        }
        if self.has_rules() {
            return Err(denied(self.missing_rule(level, resource)));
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

    /// In Consul's words.
    fn missing_rule(self, level: Level, resource: Resource<'_>) -> String {
        let token = if self.0.is_anonymous() {
            "anonymous token".to_owned()
        } else {
            format!("token with AccessorID '{}'", self.0.name)
        };
        let right = if level > Level::Read { "write" } else { "read" };
        match RuleKind::of(resource) {
            Some((kind, name)) if kind.is_named() => {
                format!("{token} lacks permission '{kind}:{right}' on {name:?}")
            }
            Some((kind, _)) => format!("{token} lacks permission '{kind}:{right}'"),
            None => format!("{token} lacks permission to {right} this"),
        }
    }
}

fn is_unchanged(spec: &NodeSpec, machine: &Machine) -> bool {
    machine.node(&spec.name).is_some_and(|node| {
        (spec.id.is_empty() || spec.id == node.id)
            && spec.address == node.address
            && spec.tagged == node.tagged
            && spec.meta == node.meta
    })
}

/// No prefix covers the tokens' keys.
pub(super) fn key_resource(key: &str) -> Resource<'_> {
    if key.starts_with(TOKENS) { Resource::Whole } else { Resource::Key(key) }
}
