//! Simulated clients and watchers. Each client has one request in flight and records it in the history.

use seawall_consensus::Outcome;
use seawall_consensus::message::Request;
use seawall_drill::check::linearizable::Outcome::{Completed, Failed, Unknown};
use seawall_drill::check::linearizable::key::{Key, KeyResponse, KeyValue, Operation};
use seawall_drill::check::linearizable::{self, Call, History};
use seawall_registry::machine::{Command, Reply, Topic};
use seawall_registry::storage;
use seawall_registry::watch::Watcher;

use crate::cluster::{Event, SimCluster};
use crate::machine::Fault;
use crate::network::MS;

/// Few keys, so that operations conflict.
const KEYS: u64 = 5;
/// How long a client waits before it tries another node.
const REQUEST_TIMEOUT: u64 = 1500 * MS;

pub(crate) struct Clients {
    clients: Vec<Client>,
    watchers: Vec<WatchClient>,
    /// Every operation and its outcome.
    pub(crate) history: History<Key>,
    /// Counts of completed requests and of requests with an unknown outcome.
    pub(crate) completed: usize,
    pub(crate) unknown: usize,
    last_value: u64,
}

#[derive(Default)]
struct Client {
    node: usize,
    /// The sequence number of the current request.
    sequence: u64,
    in_flight: Option<(String, Operation, u64)>,
    /// The last index it read of each key, for conditional writes.
    indexes: [u64; KEYS as usize],
}

/// Watches one key, and moves between nodes.
#[derive(Default)]
struct WatchClient {
    node: usize,
    sequence: u64,
    /// The subscription and the node's incarnation (which start of it this is); a restart drops
    /// subscriptions.
    subscription: Option<(u64, Watcher)>,
    last_index: u64,
}

/// Client ids from here on are watchers.
const FIRST_WATCHER_ID: usize = 1000;

impl Clients {
    pub(crate) fn new(clients: usize, watchers: usize, cluster: &mut SimCluster) -> Clients {
        for client in (0..clients).chain(FIRST_WATCHER_ID..FIRST_WATCHER_ID + watchers) {
            cluster.schedule(1000 * MS, Event::Client { id: client, sequence: 0 });
        }
        Clients {
            clients: (0..clients).map(|_| Client::default()).collect(),
            watchers: (0..watchers).map(|_| WatchClient::default()).collect(),
            history: History::default(),
            completed: 0,
            unknown: 0,
            last_value: 0,
        }
    }

    /// Ends the run: requests still in flight have an unknown outcome.
    pub(crate) fn finish(&mut self, cluster: &SimCluster) {
        (0..self.clients.len()).for_each(|id| self.complete(cluster, id, Unknown));
    }

    /// Sends a client's next request, after timing out the previous one if it is still in flight.
    pub(crate) fn step(&mut self, cluster: &mut SimCluster, id: usize, sequence: u64) {
        if let Some(watcher) = id.checked_sub(FIRST_WATCHER_ID) {
            return self.check_watcher(cluster, watcher);
        }
        if self.clients[id].sequence != sequence {
            return;
        }
        if self.clients[id].in_flight.is_some() {
            self.complete(cluster, id, Unknown);
            self.clients[id].node = cluster.rng.below(cluster.hosts.len() as u64) as usize;
        }
        self.last_value += 1;
        let key = cluster.rng.below(KEYS);
        let (client, value) = (&mut self.clients[id], self.last_value);
        let index = client.indexes[key as usize];
        let operation = match cluster.rng.below(10) {
            0..4 => Operation::Read,
            4..7 => Operation::Write { value },
            7 => Operation::Cas { value, index },
            8 => Operation::Delete,
            _ => Operation::DeleteCas { index: index.max(1) },
        };
        client.sequence += 1;
        let (name, request_id) = (format!("k{key}"), make_request_id(id, client.sequence));
        client.in_flight = Some((name.clone(), operation, cluster.now()));
        let node = client.node;
        if cluster.submit(node, request_id, request(&name, operation)) {
            self.schedule(cluster, id, REQUEST_TIMEOUT);
        } else {
            // The node is down: connection refused.
            self.complete(cluster, id, Failed);
            self.clients[id].node = cluster.rng.below(cluster.hosts.len() as u64) as usize;
            self.schedule(cluster, id, 20 * MS);
        }
    }

    pub(crate) fn handle_responses(&mut self, cluster: &mut SimCluster) {
        for (request_id, node, outcome) in std::mem::take(&mut cluster.responses) {
            let (id, sequence) = ((request_id >> 32) as usize, request_id & u64::from(u32::MAX));
            if let Some(watcher) = id.checked_sub(FIRST_WATCHER_ID) {
                if self.watchers[watcher].sequence == sequence {
                    self.subscribe(cluster, watcher, outcome == Outcome::ReadReady);
                }
                continue;
            }
            if self.clients[id].sequence != sequence || self.clients[id].in_flight.is_none() {
                continue;
            }
            let result = match outcome {
                Outcome::Applied(Reply::Done) => Completed(KeyResponse::Done),
                Outcome::Applied(_) => Completed(KeyResponse::Rejected),
                Outcome::ReadReady => Completed(self.read_key(cluster, id, node)),
                Outcome::Rejected(_) => Failed,
                Outcome::Unknown | Outcome::MembershipChanged | Outcome::CallReply(_) => Unknown,
            };
            self.complete(cluster, id, result);
            self.clients[id].sequence += 1;
            let pause = cluster.rng.below(20 * MS);
            self.schedule(cluster, id, pause);
        }
    }

    fn schedule(&self, cluster: &mut SimCluster, id: usize, pause: u64) {
        let sequence = self.clients[id].sequence;
        cluster.schedule(cluster.now() + pause, Event::Client { id, sequence });
    }

    fn read_key(&mut self, cluster: &SimCluster, id: usize, node: usize) -> KeyResponse {
        let Some((key, ..)) = &self.clients[id].in_flight else { return KeyResponse::Value(None) };
        let replica = cluster.hosts[node].replica.as_ref();
        let entry = replica.and_then(|replica| replica.machine().state().machine().key(key));
        let seen = entry.map(|entry| KeyValue {
            value: entry.value.first_chunk().map_or(0, |value| u64::from_le_bytes(*value)),
            index: entry.modified,
            lock_index: 0,
            session: None,
        });
        let key_number = key[1..].parse::<usize>().unwrap_or(0);
        self.clients[id].indexes[key_number] = seen.map_or(0, |seen| seen.index);
        KeyResponse::Value(seen)
    }

    fn complete(&mut self, cluster: &SimCluster, id: usize, outcome: linearizable::Outcome<KeyResponse>) {
        let Some((key, operation, start)) = self.clients[id].in_flight.take() else { return };
        match outcome {
            Completed(_) => self.completed += 1,
            Unknown => self.unknown += 1,
            Failed => {}
        }
        self.history.push(&key, Call { client: id as u64, operation, outcome, start, end: cluster.now() });
    }

    /// Checks that a watcher was woken if its key changed, and occasionally moves it to another node.
    fn check_watcher(&mut self, cluster: &mut SimCluster, watcher_id: usize) {
        let pause = 5 * MS + cluster.rng.below(50 * MS);
        let id = FIRST_WATCHER_ID + watcher_id;
        cluster.schedule(cluster.now() + pause, Event::Client { id, sequence: 0 });
        let should_move = cluster.rng.below(20) == 0;
        let client = &mut self.watchers[watcher_id];
        let host = &cluster.hosts[client.node];
        let state = host.replica.as_ref().map(|replica| replica.machine().state().clone());
        if let (Some((incarnation, watcher)), Some(state)) = (&client.subscription, state)
            && *incarnation == host.incarnation
        {
            let index = state.machine().index_of(&topic(watcher_id));
            if index > client.last_index && !watcher.has_changed() {
                cluster.violation = Some(format!(
                    "node {}: watcher of {:?} at index {} was not woken for index {index}",
                    client.node,
                    topic(watcher_id),
                    client.last_index
                ));
            }
            if index > client.last_index {
                client.subscription =
                    state.hub.subscribe(&topic(watcher_id)).ok().map(|watcher| (host.incarnation, watcher));
                client.last_index = state.machine().index_of(&topic(watcher_id));
            }
            if !should_move {
                return;
            }
        }
        // Like a client that repeats a blocking query: the new node must not be behind the index it has seen.
        client.subscription = None;
        client.node = cluster.rng.below(cluster.hosts.len() as u64) as usize;
        client.sequence += 1;
        let (node, sequence) = (client.node, client.sequence);
        if cluster.fault == Some(Fault::StaleWatch) {
            return self.subscribe(cluster, watcher_id, true);
        }
        cluster.submit(node, make_request_id(id, sequence), Request::ReadIndex);
    }

    fn subscribe(&mut self, cluster: &mut SimCluster, watcher_id: usize, is_caught_up: bool) {
        let client = &mut self.watchers[watcher_id];
        let host = &cluster.hosts[client.node];
        let Some(replica) = host.replica.as_ref().filter(|_| is_caught_up) else { return };
        let state = replica.machine().state();
        client.subscription =
            state.hub.subscribe(&topic(watcher_id)).ok().map(|watcher| (host.incarnation, watcher));
        let index = state.machine().index_of(&topic(watcher_id));
        if index < client.last_index {
            let (node, last_index) = (client.node, client.last_index);
            cluster.violation =
                Some(format!("node {node}: watcher's index went back from {last_index} to {index}"));
        }
        client.last_index = index;
    }
}

fn topic(watcher: usize) -> Topic {
    Topic::Key(format!("k{}", watcher as u64 % KEYS))
}

fn make_request_id(id: usize, sequence: u64) -> u64 {
    (id as u64) << 32 | sequence
}

fn request(key: &str, operation: Operation) -> Request {
    let put = |value: u64, cas| {
        let (key, value) = (key.to_owned(), value.to_le_bytes().to_vec());
        Command::Put { key, value, flags: 0, cas }
    };
    let command = match operation {
        Operation::Write { value } => put(value, None),
        Operation::Cas { value, index } => put(value, Some(index)),
        Operation::Delete => Command::Delete { key: key.to_owned(), cas: None },
        Operation::DeleteCas { index } => Command::Delete { key: key.to_owned(), cas: Some(index) },
        _ => return Request::ReadIndex,
    };
    Request::Propose(storage::encode(&command))
}
