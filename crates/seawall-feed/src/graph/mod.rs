//! How we speak to the graph: RESP, as any other client of it.
//!
//! ```text
//! read ──────► one of two connections, many pipelines at a time ─┐
//! read_much ─► one of four: what is long holds up no page ────────┼─► an instance whose breaker allows it
//! write ─────► one of sixteen: a commit holds up only its own ────┘
//! ```
//!
//! Answers come in the order of commands, and a write is answered after its commit: reads behind it on the same
//! connection would wait for the disk. So writes have connections of their own, and as many as one commit of the
//! graph can take together with some to spare.
//!
//! What failed is asked again as the feed document says (S1, Retry Strategy): reads three times more, writes twice and
//! only under an idempotency key.

pub mod news;
pub mod query;
mod read;
mod write;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_cluster::Discovery;
use seawall_cluster::pool::{Chosen, Pool};
use seawall_net::host::Host;
use seawall_net::resp::client::{Answered, Connection, Lost, Pipeline};
use seawall_net::resp::{Answers, Value};
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_policy::retry::{self, Next};
use seawall_policy::{Clock, Outcome, Rng, breaker};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::refusal::Refusal;

pub use read::{
    Comment, Edge, Object, Person, Post, Rich, counts, edge_time, edges, number, objects, rich, tallies,
};
pub use write::Key;

use read::array;

/// The service we look for.
const SERVICE: &str = "graph-resp";
/// Connections for reads to each instance.
const READS: usize = 2;
/// Connections for reads that nobody waits for, or that are long.
const LONG: usize = 4;
/// Connections for writes to each instance; as many writes at a time.
const WRITES: usize = 16;
/// How long connecting may take.
const CONNECT: Duration = Duration::from_millis(500);
/// How long one try may take. A page from memory takes a tenth of a millisecond; a store that reads from disk and is
/// busy, tens of them.
const PATIENCE: Duration = Duration::from_secs(1);
/// When it may be worth another try while nobody answers.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// Who is asked, and how it went. Cheap to clone.
#[derive(Clone)]
pub struct Graph(Arc<Inner>);

struct Inner {
    instances: Pool,
    lanes: Mutex<HashMap<SocketAddr, Arc<Lanes>>>,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    reads: retry::Policy,
    writes: retry::Policy,
    budget: retry::Budget,
    /// Whether there is anybody to ask.
    is_known: watch::Sender<bool>,
}

/// The connections to one instance.
#[derive(Default)]
struct Lanes {
    reads: [Lane; READS],
    /// Behind nothing that a disk has to be asked for.
    known: Lane,
    long: [Lane; LONG],
    writes: [Lane; WRITES],
    turn: AtomicUsize,
}

/// One connection, made when it is first needed and again when it broke.
#[derive(Default)]
struct Lane(tokio::sync::Mutex<Option<Connection>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Read,
    Known,
    Long,
    Write,
}

/// A try that brought nothing.
struct Failed {
    outcome: Outcome,
    /// It may have been done.
    is_sent: bool,
    /// How long the graph asked to be left alone.
    retry: Option<Duration>,
}

impl Graph {
    /// A client that follows the registry's list of graphs.
    #[must_use]
    pub fn new(discovery: &Discovery, host: &Host) -> Graph {
        let graph = Graph(Arc::new(Inner {
            instances: Pool::new(breaker::Policy::s1_feed()),
            lanes: Mutex::default(),
            tasks: host.tasks.clone(),
            clock: host.clock.clone(),
            rng: Mutex::new(Rng::new(host.seed)),
            reads: retry::Policy::s1_read(),
            writes: retry::Policy { below_a_retry: true, ..retry::Policy::s1_write() },
            budget: retry::Budget::new(retry::BudgetPolicy::default()),
            is_known: watch::Sender::new(false),
        }));
        let (mut known, this, tasks) = (discovery.watch(SERVICE), graph.clone(), host.tasks.clone());
        this.follow(&known.borrow_and_update());
        host.tasks.vital("feed-graphs", async move {
            loop {
                tokio::select! {
                    changed = known.changed() => if changed.is_err() { return },
                    _ = tasks.stopping() => return,
                }
                this.follow(&known.borrow_and_update());
            }
        });
        graph
    }

    fn follow(&self, known: &seawall_cluster::Snapshot) {
        let addrs: Vec<SocketAddr> = known.instances.iter().map(|instance| instance.addr).collect();
        lock(&self.0.lanes).retain(|addr, _| addrs.contains(addr));
        self.0.is_known.send_replace(!addrs.is_empty());
        self.0.instances.set(addrs);
    }

    /// Whether there is anybody to ask.
    #[must_use]
    pub fn is_known(&self) -> watch::Receiver<bool> {
        self.0.is_known.subscribe()
    }

    /// Asks what changes nothing. An error in the answer to one of several commands is for the caller to find.
    ///
    /// # Errors
    /// Nobody answered in time, or [`Refusal::Standby`]-like words came instead of the first answer.
    pub async fn read(&self, pipeline: &Pipeline, deadline: Deadline) -> Result<Answered, Refusal> {
        self.read_with(1, pipeline, deadline).await
    }

    /// The same, for a pipeline of which so many first answers are needed.
    ///
    /// # Errors
    /// As [`Graph::read`], for each of them.
    pub async fn read_with(
        &self,
        needed: usize,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<Answered, Refusal> {
        self.ask(Way::Read, needed, pipeline, deadline).await
    }

    /// The same for what the graph always has in memory: it does not wait behind what a disk has to be asked for.
    ///
    /// # Errors
    /// As [`Graph::read`].
    pub async fn read_known(&self, pipeline: &Pipeline, deadline: Deadline) -> Result<Answered, Refusal> {
        self.ask(Way::Known, 1, pipeline, deadline).await
    }

    /// The same for what is long: a page of somebody else must not wait behind it.
    ///
    /// # Errors
    /// As [`Graph::read`].
    pub async fn read_much(&self, pipeline: &Pipeline, deadline: Deadline) -> Result<Answered, Refusal> {
        self.ask(Way::Long, 1, pipeline, deadline).await
    }

    /// Does one command that may safely be done twice: by its nature, or by its key.
    ///
    /// # Errors
    /// [`Refusal::Unknown`] when it may have been done; else as the graph refuses it.
    pub async fn write(&self, command: &Pipeline, deadline: Deadline) -> Result<Answered, Refusal> {
        debug_assert_eq!(command.len(), 1, "each write is judged by itself");
        self.ask(Way::Write, 1, command, deadline).await
    }

    async fn ask(
        &self,
        way: Way,
        needed: usize,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<Answered, Refusal> {
        let policy = if way == Way::Write { &self.0.writes } else { &self.0.reads };
        let (begin, mut tries, mut may_be_done) = (self.0.clock.now(), 0, false);
        let mut tried: Vec<SocketAddr> = Vec::new();
        self.0.budget.deposit(begin);
        loop {
            let now = self.0.clock.now();
            let left = deadline.remaining(now);
            if left.is_zero() {
                return Err(if may_be_done { Refusal::Unknown } else { Refusal::Late });
            }
            let chosen = {
                let mut rng = lock(&self.0.rng);
                // All were tried: any of them, again.
                let chosen = self.0.instances.choose(&tried, &mut rng, now);
                chosen.or_else(|| self.0.instances.choose(&[], &mut rng, now))
            };
            let Some(chosen) = chosen else {
                return Err(Refusal::Unavailable { retry: RETRY });
            };
            tried.push(chosen.addr());
            tries += 1;
            let failed = match self.once(way, needed, chosen, pipeline, left.min(PATIENCE)).await {
                Ok(answered) => return Ok(answered),
                Err(failed) => failed,
            };
            may_be_done |= failed.is_sent && way == Way::Write;
            let now = self.0.clock.now();
            let next = {
                let tried = retry::Tried {
                    attempt: tries,
                    outcome: failed.outcome,
                    idempotent: true,
                    elapsed: now.since(begin),
                    deadline_left: deadline.remaining(now),
                    retry_after: failed.retry,
                };
                policy.next_after(&tried, &mut lock(&self.0.rng))
            };
            match next {
                Next::Again { after, cost } | Next::Elsewhere { after, cost }
                    if self.0.budget.withdraw(now, cost) =>
                {
                    tokio::time::sleep(after).await;
                }
                _ if may_be_done => return Err(Refusal::Unknown),
                _ if way == Way::Write && failed.outcome == Outcome::Overloaded => {
                    return Err(Refusal::ReadOnly { retry: failed.retry.unwrap_or(RETRY) });
                }
                _ => return Err(Refusal::Unavailable { retry: failed.retry.unwrap_or(RETRY) }),
            }
        }
    }

    async fn once(
        &self,
        way: Way,
        needed: usize,
        chosen: Chosen,
        pipeline: &Pipeline,
        patience: Duration,
    ) -> Result<Answered, Failed> {
        let lanes = lock(&self.0.lanes).entry(chosen.addr()).or_default().clone();
        let asking = lanes.pick(way).ask(chosen.addr(), pipeline, &self.0.tasks);
        let answer = match timeout(patience, asking).await {
            Ok(Ok(answered)) => match refused(answered.values(), needed) {
                Some(failed) => Err(failed),
                None => Ok(answered),
            },
            Ok(Err(lost)) => {
                Err(Failed { outcome: Outcome::Unreachable, is_sent: lost == Lost::Unanswered, retry: None })
            }
            Err(_) => Err(Failed { outcome: Outcome::Timeout, is_sent: true, retry: None }),
        };
        let is_cut_short = patience < PATIENCE;
        let outcome = answer.as_ref().map_or_else(|failed| failed.outcome, |_| Outcome::Success);
        let of_instance = match outcome {
            // A shard that refuses says nothing of the instance, which answered.
            Outcome::Overloaded => Outcome::Success,
            // Nor does a caller who had less time than an answer may take.
            Outcome::Timeout if is_cut_short => Outcome::Abandoned,
            other => other,
        };
        if let Some(change) = chosen.report(of_instance, self.0.clock.now()) {
            tracing::warn!(from = ?change.from, to = ?change.to, ?outcome, "the breaker of a graph changed state");
        }
        answer
    }
}

impl Lanes {
    fn pick(&self, way: Way) -> &Lane {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        match way {
            Way::Read => &self.reads[turn % READS],
            Way::Known => &self.known,
            Way::Long => &self.long[turn % LONG],
            Way::Write => &self.writes[turn % WRITES],
        }
    }
}

impl Lane {
    async fn ask(&self, addr: SocketAddr, pipeline: &Pipeline, tasks: &Tasks) -> Result<Answered, Lost> {
        let connection = {
            let mut held = self.0.lock().await;
            match &*held {
                Some(connection) if !connection.is_over() => connection.clone(),
                _ => {
                    let opened = Connection::open(addr, CONNECT, tasks).await.map_err(|_| Lost::Unsent)?;
                    held.insert(opened).clone()
                }
            }
        };
        connection.ask(pipeline.clone()).await
    }
}

/// What stands in place of one of the `needed` first answers when the graph could not do it now. What it will not do at
/// any time is an answer like any other.
fn refused(mut answers: Answers<'_>, needed: usize) -> Option<Failed> {
    (0..needed).find_map(|_| {
        let first = answers.clone().next();
        answers.pass();
        match first {
            Some(Value::Error(words)) => failure(words),
            _ => None,
        }
    })
}

fn failure(words: &[u8]) -> Option<Failed> {
    let failed = |outcome, is_sent, retry| Some(Failed { outcome, is_sent, retry });
    match words.split(|byte| *byte == b' ').next()? {
        b"TRYAGAIN" => failed(Outcome::Overloaded, false, retry_in(words)),
        b"LOADING" => failed(Outcome::Unreachable, false, None),
        b"LATE" => failed(Outcome::Timeout, false, None),
        b"UNKNOWN" => failed(Outcome::Timeout, true, None),
        _ => None,
    }
}

/// The time of "… retry in N ms".
fn retry_in(words: &[u8]) -> Option<Duration> {
    let words = std::str::from_utf8(words).ok()?;
    let (ms, _) = words.rsplit_once("retry in ")?.1.split_once(' ')?;
    ms.parse().ok().map(Duration::from_millis)
}

/// The next answer, or what the graph said instead.
///
/// # Errors
/// The words of an error as a refusal.
pub fn next<'a>(answers: &mut Answers<'a>) -> Result<Value<'a>, Refusal> {
    match answers.next() {
        Some(Value::Error(words)) => Err(why(words)),
        Some(value) => Ok(value),
        None => Err(odd()),
    }
}

/// An answer of another form than was asked for.
fn odd() -> Refusal {
    Refusal::Broken("the graph answered in a form that was not asked for".to_owned())
}

fn why(words: &[u8]) -> Refusal {
    match words.split(|byte| *byte == b' ').next().unwrap_or_default() {
        b"KEYREUSED" => Refusal::KeyReused,
        b"TRYAGAIN" => Refusal::Unavailable { retry: retry_in(words).unwrap_or(RETRY) },
        b"LOADING" => Refusal::Unavailable { retry: RETRY },
        b"LATE" => Refusal::Late,
        b"UNKNOWN" => Refusal::Unknown,
        _ => Refusal::Broken(format!("the graph refused: {}", String::from_utf8_lossy(words))),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_among_the_answers_that_are_needed_is_asked_again() {
        let answers = b"*2\r\n:1\r\n-ERR inside\r\n:5\r\n-TRYAGAIN shard 1 is away; retry in 7 ms\r\n:6\r\n";
        let refused =
            |needed| refused(Answers::new(answers), needed).map(|failed| (failed.outcome, failed.retry));
        let again = Some((Outcome::Overloaded, Some(Duration::from_millis(7))));
        assert_eq!([0, 1, 2, 3, 4, 9].map(refused), [None, None, None, again, again, again]);
    }

    #[test]
    fn the_time_to_wait_is_read_from_the_words() {
        let words = b"TRYAGAIN shard 0 takes no writes at the moment; reads go on; retry in 950 ms";
        assert_eq!(retry_in(words), Some(Duration::from_millis(950)));
        assert_eq!(why(words), Refusal::Unavailable { retry: Duration::from_millis(950) });
        assert_eq!(retry_in(b"TRYAGAIN later"), None);
        assert_eq!(why(b"KEYREUSED x"), Refusal::KeyReused);
    }
}
