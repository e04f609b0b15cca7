//! Cluster operations: read barriers, forwarding to the leader, readiness and membership changes.
//!
//! Every node serves the whole API. A write goes through the Raft log from whichever node received it. A read
//! first waits until this node has applied all acknowledged writes, unless the client accepts stale data.
//! Only the leader tracks leases (TTL deadlines), because 10,000 no-op heartbeats a second do not belong in
//! the log. Heartbeats are therefore sent to the leader as a [`ForwardedRequest`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use seawall_consensus::RequestError;
use seawall_consensus::entry::{Member, NodeId};
use seawall_consensus::message::Rejection;
use seawall_consensus::node::{IncomingCall, Status as RaftStatus};
use seawall_consensus::wire::ENTRY_MAX;
use seawall_net::host::State as Readiness;
use seawall_net::trace::{Kind, Span};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::caller::Caller;
use crate::error::{RaftError, RegistryError, Result};
use crate::machine::{Command, Reply, Status};
use crate::restored;
use crate::servers::{self, ServerInfo};
use crate::service::Registry;

/// The longest duration Consul's client can parse (63 bits of nanoseconds); larger values overflow.
const CONTACT_MS_MAX: u64 = i64::MAX as u64 / 1_000_000;

/// Timeout of a read barrier that should not wait out an election.
const SHORT_BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a forwarded request is repeated while the node that gets it has just stopped being the leader.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(2);
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);
/// How long a stopping leader tries to hand over, and how often.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(300);

/// The leader's response to a forwarded request; only [`ForwardedRequest::Lock`] has a reply.
type ForwardedResult = Result<Option<Reply>>;

/// A request that only the leader can handle, mostly because it tracks the leases.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum ForwardedRequest {
    /// A TTL check update.
    Report {
        /// The shared node of the server that received it.
        node: String,
        /// That server's Raft id.
        #[serde(default)]
        server: String,
        #[serde(default)]
        caller: Caller,
        id: String,
        status: Status,
        output: String,
    },
    /// Transfers leadership to the given id, name or address, or else to the most up-to-date voter.
    #[serde(rename = "HandOver")]
    TransferLeadership(Option<String>),
    SelfPreservation {
        release: bool,
    },
    RenewSession {
        id: String,
    },
    Heartbeat(ServerInfo),
    AgentHeartbeat(Box<crate::machine::NodeSpec>),
    Lock(Box<Command>),
}

impl Registry {
    pub(crate) async fn stopped(&self) {
        self.log.node.stopped().await;
    }

    /// This node's view of the Raft cluster.
    #[must_use]
    pub fn cluster(&self) -> RaftStatus {
        self.log.node.status.borrow().clone()
    }

    /// Waits until this node has applied every write acknowledged before the call (a read barrier).
    ///
    /// # Errors
    /// [`RegistryError::Raft`] if no leader confirms the read index in time.
    pub async fn catch_up(&self) -> Result<()> {
        if !self.is_sole_voter() {
            let span = Span::start(Kind::Internal, "raft read index");
            let barrier = || {
                let node = self.log.node.clone();
                async move { node.read_barrier().await }
            };
            self.read_barriers
                .wait(&self.tasks, barrier)
                .await
                .map_err(RaftError::from)
                .inspect_err(|_| span.fail("failed"))?;
        }
        self.has_caught_up.store(true, Ordering::Release);
        Ok(())
    }

    /// Like [`Registry::catch_up`], with a short timeout.
    ///
    /// # Errors
    /// [`RegistryError::Raft`] if no leader confirms the read index within two seconds.
    pub async fn catch_up_briefly(&self) -> Result<()> {
        tokio::time::timeout(SHORT_BARRIER_TIMEOUT, self.catch_up())
            .await
            .unwrap_or(Err(RaftError::NoLeader.into()))
    }

    /// Whether this server may serve stale reads. After a start it has only its last snapshot, which may be
    /// empty, until a leader sends the commit index.
    #[must_use]
    pub fn can_serve_stale(&self) -> bool {
        let is_refused =
            self.failpoints.has("no-stale-reads") && self.log.node.status.borrow().leader.is_none();
        self.has_caught_up.load(Ordering::Acquire) && !is_refused
    }

    /// Whether this node is the leader and only voter. It then applies every write before acknowledging it,
    /// so reads need no barrier.
    #[must_use]
    pub fn is_sole_voter(&self) -> bool {
        let cluster = self.log.node.status.borrow();
        cluster.is_active_leader && cluster.members.0.len() == 1
    }

    /// Runs a request on the leader: locally if this node leads, otherwise by forwarding it.
    pub(crate) async fn run_on_leader(&self, request: ForwardedRequest) -> Result<()> {
        let result = if self.sync_leadership() {
            self.handle_forwarded(request).await
        } else {
            self.call_leader(&request).await?
        };
        result.map(drop)
    }

    /// Sends a request to the leader. The outer error means that no response came.
    pub(crate) async fn call_leader(&self, request: &ForwardedRequest) -> Result<ForwardedResult, RaftError> {
        let body = Bytes::from(serde_json::to_vec(request).map_err(|_| RaftError::OutcomeUnknown)?);
        let deadline = self.now() + REDIRECT_TIMEOUT;
        loop {
            let span = Span::start(Kind::Client, "raft call leader");
            let response = self.log.node.call(body.clone()).await.inspect_err(|_| span.fail("failed"))?;
            drop(span);
            match serde_json::from_slice(&response).map_err(|_| RaftError::OutcomeUnknown)? {
                // The request had no effect.
                Err(RegistryError::Raft(RaftError::NoLeader)) if self.now() < deadline => {
                    tokio::time::sleep(REDIRECT_PAUSE).await;
                }
                result => return Ok(result),
            }
        }
    }

    /// Returns whether this node is the leader. On the first call in a new term it resets every TTL, because
    /// a follower receives no heartbeats and its leases are stale.
    pub(crate) fn sync_leadership(&self) -> bool {
        let Some(term) = self.log.node.leader_term() else { return false };
        let mut lease_term = self.lease_term.lock();
        if *lease_term != term {
            let now = self.now();
            self.state.leases().reset_all(&self.state.machine(), now);
            *lease_term = term;
        }
        true
    }

    async fn handle_forwarded(&self, request: ForwardedRequest) -> ForwardedResult {
        match request {
            ForwardedRequest::Report { node, server, caller, id, status, output } => {
                self.handle_check_update((&server, &node), caller, &id, status, output).await?;
            }
            ForwardedRequest::TransferLeadership(to) => self.handle_transfer(to.as_deref()).await?,
            ForwardedRequest::SelfPreservation { release } => {
                return Ok(Some(Reply::Json(self.handle_self_preservation(release))));
            }
            ForwardedRequest::RenewSession { id } => self.handle_renewal(&id)?,
            ForwardedRequest::Heartbeat(server) => self.handle_heartbeat(&server).await?,
            ForwardedRequest::AgentHeartbeat(node) => self.handle_agent_heartbeat(*node).await?,
            ForwardedRequest::Lock(command) => return self.handle_forwarded_lock(&command).await.map(Some),
        }
        Ok(None)
    }

    /// Serves requests forwarded by other nodes until `stop_rx` fires. Returning stops the Raft node.
    pub(crate) async fn serve_forwarded(
        self: Arc<Self>,
        mut calls: mpsc::Receiver<IncomingCall>,
        mut stop_rx: oneshot::Receiver<()>,
    ) {
        loop {
            let call = tokio::select! {
                call = calls.recv() => call,
                _ = &mut stop_rx => return,
            };
            let Some(call) = call else { return };
            let registry = self.clone();
            // One task each, so a request waiting for the disk does not delay heartbeats.
            self.tasks.connection("registry forwarded request", async move {
                let result = match serde_json::from_slice(&call.body) {
                    Ok(request) if registry.sync_leadership() => registry.handle_forwarded(request).await,
                    Ok(_) => Err(RegistryError::Raft(RaftError::NoLeader)),
                    Err(_) => match registry.handle_relay(&call.body).await {
                        Some(response) => return call.reply(response),
                        // Probably a request type from a newer build.
                        None => Err(RegistryError::Raft(RaftError::OutcomeUnknown)),
                    },
                };
                // An empty response tells the caller that the outcome is unknown.
                let response =
                    serde_json::to_vec(&result).ok().filter(|response| response.len() <= ENTRY_MAX);
                call.reply(Bytes::from(response.unwrap_or_default()));
            });
        }
    }

    /// Publishes readiness as the Raft status changes. `is_single_node`
    /// means that start-up already caught up and registered this server; `wants_vote` that it is configured
    /// as a voter.
    pub(crate) async fn track_readiness(
        self: Arc<Self>,
        ready: watch::Sender<Readiness>,
        is_single_node: bool,
        wants_vote: bool,
    ) {
        let mut status = self.log.node.status.clone();
        let mut leader_lost = self.leader_lost.subscribe();
        let mut has_caught_up = is_single_node;
        // Stays true if the vote is removed later: the node does not ask for it again.
        let mut has_joined = !wants_vote;
        loop {
            let current = status.borrow_and_update().clone();
            has_joined |= current.leader.is_some() && current.is_voter();
            if current.leader.is_some() && !has_caught_up && has_joined {
                // Register in the catalog before becoming ready. The next heartbeat retries a failure.
                drop(self.send_heartbeat().await);
                has_caught_up = self.catch_up().await.is_ok();
            }
            let next = match current.leader {
                _ if current.disk_error.is_some() && !current.is_active_leader => {
                    Readiness::Starting("the disk is full or failing; only reads are served")
                }
                _ if current.cluster.is_none() => Readiness::Starting(
                    current
                        .restore_wait
                        .as_ref()
                        .map_or("waiting for the other registry nodes", restored::advice),
                ),
                // A rolling restart waits for readiness before stopping the next node. Reporting ready before
                // this node can vote would lose the quorum.
                _ if !has_caught_up => Readiness::Starting("catching up with the other registry nodes"),
                _ if *leader_lost.borrow_and_update() => {
                    Readiness::Starting("no leader; waiting for a majority of the registry nodes")
                }
                Some(_) => self.read_only_state().unwrap_or(Readiness::Ready),
                None => Readiness::Degraded("no leader: writes are blocked, reads may be stale".into()),
            };
            ready.send_if_modified(|state| {
                std::mem::replace(state, next.clone()).is_ready() != next.is_ready()
            });
            tokio::select! {
                changed = status.changed() => if changed.is_err() { return },
                _ = leader_lost.changed() => {}
                () = self.retry_delay(has_caught_up) => {}
                _ = self.tasks.stopping() => break,
            }
        }
        // Dropping the sender would mark this system's state as unknown.
        ready.closed().await;
    }

    /// The readiness of a sole voter that cannot write its log.
    pub(crate) fn read_only_state(&self) -> Option<Readiness> {
        let error = self.log.node.status.borrow().disk_error.clone()?;
        Some(Readiness::Degraded(format!("writes are refused and health is not updated: {error}").into()))
    }

    /// Waits for shutdown, then hands leadership to another voter, so that no request waits for an election.
    pub(crate) async fn hand_over_on_stop(&self) {
        self.tasks.stopping().await;
        let mut status = self.log.node.status.clone();
        let has_successor = |status: &RaftStatus| status.leader.is_some_and(|leader| leader != status.me);
        let hand_over = async {
            // Fails if this node does not lead, or is the only voter.
            while self.log.node.transfer_leadership(None).await.is_ok() {
                if tokio::time::timeout(HAND_OVER_INTERVAL, status.wait_for(has_successor)).await.is_ok() {
                    return;
                }
            }
        };
        if tokio::time::timeout(HAND_OVER_TIMEOUT, hand_over).await.is_err() {
            tracing::warn!(
                "cannot hand over the registry's leadership; the other nodes will hold an election"
            );
        }
    }

    /// Exports this node's view of the quorum.
    pub(crate) fn report_quorum(&self, is_leader: bool) {
        let (RaftStatus { members, unreachable, .. }, records) = (self.cluster(), self.server_records());
        // A stopped process keeps its connections, and only its heartbeats end.
        let is_healthy = |member: &&Member| {
            let id = member.id.to_string();
            !unreachable.contains(&member.id)
                && records.iter().all(|record| record.is_alive || record.server.id != id)
        };
        let (healthy, has_leader) = (members.0.iter().filter(is_healthy).count(), !self.has_lost_leader());
        let tolerance = if has_leader { healthy.saturating_sub(members.quorum()) } else { 0 };
        self.metrics.has_leader.set(has_leader.into());
        self.metrics.is_leader.set(is_leader.into());
        self.metrics.voters.set(members.0.len() as i64);
        self.metrics.healthy_voters.set(healthy as i64);
        self.metrics.failure_tolerance.set(tolerance as i64);
    }

    /// Sleeps until the next attempt, or forever if `is_done`.
    async fn retry_delay(&self, is_done: bool) {
        if is_done {
            std::future::pending::<()>().await;
        }
        self.tasks.sleep(Duration::from_secs(1)).await;
    }

    /// Removes a voter by id, name or address.
    ///
    /// # Errors
    /// [`RegistryError::NoMember`] if it is not a voter; [`RegistryError::Invalid`] if removing it would lose
    /// the quorum.
    pub async fn remove_member(&self, peer: &str) -> Result<()> {
        let id = self.find_voter(peer)?;
        if self.cluster().leader == Some(id) {
            self.transfer_leadership(None).await?;
        }
        self.log.node.remove(id).await.map_err(|error| match error {
            RequestError::Rejected(reason @ Rejection::WouldLoseQuorum) => {
                RegistryError::Invalid(reason.to_string())
            }
            other => RaftError::from(other).into(),
        })
    }

    /// Joins the cluster of the node at `address`, if this node has no cluster yet.
    ///
    /// # Errors
    /// [`RegistryError::Invalid`] if it already belongs to a different cluster.
    pub fn join(&self, address: &str) -> Result<()> {
        let cluster = self.cluster();
        let is_member = cluster.members.0.iter().any(|member| member.address == address);
        if cluster.cluster.is_none() {
            self.log.node.join(address.to_owned());
        } else if !is_member {
            let reason = "this node already belongs to a cluster, and leaving would discard its state. To join \
                 another: stop it, remove the `registry` directory from its data directory, and start it \
                 with registry.cluster.join";
            return Err(RegistryError::Invalid(reason.to_owned()));
        }
        Ok(())
    }

    /// Transfers leadership to the given id, name or address, or else to the most up-to-date voter. Works on
    /// any node.
    ///
    /// # Errors
    /// [`RegistryError::NoMember`]; [`RegistryError::Invalid`] if there is no other voter;
    /// [`RegistryError::Raft`].
    pub async fn transfer_leadership(&self, to: Option<String>) -> Result<()> {
        self.run_on_leader(ForwardedRequest::TransferLeadership(to)).await
    }

    async fn handle_transfer(&self, to: Option<&str>) -> Result<()> {
        let to = to.map(|peer| self.find_voter(peer)).transpose()?;
        self.log.node.transfer_leadership(to).await.map_err(|error| match error {
            RequestError::Rejected(Rejection::UnknownMember) => {
                RegistryError::Invalid("There is no other voter that could lead".to_owned())
            }
            other => RaftError::from(other).into(),
        })
    }

    /// Finds a voter by id, name or address.
    fn find_voter(&self, peer: &str) -> Result<NodeId> {
        let (members, machine) = (self.cluster().members, self.state.machine());
        let is_match = |member: &&Member| {
            let id = member.id.to_string();
            id == peer
                || servers::node_of(&machine, &id) == Some(peer)
                || member.name == peer
                || member.address == peer
        };
        let found = members.0.iter().find(is_match).map(|member| member.id);
        found.ok_or_else(|| RegistryError::NoMember(peer.to_owned()))
    }

    pub(crate) fn server_records(&self) -> Vec<servers::ServerRecord> {
        servers::server_records(&self.state.machine())
    }

    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.log.node.status.borrow().leader.is_some()
    }

    /// Milliseconds since the last contact with the leader; `CONTACT_MS_MAX` if there has been none.
    #[must_use]
    pub fn last_contact_ms(&self) -> u64 {
        self.log.node.last_contact().map_or(CONTACT_MS_MAX, |elapsed| elapsed.as_millis() as u64)
    }
}
