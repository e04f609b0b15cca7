//! The RESP server: accepts connections, enforces limits and drains on shutdown. Connections run on its event
//! loops.

use std::convert::Infallible;
use std::fmt::Write;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use seawall_policy::deadline::Deadline;
use seawall_policy::{Clock, Mono, Wall};
use seawall_resp::clients::ClientList;
use seawall_resp::decoder;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::access::PortAccess;
use super::channel::Channel;
use super::connection::Connection;
use super::event_loop::EventLoops;
use super::stream::Stream;
use crate::admission::Admission;
use crate::host::{Drained, End, Fault, Host};
use crate::listeners::Bound;
use crate::load::{self, WaitWindow};
use crate::tasks::Tasks;
use crate::telemetry::{Counter, Gauge, Histogram};
use crate::tls::NodeTls;
use crate::trace::Tracer;

pub use seawall_resp::service::{Commands, Next};

/// The limits of a RESP port.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Maximum open connections. Further clients get an error and are disconnected, as in Redis.
    pub connections_max: usize,
    /// Size limits for one command.
    pub request: decoder::Limits,
    /// Maximum bytes of replies buffered for one client before it is disconnected. The default is Redis's
    /// limit for subscribers. Redis has none for other clients, and a client that sends a long pipeline
    /// before reading needs some buffering.
    pub unsent_max: usize,
    /// Like `unsent_max`, summed over all clients of the port.
    pub unsent_total_max: usize,
    /// Idle timeout. Redis has none by default; client pools reconnect.
    pub idle_max: Duration,
    /// The time limit for one command.
    pub deadline: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections_max: 10_000,
            request: decoder::Limits::default(),
            unsent_max: 32 << 20,
            unsent_total_max: 256 << 20,
            idle_max: Duration::from_secs(3600),
            deadline: Duration::from_secs(5),
        }
    }
}

/// TCP keepalive time. With it, [`SEND_TIMEOUT`] also applies to an idle client whose machine has vanished.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Time for a TLS handshake, unless `idle_max` is shorter.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// `TCP_USER_TIMEOUT`: disconnects a client that accepts no data for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// After a stop is requested, the port keeps serving normally for this long.
const LAME_DUCK_MAX: Duration = Duration::from_secs(1);
const DRAIN_POLL: Duration = Duration::from_millis(10);
/// Timeout for sending the error to a client over the connection limit.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);

/// One RESP port.
pub struct Server<C> {
    /// The system's commands.
    pub commands: C,
    /// Admission control. A command served from memory takes no permit, because it completes immediately.
    pub admission: Arc<Admission>,
    /// The port's limits.
    pub limits: Limits,
}

/// State shared by the connections of a port.
pub(super) struct Port<C> {
    pub(super) commands: C,
    pub(super) admission: Arc<Admission>,
    pub(super) limits: Limits,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) clients: ClientList,
    pub(super) metrics: PortMetrics,
    /// Bytes of unsent replies, over all connections.
    pub(super) unsent: AtomicUsize,
    pub(super) access: PortAccess,
    pub(super) tracer: Option<Tracer>,
    tls: Option<Arc<NodeTls>>,
    tasks: Tasks,
    started_at: Mono,
    open: AtomicUsize,
    is_draining: AtomicBool,
    draining: watch::Sender<bool>,
}

pub(super) struct PortMetrics {
    pub(super) commands: Counter,
    pub(super) failures: Counter,
    pub(super) wait_seconds: Histogram,
    connections: Counter,
    open: Gauge<i64, std::sync::atomic::AtomicI64>,
    disconnects: [Counter; DisconnectReason::ALL.len()],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DisconnectReason {
    /// The client sent invalid RESP.
    Protocol,
    /// The client did not read its replies.
    Unsent,
    Idle,
    Full,
    /// The TLS handshake failed or timed out.
    Tls,
    Revoked,
}

impl DisconnectReason {
    const ALL: [&str; 6] = ["protocol", "unsent", "idle", "full", "tls", "revoked"];
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

impl PortMetrics {
    fn new(host: &Host) -> PortMetrics {
        let metrics = &host.metrics;
        let disconnects =
            metrics.counters::<ReasonLabel>("resp_cut", "RESP connections closed by the server, by reason");
        PortMetrics {
            commands: metrics.counter("resp_commands", "Commands read from RESP connections"),
            failures: metrics
                .counter("resp_failures", "Commands that were shed or failed with a server error"),
            wait_seconds: metrics
                .seconds("resp_wait_seconds", "Latency of commands that could not be served from memory"),
            connections: metrics.counter("resp_connections", "RESP connections accepted"),
            open: metrics.metric("resp_open", "RESP connections open", Gauge::default),
            disconnects: DisconnectReason::ALL
                .map(|reason| disconnects.get_or_create(&ReasonLabel { reason }).clone()),
        }
    }

    pub(super) fn record_disconnect(&self, reason: DisconnectReason) {
        self.disconnects[reason as usize].inc();
    }
}

impl<C: Commands> Server<C> {
    /// Serves until the system is told to stop, then drains within the grace period.
    pub async fn serve(self, bound: Bound, host: &Host) -> Drained {
        let loops = match EventLoops::start(host.workers, &host.tasks) {
            Ok(loops) => loops,
            Err(error) => {
                host.tasks.finish(End::Failed(Fault::because("cannot serve RESP connections", error)));
                return Drained { left: 0 };
            }
        };
        let port = Arc::new(Port {
            access: PortAccess::new(self.commands.system(), &bound.writes, host),
            tracer: host.node().tracer.clone(),
            tls: host.node().tls.clone(),
            commands: self.commands,
            admission: self.admission,
            limits: self.limits,
            clock: host.clock.clone(),
            clients: ClientList::default(),
            metrics: PortMetrics::new(host),
            unsent: AtomicUsize::new(0),
            tasks: host.tasks.clone(),
            started_at: host.clock.now(),
            open: AtomicUsize::new(0),
            is_draining: AtomicBool::new(false),
            draining: watch::Sender::new(false),
        });
        let grace = tokio::select! {
            never = accept(&port, &loops, &bound.listener, bound.addr) => match never {},
            never = report_queue_wait(&port, &loops), if port.admission.is_shedding() => match never {},
            grace = host.tasks.stopping() => grace,
        };
        let lame_duck = LAME_DUCK_MAX.min(grace / 4);
        // `accept` never returns, so new and existing clients are served until the timeout.
        drop(tokio::time::timeout(lame_duck, accept(&port, &loops, &bound.listener, bound.addr)).await);
        port.is_draining.store(true, Ordering::Release);
        port.draining.send_replace(true);
        let drained = async {
            while port.open() > 0 {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        drop(tokio::time::timeout(grace.saturating_sub(lame_duck), drained).await);
        Drained { left: port.open() }
    }
}

async fn accept<C: Commands>(
    port: &Arc<Port<C>>,
    loops: &EventLoops,
    listener: &tokio::net::TcpListener,
    local: SocketAddr,
) -> Infallible {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => match ConnectionPermit::try_acquire(port) {
                Some(permit) => {
                    if let Err(error) = dispatch(permit, stream, peer, local, loops) {
                        tracing::warn!(%error, "cannot set up a RESP connection; closing it");
                    }
                }
                None => {
                    port.metrics.record_disconnect(DisconnectReason::Full);
                    port.tasks.connection("resp-full", reject(stream, port.tls.clone()));
                }
            },
            Err(e) => {
                // Usually out of file descriptors. Retrying immediately would spin.
                tracing::warn!(error = %e, "cannot accept a connection; backing off");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Reports the event loops' queueing delay, which triggers shedding just as the runtime's does.
async fn report_queue_wait<C: Commands>(port: &Port<C>, loops: &EventLoops) -> Infallible {
    let mut waits = WaitWindow::default();
    loop {
        // Half a window, because the result then waits for the next report of the load.
        tokio::time::sleep(waits.pause(load::WINDOW / 2)).await;
        let start = port.clock.now();
        loops.probe().await;
        port.admission.observe_external_wait(waits.add(port.clock.now().since(start)));
    }
}

/// Turns away a client over the connection limit.
async fn reject(stream: TcpStream, tls: Option<Arc<NodeTls>>) {
    /// Redis's exact text, which clients recognize.
    async fn send(mut stream: impl AsyncWrite + Unpin) -> io::Result<()> {
        stream.write_all(b"-ERR max number of clients reached\r\n").await?;
        stream.shutdown().await
    }
    let sent = async {
        match tls {
            None => send(stream).await,
            Some(tls) => send(TlsAcceptor::from(tls.server()).accept(stream).await?).await,
        }
    };
    drop(tokio::time::timeout(REJECT_TIMEOUT, sent).await);
}

/// Moves a connection from the runtime to an event loop.
fn dispatch<C: Commands>(
    permit: ConnectionPermit<C>,
    stream: TcpStream,
    peer: SocketAddr,
    bound: SocketAddr,
    loops: &EventLoops,
) -> io::Result<()> {
    let stream = stream.into_std()?;
    drop(stream.set_nodelay(true));
    let socket = socket2::SockRef::from(&stream);
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3);
    drop(socket.set_tcp_keepalive(&keepalive));
    // Nothing else disconnects a peer that stops reading while below `unsent_max`.
    drop(socket.set_tcp_user_timeout(Some(SEND_TIMEOUT)));
    let local = stream.local_addr().unwrap_or(bound);
    let tasks = permit.0.tasks.clone();
    loops.serve(stream, move |stream| tasks.contained("resp", connection(permit, stream, peer, local)));
    Ok(())
}

async fn connection<C: Commands>(
    permit: ConnectionPermit<C>,
    stream: Stream,
    peer: SocketAddr,
    local: SocketAddr,
) {
    let channel = match &permit.0.tls {
        None => Some(Channel::plain(stream)),
        // Boxed, so that connections do not carry this future's size.
        Some(tls) => Box::pin(handshake(&permit.0, tls, stream, peer)).await,
    };
    let Some(channel) = channel else { return };
    let client = permit.0.clients.add(peer, local, permit.0.clock.now());
    let guard = ClientGuard { port: permit.0.clone(), id: client.id };
    Connection::new(permit.0.clone(), channel, client).run().await;
    drop(guard);
}

async fn handshake<C: Commands>(
    port: &Port<C>,
    tls: &NodeTls,
    stream: Stream,
    peer: SocketAddr,
) -> Option<Channel> {
    let limit = HANDSHAKE_TIMEOUT.min(port.limits.idle_max);
    let accepted = tokio::select! {
        accepted = tokio::time::timeout(limit, Channel::accept(stream, tls.server())) => accepted,
        () = port.draining() => return None,
    };
    let failed = |error: &io::Error| {
        tracing::debug!(%peer, %error, "TLS handshake failed");
        port.metrics.record_disconnect(DisconnectReason::Tls);
    };
    accepted.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(failed).ok()
}

/// Removes the connection from the client list, even if its task is dropped.
struct ClientGuard<C> {
    port: Arc<Port<C>>,
    id: i64,
}

impl<C> Drop for ClientGuard<C> {
    fn drop(&mut self) {
        self.port.clients.remove(self.id);
    }
}

/// One of the port's `connections_max` slots, released on drop.
struct ConnectionPermit<C>(Arc<Port<C>>);

impl<C: Commands> ConnectionPermit<C> {
    fn try_acquire(port: &Arc<Port<C>>) -> Option<ConnectionPermit<C>> {
        // No race: only the accept task increments.
        if port.open() >= port.limits.connections_max {
            return None;
        }
        port.open.fetch_add(1, Ordering::Relaxed);
        port.metrics.connections.inc();
        port.metrics.open.inc();
        Some(ConnectionPermit(port.clone()))
    }
}

impl<C> Drop for ConnectionPermit<C> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
        self.0.metrics.open.dec();
    }
}

impl<C: Commands> Port<C> {
    fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Completes when draining starts.
    pub(super) fn draining(&self) -> impl Future<Output = ()> + Send + use<C> {
        let mut draining = self.draining.subscribe();
        async move { drop(draining.wait_for(|draining| *draining).await) }
    }

    pub(super) fn deadline(&self, now: Mono) -> Deadline {
        Deadline::after(now, self.limits.deadline)
    }
}

impl<C: Commands> seawall_resp::port::Port for Port<C> {
    type Commands = C;
    type Access = PortAccess;

    fn commands(&self) -> &C {
        &self.commands
    }

    fn access(&self) -> &PortAccess {
        &self.access
    }

    fn clients(&self) -> &ClientList {
        &self.clients
    }

    fn request_max(&self) -> usize {
        self.limits.request.request_max
    }

    fn wall(&self) -> Wall {
        self.clock.wall()
    }

    fn sections(&self, now: Mono) -> Vec<(&'static str, String)> {
        let (name, version) = self.commands.name();
        let mut server = String::new();
        let uptime = now.since(self.started_at).as_secs();
        // Tools use the Redis version to decide which commands exist.
        let _ = write!(
            server,
            "redis_version:{REDIS_VERSION}\r\nserver_name:{name}\r\n{name}_version:{version}\r\nredis_mode:standalone\r\n\
             os:{}\r\nprocess_id:{}\r\nuptime_in_seconds:{uptime}\r\nuptime_in_days:{}\r\n",
            std::env::consts::OS,
            std::process::id(),
            uptime / 86_400,
        );
        let clients = format!(
            "connected_clients:{}\r\nmaxclients:{}\r\nclient_unsent_bytes:{}\r\n",
            self.clients.count(),
            self.limits.connections_max,
            self.unsent.load(Ordering::Relaxed),
        );
        let stats = format!(
            "total_connections_received:{}\r\ntotal_commands_processed:{}\r\nrejected_connections:{}\r\n",
            self.metrics.connections.get(),
            self.metrics.commands.get(),
            self.metrics.disconnects[DisconnectReason::Full as usize].get(),
        );
        let builtin = [("Server", server), ("Clients", clients), ("Stats", stats)];
        builtin.into_iter().chain(self.commands.sections()).collect()
    }
}

/// The Redis version whose behaviour the server follows.
const REDIS_VERSION: &str = "7.0.15";
