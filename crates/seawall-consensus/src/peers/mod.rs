//! TCP transport between Raft nodes.
//!
//! Every node dials every other. It sends on its outbound connections and receives on its inbound ones, so
//! there is no tie-break over which side dials, and a one-way partition affects only one direction. An
//! outbound connection receives only the peer's [`hello::Hello`], which is resent when it changes, for
//! example when the peer joins a cluster.
//!
//! A message is dropped if its queue is full or there is no connection. Raft resends what matters, and a
//! backlog would only deliver stale messages first.

use std::collections::btree_map::{BTreeMap, Entry};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use seawall_net::resolve::Resolver;
use seawall_net::tasks::Tasks;
use seawall_policy::retry::{self, Backoff, Jitter};
use seawall_policy::{Outcome, Rng};
use socket2::TcpKeepalive;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::entry::NodeId;
use crate::message::Message;
use crate::wire;

mod channel;
mod hello;
mod secret;
#[cfg(test)]
mod tests;

pub use hello::Hello;
pub(crate) use secret::Key;
pub use secret::Secret;

use channel::{Channel, ConnectionError};

/// Maximum messages queued per peer; each holds up to 1 MiB of entries.
const QUEUE_MAX: usize = 256;
/// Maximum connections that have not finished the handshake. At the limit the oldest is closed, so idle
/// connections cannot lock out real peers.
const PENDING_HANDSHAKES_MAX: usize = 64;
/// Maximum addresses dialed: enough for seven voters, the learners and nodes that are being replaced.
const NODES_MAX: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum reconnect delay, so that peers that keep disconnecting do not spin.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(25);
/// The maximum reconnect delay, and the number of failures after which it is reached.
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(1);
const BACKOFF_STEPS: u32 = 7;
/// TCP keepalive interval. The accepting side sends nothing, so it would otherwise keep a dead connection
/// forever.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// A peer that does not acknowledge data for this long is considered down. By default the kernel retransmits
/// for about 15 minutes with growing delays, so recovery from a partition would take minutes.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub enum PeerEvent {
    Message {
        from: NodeId,
        message: Message,
    },
    /// An outbound connection is ready, or its peer sent a new [`Hello`].
    Connected {
        /// The address that was dialed.
        address: String,
        hello: Hello,
        /// Accepts complete frames for the peer.
        queue: mpsc::Sender<Bytes>,
    },
    /// The node at this address has the same id as this node.
    DuplicateId {
        /// The address that was dialed.
        address: String,
        /// True if it is another process on a copy of this node's data; false if it is this node itself.
        is_copy: bool,
    },
    /// A connection to or from the peer closed.
    Disconnected(NodeId),
}

/// Receives [`PeerEvent`]s. An implementation may drop messages under load.
pub trait PeerEventHandler: Send + Sync + 'static {
    fn on_event(&self, event: PeerEvent);
}

/// All peer connections of one node.
pub struct Peers {
    /// This node's identity. Peers are notified when it changes.
    pub me: watch::Receiver<Hello>,
    /// The cluster's shared secret. Without it, every connection is trusted.
    pub secret: Option<Secret>,
    pub handler: Arc<dyn PeerEventHandler>,
    pub tasks: Tasks,
    resolver: Resolver,
    /// The addresses being dialed. Notifying one cuts its reconnect delay short.
    dialed: Mutex<BTreeMap<String, Arc<Notify>>>,
    /// The advertised address of the peer on each inbound connection.
    inbound: Mutex<Vec<String>>,
    /// Inbound connections still in the handshake, oldest first. Dropping a sender closes its connection.
    handshakes: Mutex<VecDeque<oneshot::Sender<()>>>,
}

impl Peers {
    #[must_use]
    pub fn new(
        me: watch::Receiver<Hello>,
        secret: Option<Secret>,
        handler: Arc<dyn PeerEventHandler>,
        tasks: Tasks,
        resolver: Resolver,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            me,
            secret,
            handler,
            tasks,
            resolver,
            dialed: Mutex::default(),
            inbound: Mutex::default(),
            handshakes: Mutex::default(),
        })
    }

    /// Maintains a connection to `address` from now on. If it is waiting to reconnect, it retries soon.
    pub fn dial(self: &Arc<Self>, address: &str) {
        let mut dialed = self.dialed();
        let is_full = dialed.len() >= NODES_MAX;
        match dialed.entry(address.to_owned()) {
            Entry::Occupied(entry) => entry.get().notify_one(),
            Entry::Vacant(_) if is_full || address == self.me.borrow().address => {}
            Entry::Vacant(slot) => {
                let retry_now = slot.insert(Arc::default()).clone();
                let task = self.clone().reconnect_loop(address.to_owned(), retry_now);
                self.tasks.connection("registry peer", task);
            }
        }
    }

    /// Stops dialing addresses that are not in `needed`. Peers with an inbound connection are kept, because
    /// responses to them need the outbound one.
    pub fn retain_addresses(&self, needed: &BTreeSet<String>) {
        let inbound = self.inbound();
        self.dialed().retain(|address, _| needed.contains(address) || inbound.contains(address));
    }

    fn inbound(&self) -> MutexGuard<'_, Vec<String>> {
        self.inbound.lock()
    }

    /// Whether half of the address limit is in use.
    #[must_use]
    pub fn is_near_limit(&self) -> bool {
        self.dialed().len() >= NODES_MAX / 2
    }

    fn dialed(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Notify>>> {
        self.dialed.lock()
    }

    /// Accepts connections until the system stops.
    pub async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = self.tasks.stopping() => return,
            };
            match accepted {
                Ok((stream, _)) => {
                    let evicted = self.reserve_handshake_slot();
                    self.tasks.connection("registry peer", self.clone().run_inbound(stream, evicted));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a registry peer connection");
                    self.tasks.sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Reserves a handshake slot. The receiver completes if a newer connection evicts this one.
    fn reserve_handshake_slot(&self) -> oneshot::Receiver<()> {
        let (slot, evicted) = oneshot::channel();
        let mut handshakes = self.handshakes.lock();
        handshakes.retain(|slot| !slot.is_closed());
        if handshakes.len() >= PENDING_HANDSHAKES_MAX {
            handshakes.pop_front();
        }
        handshakes.push_back(slot);
        evicted
    }

    async fn run_inbound(self: Arc<Self>, stream: TcpStream, evicted: oneshot::Receiver<()>) {
        let caller = stream.peer_addr().map(|addr| addr.to_string()).unwrap_or_default();
        let handshake = tokio::select! {
            handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.accept_handshake(stream)) => handshake.unwrap_or(Err(ConnectionError::Timeout)),
            _ = evicted => Err(ConnectionError::Timeout),
        };
        let (hello, mut channel) = match handshake {
            Ok(handshake) => handshake,
            Err(error) => {
                return tracing::warn!(caller, %error, "rejected a registry peer connection");
            }
        };
        // Dial back at once: a restarted node cannot take part until it receives messages.
        self.inbound().push(hello.address.clone());
        self.dial(&hello.address);
        let mut me = self.me.clone();
        let ended = loop {
            tokio::select! {
                frame = channel.read(wire::FRAME_MAX) => match frame {
                    Ok(frame) => match wire::decode(frame) {
                        Ok(message) if !self.is_other_cluster(&hello) => {
                            self.handler.on_event(PeerEvent::Message { from: hello.id, message });
                        }
                        Ok(_) => break ConnectionError::OtherCluster,
                        Err(error) => break ConnectionError::Malformed(error.0),
                    },
                    Err(error) => break error,
                },
                changed = me.changed() => {
                    let hello = me.borrow_and_update().clone();
                    if changed.is_err() || channel.write(&hello.frame()).await.is_err() {
                        break ConnectionError::Closed;
                    }
                }
            }
        };
        {
            let mut inbound = self.inbound();
            if let Some(position) = inbound.iter().position(|address| *address == hello.address) {
                inbound.swap_remove(position);
            }
        }
        if !matches!(ended, ConnectionError::Closed) {
            tracing::warn!(node = hello.name, error = %ended, "closed a registry peer connection");
        }
        self.handler.on_event(PeerEvent::Disconnected(hello.id));
    }

    fn is_other_cluster(&self, other: &Hello) -> bool {
        let ours = self.me.borrow().cluster;
        other.cluster.is_some() && ours.is_some() && other.cluster != ours
    }

    /// Exchanges [`Hello`]s; the dialing side sends first.
    async fn accept_handshake(&self, stream: TcpStream) -> Result<(Hello, Channel), ConnectionError> {
        set_socket_options(&stream);
        let mut channel = Channel::accept(stream, self.secret.as_ref()).await?;
        let hello = Hello::decode(&channel.read(hello::BYTES_MAX).await?)?;
        let me = self.me.borrow().clone();
        channel.write(&me.frame()).await?;
        me.check_compatible(&hello)?;
        Ok((hello, channel))
    }

    async fn reconnect_loop(self: Arc<Self>, address: String, retry_now: Arc<Notify>) {
        let policy = reconnect_policy();
        let mut rng = Rng::new(self.me.borrow().id.0);
        let (mut failures, mut logged) = (0, String::new());
        // If the address was removed and added again, a newer task dials it.
        let is_current = |entry: &Arc<Notify>| Arc::ptr_eq(entry, &retry_now);
        while self.dialed().get(&address).is_some_and(is_current) && !self.tasks.is_stopping() {
            let (error, was_connected) = self.run_outbound(&address).await;
            if matches!(error, ConnectionError::SelfConnection) {
                return;
            }
            if was_connected {
                (failures, logged) = (0, String::new());
            } else {
                failures += 1;
                // Log each cause once. `Status::unreachable` reports voters that stay down.
                if std::mem::replace(&mut logged, error.to_string()) != logged {
                    tracing::info!(address, %error, "registry peer is unreachable");
                }
            }
            // A retry policy has a limited number of attempts, so repeat its last delay.
            let step = failures.clamp(1, BACKOFF_STEPS);
            let after =
                match policy.next(step, Outcome::Failed, true, Duration::ZERO, Duration::MAX, &mut rng) {
                    retry::Next::Again { after, .. } | retry::Next::Elsewhere { after, .. } => after,
                    retry::Next::Stop(_) => RECONNECT_DELAY_MAX,
                };
            tokio::select! {
                _ = self.tasks.sleep(after) => {}
                () = retry_now.notified() => {
                    failures = 0;
                    self.tasks.sleep(RECONNECT_DELAY_MIN).await;
                }
            }
        }
    }

    /// Sends to one peer until the connection ends. Returns the cause and whether the handshake completed.
    async fn run_outbound(&self, address: &str) -> (ConnectionError, bool) {
        // Reconnect if this node's `Hello` changes, so that the peer never has a stale one.
        let mut me = self.me.clone();
        me.mark_unchanged();
        let mut channel = match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.connect(address)).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return (error, false),
            Err(_) => return (ConnectionError::Timeout, false),
        };
        let (queue, mut frames) = mpsc::channel::<Bytes>(QUEUE_MAX);
        let mut peer_id: Option<NodeId> = None;
        let mut handshake_timeout = std::pin::pin!(tokio::time::sleep(HANDSHAKE_TIMEOUT));
        let ended = loop {
            tokio::select! {
                frame = frames.recv() => {
                    let Some(first) = frame else { break ConnectionError::Closed };
                    if let Err(error) = channel.write(&coalesce(first, &mut frames)).await {
                        break error;
                    }
                }
                response = channel.read(hello::BYTES_MAX) => {
                    let hello = match response.and_then(|response| Hello::decode(&response)) {
                        Ok(hello) => hello,
                        Err(error) => break error,
                    };
                    let compatible = self.me.borrow().check_compatible(&hello);
                    if let Err(error) = compatible {
                        if matches!(error, ConnectionError::SelfConnection | ConnectionError::DuplicateId) {
                            self.handler.on_event(PeerEvent::DuplicateId { address: address.to_owned(), is_copy: matches!(error, ConnectionError::DuplicateId) });
                        }
                        break error;
                    }
                    peer_id = Some(hello.id);
                    self.handler.on_event(PeerEvent::Connected { address: address.to_owned(), hello, queue: queue.clone() });
                }
                _ = me.changed() => break ConnectionError::Closed,
                () = &mut handshake_timeout, if peer_id.is_none() => break ConnectionError::Timeout,
            }
        };
        if let Some(id) = peer_id {
            self.handler.on_event(PeerEvent::Disconnected(id));
        }
        (ended, peer_id.is_some())
    }

    async fn connect(&self, address: &str) -> Result<Channel, ConnectionError> {
        let mut stream = Err(ConnectionError::Timeout);
        for addr in self.resolver.resolve(address).await.map_err(std::io::Error::other)? {
            let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await;
            stream = connected.map_or(Err(ConnectionError::Timeout), |connected| Ok(connected?));
            if stream.is_ok() {
                break;
            }
        }
        let stream = stream?;
        set_socket_options(&stream);
        let mut channel = Channel::connect(stream, self.secret.as_ref()).await?;
        let me = self.me.borrow().clone();
        channel.write(&me.frame()).await?;
        Ok(channel)
    }
}

/// Joins `first` and the frames queued behind it into one write.
fn coalesce(first: Bytes, frames: &mut mpsc::Receiver<Bytes>) -> Bytes {
    if frames.is_empty() {
        return first;
    }
    let mut batch = BytesMut::from(&first[..]);
    while batch.len() < wire::APPEND_BYTES_MAX
        && let Ok(next) = frames.try_recv()
    {
        batch.extend_from_slice(&next);
    }
    batch.freeze()
}

/// Reconnect backoff, kept short so that a restarted node is reached quickly.
fn reconnect_policy() -> retry::Policy {
    retry::Policy {
        attempts: BACKOFF_STEPS + 1,
        within: Duration::MAX,
        backoff: Backoff {
            schedule: Vec::new(),
            base: RECONNECT_DELAY_MIN,
            factor: 2.0,
            max: RECONNECT_DELAY_MAX,
        },
        jitter: Jitter::Symmetric { ratio: 0.5 },
        ..retry::Policy::default()
    }
}

/// Disables Nagle's algorithm and speeds up the detection of dead peers. Errors are ignored: the connection
/// still works, only more slowly.
fn set_socket_options(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    drop(socket.set_tcp_nodelay(true));
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    drop(socket.set_tcp_keepalive(&keepalive));
    drop(socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT)));
}

#[derive(Default)]
pub struct SendQueues(BTreeMap<NodeId, mpsc::Sender<Bytes>>);

impl SendQueues {
    pub fn open(&mut self, to: NodeId, queue: mpsc::Sender<Bytes>) {
        self.0.insert(to, queue);
    }

    #[must_use]
    pub fn is_open(&self, to: NodeId) -> bool {
        self.0.get(&to).is_some_and(|queue| !queue.is_closed())
    }

    /// Removes the peer's queue if its connection has closed.
    pub fn close(&mut self, to: NodeId) {
        if self.0.get(&to).is_some_and(mpsc::Sender::is_closed) {
            self.0.remove(&to);
        }
    }
}

impl crate::Transport for SendQueues {
    fn send(&mut self, to: NodeId, message: Message) -> bool {
        // A full queue means a slow peer and a closed one a lost peer. Raft recovers from both.
        let Some(queue) = self.0.get(&to).filter(|queue| queue.capacity() > 0) else { return false };
        let frame = channel::frame(wire::encoded_size_hint(&message), |out| wire::encode(&message, out));
        queue.try_send(frame).is_ok()
    }
}
