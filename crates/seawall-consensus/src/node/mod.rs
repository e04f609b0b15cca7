//! A node in service: a [`Replica`] on a thread of its own, with connections to its peers.
//!
//! The thread does one turn after another and nothing else, so that no request, however slow, delays a heartbeat, and
//! no disk delays a request for something in memory. Whatever came in during a turn goes through the next one
//! together; under load that is what makes one sync serve hundreds of writes.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use seawall_net::host::{End, Fault, Host};
use seawall_policy::{Clock, Mono};
use seawall_store::log::Folder;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::core::Timing;
use crate::entry::{Members, NodeId};
use crate::message::{Refused, Request};
use crate::peers::{Ear, Hello, News, Peers, Secret};
use crate::replica::{Broken, Caller, Image, Machine, Outcome, Replica, Settings, Taken};

mod thread;

use thread::{Thread, Wires};

/// Things one turn takes; the rest waits for the next.
const INPUTS_MAX: usize = 10_000;
/// Bytes a file of the log has at least: beginning one takes four syncs.
const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// Questions and messages that may wait for a turn.
const WAITING_MAX: usize = 100_000;
/// Longest that anybody waits for the thread: it answers a question after 7 s at the latest, unless its disk hangs.
const PATIENCE: Duration = Duration::from_secs(10);

/// How a node takes part.
#[derive(Debug, Clone)]
pub struct Part {
    /// What people call it.
    pub name: String,
    /// `host:port` where its peers reach it.
    pub address: String,
    /// Addresses of others: to found a cluster with, or to come to one.
    pub others: Vec<String>,
    /// Whether it votes, or only follows.
    pub votes: bool,
    /// Its machine knows something already: it begins a cluster with that at once, and the others come to it.
    pub founds: bool,
    /// Raft's times.
    pub timing: Timing,
    /// Bytes of the log after which the state is written down and the log cut.
    pub log_bytes_max: u64,
}

/// What a node knows of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub me: NodeId,
    /// The cluster, once there is one.
    pub cluster: Option<u64>,
    /// Who leads.
    pub leader: Option<NodeId>,
    /// Whether this node does, and knows all that was decided before; see [`Replica::leads`].
    pub leads: bool,
    /// The term.
    pub term: u64,
    /// Who votes.
    pub members: Arc<Members>,
    /// The other voters to which this node has no connection.
    pub unreachable: Vec<NodeId>,
}

impl Status {
    /// Whether this node votes.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.members.has(self.me)
    }
}

/// Numbers that change with every turn, and whoever reads them wants the latest.
#[derive(Debug, Default)]
struct Gauges {
    applied: AtomicU64,
    /// When the leader was last heard of, on this process's clock; 0: never.
    heard: AtomicU64,
    log_bytes: AtomicU64,
    followers: AtomicUsize,
    /// States written down since the start.
    snapshots: AtomicU64,
    waiting: AtomicUsize,
}

/// Something for the next turn.
enum Input<R> {
    News(News),
    Ask(Request, oneshot::Sender<Outcome<R>>),
    Decide { command: Bytes, term: u64, done: oneshot::Sender<Outcome<R>> },
    Answer(Caller, Bytes),
    HandOver(Option<NodeId>, oneshot::Sender<Result<(), Refused>>),
    Taken(Result<Taken, Broken>),
    Backup(oneshot::Sender<Option<Image>>),
    Join(String),
}

/// A question of another node, or of this one, to the application of the leader.
pub struct Asked {
    /// What.
    pub body: Bytes,
    caller: Caller,
    answer: Arc<dyn Fn(Caller, Bytes) + Send + Sync>,
}

impl Asked {
    /// Answers it.
    pub fn answer(self, body: Bytes) {
        (self.answer)(self.caller, body);
    }
}

/// A running node, as its application holds it. It stops when nobody takes its questions any more.
pub struct Node<R> {
    inbox: Inbox<R>,
    clock: Arc<dyn Clock>,
    /// After so long without a turn somebody else may lead.
    patience: Duration,
    /// What it knows of the cluster.
    pub status: watch::Receiver<Status>,
}

impl<R> Clone for Node<R> {
    fn clone(&self) -> Node<R> {
        let Node { inbox, clock, patience, status } = self;
        Node { inbox: inbox.clone(), clock: clock.clone(), patience: *patience, status: status.clone() }
    }
}

/// Why a question was not answered with a yes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Undone {
    /// Not done, and nothing remains of it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// Done or not: ask what is there.
    #[error("the outcome is unknown")]
    Unknown,
}

/// Starts a node on the data in `folder`, and its connections on `listener`.
///
/// # Errors
/// See [`Broken`].
pub async fn start<M: Machine>(
    folder: &Path,
    machine: M,
    part: Part,
    listener: TcpListener,
    secret: Option<Secret>,
    host: &Host,
) -> Result<(Node<M::Reply>, tokio::sync::mpsc::Receiver<Asked>), Broken> {
    let (path, clock) = (folder.to_owned(), host.clock.clone());
    // A node's id comes from this. Two nodes with one id would vote with one voice, so it is drawn where the system draws
    // the keys of its hash tables, and not from a seed that somebody may have copied with the configuration.
    let seed = RandomState::new().hash_one(folder);
    let (snapshot_bytes, patience) = (part.log_bytes_max, part.timing.election * 2);
    // Only whole files of the log can go, so they must not be larger than what is to stay.
    let segment_bytes = (snapshot_bytes / 4).clamp(SEGMENT_BYTES_MIN, Settings::default().segment_bytes);
    let settings =
        Settings { timing: part.timing, seed, snapshot_bytes, segment_bytes, ..Settings::default() };
    let (founds, name, address) = (part.founds, part.name.clone(), part.address.clone());
    let opening = move || {
        let disk = Folder::open(&path).map_err(|source| Broken::Folder { path, source })?;
        let mut replica = Replica::open(disk, machine, settings, clock.now())?;
        if founds && replica.cluster().is_none() {
            replica.found(clock.now(), new_cluster(&address), &name, &address)?;
        }
        Ok::<_, Broken>(replica)
    };
    let opened = host.tasks.blocking(opening).await;
    let replica = opened.map_err(|panicked| Broken::Strange { what: "log", why: panicked.to_string() })??;

    let hello = Hello::new(replica.core().me(), &part.name, &part.address, replica.cluster(), part.votes);
    let (say, me) = watch::channel(hello);
    let (sender, inputs) = mpsc::channel();
    let inbox = Inbox { sender, gauges: Arc::default() };
    let peers = Peers::new(me, secret, Arc::new(inbox.clone()), host.tasks.clone());
    host.tasks.vital("registry peers", peers.clone().accept(listener));
    let (calls, asked) = tokio::sync::mpsc::channel(WAITING_MAX);
    let back = inbox.clone();
    let answer = Arc::new(move |caller, body| {
        back.put(Input::Answer(caller, body));
    });
    let wires = Wires { peers, say, gauges: inbox.gauges.clone(), calls, answer };
    let thread = Thread::new(replica, part, wires, host);
    let status = thread.status();
    let ended = thread.run(inputs, inbox.clone());
    let tasks = host.tasks.clone();
    host.tasks.vital("registry log", async move {
        match ended.await {
            Ok(Ok(())) => {}
            Ok(Err(broken)) => {
                tasks.finish(End::Failed(Fault::because("the registry's log stopped", broken)));
            }
            Err(_) => panic!("the thread of the registry's log panicked"),
        }
    });
    Ok((Node { inbox, clock: host.clock.clone(), patience, status }, asked))
}

/// A name for a cluster. Drawn by the system, like a node's own id: no two clusters may have the same.
fn new_cluster(address: &str) -> u64 {
    RandomState::new().hash_one(address) | 1
}

/// The way to the thread.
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
        self.gauges.waiting.load(Ordering::Relaxed) >= WAITING_MAX
    }

    /// False where the thread is gone, and the system with it.
    fn put(&self, input: Input<R>) -> bool {
        self.gauges.waiting.fetch_add(1, Ordering::Relaxed);
        self.sender.send(input).is_ok()
    }
}

impl<R: Send + 'static> Ear for Inbox<R> {
    fn hear(&self, news: News) {
        // Raft sends again what was dropped; who came and went is told only once.
        if !matches!(news, News::Message { .. }) || !self.is_full() {
            self.put(Input::News(news));
        }
    }
}

/// A command on its way into the log.
pub struct Pending<R>(oneshot::Receiver<Outcome<R>>);

impl<R> Pending<R> {
    /// Returns once the command is committed and this node's machine has seen it.
    ///
    /// # Errors
    /// See [`Undone`].
    pub async fn applied(self) -> Result<R, Undone> {
        match answered(self.0, PATIENCE).await {
            Outcome::Applied(reply) => Ok(reply),
            other => Err(undone(&other)),
        }
    }
}

impl<R: Send + 'static> Node<R> {
    /// Hands a command over, at once: of two calls while this node leads, the earlier comes first in the log.
    ///
    /// # Errors
    /// [`Refused::Busy`] when too many wait.
    pub fn submit(&self, command: Bytes) -> Result<Pending<R>, Refused> {
        self.ask(Request::Propose(command)).map(Pending)
    }

    /// Hands over what a leader decided by what it alone knows. It goes into the log of `term` at this node, or nowhere.
    ///
    /// # Errors
    /// [`Refused::Busy`] when too many wait.
    pub fn decide(&self, command: Bytes, term: u64) -> Result<Pending<R>, Refused> {
        if self.inbox.is_full() {
            return Err(Refused::Busy);
        }
        let (done, answer) = oneshot::channel();
        let is_put = self.inbox.put(Input::Decide { command, term, done });
        if is_put { Ok(Pending(answer)) } else { Err(Refused::NoLeader) }
    }

    /// The term in which this node leads. `None` also while its log stands still, as with a disk that hangs: others may
    /// have elected somebody else by then.
    #[must_use]
    pub fn leads(&self) -> Option<u64> {
        let (is_leader, is_alone, term) = {
            let status = self.status.borrow();
            (status.leads, status.members.0.len() == 1, status.term)
        };
        let is_awake = || self.last_contact().is_some_and(|ago| ago < self.patience);
        (is_leader && (is_alone || is_awake())).then_some(term)
    }

    /// Returns once this node's machine has seen all that was committed anywhere before the call.
    ///
    /// # Errors
    /// See [`Undone`].
    pub async fn catch_up(&self) -> Result<(), Undone> {
        match answered(self.ask(Request::ReadIndex)?, PATIENCE).await {
            Outcome::Fresh => Ok(()),
            other => Err(undone(&other)),
        }
    }

    /// Asks the application of the leader.
    ///
    /// # Errors
    /// See [`Undone`].
    pub async fn call(&self, body: Bytes) -> Result<Bytes, Undone> {
        match answered(self.ask(Request::Call(body))?, PATIENCE).await {
            Outcome::Called(answer) => Ok(answer),
            other => Err(undone(&other)),
        }
    }

    /// Takes a node's vote away; a leader hands over first.
    ///
    /// # Errors
    /// See [`Undone`].
    pub async fn remove(&self, id: NodeId) -> Result<(), Undone> {
        match answered(self.ask(Request::Leave(id))?, PATIENCE).await {
            Outcome::Changed => Ok(()),
            other => Err(undone(&other)),
        }
    }

    /// Lets another voter lead, if this node does: `to`, or whoever knows most.
    ///
    /// # Errors
    /// See [`Undone`].
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<(), Undone> {
        let (done, answer) = oneshot::channel();
        self.inbox.put(Input::HandOver(to, done));
        let answer = tokio::time::timeout(PATIENCE, answer).await;
        Ok(answer.ok().and_then(Result::ok).ok_or(Undone::Unknown)??)
    }

    /// This node's state as it is now, as [`recovery`](crate::recovery) reads it; the work of writing it is the caller's.
    /// `None` without a cluster.
    pub async fn backup(&self) -> Option<Image> {
        let (done, answer) = oneshot::channel();
        self.inbox.put(Input::Backup(done));
        answer.await.ok().flatten()
    }

    /// Comes to the cluster of the node at `address`, or founds one with it, as if it had been among
    /// [`Part::others`]. A node that has a cluster stays there.
    pub fn join(&self, address: String) {
        self.inbox.put(Input::Join(address));
    }

    /// The last entry this node's machine has seen.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.inbox.gauges.applied.load(Ordering::Acquire)
    }

    /// Bytes of the log on disk.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.inbox.gauges.log_bytes.load(Ordering::Relaxed)
    }

    /// How many nodes without a vote follow this one.
    #[must_use]
    pub fn followers(&self) -> usize {
        self.inbox.gauges.followers.load(Ordering::Relaxed)
    }

    /// How often the state was written down since the start.
    #[must_use]
    pub fn snapshots(&self) -> u64 {
        self.inbox.gauges.snapshots.load(Ordering::Relaxed)
    }

    /// Returns when the node has stopped and its folder is free.
    pub async fn ended(&self) {
        let mut status = self.status.clone();
        while status.changed().await.is_ok() {}
    }

    /// How old this node's state may be: the time since the leader was heard of. `None`: nobody leads, or never did.
    #[must_use]
    pub fn last_contact(&self) -> Option<Duration> {
        let heard = self.inbox.gauges.heard.load(Ordering::Relaxed);
        (heard > 0).then(|| self.clock.now().since(Mono(heard)))
    }

    fn ask(&self, request: Request) -> Result<oneshot::Receiver<Outcome<R>>, Refused> {
        if self.inbox.is_full() {
            return Err(Refused::Busy);
        }
        let (done, answer) = oneshot::channel();
        if self.inbox.put(Input::Ask(request, done)) { Ok(answer) } else { Err(Refused::NoLeader) }
    }
}

/// The thread's answer; without one nobody can say what became of the question.
async fn answered<R>(answer: oneshot::Receiver<Outcome<R>>, patience: Duration) -> Outcome<R> {
    let answer = tokio::time::timeout(patience, answer).await;
    answer.ok().and_then(Result::ok).unwrap_or(Outcome::Unknown)
}

fn undone<R>(outcome: &Outcome<R>) -> Undone {
    match outcome {
        Outcome::Refused(why) => Undone::Refused(*why),
        _ => Undone::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thread_that_hangs_keeps_nobody_for_ever() {
        let (thread, answer) = oneshot::channel::<Outcome<()>>();
        assert_eq!(answered(answer, Duration::from_millis(10)).await, Outcome::Unknown);
        assert!(thread.is_closed());
    }
}
