//! RESP client for the graph, with connection pools and retries.
//!
//! ```text
//! read ──────► 2 connections, many pipelines at a time ──────┐
//! read_bulk ─► 4 connections, so long reads block no page ───┼─► the nearest follower, which `locator` finds
//! write ─────► 16 connections, so a commit blocks only one ──┘
//! ```
//!
//! Replies arrive in command order and a write replies after its commit, so reads behind it on the same
//! connection would wait for the disk. Writes therefore have their own connections: as many as one group
//! commit of the graph can batch, plus a margin.
//!
//! Failed reads are retried up to three times. Writes are retried up to twice and must be idempotent. While the
//! follower changes, calls wait for the next one; while there is none to wait for, they fail at once.
//!
//! A follower applies its own clients' writes before it replies, so this process reads what it wrote. Other processes'
//! writes arrive a little later. Where that matters, [`Graph::sync`] comes first. Tickets would not do: a build must see the
//! posts of authors that it does not know yet, and a pooled connection would collect the tickets of all its users.

pub mod changes;
mod connections;
mod decode;
mod locator;
pub(crate) mod pages;
pub mod query;
mod rounds;
mod transaction;
mod trust;
mod write;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use seawall_cluster::Discovery;
use seawall_net::host::Host;
use seawall_net::resp::client::{Pipeline, PipelineReplies};
use seawall_net::resp::{Replies, Value};
use seawall_policy::deadline::Deadline;
use seawall_policy::retry::{self, Next};
use seawall_policy::{Clock, Outcome, Rng};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::error::FeedError;

pub use decode::{
    Comment, Edge, EdgeWithFields, Object, Post, Profile, counts, edge_time, edges, edges_with_fields,
    interaction_counts, number, object, objects,
};
pub use write::RequestKey;

use connections::{Connections, RequestClass};
pub(crate) use decode::{array, scan_cursor};
pub(crate) use locator::Link;
use locator::Locator;
pub(crate) use rounds::Rounds;
pub(crate) use transaction::{End, Write};
pub(crate) use trust::Trust;

/// Registry name of the graph's RESP port.
const SERVICE: &str = "graph-resp";
/// The end of a deadline that is not spent waiting for the next follower, so that the caller can still fall back.
const FALLBACK_RESERVE: Duration = Duration::from_millis(500);
/// Pause before a call that no follower received is sent again.
const RESEND_DELAY: Duration = Duration::from_millis(20);
/// Timeout per attempt of a read. A cached page takes 0.1 ms; a busy store reading from disk takes tens of
/// milliseconds.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout per attempt of a write: longer than the graph's own two tries of 2 s. A repeat would only queue behind a
/// slow commit, and the heartbeat notices a dead follower sooner.
const WRITE_TIMEOUT: Duration = Duration::from_millis(4_500);
/// Suggested retry delay while the graph is unavailable.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Client for the graph. Cheap to clone.
#[derive(Clone)]
pub struct Graph(Arc<Inner>);

struct Inner {
    locator: Arc<Locator>,
    clock: Arc<dyn Clock>,
    rng: Mutex<Rng>,
    read_retry: retry::Policy,
    write_retry: retry::Policy,
    budget: retry::Budget,
    syncs: Rounds,
    /// The histories of its shards that have lost commits. A split adds none.
    histories: Mutex<BTreeSet<String>>,
    lacks_locks: AtomicBool,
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
    pub(crate) fn new(discovery: &Discovery, trust: Option<Trust>, host: &Host) -> Graph {
        Graph(Arc::new(Inner {
            locator: Locator::start(discovery.watch(SERVICE), trust, host),
            clock: host.clock.clone(),
            rng: Mutex::new(Rng::new(host.seed)),
            read_retry: retry::Policy::fast_read(),
            write_retry: retry::Policy { below_a_retry: true, ..retry::Policy::idempotent_write() },
            budget: retry::Budget::new(retry::BudgetPolicy::default()),
            syncs: Rounds::default(),
            histories: Mutex::default(),
            lacks_locks: AtomicBool::new(false),
        }))
    }

    /// Why the graph cannot be used, if it cannot. A change of follower in progress does not count.
    #[must_use]
    pub fn problem(&self) -> Option<Arc<str>> {
        let lacks_locks = self.0.lacks_locks.load(Ordering::Acquire);
        self.0.locator.problem().or_else(|| {
            lacks_locks
                .then(|| Arc::from("locks, blocks and removals are yet to be repeated after a restore"))
        })
    }

    /// While this is set, reads fail as if the graph were down.
    pub(crate) fn set_lacks_locks(&self, lacks_locks: bool) {
        self.0.lacks_locks.store(lacks_locks, Ordering::Release);
    }

    /// Whether a follower responds to heartbeats.
    pub(crate) fn is_connected(&self) -> bool {
        self.0.locator.is_up()
    }

    /// Records the histories that the graph's shards report. Returns whether it may have lost commits since the last call.
    pub(crate) fn observe_histories(&self, mut histories: BTreeSet<String>) -> bool {
        histories.remove("0");
        let mut known = self.0.histories.lock();
        let is_new = *known != histories;
        *known = histories;
        is_new
    }

    /// Whether the graph was ever restored, or lost commits in another way.
    pub(crate) fn may_have_lost_commits(&self) -> bool {
        !self.0.histories.lock().is_empty()
    }

    /// Notifies when [`Graph::problem`] may have changed.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Link> {
        self.0.locator.subscribe()
    }

    /// Watches whether a follower has ever been found.
    #[must_use]
    pub fn has_been_usable(&self) -> watch::Receiver<bool> {
        self.0.locator.has_found()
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

    /// Returns once reads reflect every write that any process had completed before the call.
    pub fn sync(&self, deadline: Deadline) -> BoxFuture<'_, Result<(), FeedError>> {
        let call = move || {
            async move { self.send_with_retry(RequestClass::Sync, 1, &query::sync(), deadline).await.map(drop) }.boxed()
        };
        self.0.syncs.join(self.wait_max(deadline), call).boxed()
    }

    /// How long a caller can wait for the graph and still fall back.
    pub(crate) fn wait_max(&self, deadline: Deadline) -> Duration {
        let remaining = deadline.remaining(self.0.clock.now());
        remaining.saturating_sub(FALLBACK_RESERVE).max(remaining / 2)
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
        let is_read = !matches!(class, RequestClass::Write | RequestClass::Sync);
        if is_read && self.0.lacks_locks.load(Ordering::Acquire) {
            return Err(FeedError::Unavailable { retry_after: RETRY_AFTER });
        }

        let (policy, attempt_timeout) = match class {
            RequestClass::Write => (&self.0.write_retry, WRITE_TIMEOUT),
            _ => (&self.0.read_retry, READ_TIMEOUT),
        };
        let (start, mut attempts, mut may_be_applied) = (self.0.clock.now(), 0, false);
        let wait_until = start + deadline.remaining(start).saturating_sub(FALLBACK_RESERVE);
        self.0.budget.deposit(start);
        loop {
            let follower = self.0.locator.follower(wait_until.since(self.0.clock.now())).await;
            let remaining = deadline.remaining(self.0.clock.now());
            if remaining.is_zero() {
                let error =
                    if may_be_applied { FeedError::OutcomeUnknown } else { FeedError::DeadlineExceeded };
                return Err(error);
            }
            let Some(follower) = follower else {
                let unavailable = FeedError::Unavailable { retry_after: RETRY_AFTER };
                return Err(if may_be_applied { FeedError::OutcomeUnknown } else { unavailable });
            };
            let time_limit = remaining.min(attempt_timeout);
            let error = match self.attempt_once(class, required, &follower, pipeline, time_limit).await {
                // The next follower may have synced before this write committed.
                Ok(response) if class == RequestClass::Write && !self.0.locator.is_current(&follower) => {
                    drop(self.sync(deadline).await);
                    return Ok(response);
                }
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            may_be_applied |= error.is_sent && class == RequestClass::Write;
            let now = self.0.clock.now();
            // Changing to another follower adds no load, so that costs neither an attempt nor budget.
            let is_undelivered = error.outcome == Outcome::Unreachable && !error.is_sent;
            if (is_undelivered || !self.0.locator.is_current(&follower)) && now < wait_until {
                tokio::time::sleep(RESEND_DELAY).await;
                continue;
            }
            attempts += 1;
            let next = {
                let attempt = retry::AttemptResult {
                    attempt: attempts,
                    outcome: error.outcome,
                    idempotent: true,
                    elapsed: now.since(start),
                    deadline_left: deadline.remaining(now),
                    retry_after: error.retry_after,
                };
                policy.next_after(&attempt, &mut self.0.rng.lock())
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
        follower: &Arc<Connections>,
        pipeline: &Pipeline,
        time_limit: Duration,
    ) -> Result<PipelineReplies, AttemptError> {
        let failed = |outcome, is_sent| Err(AttemptError { outcome, is_sent, retry_after: None });
        let result = tokio::select! {
            sent = timeout(time_limit, follower.send(class, pipeline)) => match sent {
                Ok(Ok(response)) if !response.may_have_error() => Ok(response),
                Ok(Ok(response)) => {
                    find_transient_error(response.values(), pipeline.len(), required).map_or(Ok(response), Err)
                }
                Ok(Err(error)) => failed(Outcome::Unreachable, error.is_sent),
                Err(_) => failed(Outcome::Timeout, true),
            },
            () = self.0.locator.abandoned(follower) => failed(Outcome::Unreachable, true),
        };
        if result.as_ref().is_err_and(|error| error.outcome == Outcome::Unreachable) {
            self.0.locator.check_now();
        }
        result
    }
}

/// Finds a transient error among the first `required` of `total` replies, or `LOADING` in any: a follower
/// can stop serving in the middle of a pipeline. Other errors are left to the caller.
fn find_transient_error(mut replies: Replies<'_>, total: usize, required: usize) -> Option<AttemptError> {
    for index in 0..total {
        match replies.next()? {
            Value::Error(message) if index < required || message.starts_with(b"LOADING") => {
                if let Some(error) = parse_transient_error(message) {
                    return Some(error);
                }
            }
            // The last reply is often the longest, and its items need no parsing.
            Value::Array(items) if index + 1 < total => (0..items).for_each(|_| replies.skip_value()),
            _ => {}
        }
    }
    None
}

fn parse_transient_error(message: &[u8]) -> Option<AttemptError> {
    let error = |outcome, is_sent, retry_after| Some(AttemptError { outcome, is_sent, retry_after });
    match message.split(|byte| *byte == b' ').next()? {
        _ if needs_upgrade(message) => None,
        b"TRYAGAIN" => error(Outcome::Overloaded, false, parse_retry_after(message)),
        b"LOADING" | b"NOAUTH" | b"NOPERM" => error(Outcome::Unreachable, false, None),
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

/// Whether the command was refused because a process of the graph runs an earlier release.
fn needs_upgrade(message: &[u8]) -> bool {
    let starts = [
        "ERR unknown command",
        "ERR transactions are not supported",
        "TRYAGAIN this request needs every graph process to be upgraded",
    ];
    starts.iter().any(|start| message.starts_with(start.as_bytes()))
}

fn is_too_long(message: &[u8]) -> bool {
    let message = String::from_utf8_lossy(message);
    message.starts_with("ERR the fields total ")
        || (message.starts_with("ERR the field `") && message.contains("` takes at most "))
}

fn is_missing_from_schema(message: &[u8]) -> bool {
    let starts = ["ERR unknown object type ", "ERR unknown association type ", "ERR there is no field "];
    starts.iter().any(|start| message.starts_with(start.as_bytes()))
}

fn parse_error(message: &[u8]) -> FeedError {
    match message.split(|byte| *byte == b' ').next().unwrap_or_default() {
        _ if needs_upgrade(message) => FeedError::Upgrading,
        b"KEYREUSED" => FeedError::KeyReused,
        b"TRYAGAIN" => {
            FeedError::Unavailable { retry_after: parse_retry_after(message).unwrap_or(RETRY_AFTER) }
        }
        b"LOADING" | b"NOAUTH" | b"NOPERM" => FeedError::Unavailable { retry_after: RETRY_AFTER },
        // An association whose other end has been erased meanwhile.
        b"NOTFOUND" => FeedError::NotFound("user or post"),
        b"LATE" => FeedError::DeadlineExceeded,
        b"UNKNOWN" => FeedError::OutcomeUnknown,
        b"ERR" if is_missing_from_schema(message) => {
            // The rest lists the fields of the operator's own type.
            let message = String::from_utf8_lossy(&message[b"ERR ".len()..]);
            FeedError::GraphSchema(message.split(';').next().unwrap_or_default().to_owned())
        }
        // The graph's schema may allow less than the feed does.
        b"ERR" if is_too_long(message) => {
            FeedError::Invalid(String::from_utf8_lossy(&message[b"ERR ".len()..]).into_owned())
        }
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
            find_transient_error(Replies::new(replies), 4, required)
                .map(|error| (error.outcome, error.retry_after))
        };
        let transient = Some((Outcome::Overloaded, Some(Duration::from_millis(7))));
        assert_eq!([0, 1, 2, 3, 4, 9].map(find), [None, None, None, transient, transient, transient]);
    }

    #[test]
    fn end_of_term_in_any_reply_fails_the_attempt() {
        let replies = Replies::new(b":1\r\n*1\r\n:2\r\n-LOADING this process is a standby\r\n");
        assert_eq!(
            find_transient_error(replies, 3, 1).map(|error| error.outcome),
            Some(Outcome::Unreachable)
        );
    }

    #[test]
    fn missing_type_or_field_is_named() {
        for (reply, cause) in [
            ("ERR unknown object type 'user'", "unknown object type 'user'"),
            ("ERR there is no field `handle`; known fields: salary", "there is no field `handle`"),
        ] {
            assert_eq!(parse_error(reply.as_bytes()), FeedError::GraphSchema(cause.to_owned()));
        }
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
