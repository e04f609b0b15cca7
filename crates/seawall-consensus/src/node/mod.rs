//! A running Raft node: a [`Replica`] on a dedicated thread, connected to its peers.
//!
//! The thread only runs the replica's loop, so slow requests never delay heartbeats and disk I/O never blocks
//! in-memory reads. All inputs that arrive during one iteration are handled together in the next, so under
//! load one fsync serves hundreds of writes.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use seawall_log::Directory;
use seawall_net::host::{End, Fault, Host};
use seawall_net::resolve::Resolver;
use seawall_policy::{Clock, Mono};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::core::Timing;
use crate::entry::{Members, NodeId};
use crate::message::{Rejection, Request};
use crate::peers::{Hello, PeerEvent, PeerEventHandler, Peers, Secret};
use crate::replica::{
    Caller, Outcome, Replica, ReplicaError, SavedSnapshot, Settings, SnapshotWriter, StateMachine,
};
use crate::restored::{RestoreRole, RestoreWait};

mod thread;

use thread::{Handles, RaftThread};

/// Maximum inputs per iteration.
const INPUTS_MAX: usize = 10_000;
/// Minimum size of a log segment, because starting one costs four fsyncs.
const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// Maximum requests and messages queued for the thread.
const QUEUED_INPUTS_MAX: usize = 100_000;
/// How long a caller waits for the thread, which responds within 7 s unless its disk hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub name: String,
    /// The `host:port` advertised to peers.
    pub address: String,
    /// Addresses of other nodes, to bootstrap a cluster with or to join.
    pub seeds: Vec<String>,
    /// Whether to become a voter or stay a learner.
    pub wants_vote: bool,
    /// Bootstrap a cluster immediately, without asking the seeds. Other nodes join it.
    pub force_bootstrap: bool,
    pub timing: Timing,
    /// Log size in bytes that triggers a snapshot and compaction.
    pub log_bytes_max: u64,
}

/// A node's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub me: NodeId,
    /// The cluster id, once the node has bootstrapped or joined one.
    pub cluster: Option<u64>,
    pub leader: Option<NodeId>,
    /// Whether this node is the leader and has applied all earlier terms; see [`Replica::is_active_leader`].
    pub is_active_leader: bool,
    pub term: u64,
    pub members: Arc<Members>,
    /// The other voters to which this node has no connection.
    pub unreachable: Vec<NodeId>,
    /// Why a restored node has no cluster yet.
    pub restore_wait: Option<RestoreWait>,
    /// Why the node cannot write its log. It only serves reads meanwhile. A sole voter stays the leader,
    /// because nothing can be committed without it.
    pub disk_error: Option<Arc<str>>,
}

impl Status {
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.members.contains(self.me)
    }
}

/// Values that change with every iteration, published through atomics.
#[derive(Debug, Default)]
struct Gauges {
    /// Last contact with the leader, in nanoseconds on this process's clock; 0 means never.
    last_contact: AtomicU64,
    log_bytes: AtomicU64,
    learners: AtomicUsize,
    /// Snapshots taken since start-up.
    snapshots: AtomicU64,
    queued: AtomicUsize,
}

/// An input to the Raft thread.
enum Input<R> {
    Peer(PeerEvent),
    Request(Request, oneshot::Sender<Outcome<R>>),
    ProposeInTerm { command: Bytes, term: u64, done: oneshot::Sender<Outcome<R>> },
    CallReply(Caller, Bytes),
    TransferLeadership(Option<NodeId>, oneshot::Sender<Result<(), Rejection>>),
    SnapshotSaved(Result<SavedSnapshot, ReplicaError>),
    Backup(oneshot::Sender<Option<SnapshotWriter>>),
    AddSeed(String),
}

/// An application request to the leader, from this node or another.
pub struct IncomingCall {
    pub body: Bytes,
    caller: Caller,
    reply_to: Arc<dyn Fn(Caller, Bytes) + Send + Sync>,
}

impl IncomingCall {
    pub fn reply(self, body: Bytes) {
        (self.reply_to)(self.caller, body);
    }
}

/// A handle to a running node. The node stops when the receiver of its [`IncomingCall`]s is dropped.
pub struct Node<R> {
    inbox: Inbox<R>,
    clock: Arc<dyn Clock>,
    /// After this long without an iteration, another node may have been elected.
    stall_timeout: Duration,
    pub status: watch::Receiver<Status>,
}

impl<R> Clone for Node<R> {
    fn clone(&self) -> Node<R> {
        Node { inbox: self.inbox.clone(), clock: self.clock.clone(), status: self.status.clone(), ..*self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request had no effect.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The request may or may not have taken effect. Read the state to find out.
    #[error("the outcome is unknown")]
    OutcomeUnknown,
}

/// Starts a node with its data in `dir`, accepting peers on `listener`. Without one it can only be a sole voter.
pub async fn start<M: StateMachine>(
    dir: &Path,
    machine: M,
    config: NodeConfig,
    listener: Option<TcpListener>,
    secret: Option<Secret>,
    host: &Host,
) -> Result<(Node<M::Reply>, tokio::sync::mpsc::Receiver<IncomingCall>), ReplicaError> {
    let (path, clock) = (dir.to_owned(), host.clock.clone());
    // A new node's id derives from this seed, and two nodes must never share an id. So it comes from the OS,
    // not from a configured seed that may have been copied.
    let seed = RandomState::new().hash_one(dir);
    let (snapshot_bytes, stall_timeout) = (config.log_bytes_max, config.timing.election * 2);
    // Compaction deletes whole segments, so they must be smaller than the size limit of the log.
    let segment_bytes = (snapshot_bytes / 4).clamp(SEGMENT_BYTES_MIN, Settings::default().segment_bytes);
    let settings =
        Settings { timing: config.timing, seed, snapshot_bytes, segment_bytes, ..Settings::default() };
    let (force_bootstrap, name, address) =
        (config.force_bootstrap, config.name.clone(), config.address.clone());
    let skips_peers = host.plants.has("bootstrap-after-restore");
    let open = move || {
        let disk = Directory::open(&path).map_err(|source| ReplicaError::DataDir { path, source })?;
        let mut replica = Replica::open(disk, machine, settings, clock.now())?;
        let is_forced = force_bootstrap || (skips_peers && replica.restored().is_some());
        if is_forced && replica.cluster().is_none() {
            replica.bootstrap(clock.now(), new_cluster_id(&address), &name, &address)?;
        }
        Ok::<_, ReplicaError>(replica)
    };
    let opened = host.tasks.blocking(open).await;
    let replica =
        opened.map_err(|panicked| ReplicaError::Corrupt { file: "log", reason: panicked.to_string() })??;

    let mut hello =
        Hello::new(replica.core().me(), &config.name, &config.address, replica.cluster(), config.wants_vote);
    if let Some(backup) = replica.restored() {
        hello.restore = RestoreRole::Holds { cluster: backup.cluster, last: backup.last };
    }
    let (hello_tx, me) = watch::channel(hello);
    let (sender, inputs) = mpsc::channel();
    let inbox = Inbox { sender, gauges: Arc::default() };
    let peers = Peers::new(
        me,
        secret,
        Arc::new(inbox.clone()),
        host.tasks.clone(),
        Resolver::new(host.clock.clone()),
    );
    if let Some(listener) = listener {
        host.tasks.critical("registry peers", peers.clone().accept(listener));
    }
    let (calls, incoming_calls) = tokio::sync::mpsc::channel(QUEUED_INPUTS_MAX);
    let reply_inbox = inbox.clone();
    let reply_to = Arc::new(move |caller, body| {
        reply_inbox.push(Input::CallReply(caller, body));
    });
    let handles = Handles { peers, hello_tx, gauges: inbox.gauges.clone(), calls, reply_to };
    let thread = RaftThread::new(replica, config, handles, host);
    let status = thread.status();
    let ended = thread.spawn(inputs, inbox.clone());
    let tasks = host.tasks.clone();
    host.tasks.critical("registry log", async move {
        match ended.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tasks.finish(End::Failed(Fault::because("the registry's Raft log failed", error)));
            }
            Err(_) => panic!("the registry's Raft thread panicked"),
        }
    });
    Ok((Node { inbox, clock: host.clock.clone(), stall_timeout, status }, incoming_calls))
}

/// Generates a cluster id from OS randomness, so that it is unique.
fn new_cluster_id(address: &str) -> u64 {
    RandomState::new().hash_one(address) | 1
}

/// The sending side of the thread's input queue.
struct Inbox<R> {
    sender: mpsc::Sender<Input<R>>,
    gauges: Arc<Gauges>,
}

impl<R> Clone for Inbox<R> {
    fn clone(&self) -> Inbox<R> {
        Inbox { sender: self.sender.clone(), gauges: self.gauges.clone() }
    }
}

impl<R> Inbox<R> {
    fn is_full(&self) -> bool {
        self.gauges.queued.load(Ordering::Relaxed) >= QUEUED_INPUTS_MAX
    }

    /// Returns false if the thread has exited, which stops the system.
    fn push(&self, input: Input<R>) -> bool {
        self.gauges.queued.fetch_add(1, Ordering::Relaxed);
        self.sender.send(input).is_ok()
    }
}

impl<R: Send + 'static> PeerEventHandler for Inbox<R> {
    fn on_event(&self, event: PeerEvent) {
        // Messages may be dropped because Raft resends them. Connection events are reported only once.
        if !matches!(event, PeerEvent::Message { .. }) || !self.is_full() {
            self.push(Input::Peer(event));
        }
    }
}

/// A proposal that has not been applied yet.
pub struct Pending<R>(oneshot::Receiver<Outcome<R>>);

impl<R> Pending<R> {
    /// Waits until the command is committed and applied on this node.
    pub async fn applied(self) -> Result<R, RequestError> {
        match await_outcome(self.0, RESPONSE_TIMEOUT).await {
            Outcome::Applied(reply) => Ok(reply),
            other => Err(to_error(&other)),
        }
    }
}

impl<R: Send + 'static> Node<R> {
    /// Queues a proposal without waiting. While this node is the leader, proposals enter the log in call
    /// order.
    ///
    /// # Errors
    /// [`Rejection::Busy`] if the queue is full.
    pub fn submit(&self, command: Bytes) -> Result<Pending<R>, Rejection> {
        self.send(|done| Input::Request(Request::Propose(command), done)).map(Pending)
    }

    /// Queues a proposal based on leader-only state. It is appended only if this node is the leader in
    /// `term`, and is never forwarded.
    ///
    /// # Errors
    /// [`Rejection::Busy`] if the queue is full.
    pub fn propose_in_term(&self, command: Bytes, term: u64) -> Result<Pending<R>, Rejection> {
        self.send(|done| Input::ProposeInTerm { command, term, done }).map(Pending)
    }

    /// The term in which this node is the leader. Also `None` while the Raft thread is stalled, for example
    /// by a hung disk, because another node may have been elected.
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        let (is_leader, is_alone, term) = {
            let status = self.status.borrow();
            (status.is_active_leader, status.members.0.len() == 1, status.term)
        };
        let is_running = || self.last_contact().is_some_and(|ago| ago < self.stall_timeout);
        (is_leader && (is_alone || is_running())).then_some(term)
    }

    /// Waits until this node has applied everything that was committed before the call (ReadIndex).
    pub async fn read_barrier(&self) -> Result<(), RequestError> {
        match self.request(Request::ReadIndex).await? {
            Outcome::ReadReady => Ok(()),
            other => Err(to_error(&other)),
        }
    }

    /// Sends a request to the application on the leader and returns its reply.
    pub async fn call(&self, body: Bytes) -> Result<Bytes, RequestError> {
        match self.request(Request::Call(body)).await? {
            Outcome::CallReply(reply) => Ok(reply),
            other => Err(to_error(&other)),
        }
    }

    /// Removes a voter. To remove the leader, transfer leadership first.
    pub async fn remove(&self, id: NodeId) -> Result<(), RequestError> {
        match self.request(Request::RemoveVoter(id)).await? {
            Outcome::MembershipChanged => Ok(()),
            other => Err(to_error(&other)),
        }
    }

    /// Starts a leadership transfer from this node to `to`, or to the most up-to-date voter.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<(), RequestError> {
        let (done, response) = oneshot::channel();
        self.inbox.push(Input::TransferLeadership(to, done));
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        Ok(response.ok().and_then(Result::ok).ok_or(RequestError::OutcomeUnknown)??)
    }

    /// Captures the current state in the format that [`recovery`](crate::recovery) reads. The caller runs the
    /// returned writer. `None` without a cluster.
    pub async fn backup(&self) -> Option<SnapshotWriter> {
        let (done, response) = oneshot::channel();
        self.inbox.push(Input::Backup(done));
        response.await.ok().flatten()
    }

    /// Adds `address` to [`NodeConfig::seeds`]. A node that already has a cluster stays in it.
    pub fn join(&self, address: String) {
        self.inbox.push(Input::AddSeed(address));
    }

    /// The size of the log on disk.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.inbox.gauges.log_bytes.load(Ordering::Relaxed)
    }

    /// The number of learners that replicate from this node.
    #[must_use]
    pub fn learner_count(&self) -> usize {
        self.inbox.gauges.learners.load(Ordering::Relaxed)
    }

    /// The number of snapshots taken since start-up.
    #[must_use]
    pub fn snapshots(&self) -> u64 {
        self.inbox.gauges.snapshots.load(Ordering::Relaxed)
    }

    /// Waits until the node has stopped and released its data directory.
    pub async fn stopped(&self) {
        let mut status = self.status.clone();
        while status.changed().await.is_ok() {}
    }

    /// Time since the last contact with the leader, which bounds how stale this node is. `None` if there has
    /// been none.
    #[must_use]
    pub fn last_contact(&self) -> Option<Duration> {
        let last_contact = self.inbox.gauges.last_contact.load(Ordering::Relaxed);
        (last_contact > 0).then(|| self.clock.now().since(Mono(last_contact)))
    }

    async fn request(&self, request: Request) -> Result<Outcome<R>, Rejection> {
        let response = self.send(|done| Input::Request(request, done))?;
        Ok(await_outcome(response, RESPONSE_TIMEOUT).await)
    }

    fn send<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> Input<R>,
    ) -> Result<oneshot::Receiver<T>, Rejection> {
        if self.inbox.is_full() {
            return Err(Rejection::Busy);
        }
        let (done, response) = oneshot::channel();
        if self.inbox.push(input(done)) { Ok(response) } else { Err(Rejection::NoLeader) }
    }
}

/// Waits for the thread's response. Without one, the outcome is unknown.
async fn await_outcome<R>(response: oneshot::Receiver<Outcome<R>>, timeout: Duration) -> Outcome<R> {
    let response = tokio::time::timeout(timeout, response).await;
    response.ok().and_then(Result::ok).unwrap_or(Outcome::Unknown)
}

fn to_error<R>(outcome: &Outcome<R>) -> RequestError {
    match outcome {
        Outcome::Rejected(rejection) => RequestError::Rejected(*rejection),
        _ => RequestError::OutcomeUnknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replies with the size of each command's batch. Blocks the Raft thread in its first batch until released.
    struct BatchSizes {
        hold: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
    }

    impl StateMachine for BatchSizes {
        type Reply = usize;

        fn apply(&mut self, commands: &[(u64, Bytes)]) -> Result<Vec<usize>, String> {
            if let Some((held, released)) = self.hold.take() {
                held.send(()).unwrap();
                released.blocking_recv().unwrap();
            }
            Ok(vec![commands.len(); commands.len()])
        }

        fn snapshot(&self) -> SnapshotWriter {
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _: &[u8]) -> Result<(), String> {
            Ok(())
        }

        fn last_index(&self) -> u64 {
            0
        }

        fn skip_to(&mut self, _: u64) {}
    }

    /// An iteration syncs once and then applies what that sync committed, so one batch means one sync.
    #[tokio::test]
    async fn proposals_that_arrive_during_an_iteration_commit_as_one_batch() {
        let (dir, host) = (tempfile::tempdir().unwrap(), seawall_testkit::host("test"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = NodeConfig {
            name: "only".to_owned(),
            address: listener.local_addr().unwrap().to_string(),
            seeds: Vec::new(),
            wants_vote: true,
            force_bootstrap: true,
            timing: Timing::default(),
            log_bytes_max: 1 << 20,
        };
        let ((held, is_held), (release, released)) = (oneshot::channel(), oneshot::channel());
        let machine = BatchSizes { hold: Some((held, released)) };
        let (mut node, _calls) =
            start(dir.path(), machine, config, Some(listener), None, &host).await.unwrap();
        node.status.wait_for(|status| status.is_active_leader).await.unwrap();

        let propose = || node.submit(Bytes::from_static(b"command")).unwrap();
        let first = propose();
        is_held.await.unwrap();
        let queued: Vec<_> = (0..64).map(|_| propose()).collect();
        release.send(()).unwrap();
        assert_eq!(first.applied().await, Ok(1));
        for pending in queued {
            assert_eq!(pending.applied().await, Ok(64));
        }
    }

    #[tokio::test]
    async fn hung_thread_times_out_with_unknown_outcome() {
        let (thread, response) = oneshot::channel::<Outcome<()>>();
        assert_eq!(await_outcome(response, Duration::from_millis(10)).await, Outcome::Unknown);
        assert!(thread.is_closed());
    }
}
