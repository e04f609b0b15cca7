//! The Raft thread: drives the replica, joins the cluster and publishes the node's status.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use seawall_log::Directory;
use seawall_net::host::{Host, chain};
use seawall_policy::{Clock, Mono};
use tokio::sync::{oneshot, watch};

use crate::bootstrap::{self, BootstrapAction, PeerInfo, SeedPeer};
use crate::entry::{Member, NodeId};
use crate::message::{Message, Rejection, Request};
use crate::peers::{Hello, PeerEvent, Peers, SendQueues};
use crate::replica::{Call, Caller, Outcome, Replica, ReplicaError, Result, StateMachine};
use crate::restored::{INVITED_MAX, RestoreRole, RestoreWait};

use super::{Gauges, INPUTS_MAX, Inbox, IncomingCall, Input, NodeConfig, Status, new_cluster_id};

/// How often a node checks whether it should bootstrap or join a cluster.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A learner without leader contact for this long switches to another upstream.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait before repeating a membership request.
const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node tries to open its log again after a disk error.
const REOPEN_INTERVAL: Duration = Duration::from_millis(500);

/// The thread's connections to the rest of the process.
pub(super) struct Handles {
    pub(super) peers: Arc<Peers>,
    /// Publishes this node's handshake information.
    pub(super) hello_tx: watch::Sender<Hello>,
    pub(super) gauges: Arc<Gauges>,
    pub(super) calls: tokio::sync::mpsc::Sender<IncomingCall>,
    /// Sends the application's reply back to the thread.
    pub(super) reply_to: Arc<dyn Fn(Caller, Bytes) + Send + Sync>,
}

pub(super) struct RaftThread<M: StateMachine> {
    replica: Replica<M, Directory>,
    config: NodeConfig,
    handles: Handles,
    queues: SendQueues,
    status: watch::Sender<Status>,
    clock: Arc<dyn Clock>,
    /// Waiting callers, by request id.
    waiting: HashMap<u64, oneshot::Sender<Outcome<M::Reply>>>,
    last_request_id: u64,
    /// The peer last seen at each address.
    peer_info: BTreeMap<String, PeerInfo>,
    next_membership_check: Mono,
    /// This node has been a voter. Its removal is then deliberate, so it rejoins only after a restart.
    was_voter: bool,
    /// The node to replicate from as a learner, and the leader that this node has already tried to move off.
    upstream: Option<NodeId>,
    avoided_leader: Option<NodeId>,
    next_upstream_switch: Mono,
    upstream_attempt: usize,
    /// The nodes that this one asked before it bootstrapped a cluster from its backup.
    invited: Option<Vec<NodeId>>,
    next_reopen: Mono,
    /// The failpoint `stop-on-disk-error`.
    stops_on_disk_error: bool,
    /// The failpoint `keep-lost-voters`.
    keeps_lost_voters: bool,
}

impl<M: StateMachine> RaftThread<M> {
    pub(super) fn new(
        replica: Replica<M, Directory>,
        mut config: NodeConfig,
        handles: Handles,
        host: &Host,
    ) -> RaftThread<M> {
        let core = replica.core();
        // The first node of a cluster often has no seeds, and the others may list only that one.
        if let Some(backup) = replica.restored().filter(|backup| backup.had(&config.address)) {
            config.seeds.extend_from_slice(&backup.voters);
            config.seeds.sort_unstable();
            config.seeds.dedup();
        }
        // All nodes may have the same list. This one's own address is never dialed, so it would never respond.
        config.seeds.retain(|seed| *seed != config.address);
        // Also dial the stored members: the configured seeds may be gone.
        let members = core.members().0.iter().map(|member| &member.address);
        config.seeds.iter().chain(members).for_each(|address| handles.peers.dial(address));
        let must_ask = replica.restored().is_some() && !config.seeds.is_empty();
        let status = watch::Sender::new(Status {
            me: core.me(),
            cluster: replica.cluster(),
            leader: None,
            is_active_leader: false,
            term: core.term(),
            members: Arc::new(core.members().clone()),
            unreachable: Vec::new(),
            restore_wait: must_ask.then(|| RestoreWait::Silent(config.seeds.clone())),
            disk_error: None,
        });
        RaftThread {
            replica,
            config,
            handles,
            queues: SendQueues::default(),
            status,
            clock: host.clock.clone(),
            waiting: HashMap::new(),
            // Start at a random id, so responses to requests from before a restart match no request.
            last_request_id: RandomState::new().hash_one("tickets") >> 2,
            peer_info: BTreeMap::new(),
            next_membership_check: Mono::default(),
            was_voter: false,
            upstream: None,
            avoided_leader: None,
            next_upstream_switch: Mono::default(),
            // Wraps to 0 on the first attempt.
            upstream_attempt: usize::MAX,
            invited: None,
            next_reopen: Mono::default(),
            stops_on_disk_error: host.plants.has("stop-on-disk-error"),
            keeps_lost_voters: host.plants.has("keep-lost-voters"),
        }
    }

    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Spawns the thread, which runs until the application shuts down or the stored data is unusable.
    pub(super) fn spawn(
        mut self,
        inputs: mpsc::Receiver<Input<M::Reply>>,
        inbox: Inbox<M::Reply>,
    ) -> oneshot::Receiver<Result<()>> {
        let (end, ended) = oneshot::channel();
        let started = std::thread::Builder::new().name("registry-log".into()).spawn(move || {
            drop(end.send(self.run(&inputs, &inbox)));
        });
        if let Err(error) = started {
            tracing::error!(%error, "cannot spawn the registry's Raft thread");
        }
        ended
    }

    fn run(&mut self, inputs: &mpsc::Receiver<Input<M::Reply>>, inbox: &Inbox<M::Reply>) -> Result<()> {
        // The application holds the receiver of the calls, and drops it when it shuts down.
        while !self.handles.calls.is_closed() {
            match self.iterate(inputs, inbox) {
                Err(error) if error.is_disk_error() && !self.stops_on_disk_error => self.suspend(&error),
                result => result?,
            }
        }
        Ok(())
    }

    fn iterate(&mut self, inputs: &mpsc::Receiver<Input<M::Reply>>, inbox: &Inbox<M::Reply>) -> Result<()> {
        let now = self.clock.now();
        let mut timeout = self.replica.next_deadline(now).since(now);
        if self.replica.is_suspended() {
            timeout = timeout.min(REOPEN_INTERVAL);
        }
        let first = inputs.recv_timeout(timeout).ok();

        let now = self.clock.now();
        let mut handled = 0;
        let result = first.into_iter().chain(inputs.try_iter().take(INPUTS_MAX)).try_for_each(|input| {
            handled += 1;
            if self.replica.is_suspended() {
                self.refuse_input(now, input)
            } else {
                self.handle_input(now, input)
            }
        });
        self.handles.gauges.queued.fetch_sub(handled, Ordering::Relaxed);
        result?;

        if self.replica.is_suspended() && now >= self.next_reopen {
            self.replica.reopen(now)?;
        }
        self.replica.run_once(now, &mut self.queues, &mut respond_to(&mut self.waiting))?;
        if self.replica.is_suspended() {
            self.publish_suspended_status(now);
            return Ok(());
        }

        self.ensure_membership(now)?;
        // Publish first: the application checks leadership when it handles a call.
        self.publish_status();
        if self.status.send_if_modified(|status| status.disk_error.take().is_some()) {
            tracing::info!("the registry can write its log again");
        }
        self.dispatch_calls();

        if let Some(work) = self.replica.maybe_start_snapshot() {
            let inbox = inbox.clone();
            let write = move || {
                inbox.push(Input::SnapshotSaved(work()));
            };
            if let Err(source) = std::thread::Builder::new().name("registry-snapshot".into()).spawn(write) {
                self.replica.finish_snapshot(Err(ReplicaError::Write { file: "snapshot", source }))?;
            }
        }
        Ok(())
    }

    /// Stops taking part in the cluster until the log can be opened again.
    fn suspend(&mut self, error: &ReplicaError) {
        let now = self.clock.now();
        self.next_reopen = now + REOPEN_INTERVAL;
        if self.replica.is_suspended() {
            return;
        }

        let core = self.replica.core();
        let applied_members = self.replica.applied_members();
        let is_sole_voter = core.members().0.len() == 1 && applied_members.0.len() == 1;

        self.status.send_modify(|status| {
            if status.disk_error.is_none() {
                let error = chain(error);
                tracing::error!(error, "the registry refuses writes until its disk accepts them again");
                status.disk_error = Some(error.into());
            }
            status.is_active_leader &= is_sole_voter;
            status.leader = status.leader.filter(|_| status.is_active_leader);
        });

        self.replica.suspend(now, &mut respond_to(&mut self.waiting));
    }

    /// Publishes the leader that a suspended replica follows.
    fn publish_suspended_status(&self, now: Mono) {
        let last_contact = &self.handles.gauges.last_contact;
        if self.status.borrow().is_active_leader {
            return last_contact.store(now.0, Ordering::Relaxed);
        }
        if let Some(ago) = self.replica.last_contact(now) {
            last_contact.store(now.0.saturating_sub(ago.as_nanos() as u64), Ordering::Relaxed);
        }

        let leader = self.replica.leader();
        let members = self.replica.applied_members();
        let is_news = |status: &Status| status.leader != leader || status.members.as_ref() != members;
        if is_news(&self.status.borrow()) {
            members.0.iter().for_each(|member| self.handles.peers.dial(&member.address));
            self.status.send_modify(|status| {
                status.leader = leader;
                status.members = Arc::new(members.clone());
            });
        }
    }

    /// Rejects the requests that a suspended replica does not accept.
    fn refuse_input(&mut self, now: Mono, input: Input<M::Reply>) -> Result<()> {
        match input {
            Input::Request(ref request, _) if self.replica.accepts(now, request) => {
                self.handle_input(now, input)?
            }
            Input::CallReply(..) => {}
            Input::Request(_, done) | Input::ProposeInTerm { done, .. } => {
                drop(done.send(Outcome::Rejected(Rejection::NoLeader)));
            }
            Input::TransferLeadership(_, done) => drop(done.send(Err(Rejection::NoLeader))),
            other => self.handle_input(now, other)?,
        }
        Ok(())
    }

    fn handle_input(&mut self, now: Mono, input: Input<M::Reply>) -> Result<()> {
        match input {
            Input::Peer(PeerEvent::Message { from, message }) => {
                if self.admits(from, &message) {
                    self.replica.receive(now, from, message)?;
                }
            }
            Input::Peer(PeerEvent::Connected { address, hello, queue }) => {
                if self.replica.machine().is_removed(&hello.address) {
                    tracing::warn!(node = hello.name, "refusing a registry peer that was removed; stop it");
                }
                self.queues.open(hello.id, queue);
                // Forget the peer's previous address.
                self.peer_info.retain(|_, info| info.id != hello.id || info.address == hello.address);
                let Hello { id, cluster, wants_vote, restore, .. } = hello;
                self.peer_info
                    .insert(address, PeerInfo { id, address: hello.address, cluster, wants_vote, restore });
            }
            Input::Peer(PeerEvent::DuplicateId { address, is_copy }) => {
                if is_copy {
                    return Err(ReplicaError::DuplicateId { address });
                }
                // This seed is another spelling of this node's own address.
                self.config.seeds.retain(|other| *other != address);
            }
            Input::Peer(PeerEvent::Disconnected(node)) => {
                self.queues.close(node);
                self.replica.disconnected(now, node);
                if self.handles.peers.is_near_limit() {
                    self.prune_addresses();
                }
            }
            Input::Request(request, done) => {
                self.last_request_id += 1;
                self.waiting.insert(self.last_request_id, done);
                self.replica.submit(now, self.last_request_id, request);
            }
            Input::ProposeInTerm { command, term, done } => {
                self.last_request_id += 1;
                self.waiting.insert(self.last_request_id, done);
                self.replica.propose_in_term(now, self.last_request_id, command, term);
            }
            Input::CallReply(caller, body) => self.replica.reply_to_call(now, caller, body),
            Input::TransferLeadership(to, done) => drop(done.send(self.replica.transfer_leadership(now, to))),
            Input::Backup(done) => drop(done.send(self.replica.backup())),
            Input::AddSeed(address) => {
                if address != self.config.address && !self.config.seeds.contains(&address) {
                    self.handles.peers.dial(&address);
                    self.config.seeds.push(address);
                }
            }
            Input::SnapshotSaved(result) => {
                self.handles.gauges.snapshots.fetch_add(u64::from(result.is_ok()), Ordering::Relaxed);
                self.replica.finish_snapshot(result)?;
            }
        }
        Ok(())
    }

    /// False if a removed node asks for a vote, for the log, or to execute a request.
    ///
    /// Elections and replication pass: this node may be too far behind to know that the sender was added again.
    fn admits(&self, from: NodeId, message: &Message) -> bool {
        if self.replica.core().members().contains(from) {
            return true;
        }

        let machine = self.replica.machine();
        match message {
            Message::Request { request: Request::AddVoter(member), .. } => {
                !machine.is_removed(&member.address)
            }
            // Without a connection to the sender its address is unknown, but no response reaches it either.
            Message::Request { .. } | Message::Follow { .. } | Message::Fetch { .. } => {
                self.peer_info.values().any(|info| info.id == from && !machine.is_removed(&info.address))
            }
            _ => true,
        }
    }

    fn dispatch_calls(&mut self) {
        for Call { caller, body } in self.replica.take_calls() {
            // If the queue is full, the call is dropped and its caller gets an unknown outcome.
            let reply_to = self.handles.reply_to.clone();
            drop(self.handles.calls.try_send(IncomingCall { body, caller, reply_to }));
        }
    }

    /// Takes the next step to bootstrap or join a cluster.
    fn ensure_membership(&mut self, now: Mono) -> Result<()> {
        if now < self.next_membership_check {
            return Ok(());
        }
        self.next_membership_check = now + MEMBERSHIP_CHECK_INTERVAL;
        let (core, cluster) = (self.replica.core(), self.replica.cluster());
        let is_voter = core.members().contains(core.me());
        // Without a leader the stored membership may be stale: this node may have been removed while offline.
        self.was_voter |= core.leader().is_some() && core.members_at(core.commit_index()).contains(core.me());
        self.choose_upstream(now);
        let core = self.replica.core();
        let NodeConfig { name, address, seeds, wants_vote: may_vote, .. } = &self.config;
        let me = Member { id: core.me(), name: name.clone(), address: address.clone() };
        let wants_vote = *may_vote && (is_voter || !self.was_voter);
        // Use only connected peers: a disconnected one may have changed.
        let connected_info = |address: &String| {
            self.peer_info.get(address).filter(|info| self.queues.is_open(info.id)).cloned()
        };
        let seed_peer =
            |address: &String| SeedPeer { address: address.clone(), info: connected_info(address) };
        let seed_peers: Vec<_> = seeds.iter().map(seed_peer).collect();
        if let Some(backup) = self.replica.restored() {
            let wait = backup.reason_to_wait(&me, wants_vote, &seed_peers);
            return self.settle_restore(now, &me, wait, &seed_peers);
        }
        let request = match bootstrap::next_action(&me, wants_vote, cluster, core.members(), &seed_peers) {
            BootstrapAction::Wait => return Ok(()),
            BootstrapAction::Bootstrap => {
                let cluster = new_cluster_id(&me.address);
                tracing::info!(node = me.name, "bootstrapped a new registry cluster");
                return self.replica.bootstrap(now, cluster, &me.name, &me.address);
            }
            // Any node with the log will do; see `choose_upstream`.
            BootstrapAction::Follow(_) => return Ok(()),
            BootstrapAction::Replace(_) if self.keeps_lost_voters => return Ok(()),
            BootstrapAction::Replace(stale) => Request::ReplaceVoter(stale),
            BootstrapAction::Join => Request::AddVoter(me),
        };
        self.next_membership_check = now + MEMBERSHIP_RETRY_INTERVAL;
        self.last_request_id += 1;
        self.replica.submit(now, self.last_request_id, request);
        Ok(())
    }

    /// Publishes why this restored node waits, or else bootstraps a cluster from its backup.
    fn settle_restore(
        &mut self,
        now: Mono,
        me: &Member,
        wait: Option<RestoreWait>,
        seeds: &[SeedPeer],
    ) -> Result<()> {
        if wait.is_some() {
            self.status
                .send_if_modified(|status| std::mem::replace(&mut status.restore_wait, wait.clone()) != wait);
            return Ok(());
        }

        let peers = seeds.iter().filter_map(|seed| seed.info.as_ref());
        self.invited = Some(peers.map(|peer| peer.id).take(INVITED_MAX).collect());
        self.replica.bootstrap(now, new_cluster_id(&me.address), &me.name, &me.address)?;
        tracing::info!(node = me.name, "bootstrapped a new registry cluster from the restored state");
        Ok(())
    }

    /// Whether this node may replicate from `peer`.
    fn may_follow(&self, peer: &PeerInfo) -> bool {
        if self.replica.restored().is_some() {
            let status = self.status.borrow();
            return matches!(&status.restore_wait, Some(RestoreWait::Joining(ids)) if ids.contains(&peer.id));
        }
        if self.replica.cluster().is_some() {
            return peer.cluster == self.replica.cluster();
        }

        // A node that is no seed may be a copy with a cluster of its own, so the seeds' word counts first.
        let seeds = self.config.seeds.iter().filter_map(|seed| self.peer_info.get(seed));
        let clusters: Vec<u64> = seeds.filter_map(|seed| seed.cluster).collect();
        peer.cluster.is_some_and(|cluster| clusters.is_empty() || clusters.contains(&cluster))
    }

    /// Picks the node to replicate from as a learner. The leader comes last, because it already sends to all
    /// voters. A node that does not respond is full or down, and the next one is tried.
    fn choose_upstream(&mut self, now: Mono) {
        let (me, leader) = (self.replica.core().me(), self.replica.core().leader());
        let has_contact = self.replica.last_contact(now).is_some_and(|ago| ago < UPSTREAM_TIMEOUT);
        // A learner finds out which node is the leader only from its upstream. If that is the leader itself,
        // choose once more.
        let follows_leader = has_contact && leader.is_some() && self.upstream == leader;
        let should_leave_leader = follows_leader && !self.config.wants_vote && self.avoided_leader != leader;
        if (has_contact && !should_leave_leader) || now < self.next_upstream_switch {
            return;
        }
        if should_leave_leader {
            (self.avoided_leader, self.upstream_attempt) = (leader, usize::MAX);
        }
        self.next_upstream_switch = now + UPSTREAM_TIMEOUT;
        self.upstream_attempt = self.upstream_attempt.wrapping_add(1);
        let mut candidates: Vec<NodeId> =
            self.peer_info.values().filter(|info| self.may_follow(info)).map(|info| info.id).collect();
        candidates.sort_unstable_by_key(|id| (Some(*id) == leader, id.0 ^ me.0));
        self.upstream = candidates.get(self.upstream_attempt % candidates.len().max(1)).copied();
        self.replica.follow(self.upstream);
    }

    /// Publishes the gauges, the handshake information and the status.
    fn publish_status(&mut self) {
        let (core, cluster) = (self.replica.core(), self.replica.cluster());
        let now = self.clock.now();
        let last_contact =
            core.last_contact(now).map_or(0, |ago| now.0.saturating_sub(ago.as_nanos() as u64).max(1));
        let Handles { gauges, hello_tx, .. } = &self.handles;
        gauges.last_contact.store(last_contact, Ordering::Relaxed);
        gauges.log_bytes.store(self.replica.log_bytes(), Ordering::Relaxed);
        gauges.learners.store(core.learner_count(), Ordering::Relaxed);
        if hello_tx.borrow().cluster != cluster {
            hello_tx.send_modify(|hello| {
                hello.cluster = cluster;
                hello.restore = self.invited.clone().map_or(RestoreRole::NoBackup, RestoreRole::Invites);
            });
        }
        let (leader, is_active_leader, term) = (core.leader(), self.replica.is_active_leader(), core.term());
        let voters = core.members().0.iter().map(|member| member.id);
        let unreachable: Vec<NodeId> =
            voters.filter(|id| *id != core.me() && !self.queues.is_open(*id)).collect();
        let mut has_new_members = false;
        self.status.send_if_modified(|status| {
            has_new_members = status.members.as_ref() != core.members();
            let published = (status.cluster, status.leader, status.is_active_leader, status.term);
            if !has_new_members
                && published == (cluster, leader, is_active_leader, term)
                && status.unreachable == unreachable
            {
                return false;
            }
            status.unreachable = unreachable;
            status.restore_wait.take_if(|_| cluster.is_some());
            // A node without an address has no peers, and so no elections to report.
            let is_alone = self.config.address.is_empty();
            if has_new_members {
                core.members()
                    .0
                    .iter()
                    .filter(|_| !is_alone)
                    .for_each(|member| self.handles.peers.dial(&member.address));
                status.members = Arc::new(core.members().clone());
            }
            if has_new_members && !is_alone {
                let voters: Vec<&str> = core.members().0.iter().map(|member| member.name.as_str()).collect();
                tracing::info!(voters = voters.join(","), "registry voters changed");
            }
            match leader {
                _ if is_alone || leader == status.leader => {}
                None => tracing::info!(term, "registry has no leader, waiting for an election"),
                Some(id) if id == core.me() => tracing::info!(term, "this node is the registry's leader"),
                Some(id) => {
                    // A node that is joining does not know the members yet.
                    let peer =
                        self.peer_info.values().find(|info| info.id == id && !core.members().contains(id));
                    let leader = peer.map_or_else(|| core.members().name_of(id), |info| info.address.clone());
                    tracing::info!(leader, term, "registry leader elected");
                }
            }
            (status.cluster, status.leader, status.is_active_leader, status.term) =
                (cluster, leader, is_active_leader, term);
            true
        });
        if has_new_members {
            self.prune_addresses();
        }
    }

    /// Stops dialing addresses that are not members, seeds or connected.
    fn prune_addresses(&self) {
        let members = self.replica.core().members().0.iter().map(|member| &member.address);
        let is_connected = |(_, info): &(&String, &PeerInfo)| self.queues.is_open(info.id);
        let connected = self.peer_info.iter().filter(is_connected).map(|(address, _)| address);
        let needed = members.chain(&self.config.seeds).chain(connected).cloned().collect();
        self.handles.peers.retain_addresses(&needed);
    }
}

/// Passes each outcome to the caller that waits for it.
fn respond_to<R>(waiting: &mut HashMap<u64, oneshot::Sender<Outcome<R>>>) -> impl FnMut(u64, Outcome<R>) {
    move |request_id, outcome| {
        if let Some(done) = waiting.remove(&request_id) {
            // The caller may have stopped waiting.
            drop(done.send(outcome));
        }
    }
}
