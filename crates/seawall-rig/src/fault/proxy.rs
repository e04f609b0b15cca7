//! A fault-injecting TCP proxy, modelled on toxiproxy.
//!
//! Point a client at the proxy instead of the server, then set faults ([`Toxic`]) at any time. Faults apply
//! to open connections as well as new ones. Jitter is seeded.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use seawall_policy::{Clock, Rng};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::pump::{self, Effects};
use super::toxic::{Effect, Stream, Toxic};

/// Concurrent connections; further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 1_024;

/// A running proxy. Dropping it closes the listener and every connection.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    effects: watch::Sender<Effects>,
    _accepting: JoinSet<()>,
}

impl Proxy {
    /// Listens on a free port of 127.0.0.1 and forwards each connection to `server`.
    ///
    /// # Errors
    /// If no port can be bound.
    pub async fn start(server: SocketAddr, seed: u64, clock: Arc<dyn Clock>) -> io::Result<Proxy> {
        Proxy::start_on((Ipv4Addr::LOCALHOST, 0).into(), server, seed, clock).await
    }

    /// Like [`Proxy::start`], on the address `listen`.
    pub async fn start_on(
        listen: SocketAddr,
        server: SocketAddr,
        seed: u64,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Proxy> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?;
        let (effects, effects_rx) = watch::channel(Effects::default());
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, server, effects_rx, Rng::new(seed), clock));
        Ok(Proxy { address, effects, _accepting: accepting })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets a fault on one direction of all connections.
    pub fn set(&self, stream: Stream, toxic: Toxic) {
        tracing::info!(?stream, ?toxic, "fault set");
        self.effects.send_modify(|effects| effects.stream_mut(stream).set(toxic));
    }

    /// Removes all faults from one direction.
    pub fn clear(&self, stream: Stream) {
        tracing::info!(?stream, "faults cleared");
        self.effects.send_modify(|effects| *effects.stream_mut(stream) = Effect::default());
    }

    pub fn clear_all(&self) {
        self.clear(Stream::Up);
        self.clear(Stream::Down);
    }
}

async fn accept(
    listener: TcpListener,
    server: SocketAddr,
    effects: watch::Receiver<Effects>,
    mut rng: Rng,
    clock: Arc<dyn Clock>,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let client = match accepted {
            Ok((client, _)) => client,
            Err(error) => {
                // Probably out of file descriptors; retrying at once would spin.
                tracing::warn!(%error, "proxy cannot accept");
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                continue;
            }
        };
        let (effects, clock, mut rng) = (effects.clone(), clock.clone(), Rng::new(rng.next_u64()));
        connections.spawn(async move {
            match TcpStream::connect(server).await {
                Ok(server) => pump::connection(client, server, effects, clock, &mut rng).await,
                // After accepting, a reset is the closest equivalent to a refused connection.
                Err(_) => pump::reset(&client),
            }
        });
    }
}
