//! This node among the others: what it asks the leader, and what it does when it leads.
//!
//! Every node answers for everything. A change goes through the log from whichever node it was asked of. A read first
//! makes sure that this node has caught up with all that was answered before, unless the client accepts less. Only the
//! deadlines are in one place, at the leader: ten thousand heartbeats a second that change nothing are no business of a
//! log. So a heartbeat is an *errand*, run at the leader and answered here.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use seawall_consensus::Undone;
use seawall_consensus::entry::{Member, NodeId};
use seawall_consensus::message::Refused as NotTaken;
use seawall_consensus::node::{Asked, Status as Cluster};
use seawall_consensus::wire::ENTRY_MAX;
use seawall_net::host::State as Readiness;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use crate::machine::{Command, Reply, Status};
use crate::servers::{self, Server};
use crate::service::{Denied, Registry};
use crate::storage::Refused;

/// The longest time Consul's client can count, as nanoseconds in 63 bits; to it, a longer one has not begun.
const CONTACT_MS_MAX: u64 = i64::MAX as u64 / 1_000_000;

/// How long a read that need not wait for an election tries to reach the leader.
const BRIEFLY: Duration = Duration::from_secs(2);

/// The leader's response to an errand; only [`Errand::Lock`] has a reply.
type ErrandResult = Result<Option<Reply>, Denied>;

/// What only the keeper of the deadlines can do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Errand {
    /// A check's owner reports.
    Report {
        /// `registry.node_name` of the server that received it.
        node: String,
        /// That server's Raft id.
        #[serde(default)]
        server: String,
        /// The check.
        id: String,
        /// How it turned out.
        status: Status,
        /// What there is to say.
        output: String,
    },
    /// Another node shall lead: this one by its id, name or address, or whoever knows most.
    HandOver(Option<String>),
    /// A session's owner is alive.
    RenewSession {
        /// The session.
        id: String,
    },
    /// A server is alive.
    Heartbeat(Server),
    /// A command that takes locks.
    Lock(Box<Command>),
}

impl Registry {
    /// Returns when this node's log has stopped.
    pub(crate) async fn ended(&self) {
        self.log.node.ended().await;
    }

    /// What this node knows of the cluster.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        self.log.node.status.borrow().clone()
    }

    /// Returns once this node knows all that was answered anywhere before the call.
    ///
    /// # Errors
    /// [`Denied::Refused`] when no leader says so in time.
    pub async fn catch_up(&self) -> Result<(), Denied> {
        if !self.knows_all() {
            self.log.node.catch_up().await.map_err(Refused::from)?;
        }
        self.has_caught_up.store(true, Ordering::Release);
        Ok(())
    }

    /// The same, without waiting long for an election.
    ///
    /// # Errors
    /// [`Denied::Refused`] when no leader says so within two seconds.
    pub async fn catch_up_briefly(&self) -> Result<(), Denied> {
        tokio::time::timeout(BRIEFLY, self.catch_up()).await.unwrap_or(Err(Refused::NoLeader.into()))
    }

    /// Whether this server may answer stale reads. After a start it has only its last snapshot, which may be empty, until
    /// a leader tells it how much of its log is committed.
    #[must_use]
    pub fn has_state(&self) -> bool {
        self.has_caught_up.load(Ordering::Acquire)
    }

    /// Whether this node knows all that was ever answered, without asking: who decides alone has applied it first.
    #[must_use]
    pub fn knows_all(&self) -> bool {
        let cluster = self.log.node.status.borrow();
        cluster.leads && cluster.members.0.len() == 1
    }

    /// Runs an errand at the leader.
    pub(crate) async fn send(&self, errand: Errand) -> Result<(), Denied> {
        let result =
            if self.takes_charge() { self.run(errand).await } else { self.call_leader(&errand).await? };
        result.map(drop)
    }

    /// Sends an errand to the leader. The outer error means that no response came.
    pub(crate) async fn call_leader(&self, errand: &Errand) -> Result<ErrandResult, Refused> {
        let body = serde_json::to_vec(errand).map_err(|_| Refused::Unsettled)?;
        let response = self.log.node.call(body.into()).await?;
        serde_json::from_slice(&response).map_err(|_| Refused::Unsettled)
    }

    /// Whether this node leads, and so keeps the deadlines. Who begins to gives each a full time first: what it kept
    /// before is what others heard long ago.
    pub(crate) fn takes_charge(&self) -> bool {
        let Some(term) = self.log.node.leads() else { return false };
        let mut led = self.led.lock().unwrap_or_else(PoisonError::into_inner);
        if *led != term {
            let now = self.now();
            self.state.leases().take_charge(&self.state.machine(), now);
            *led = term;
        }
        true
    }

    async fn run(&self, errand: Errand) -> ErrandResult {
        match errand {
            Errand::Report { node, server, id, status, output } => {
                self.take_report((&server, &node), &id, status, output).await?;
            }
            Errand::HandOver(to) => self.step_down(to.as_deref()).await?,
            Errand::RenewSession { id } => self.take_renewal(&id)?,
            Errand::Heartbeat(server) => self.take_heartbeat(&server).await?,
            Errand::Lock(command) => return self.take_locks_for_peer(&command).await.map(Some),
        }
        Ok(None)
    }

    /// Runs the errands of other nodes until this one leaves; its log stops with it.
    pub(crate) async fn run_errands(
        self: Arc<Self>,
        mut asked: mpsc::Receiver<Asked>,
        mut left: oneshot::Receiver<()>,
    ) {
        loop {
            let asked = tokio::select! {
                asked = asked.recv() => asked,
                _ = &mut left => return,
            };
            let Some(asked) = asked else { return };
            let registry = self.clone();
            // Each by itself: one that waits for a disk must not keep heartbeats waiting behind it.
            self.tasks.connection("registry errand", async move {
                let done = match serde_json::from_slice(&asked.body) {
                    Ok(errand) if registry.takes_charge() => registry.run(errand).await,
                    Ok(_) => Err(Denied::Refused(Refused::NoLeader)),
                    // A newer node's: it will see that this one cannot.
                    Err(_) => Err(Denied::Refused(Refused::Unsettled)),
                };
                // An empty response tells the caller that the outcome is unknown.
                let response = serde_json::to_vec(&done).ok().filter(|response| response.len() <= ENTRY_MAX);
                asked.answer(Bytes::from(response.unwrap_or_default()));
            });
        }
    }

    /// Follows who leads, says whether this node can be used, and hands over when it is asked to stop. `is_alone` is true
    /// of a node that needed nobody to know everything, and to be listed; `votes` of one that wants to.
    pub(crate) async fn take_part(
        self: Arc<Self>,
        ready: watch::Sender<Readiness>,
        is_alone: bool,
        votes: bool,
    ) {
        let mut status = self.log.node.status.clone();
        let mut has_caught_up = is_alone;
        // Also one whose vote is taken away afterwards: it will not ask for another.
        let mut has_its_part = !votes;
        loop {
            let now = status.borrow_and_update().clone();
            has_its_part |= now.leader.is_some() && now.is_voter();
            if now.leader.is_some() && !has_caught_up && has_its_part {
                // Listed before it is ready. A failure is made up for by the next heartbeat.
                drop(self.announce().await);
                has_caught_up = self.catch_up().await.is_ok();
            }
            let next = match now.leader {
                _ if now.cluster.is_none() => Readiness::Starting("waiting for the other registry nodes"),
                // Whoever restarts one node after the other waits for this one before the next: were it ready before it can
                // stand in for that one, a majority would be missing.
                _ if !has_caught_up => Readiness::Starting("catching up with the other registry nodes"),
                Some(_) => Readiness::Ready,
                None => Readiness::Degraded("no leader: writes wait, reads may be old".into()),
            };
            ready.send_if_modified(|state| {
                std::mem::replace(state, next.clone()).is_ready() != next.is_ready()
            });
            tokio::select! {
                changed = status.changed() => if changed.is_err() { return },
                () = self.retry(has_caught_up) => {}
                _ = self.tasks.stopping() => break,
            }
        }
        if self.log.node.leads().is_some() {
            // Refused where there is nobody to hand over to; the others then elect one.
            let _refused = self.log.node.hand_over(None).await;
        }
        // Dropping it would say that this system's state is unknown.
        ready.closed().await;
    }

    /// Returns when it is time to try again what did not succeed; never if all is done.
    async fn retry(&self, is_done: bool) {
        if is_done {
            std::future::pending::<()>().await;
        }
        self.tasks.sleep(Duration::from_secs(1)).await;
    }

    /// Takes a node's vote away: by its id, name or address.
    ///
    /// # Errors
    /// [`Denied::NoMember`] when it has none; [`Denied::Invalid`] while the others could not go on without it.
    pub async fn remove_member(&self, which: &str) -> Result<(), Denied> {
        let id = self.member(which)?;
        if self.cluster().leader == Some(id) {
            self.hand_over(None).await?;
        }
        self.log.node.remove(id).await.map_err(|undone| match undone {
            Undone::Refused(why @ NotTaken::Needed) => Denied::Invalid(why.to_string()),
            other => Refused::from(other).into(),
        })
    }

    /// Comes to the cluster of another node, if this one has none yet.
    ///
    /// # Errors
    /// [`Denied::Invalid`] when it has one, unless that is the same.
    pub fn join(&self, address: &str) -> Result<(), Denied> {
        let cluster = self.cluster();
        let is_there = cluster.members.0.iter().any(|member| member.address == address);
        if cluster.cluster.is_none() {
            self.log.node.join(address.to_owned());
        } else if !is_there {
            let why = "this node has a cluster already, and leaving it would drop what it knows. To have it join another: \
                       stop it, remove the folder `registry` in its data folder, and start it with registry.cluster.join";
            return Err(Denied::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Lets another node lead, whichever does now: the one meant by its id, name or address, or whoever knows most.
    ///
    /// # Errors
    /// [`Denied::NoMember`]; [`Denied::Invalid`] when there is no other; [`Denied::Refused`].
    pub async fn hand_over(&self, to: Option<String>) -> Result<(), Denied> {
        self.send(Errand::HandOver(to)).await
    }

    async fn step_down(&self, to: Option<&str>) -> Result<(), Denied> {
        let to = to.map(|which| self.member(which)).transpose()?;
        self.log.node.hand_over(to).await.map_err(|undone| match undone {
            Undone::Refused(NotTaken::Unknown) => {
                Denied::Invalid("There is no other voter that could lead".to_owned())
            }
            other => Refused::from(other).into(),
        })
    }

    /// A voter by its id, name or address.
    fn member(&self, which: &str) -> Result<NodeId, Denied> {
        let (members, machine) = (self.cluster().members, self.state.machine());
        let is_meant = |member: &&Member| {
            let id = member.id.to_string();
            id == which
                || servers::node_of(&machine, &id) == Some(which)
                || member.name == which
                || member.address == which
        };
        let found = members.0.iter().find(is_meant).map(|member| member.id);
        found.ok_or_else(|| Denied::NoMember(which.to_owned()))
    }

    /// The servers in the catalog.
    pub(crate) fn listings(&self) -> Vec<servers::Listing> {
        servers::listings(&self.state.machine())
    }

    /// Whether anybody leads, as far as this node knows.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.log.node.status.borrow().leader.is_some()
    }

    /// How long ago this node's state was the leader's, in milliseconds: very long if there was no leader yet.
    #[must_use]
    pub fn last_contact_ms(&self) -> u64 {
        self.log.node.last_contact().map_or(CONTACT_MS_MAX, |ago| ago.as_millis() as u64)
    }
}
