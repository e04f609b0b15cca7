//! The follower's side: one connection to each leader, opened by the first call.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_cluster::ownership::{CallError, Member, Ownership};
use seawall_net::host::Host;
use seawall_net::trace::{Kind, Span};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::{ACCEPTS_TRACE, CALLS_MAX, Call, PATH, PROTOCOL, Reply, Request, TOPOLOGY, TraceHeaders};
use crate::call::GraphError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// TCP, TLS and the upgrade.
const CONNECT_ROUND_TRIPS: u32 = 3;
/// After a failure, calls fail at once for this long.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);
/// How long a former member may still finish its replies.
const CLOSE_DELAY: Duration = Duration::from_secs(1);
const RESPONSE_HEAD_MAX: usize = 4096;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers(Arc<Shared>);

struct Shared {
    /// By member number.
    links: Mutex<HashMap<u32, Arc<Link>>>,
    ownership: Ownership,
    topology: String,
    host: Host,
}

pub(crate) struct Link {
    queue: mpsc::Sender<(Call, ReplySender)>,
    /// A call has timed out, and nothing has arrived since.
    is_silent: AtomicBool,
}

type ReplySender = oneshot::Sender<Result<Reply, CallError>>;

impl From<CallError> for GraphError {
    fn from(error: CallError) -> GraphError {
        match error {
            CallError::NotProcessed => GraphError::Standby,
            CallError::OutcomeUnknown => GraphError::OutcomeUnknown,
        }
    }
}

impl Link {
    /// The caller sets the time limit; `timeout` is for the leader.
    ///
    /// # Errors
    /// [`GraphError::Busy`] if the queue is full, or else a converted [`CallError`].
    pub(crate) async fn call(
        &self,
        request: Request,
        schema_revision: u64,
        timeout: Duration,
    ) -> Result<Reply, GraphError> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let (sender, reply) = oneshot::channel();
        let span = Span::start(Kind::Client, request.span_name());
        let trace = span.context().map(TraceHeaders::of);
        span.fail("no_response");

        let call = Call { id: 0, timeout_ms, schema_revision, request, trace };
        match self.queue.try_send((call, sender)) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => return Err(GraphError::Busy),
            Err(TrySendError::Closed(_)) => return Err(CallError::NotProcessed.into()),
        }

        let reply = reply.await.unwrap_or(Err(CallError::OutcomeUnknown))?;
        span.clear_failure();
        Ok(reply)
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Lasts until the next reply, which a ping asks for.
    pub(crate) fn mark_silent(&self) {
        if !self.is_silent.swap(true, Ordering::Relaxed) {
            let ping = Call { id: 0, timeout_ms: 0, schema_revision: 0, request: Request::Ping, trace: None };
            drop(self.queue.try_send((ping, oneshot::channel().0)));
        }
    }
}

impl Peers {
    pub(crate) fn new(ownership: Ownership, topology: String, host: &Host) -> Peers {
        Peers(Arc::new(Shared { links: Mutex::default(), ownership, topology, host: host.clone() }))
    }

    pub(crate) fn link(&self, member: &Arc<Member>) -> Arc<Link> {
        let open = || {
            let (queue, calls) = mpsc::channel(CALLS_MAX);
            let link = Arc::new(Link { queue, is_silent: AtomicBool::new(false) });
            self.0.host.tasks.critical("graph-link", self.clone().run(member.clone(), link.clone(), calls));
            link
        };
        self.links().entry(member.number()).or_insert_with(open).clone()
    }

    fn links(&self) -> MutexGuard<'_, HashMap<u32, Arc<Link>>> {
        self.0.links.lock()
    }

    async fn run(self, member: Arc<Member>, link: Arc<Link>, mut calls: mpsc::Receiver<(Call, ReplySender)>) {
        let ownership = &self.0.ownership;
        let calling = async {
            let time_max = CONNECT_TIMEOUT + CONNECT_ROUND_TRIPS * ownership.round_trip_allowance(&member);
            let (connection, head) = timeout(time_max, self.connect(&member)).await??;
            exchange(connection, head.contains(ACCEPTS_TRACE), &link, &mut calls).await
        };
        let left = async {
            drop(ownership.subscribe().wait_for(|view| !view.contains(&member)).await);
            sleep(CLOSE_DELAY).await;
        };
        tokio::select! {
            Err(error) = calling => {
                tracing::debug!(?member, %error, "the connection to a leader failed");
                ownership.suspect(&member);
            }
            () = left => {}
        }
        calls.close();
        while let Some((_, sender)) = calls.recv().await {
            drop(sender.send(Err(CallError::NotProcessed)));
        }
        sleep(RECONNECT_DELAY).await;
        self.links().remove(&member.number());
    }

    /// Also returns the head of the leader's response, which says what it accepts.
    async fn connect(&self, member: &Member) -> io::Result<(Connection, String)> {
        let addr = member.addr(0).ok_or_else(|| io::Error::other("it has no listener"))?;
        let mut stream = self.0.host.node().connector().connect(addr).await?;
        let request = format!(
            "GET {PATH} HTTP/1.1\r\nHost: {addr}\r\nAuthorization: Bearer {}\r\nConnection: upgrade\r\n\
             Upgrade: {PROTOCOL}\r\n{TOPOLOGY}: {}\r\n\r\n",
            member.key(),
            self.0.topology,
        );
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        // The leader sends nothing after the head until it gets a call.
        let mut head = Vec::new();
        while !head.windows(4).any(|end| end == b"\r\n\r\n") {
            if head.len() > RESPONSE_HEAD_MAX || stream.read_buf(&mut head).await? == 0 {
                return Err(io::Error::other("no valid response to the upgrade"));
            }
        }
        if !head.starts_with(b"HTTP/1.1 101 ") {
            return Err(io::Error::other("the upgrade was refused"));
        }
        Ok((Connection::new(Box::new(stream), &[]), String::from_utf8_lossy(&head).into_owned()))
    }
}

async fn exchange(
    mut connection: Connection,
    accepts_trace: bool,
    link: &Link,
    calls: &mut mpsc::Receiver<(Call, ReplySender)>,
) -> io::Result<()> {
    let (mut pending, mut id) = (HashMap::<u64, ReplySender>::new(), 0);
    loop {
        tokio::select! {
            biased;
            // Also if its caller has left: the reply ends a silence.
            Some((call, sender)) = calls.recv(), if pending.len() < CALLS_MAX => {
                id += 1;
                pending.insert(id, sender);
                connection.push(&Call { id, trace: call.trace.filter(|_| accepts_trace), ..call })?;
            }
            frame = connection.next(true) => {
                let reply: Reply = rmp_serde::from_slice(&frame?).map_err(io::Error::other)?;
                link.is_silent.store(false, Ordering::Relaxed);
                if let Some(sender) = pending.remove(&reply.id) {
                    drop(sender.send(Ok(reply)));
                }
            }
        }
    }
}
