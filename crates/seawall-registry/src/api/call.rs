//! A parsed request.

use std::time::Duration;

use crate::filter::Filter;
use crate::machine::events::Event;
use crate::machine::queries::QueryCommand;
use crate::machine::transaction::Operation;
use crate::machine::{CheckSpec, Command, Registration, ServiceSpec, SessionSpec, Status};
use crate::result::ReadQuery;

#[derive(Debug, PartialEq)]
pub enum Call {
    RegisterService {
        service: ServiceSpec,
        checks: Vec<CheckSpec>,
        replace: bool,
    },
    DeregisterService(String),
    SetMaintenance {
        id: String,
        enable: bool,
        reason: String,
    },
    RegisterCheck(CheckSpec),
    DeregisterCheck(String),
    UpdateCheck {
        id: String,
        status: Status,
        output: String,
    },
    AgentServices(Option<Filter>),
    AgentService {
        id: String,
        hash: Option<String>,
        wait: Duration,
    },
    AgentChecks(Option<Filter>),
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
    Tool(ToolCall),
    Datacenters,
    Leader,
    Peers,
    Read(Read),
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
    Query(QueryCall),
    CreateSession(SessionSpec),
    DestroySession(String),
    RenewSession(String),
    RaftConfiguration,
    /// By id, name or address; `None` means this node.
    RemoveMember(Option<String>),
    TransferLeadership(Option<String>),
    SelfPreservation {
        release: bool,
    },
    /// `host:port`.
    Join(String),
    Agents,
    Caller,
    AgentHeartbeat(crate::machine::NodeSpec),
    Snapshot {
        consistency: &'static str,
    },
    Restore(Vec<u8>),
    Transact {
        operations: Vec<Operation>,
        consistency: &'static str,
    },
}

#[derive(Debug, PartialEq)]
pub struct Read {
    pub query: ReadQuery,
    /// The client's index and the longest wait, if this is a blocking query.
    pub watch: Option<(u64, Duration)>,
    pub consistency: &'static str,
    pub raw: bool,
}

#[derive(Debug, PartialEq)]
pub enum ToolCall {
    SetNodeMaintenance { enable: bool, reason: String },
    Version,
    Metrics { as_prometheus: bool },
    WanMembers,
    Reload,
    FireEvent(Event),
    ListEvents(EventQuery),
    AutopilotHealth,
    AutopilotState,
    AutopilotConfiguration,
    SetServerCleanup { enable: bool, cas: Option<u64> },
}

impl ToolCall {
    pub(super) fn is_read(&self) -> bool {
        !matches!(
            self,
            ToolCall::SetNodeMaintenance { .. }
                | ToolCall::FireEvent(_)
                | ToolCall::Reload
                | ToolCall::SetServerCleanup { .. }
        )
    }
}

#[derive(Debug, PartialEq)]
pub enum QueryCall {
    Change(Box<QueryCommand>),
    Read { read: QueryRead, consistency: &'static str },
}

#[derive(Debug, PartialEq)]
pub enum QueryRead {
    /// The query with this id, or all.
    Stored {
        id: Option<String>,
        watch: Option<(u64, Duration)>,
    },
    Explain(String),
    /// A `limit` of 0 means none.
    Execute {
        name: String,
        limit: usize,
        near: String,
        /// The node that `_agent` means, if it is not this server's.
        agent: Option<String>,
    },
}

#[derive(Debug, PartialEq)]
pub struct EventQuery {
    pub(super) name: Option<String>,
    /// The recipient, if it is not this server.
    pub(super) agent: Option<String>,
    pub(super) watch: Option<(u64, Duration)>,
    pub(super) consistency: &'static str,
}

pub(super) fn is_read(call: &Call) -> bool {
    match call {
        Call::Transact { operations, .. } => operations.iter().all(|op| matches!(op, Operation::Read(_))),
        Call::Query(call) => matches!(call, QueryCall::Read { .. }),
        Call::Tool(call) => call.is_read(),
        Call::SelfPreservation { release } => !release,
        Call::Read(_)
        | Call::AgentServices(_)
        | Call::AgentService { .. }
        | Call::AgentChecks(_)
        | Call::AgentSelf
        | Call::AgentMembers
        | Call::Agents
        | Call::Caller
        | Call::AgentHealthByName { .. }
        | Call::AgentHealthById { .. }
        | Call::Datacenters
        | Call::Leader
        | Call::Peers
        | Call::RaftConfiguration => true,
        _ => false,
    }
}
