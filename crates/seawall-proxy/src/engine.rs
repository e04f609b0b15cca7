//! Starts the worker threads and gives them sockets.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use seawall_net::host::Host;
use tokio::runtime::LocalRuntime;
use tokio::sync::{mpsc, oneshot, watch};

use crate::handler::Handler;
use crate::listener::Frontend;
use crate::worker::{self, Connections, Listen};

/// Sockets that may wait for a worker to take them.
const COMMANDS_MAX: usize = 64;

/// A bound, non-blocking socket.
#[derive(Debug)]
pub enum Socket {
    Tcp(std::net::TcpListener),
    /// Must have a specific address, which replies then leave from.
    Udp(std::net::UdpSocket),
}

/// The worker threads. Dropping it stops them and closes their connections.
pub struct Engine {
    workers: Vec<mpsc::Sender<Listen>>,
    connections: Arc<Connections>,
}

impl Engine {
    /// Starts `workers` threads, each with the handler that `handler` makes for its index.
    ///
    /// # Errors
    /// A thread or an event loop cannot be created.
    pub async fn start<H: Handler>(
        host: &Host,
        workers: usize,
        connections_max: usize,
        handler: impl Fn(usize) -> H + Clone + Send + 'static,
    ) -> io::Result<Engine> {
        let mut engine = Engine { workers: Vec::new(), connections: Arc::default() };
        engine.set_connections_max(connections_max);
        for index in 0..workers.max(1) {
            let ((sender, commands), (started, has_started)) =
                (mpsc::channel(COMMANDS_MAX), oneshot::channel());
            let (own_host, connections, handler) =
                (host.clone(), engine.connections.clone(), handler.clone());
            host.tasks.critical_thread("balancer-proxy", move || match LocalRuntime::new() {
                Ok(runtime) => {
                    drop(started.send(Ok(())));
                    runtime.block_on(worker::run(own_host, connections, handler(index), commands));
                }
                Err(error) => drop(started.send(Err(error))),
            })?;
            has_started.await.map_err(io::Error::other)??;
            engine.workers.push(sender);
        }
        Ok(engine)
    }

    #[must_use]
    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    /// Open client connections and UDP sessions.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.connections.open.load(Ordering::Relaxed)
    }

    /// Sets the limit on client connections. Each listening socket may exceed it by one.
    pub fn set_connections_max(&self, max: usize) {
        self.connections.max.store(max, Ordering::Relaxed);
    }

    /// Sets the limit on pipes for `splice(2)`, each of which takes two file descriptors. Each worker may exceed
    /// it by one. Without a pipe, data is copied.
    pub fn set_pipes_max(&self, max: usize) {
        self.connections.pipes_max.store(max, Ordering::Relaxed);
    }

    /// Sets the directory for buffered responses and their total size there. The default is 1 GiB in the system's temporary
    /// directory.
    pub fn set_buffer_files(&self, dir: PathBuf, bytes_max: u64) {
        self.connections.spool_space.configure(dir, bytes_max);
    }

    /// Serves the sockets of one address, dealt out to the workers in turn.
    pub async fn listen(&self, sockets: Vec<Socket>, frontend: Frontend) -> Listener {
        let settings = watch::Sender::new(Some(Arc::new(frontend)));
        for (socket, worker) in sockets.into_iter().zip(self.workers.iter().cycle()) {
            // Fails only if the worker has panicked, which stops the system.
            drop(worker.send(Listen { socket, settings: settings.subscribe() }).await);
        }
        Listener { settings }
    }
}

/// A listener that is being served.
pub struct Listener {
    settings: watch::Sender<Option<Arc<Frontend>>>,
}

impl Listener {
    pub fn update(&self, frontend: Frontend) {
        self.settings.send_replace(Some(Arc::new(frontend)));
    }

    /// Returns once the sockets are closed. Their connections finish the current request and then close;
    /// layer 4 connections stay open, and UDP sessions end.
    pub async fn close(self) {
        self.settings.send_replace(None);
        self.settings.closed().await;
    }
}
