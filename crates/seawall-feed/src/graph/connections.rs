//! The connections to one instance of the graph.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use seawall_net::host::{Host, chain};
use seawall_net::resp::client::{Connection, Pipeline, PipelineError, PipelineReplies};
use seawall_store::installation::Identity;

use super::trust;

const READ_CONNECTIONS: usize = 2;
/// Connections for long or background reads.
const BULK_CONNECTIONS: usize = 4;
/// Write connections, which bound concurrent writes.
const WRITE_CONNECTIONS: usize = 16;
/// Longer than a probe, so that a slow instance counts as silent and not as refusing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestClass {
    Read,
    Cached,
    Bulk,
    Sync,
    Write,
}

pub(crate) struct Connections {
    pub(super) addr: SocketAddr,
    /// The graph that was accepted here. Another can take its address between two heartbeats.
    pub(super) identity: OnceLock<Identity>,
    host: Host,
    reads: [LazyConnection; READ_CONNECTIONS],
    /// For reads served from memory, so that they never queue behind disk reads.
    cached: LazyConnection,
    /// For `GRAPH.SYNC`, which may wait for the change stream.
    sync: LazyConnection,
    bulk: [LazyConnection; BULK_CONNECTIONS],
    writes: [LazyConnection; WRITE_CONNECTIONS],
    next_index: AtomicUsize,
    /// The heartbeat's connection was found closed.
    was_closed: AtomicBool,
}

/// One connection, opened on first use and reopened after a failure.
type LazyConnection = tokio::sync::Mutex<Option<Authenticated>>;

struct Authenticated {
    connection: Connection,
    /// The connection is replaced when the process's token is, because the old one is about to be revoked.
    token: Option<String>,
}

pub(super) struct SendError {
    /// The commands may have been applied.
    pub(super) is_sent: bool,
    /// The instance accepted the connection, so its process is alive.
    pub(super) was_connected: bool,
    pub(super) reason: String,
}

impl Connections {
    pub(super) fn new(addr: SocketAddr, host: &Host) -> Connections {
        Connections {
            addr,
            identity: OnceLock::new(),
            host: host.clone(),
            reads: Default::default(),
            cached: Default::default(),
            sync: Default::default(),
            bulk: Default::default(),
            writes: Default::default(),
            next_index: AtomicUsize::new(0),
            was_closed: AtomicBool::new(false),
        }
    }

    /// Whether a closed connection of [`RequestClass::Cached`] had to be replaced since the last call.
    pub(super) fn take_was_closed(&self) -> bool {
        self.was_closed.swap(false, Ordering::Relaxed)
    }

    pub(super) async fn send(
        &self,
        class: RequestClass,
        pipeline: &Pipeline,
    ) -> Result<PipelineReplies, SendError> {
        let connection = {
            let mut slot = self.pick(class).lock().await;
            let token = self.host.node().tokens.credential();
            match &*slot {
                Some(open) if !open.connection.is_closed() && open.token == token => open.connection.clone(),
                unusable => {
                    let is_closed = unusable.as_ref().is_some_and(|open| open.connection.is_closed());
                    self.was_closed.fetch_or(is_closed && class == RequestClass::Cached, Ordering::Relaxed);

                    let tasks = &self.host.tasks;
                    let connector = self.host.node().connector();
                    let opened =
                        Connection::connect(&connector, self.addr, token.as_deref(), CONNECT_TIMEOUT, tasks)
                            .await;
                    let opened = opened.map_err(|error| SendError {
                        is_sent: false,
                        was_connected: matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe),
                        reason: chain(&error),
                    })?;
                    self.check_identity(&opened).await?;
                    slot.insert(Authenticated { connection: opened, token }).connection.clone()
                }
            }
        };
        let sent = connection.send(pipeline.clone()).await;
        sent.map_err(|error| SendError {
            is_sent: error == PipelineError::Unanswered,
            was_connected: true,
            reason: error.to_string(),
        })
    }

    async fn check_identity(&self, connection: &Connection) -> Result<(), SendError> {
        let Some(expected) = self.identity.get() else { return Ok(()) };
        let failed = |reason| SendError { is_sent: false, was_connected: true, reason };

        let replies = connection.send(trust::identity_query()).await;
        let replies = replies.map_err(|error| failed(error.to_string()))?;
        let found = replies.values().next().and_then(|info| trust::parse_identity(info.text()?));
        if found.as_ref() != Some(expected) {
            return Err(failed("it no longer presents the same identity".to_owned()));
        }
        Ok(())
    }

    fn pick(&self, class: RequestClass) -> &LazyConnection {
        let next_index = self.next_index.fetch_add(1, Ordering::Relaxed);
        match class {
            RequestClass::Read => &self.reads[next_index % READ_CONNECTIONS],
            RequestClass::Cached => &self.cached,
            RequestClass::Sync => &self.sync,
            RequestClass::Bulk => &self.bulk[next_index % BULK_CONNECTIONS],
            RequestClass::Write => &self.writes[next_index % WRITE_CONNECTIONS],
        }
    }
}
