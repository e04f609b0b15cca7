//! The simulated cluster and its event loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use seawall_consensus::bootstrap::{self, BootstrapAction, PeerInfo, SeedPeer};
use seawall_consensus::entry::{Member, NodeId};
use seawall_consensus::message::{Message, Request};
use seawall_consensus::restored::RestoreRole;
use seawall_consensus::{Outcome, Replica, ReplicaError, SavedSnapshot, Settings, Transport, wire};
use seawall_log::MemoryDisk;
use seawall_net::telemetry::Scope;
use seawall_policy::{Clock, Mono, Rng, Wall};
use seawall_registry::machine::{Machine, Reply};
use seawall_registry::metrics::Metrics;
use seawall_registry::state::State;
use seawall_registry::storage::RaftStateMachine;
use seawall_registry::watch::WatchHub;
use xxhash_rust::xxh3::Xxh3;

use crate::machine::{CheckedMachine, Fault, Fingerprints};
use crate::network::{MS, Network};

/// How often a node tries to open its log again after a disk error.
const REOPEN_INTERVAL: u64 = 50 * MS;

/// The simulated time, shared by all nodes.
#[derive(Default)]
pub(crate) struct FakeClock(AtomicU64);

impl Clock for FakeClock {
    fn now(&self) -> Mono {
        Mono(self.0.load(Ordering::Relaxed))
    }

    fn wall(&self) -> Wall {
        Wall((self.now().0 / MS) as i64)
    }
}

pub(crate) enum Event {
    Deliver {
        to: usize,
        from: NodeId,
        message: Message,
    },
    Run {
        node: usize,
        incarnation: u64,
    },
    WriteSnapshot {
        node: usize,
        incarnation: u64,
        job: SnapshotJob,
    },
    /// A node that was down starts.
    Start {
        node: usize,
    },
    /// A client acts, unless it has sent a newer request since.
    Client {
        id: usize,
        sequence: u64,
    },
    /// Responses for clients are ready.
    Responses,
    /// A fault starts or ends.
    Chaos,
}

pub(crate) type SnapshotJob = Box<dyn FnOnce() -> Result<SavedSnapshot, ReplicaError> + Send>;

/// A simulated machine. Its disk survives restarts of the replica.
pub(crate) struct SimHost {
    pub(crate) disk: MemoryDisk,
    pub(crate) replica: Option<Replica<CheckedMachine, MemoryDisk>>,
    /// Changes at each start and crash, so that events for an earlier process are ignored.
    pub(crate) incarnation: u64,
    /// Paused until this time, as by SIGSTOP.
    pub(crate) paused_until: u64,
    next_run: u64,
    last_request_id: u64,
    /// Maps the replica's request ids to the clients'.
    client_requests: BTreeMap<u64, u64>,
    next_membership_check: u64,
    next_reopen: u64,
}

/// The nodes, the network and the event queue.
pub(crate) struct SimCluster {
    pub(crate) clock: Arc<FakeClock>,
    pub(crate) rng: Rng,
    pub(crate) hosts: Vec<SimHost>,
    pub(crate) network: Network,
    pub(crate) fault: Option<Fault>,
    /// Responses to clients: request id, node and outcome.
    pub(crate) responses: Vec<(u64, usize, Outcome<Reply>)>,
    /// The first violated invariant.
    pub(crate) violation: Option<String>,
    addresses: BTreeMap<NodeId, usize>,
    fingerprints: Fingerprints,
    queue: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    trace: Xxh3,
    seed: u64,
}

/// Collects the messages that a node sends in one iteration.
struct Outbox(Vec<(NodeId, Message)>);

impl Transport for Outbox {
    fn send(&mut self, to: NodeId, message: Message) -> bool {
        self.0.push((to, message));
        true
    }
}

impl SimCluster {
    pub(crate) fn new(nodes: usize, seed: u64, fault: Option<Fault>) -> SimCluster {
        let new_host = |_| SimHost {
            disk: MemoryDisk::new(),
            replica: None,
            incarnation: 0,
            paused_until: 0,
            next_run: u64::MAX,
            last_request_id: 0,
            client_requests: BTreeMap::new(),
            next_membership_check: 0,
            next_reopen: 0,
        };
        let mut cluster = SimCluster {
            clock: Arc::default(),
            rng: Rng::new(seed),
            hosts: (0..nodes).map(new_host).collect(),
            network: Network::default(),
            fault,
            responses: Vec::new(),
            violation: None,
            addresses: BTreeMap::new(),
            fingerprints: Fingerprints::default(),
            queue: BTreeMap::new(),
            sequence: 0,
            trace: Xxh3::new(),
            seed,
        };
        (0..nodes).for_each(|node| cluster.start(node));
        cluster
    }

    pub(crate) fn now(&self) -> u64 {
        self.clock.now().0
    }

    pub(crate) fn schedule(&mut self, time: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((time, self.sequence), event);
    }

    /// Processes node events before `end`, and returns the next event that the caller must handle.
    pub(crate) fn next_event(&mut self, end: u64) -> Option<Event> {
        while self.violation.is_none() {
            let first = self.queue.first_entry().filter(|first| first.key().0 < end)?;
            let ((time, _), event) = first.remove_entry();
            self.clock.0.store(time, Ordering::Relaxed);
            match event {
                Event::Deliver { to, from, message } => self.deliver(to, from, message),
                Event::Run { node, incarnation } if self.hosts[node].incarnation == incarnation => {
                    self.run_node(node)
                }
                Event::WriteSnapshot { node, incarnation, job }
                    if self.hosts[node].incarnation == incarnation =>
                {
                    let result =
                        self.hosts[node].replica.as_mut().map(|replica| replica.finish_snapshot(job()));
                    self.handle_result(node, result.unwrap_or(Ok(())));
                }
                Event::Run { .. } | Event::WriteSnapshot { .. } => {}
                Event::Start { node } => self.start(node),
                other => return Some(other),
            }
            if !self.responses.is_empty() {
                return Some(Event::Responses);
            }
        }
        None
    }

    /// A hash of all events so far.
    pub(crate) fn trace(&self) -> u64 {
        self.trace.digest()
    }

    fn record_trace(&mut self, bytes: &[u8], node: usize) {
        self.trace.update(&self.now().to_le_bytes());
        self.trace.update(&[node as u8]);
        self.trace.update(bytes);
    }

    fn start(&mut self, node: usize) {
        if self.hosts[node].replica.is_some() {
            return;
        }
        self.record_trace(b"start", node);
        let clock: Arc<dyn Clock> = self.clock.clone();
        let state =
            State::new(Machine::new(), WatchHub::new(1000, self.fault == Some(Fault::MissedWakeup)), clock);
        let divergent_value = (self.fault == Some(Fault::Nondeterminism)).then_some(node as u64);
        let machine = CheckedMachine {
            inner: RaftStateMachine { state, metrics: Metrics::new(&Scope::new("registry")) },
            fingerprints: self.fingerprints.clone(),
            divergent_value,
        };
        // Alternate between multi-chunk and single-chunk snapshots, which fail in different ways.
        let chunk_bytes = if self.seed.is_multiple_of(2) { 200 } else { Settings::default().chunk_bytes };
        let settings = Settings {
            snapshot_bytes: 8 * 1024,
            segment_bytes: 4 * 1024,
            trailing_entries: 10,
            chunk_bytes,
            seed: self.seed ^ (node as u64 + 1) << 32 ^ self.hosts[node].incarnation << 48,
            failpoint: self.fault.and_then(Fault::failpoint),
            ..Settings::default()
        };
        let host = &mut self.hosts[node];
        host.incarnation += 1;
        match Replica::open(host.disk.clone(), machine, settings, Mono(self.clock.now().0)) {
            Ok(replica) => {
                self.addresses.insert(replica.core().me(), node);
                host.replica = Some(replica);
                self.wake(node, self.now());
            }
            // An injected I/O error, not corruption: retry later.
            Err(error) if error.is_disk_error() => {
                self.schedule(self.now() + 300 * MS, Event::Start { node });
            }
            Err(error) => self.violation = Some(format!("node {node} cannot recover from its disk: {error}")),
        }
    }

    /// Kills a node's process. With `power_loss`, its disk also loses unsynced data.
    pub(crate) fn kill(&mut self, node: usize, power_loss: bool) {
        self.record_trace(if power_loss { b"power" } else { b"kill" }, node);
        let host = &mut self.hosts[node];
        let Some(replica) = host.replica.take() else { return };
        let id = replica.core().me();
        drop(replica);
        host.incarnation += 1;
        host.next_run = u64::MAX;
        host.client_requests.clear();
        if power_loss {
            host.disk.crash(&mut self.rng);
        }
        host.disk.set_free_space(None);
        // Peers see the connection close, except after a power loss.
        if !power_loss {
            let now = Mono(self.now());
            for other in self.hosts.iter_mut().filter_map(|host| host.replica.as_mut()) {
                other.disconnected(now, id);
            }
        }
    }

    /// Submits a client's request to a node. Returns false if the node is down.
    pub(crate) fn submit(&mut self, node: usize, request_id: u64, request: Request) -> bool {
        let now = self.now();
        let host = &mut self.hosts[node];
        let Some(replica) = host.replica.as_mut().filter(|replica| replica.accepts(Mono(now), &request))
        else {
            return false;
        };
        host.last_request_id += 1;
        host.client_requests.insert(host.last_request_id, request_id);
        replica.submit(Mono(now), host.last_request_id, request);
        self.wake(node, now);
        true
    }

    fn deliver(&mut self, to: usize, from: NodeId, message: Message) {
        let now = self.now();
        let until = self.hosts[to].paused_until;
        if now < until {
            // The kernel buffers the message until the process resumes.
            return self.schedule(until, Event::Deliver { to, from, message });
        }
        let mut bytes = BytesMut::new();
        wire::encode(&message, &mut bytes);
        self.record_trace(&bytes, to);
        let Some(replica) = self.hosts[to].replica.as_mut() else {
            return;
        };
        let received = replica.receive(Mono(now), from, message);
        self.handle_result(to, received);
        self.wake(to, now);
    }

    fn wake(&mut self, node: usize, time: u64) {
        let host = &mut self.hosts[node];
        let time = time.max(host.paused_until);
        if host.next_run > time {
            host.next_run = time;
            let incarnation = host.incarnation;
            self.schedule(time, Event::Run { node, incarnation });
        }
    }

    fn run_node(&mut self, node: usize) {
        let now = self.now();
        let host = &mut self.hosts[node];
        // This event was superseded by an earlier one.
        if host.next_run != now {
            return;
        }
        host.next_run = u64::MAX;
        if now < host.paused_until {
            return self.wake(node, now);
        }
        let Some(replica) = host.replica.as_mut() else { return };
        if replica.is_suspended() && now >= host.next_reopen {
            host.next_reopen = now + REOPEN_INTERVAL;
            let result = replica.reopen(Mono(now));
            self.handle_result(node, result);
            return self.wake(node, now);
        }
        let mut outbox = Outbox(Vec::new());
        let mut outcomes = Vec::new();
        let result = replica.run_once(Mono(now), &mut outbox, &mut |request_id, outcome| {
            outcomes.push((request_id, outcome))
        });
        // The sync blocks the node, occasionally for a long time.
        let sync_time = MS / 20
            + self.rng.below(MS)
            + if self.rng.below(500) == 0 { self.rng.below(200 * MS) } else { 0 };
        let (me, next) = (replica.core().me(), replica.next_deadline(Mono(now)).0.max(now + sync_time));
        for (request_id, outcome) in outcomes {
            if let Some(client_request_id) = host.client_requests.remove(&request_id) {
                self.responses.push((client_request_id, node, outcome));
            }
        }
        let job = replica.maybe_start_snapshot();
        for (to, message) in outbox.0 {
            let Some(to) = self.addresses.get(&to).copied() else { continue };
            for arrival in self.network.arrival_times(now, (node, to), &message, &mut self.rng) {
                self.schedule(arrival, Event::Deliver { to, from: me, message: message.clone() });
            }
        }
        if let Some(job) = job {
            let (incarnation, later) = (self.hosts[node].incarnation, now + self.rng.below(50 * MS));
            self.schedule(later, Event::WriteSnapshot { node, incarnation, job: Box::new(job) });
        }
        if self.handle_result(node, result) {
            self.ensure_membership(node);
            self.wake(node, next);
        }
    }

    /// Returns whether the node is still healthy. After a disk error it is suspended, and after other errors of
    /// its storage it is restarted, as by a supervisor. A state machine error is a violation.
    fn handle_result(&mut self, node: usize, result: Result<(), ReplicaError>) -> bool {
        match result {
            Ok(()) => true,
            Err(ReplicaError::StateMachine { reason, .. }) => {
                self.violation = Some(format!("node {node}: {reason}"));
                false
            }
            Err(error) if error.is_disk_error() => {
                self.suspend(node);
                false
            }
            Err(_) => {
                self.kill(node, false);
                self.schedule(self.now() + 300 * MS, Event::Start { node });
                false
            }
        }
    }

    fn suspend(&mut self, node: usize) {
        let now = self.now();
        let host = &mut self.hosts[node];
        let Some(replica) = host.replica.as_mut() else { return };
        replica.suspend(Mono(now), &mut |request_id, outcome| {
            if let Some(client_request_id) = host.client_requests.remove(&request_id) {
                self.responses.push((client_request_id, node, outcome));
            }
        });
        self.wake(node, now + REOPEN_INTERVAL);
    }

    /// Takes the node's next step to bootstrap or join the cluster.
    fn ensure_membership(&mut self, node: usize) {
        let now = self.now();
        let seed_peer = |(index, host): (usize, &SimHost)| {
            let peer_info = |replica: &Replica<CheckedMachine, MemoryDisk>| PeerInfo {
                id: replica.core().me(),
                address: address(index),
                cluster: replica.cluster(),
                wants_vote: true,
                restore: RestoreRole::NoBackup,
            };
            SeedPeer { address: address(index), info: host.replica.as_ref().map(peer_info) }
        };
        let others = self.hosts.iter().enumerate().filter(|(index, _)| *index != node);
        let seeds: Vec<_> = others.map(seed_peer).collect();
        let host = &mut self.hosts[node];
        let Some(replica) = host
            .replica
            .as_mut()
            .filter(|replica| !replica.is_suspended() && now >= host.next_membership_check)
        else {
            return;
        };
        host.next_membership_check = now + 100 * MS;
        let me = Member { id: replica.core().me(), name: address(node), address: address(node) };
        let (cluster, members) = (replica.cluster(), replica.core().members());
        let request = match bootstrap::next_action(&me, true, cluster, members, &seeds) {
            BootstrapAction::Wait => return,
            BootstrapAction::Bootstrap => {
                let result = replica.bootstrap(Mono(now), self.seed | 1, &me.name, &me.address);
                self.handle_result(node, result);
                return;
            }
            BootstrapAction::Follow(upstream) => return replica.follow(Some(upstream)),
            BootstrapAction::Replace(stale) => Request::ReplaceVoter(stale),
            BootstrapAction::Join => Request::AddVoter(me),
        };
        host.next_membership_check = now + 1000 * MS;
        host.last_request_id += 1;
        replica.submit(Mono(now), host.last_request_id, request);
    }
}

fn address(node: usize) -> String {
    format!("n{node}")
}
