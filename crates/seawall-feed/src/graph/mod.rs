//! RESP client for the graph, with connection pools, circuit breakers and retries.
//!
//! ```text
//! read ──────► 2 connections, many pipelines at a time ──────┐
//! read_bulk ─► 4 connections, so long reads block no page ───┼─► an instance whose breaker allows it
//! write ─────► 16 connections, so a commit blocks only one ──┘
//! ```
//!
//! Replies arrive in command order and a write replies after its commit, so reads behind it on the same
//! connection would wait for the disk. Writes therefore have their own connections: as many as one group
//! commit of the graph can batch, plus a margin.
//!
//! Failed reads are retried up to three times. Writes are retried up to twice and must be idempotent.

pub mod changes;
mod decode;
pub mod query;
mod write;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seawall_cluster::Discovery;
use seawall_cluster::pool::{Pool, Selection};
use seawall_net::host::Host;
use seawall_net::resp::client::{Connection, Pipeline, PipelineError, PipelineReplies};
use seawall_net::resp::{Replies, Value};
use seawall_net::tasks::Tasks;
use seawall_policy::deadline::Deadline;
use seawall_policy::retry::{self, Next};
use seawall_policy::{Clock, Outcome, Rng, breaker};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::FeedError;
use crate::lock;

pub use decode::{
    Comment, Edge, EdgeWithFields, Object, Post, Profile, counts, edge_time, edges, edges_with_fields,
    interaction_counts, number, objects,
};
pub use write::RequestKey;

use decode::array;

/// Registry name of the graph's RESP port.
const SERVICE: &str = "graph-resp";
/// Read connections per instance.
const READ_CONNECTIONS: usize = 2;
/// Connections per instance for long or background reads.
const BULK_CONNECTIONS: usize = 4;
/// Write connections per instance, which bounds concurrent writes.
const WRITE_CONNECTIONS: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout per attempt. A cached page takes 0.1 ms; a busy store reading from disk takes tens of
/// milliseconds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Suggested retry delay while the graph is unavailable.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Client for the graph. Cheap to clone.
#[derive(Clone)]
pub struct Graph(Arc<Inner>);

struct Inner {
    instances: Pool,
    connections: Mutex<HashMap<SocketAddr, Arc<Connections>>>,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    read_retry: retry::Policy,
    write_retry: retry::Policy,
    budget: retry::Budget,
    /// Whether any instance is known.
    has_instances: watch::Sender<bool>,
}

#[derive(Default)]
struct Connections {
    reads: [LazyConnection; READ_CONNECTIONS],
    /// For reads served from memory, so that they never queue behind disk reads.
    cached: LazyConnection,
    bulk: [LazyConnection; BULK_CONNECTIONS],
    writes: [LazyConnection; WRITE_CONNECTIONS],
    next_index: AtomicUsize,
}

/// One connection, opened on first use and reopened after a failure.
#[derive(Default)]
struct LazyConnection(tokio::sync::Mutex<Option<Connection>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestClass {
    Read,
    Cached,
    Bulk,
    Write,
}

struct AttemptError {
    outcome: Outcome,
    /// The command may have been applied.
    is_sent: bool,
    /// The retry delay that the graph requested.
    retry_after: Option<Duration>,
}

impl Graph {
    /// Creates a client that tracks the graph's instances in the registry.
    #[must_use]
    pub fn new(discovery: &Discovery, host: &Host) -> Graph {
        let graph = Graph(Arc::new(Inner {
            instances: Pool::new(breaker::Policy::failure_count_slow_close()),
            connections: Mutex::default(),
            tasks: host.tasks.clone(),
            clock: host.clock.clone(),
            rng: Mutex::new(Rng::new(host.seed)),
            read_retry: retry::Policy::fast_read(),
            write_retry: retry::Policy { below_a_retry: true, ..retry::Policy::idempotent_write() },
            budget: retry::Budget::new(retry::BudgetPolicy::default()),
            has_instances: watch::Sender::new(false),
        }));
        let (mut snapshots, this, tasks) = (discovery.watch(SERVICE), graph.clone(), host.tasks.clone());
        this.update_instances(&snapshots.borrow_and_update());
        host.tasks.critical("feed-graphs", async move {
            loop {
                tokio::select! {
                    changed = snapshots.changed() => if changed.is_err() { return },
                    _ = tasks.stopping() => return,
                }
                this.update_instances(&snapshots.borrow_and_update());
            }
        });
        graph
    }

    fn update_instances(&self, snapshot: &seawall_cluster::Snapshot) {
        let addrs: Vec<SocketAddr> = snapshot.instances.iter().map(|instance| instance.addr).collect();
        lock(&self.0.connections).retain(|addr, _| addrs.contains(addr));
        self.0.has_instances.send_replace(!addrs.is_empty());
        self.0.instances.set(addrs);
    }

    /// Watches whether any graph instance is known.
    #[must_use]
    pub fn has_instances(&self) -> watch::Receiver<bool> {
        self.0.has_instances.subscribe()
    }

    /// Sends a read-only pipeline. The caller must check the replies for errors of individual commands.
    ///
    /// # Errors
    /// No instance responded in time, or the first reply was still a transient error after all retries.
    pub async fn read(&self, pipeline: &Pipeline, deadline: Deadline) -> Result<PipelineReplies, FeedError> {
        self.read_requiring(1, pipeline, deadline).await
    }

    /// Like [`Graph::read`], but retries if any of the first `required` replies is a transient error.
    pub async fn read_requiring(
        &self,
        required: usize,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<PipelineReplies, FeedError> {
        self.send_with_retry(RequestClass::Read, required, pipeline, deadline).await
    }

    /// Like [`Graph::read`], for data that the graph always has in memory. Never queues behind disk reads.
    pub async fn read_cached(
        &self,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<PipelineReplies, FeedError> {
        self.send_with_retry(RequestClass::Cached, 1, pipeline, deadline).await
    }

    /// Like [`Graph::read`], for long reads that must not delay other readers' pages.
    pub async fn read_bulk(
        &self,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<PipelineReplies, FeedError> {
        self.send_with_retry(RequestClass::Bulk, 1, pipeline, deadline).await
    }

    /// Sends one write, which must be idempotent by nature or through its key.
    ///
    /// # Errors
    /// [`FeedError::OutcomeUnknown`] if it may have been applied; otherwise the graph's rejection.
    pub async fn write(&self, command: &Pipeline, deadline: Deadline) -> Result<PipelineReplies, FeedError> {
        debug_assert_eq!(command.len(), 1, "writes are retried individually");
        self.send_with_retry(RequestClass::Write, 1, command, deadline).await
    }

    async fn send_with_retry(
        &self,
        class: RequestClass,
        required: usize,
        pipeline: &Pipeline,
        deadline: Deadline,
    ) -> Result<PipelineReplies, FeedError> {
        let policy = if class == RequestClass::Write { &self.0.write_retry } else { &self.0.read_retry };
        let (start, mut attempts, mut may_be_applied) = (self.0.clock.now(), 0, false);
        let mut tried: Vec<SocketAddr> = Vec::new();
        self.0.budget.deposit(start);
        loop {
            let now = self.0.clock.now();
            let remaining = deadline.remaining(now);
            if remaining.is_zero() {
                let error =
                    if may_be_applied { FeedError::OutcomeUnknown } else { FeedError::DeadlineExceeded };
                return Err(error);
            }
            let chosen = {
                let mut rng = lock(&self.0.rng);
                // Once every instance has been tried, pick any of them.
                let chosen = self.0.instances.choose(&tried, &mut rng, now);
                chosen.or_else(|| self.0.instances.choose(&[], &mut rng, now))
            };
            let Some(chosen) = chosen else {
                return Err(FeedError::Unavailable { retry_after: RETRY_AFTER });
            };
            tried.push(chosen.addr());
            attempts += 1;
            let time_limit = remaining.min(ATTEMPT_TIMEOUT);
            let error = match self.attempt_once(class, required, chosen, pipeline, time_limit).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            may_be_applied |= error.is_sent && class == RequestClass::Write;
            let now = self.0.clock.now();
            let next = {
                let attempt = retry::AttemptResult {
                    attempt: attempts,
                    outcome: error.outcome,
                    idempotent: true,
                    elapsed: now.since(start),
                    deadline_left: deadline.remaining(now),
                    retry_after: error.retry_after,
                };
                policy.next_after(&attempt, &mut lock(&self.0.rng))
            };
            let retry_after = error.retry_after.unwrap_or(RETRY_AFTER);
            match next {
                Next::Again { after, cost } | Next::Elsewhere { after, cost }
                    if self.0.budget.withdraw(now, cost) =>
                {
                    tokio::time::sleep(after).await;
                }
                _ if may_be_applied => return Err(FeedError::OutcomeUnknown),
                _ if class == RequestClass::Write && error.outcome == Outcome::Overloaded => {
                    return Err(FeedError::ReadOnly { retry_after });
                }
                _ => return Err(FeedError::Unavailable { retry_after }),
            }
        }
    }

    async fn attempt_once(
        &self,
        class: RequestClass,
        required: usize,
        chosen: Selection,
        pipeline: &Pipeline,
        time_limit: Duration,
    ) -> Result<PipelineReplies, AttemptError> {
        let connections = lock(&self.0.connections).entry(chosen.addr()).or_default().clone();
        let request = connections.pick(class).send(chosen.addr(), pipeline, &self.0.tasks);
        let result = match timeout(time_limit, request).await {
            Ok(Ok(response)) => match find_transient_error(response.values(), required) {
                Some(error) => Err(error),
                None => Ok(response),
            },
            Ok(Err(lost)) => Err(AttemptError {
                outcome: Outcome::Unreachable,
                is_sent: lost == PipelineError::Unanswered,
                retry_after: None,
            }),
            Err(_) => Err(AttemptError { outcome: Outcome::Timeout, is_sent: true, retry_after: None }),
        };
        let is_cut_short = time_limit < ATTEMPT_TIMEOUT;
        let outcome = result.as_ref().map_or_else(|error| error.outcome, |_| Outcome::Success);
        let instance_outcome = match outcome {
            // A shard's rejection does not count against the instance, which did respond.
            Outcome::Overloaded => Outcome::Success,
            // Neither does a timeout caused by the caller's shorter deadline.
            Outcome::Timeout if is_cut_short => Outcome::Abandoned,
            other => other,
        };
        if let Some(change) = chosen.report(instance_outcome, self.0.clock.now()) {
            tracing::warn!(
                from = change.from.as_str(),
                to = change.to.as_str(),
                ?outcome,
                "graph circuit breaker changed state"
            );
        }
        result
    }
}

impl Connections {
    fn pick(&self, class: RequestClass) -> &LazyConnection {
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed);
        match class {
            RequestClass::Read => &self.reads[next_index % READ_CONNECTIONS],
            RequestClass::Cached => &self.cached,
            RequestClass::Bulk => &self.bulk[next_index % BULK_CONNECTIONS],
            RequestClass::Write => &self.writes[next_index % WRITE_CONNECTIONS],
        }
    }
}

impl LazyConnection {
    async fn send(
        &self,
        addr: SocketAddr,
        pipeline: &Pipeline,
        tasks: &Tasks,
    ) -> Result<PipelineReplies, PipelineError> {
        let connection = {
            let mut slot = self.0.lock().await;
            match &*slot {
                Some(connection) if !connection.is_closed() => connection.clone(),
                _ => {
                    let opened = Connection::open(addr, CONNECT_TIMEOUT, tasks).await;
                    slot.insert(opened.map_err(|_| PipelineError::Unsent)?).clone()
                }
            }
        };
        connection.send(pipeline.clone()).await
    }
}

/// Finds a transient error among the first `required` replies. Permanent errors are left to the caller.
fn find_transient_error(mut replies: Replies<'_>, required: usize) -> Option<AttemptError> {
    (0..required).find_map(|_| {
        let first = replies.clone().next();
        replies.skip_value();
        match first {
            Some(Value::Error(message)) => parse_transient_error(message),
            _ => None,
        }
    })
}

fn parse_transient_error(message: &[u8]) -> Option<AttemptError> {
    let error = |outcome, is_sent, retry_after| Some(AttemptError { outcome, is_sent, retry_after });
    match message.split(|byte| *byte == b' ').next()? {
        b"TRYAGAIN" => error(Outcome::Overloaded, false, parse_retry_after(message)),
        b"LOADING" => error(Outcome::Unreachable, false, None),
        b"LATE" => error(Outcome::Timeout, false, None),
        b"UNKNOWN" => error(Outcome::Timeout, true, None),
        _ => None,
    }
}

/// Parses the delay in "… retry in N ms".
fn parse_retry_after(message: &[u8]) -> Option<Duration> {
    let message = std::str::from_utf8(message).ok()?;
    let (ms, _) = message.rsplit_once("retry in ")?.1.split_once(' ')?;
    ms.parse().ok().map(Duration::from_millis)
}

/// Returns the next reply.
///
/// # Errors
/// The reply is missing or is an error.
pub fn next_reply<'a>(replies: &mut Replies<'a>) -> Result<Value<'a>, FeedError> {
    match replies.next() {
        Some(Value::Error(message)) => Err(parse_error(message)),
        Some(value) => Ok(value),
        None => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> FeedError {
    FeedError::Internal("unexpected reply type from the graph".to_owned())
}

fn parse_error(message: &[u8]) -> FeedError {
    match message.split(|byte| *byte == b' ').next().unwrap_or_default() {
        b"KEYREUSED" => FeedError::KeyReused,
        b"TRYAGAIN" => {
            FeedError::Unavailable { retry_after: parse_retry_after(message).unwrap_or(RETRY_AFTER) }
        }
        b"LOADING" => FeedError::Unavailable { retry_after: RETRY_AFTER },
        b"LATE" => FeedError::DeadlineExceeded,
        b"UNKNOWN" => FeedError::OutcomeUnknown,
        _ => {
            FeedError::Internal(format!("the graph returned an error: {}", String::from_utf8_lossy(message)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_error_in_required_replies_is_detected() {
        let replies = b"*2\r\n:1\r\n-ERR inside\r\n:5\r\n-TRYAGAIN shard 1 is away; retry in 7 ms\r\n:6\r\n";
        let find = |required| {
            find_transient_error(Replies::new(replies), required)
                .map(|error| (error.outcome, error.retry_after))
        };
        let transient = Some((Outcome::Overloaded, Some(Duration::from_millis(7))));
        assert_eq!([0, 1, 2, 3, 4, 9].map(find), [None, None, None, transient, transient, transient]);
    }

    #[test]
    fn retry_delay_is_parsed_from_error_message() {
        let message = b"TRYAGAIN shard 0 takes no writes at the moment; reads go on; retry in 950 ms";
        assert_eq!(parse_retry_after(message), Some(Duration::from_millis(950)));
        assert_eq!(parse_error(message), FeedError::Unavailable { retry_after: Duration::from_millis(950) });
        assert_eq!(parse_retry_after(b"TRYAGAIN later"), None);
        assert_eq!(parse_error(b"KEYREUSED x"), FeedError::KeyReused);
    }
}
