//! What the clients did and saw.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use seawall_policy::Mono;
use serde::{Deserialize, Serialize};

use super::probes::Probe;
use super::transactions::log::Log;
use crate::check::linearizable::{self, key};
use crate::scenario::chaos::record::{Span, seconds};

/// Begins the error of a delivery whose client had to identify again.
pub(in crate::scenario::chaos) const SESSION_REPLACED: &str = "not delivered, and the session was replaced";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum System {
    Registry,
    #[default]
    Links,
    Chat,
    Graph,
    Feed,
    /// Chat messages with an attachment, which also need the file store.
    Files,
}

impl System {
    pub(crate) const ALL: [System; 6] =
        [System::Registry, System::Links, System::Chat, System::Graph, System::Feed, System::Files];

    pub(crate) fn name(self) -> &'static str {
        match self {
            System::Registry => "registry",
            System::Links => "links",
            System::Chat => "chat",
            System::Graph => "graph",
            System::Feed => "feed",
            System::Files => "files",
        }
    }

    /// The name by which the balancer routes its requests.
    pub(super) fn service(self) -> &'static str {
        if self == System::Files { System::Chat.name() } else { self.name() }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    /// Also its repetition with the same idempotency key.
    Create,
    /// Of a credential: its revocation.
    Delete,
    /// A write or check-and-set of a registry key that all clients contend for.
    Update,
    /// Of a credential: a request that presents it.
    #[default]
    Read,
    /// The wait for an acknowledged chat message to reach a session.
    Deliver,
}

impl Operation {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, Operation::Create | Operation::Delete | Operation::Update)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outcome {
    /// A write was acknowledged, or a read returned a result.
    #[default]
    Committed,
    /// It had no effect: the connection was refused, or the status was 4xx.
    Rejected,
    /// It may take effect at any time after its start, or never.
    Unknown,
}

/// Something that is created once and deleted at most once. The number is unique in its system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Subject {
    Item(u64),
    Credential(u64),
}

/// What a successful response says about its subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    Present,
    Absent,
    /// Its id leads to other content.
    Different,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) system: System,
    pub(crate) operation: Operation,
    /// The host that got its only attempt. `None` for an ordinary client, which retries or follows GeoDNS.
    pub(crate) via: Option<String>,
    /// The host that GeoDNS named at its start.
    pub(crate) resolved: Option<String>,
    #[serde(with = "seconds")]
    pub(crate) start: Mono,
    #[serde(with = "seconds")]
    pub(crate) end: Mono,
    pub(crate) outcome: Outcome,
    /// Set unless it was committed.
    pub(crate) error: Option<String>,
    /// The response was marked as stale.
    pub(crate) is_stale: bool,
    pub(crate) subject: Option<Subject>,
    /// The id that the server gave the subject; empty for a create that failed.
    pub(crate) id: String,
    pub(crate) state: Option<State>,
}

impl Request {
    /// Whether it is from one of the ordinary clients by which an outage is timed. Files are too rare for that.
    pub(crate) fn is_ordinary(&self) -> bool {
        self.via.is_none() && self.system != System::Files
    }

    pub(super) fn span(&self) -> Span {
        Span { start: self.start, end: self.end }
    }

    /// The item that a successful response was about.
    pub(super) fn item(&self) -> Option<Stored> {
        let Some(Subject::Item(number)) = self.subject else { return None };
        self.state.map(|_| Stored { system: self.system, number, id: self.id.clone() })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = format!("{:?}", self.operation).to_lowercase();
        let via = self.via.as_deref().unwrap_or("any host");
        write!(f, "the {operation} through {via} at {:.1?}", Duration::from_nanos(self.start.0))
    }
}

/// An item as a system stores it. A doubled write has one number and two ids.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) system: System,
    pub(super) number: u64,
    pub(super) id: String,
}

impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} item {} (id {})", self.system.name(), self.number, self.id)
    }
}

/// A call on a key that all clients contend for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct RegistryCall {
    pub(super) key: String,
    /// The position of the client's host among the members.
    pub(super) client: u64,
    pub(super) span: Span,
    pub(super) operation: key::Operation,
    pub(super) outcome: linearizable::Outcome<key::KeyResponse>,
}

/// A chat session from its READY on, over all its connections.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) via: String,
    /// Identifies an ordinary client over all its sessions.
    pub(super) client: Option<u64>,
    pub(super) deliveries: Vec<Delivery>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Delivery {
    pub(super) message: Stored,
    #[serde(with = "seconds")]
    pub(super) at: Mono,
}

/// Everything that an audit found.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ReadBack {
    /// A successful read of each item that was ever acknowledged, and of each credential at every host.
    pub(super) reads: Vec<Request>,
    /// The items in the systems' own lists, which also have those whose id no client was told.
    pub(super) listed: BTreeSet<Stored>,
    /// Why it is incomplete.
    pub(super) error: Option<String>,
}

/// Its size is bounded by the load's rate and the duration of the run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct History {
    /// The steady load, in the order of the requests' ends.
    pub(crate) requests: Vec<Request>,
    /// Requests that say nothing about availability: the set-up, revocations, erasures and uses of credentials.
    pub(super) other_requests: Vec<Request>,
    #[serde(default)]
    pub(crate) probes: Vec<(Probe, Request)>,
    pub(super) registry: Vec<RegistryCall>,
    pub(super) sessions: Vec<Session>,
    #[serde(default)]
    pub(super) transactions: Log,
    /// Read without caches after the load had stopped.
    pub(super) final_state: Option<ReadBack>,
    pub(super) restored_state: Option<ReadBack>,
}

impl History {
    /// The ordinary reads by id that missed an item before any delete of it began, however soon after its create.
    pub(crate) fn missed_items(&self) -> impl Iterator<Item = &Request> {
        let misses = self.requests.iter().filter(|read| {
            // Chat's readers get a cached page.
            let is_by_id = read.operation == Operation::Read && read.system != System::Chat;
            read.is_ordinary() && is_by_id && !read.is_stale && read.state == Some(State::Absent)
        });
        misses.filter(|read| {
            let mut deletes = self.all_requests().filter(|r| r.operation == Operation::Delete);
            !deletes.any(|r| r.system == read.system && r.subject == read.subject && r.start <= read.end)
        })
    }

    /// Every request, up to those of the final audit.
    pub(crate) fn all_requests(&self) -> impl Iterator<Item = &Request> {
        let audit = self.final_state.iter().flat_map(|state| &state.reads);
        self.requests.iter().chain(&self.other_requests).chain(audit)
    }
}
