//! chitchat's transport over a UDP socket that is already bound.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use tokio::net::UdpSocket;

use super::datagram::{Codec, DATAGRAM_BYTES_MAX, Rejection};
use super::serializer::{self, Serializer};
use crate::Secret;

/// Room for several full messages that arrive together. The kernel may grant less.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;
/// Any host can send datagrams, so rejections are logged at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct BoundSocket(Mutex<Option<Endpoint>>);

struct Endpoint {
    socket: UdpSocket,
    cluster: String,
    codec: Codec,
    clock: Arc<dyn Clock>,
    warned: Option<Mono>,
    serializer: Serializer,
    /// The sender of the message that is being deserialized, and since when.
    pending: Option<(SocketAddr, Mono)>,
}

impl BoundSocket {
    pub(super) async fn new(
        socket: UdpSocket,
        cluster: String,
        secret: Option<Secret>,
        clock: Arc<dyn Clock>,
    ) -> io::Result<BoundSocket> {
        drop(socket2::SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER_BYTES));
        let (codec, serializer) = (Codec::new(secret)?, Serializer::open().await.map_err(io::Error::other)?);
        Ok(BoundSocket(Mutex::new(Some(Endpoint {
            socket,
            cluster,
            codec,
            clock,
            warned: None,
            serializer,
            pending: None,
        }))))
    }
}

#[async_trait]
impl Transport for BoundSocket {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let endpoint = self.0.lock().take();
        Ok(Box::new(endpoint.ok_or_else(|| anyhow::anyhow!("the gossip socket is already in use"))?))
    }
}

impl Endpoint {
    fn warn(&mut self, from: SocketAddr, reason: &Rejection) {
        let now = self.clock.now();
        if self.warned.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            self.warned = Some(now);
            tracing::warn!(%from, %reason, "gossip datagram rejected");
        }
    }
}

#[async_trait]
impl Socket for Endpoint {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.socket.local_addr()?)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let message = self.serializer.serialize(envelope).await?;
        for datagram in self.codec.encode(message, self.clock.wall()) {
            if let Err(error) = self.socket.send_to(&datagram, to).await {
                // An unreachable peer is reported once, when it counts as silent.
                tracing::debug!(%to, %error, "cannot send a gossip datagram");
                break;
            }
        }
        Ok(SendOutcome { num_bytes_sent: message.len() })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        loop {
            if let Some((from_addr, since)) = self.pending {
                let timeout = serializer::TIMEOUT.saturating_sub(self.clock.now().since(since));
                let result = tokio::time::timeout(timeout, self.serializer.next()).await;
                self.pending = None;
                if let Ok(result) = result {
                    let (envelope, num_bytes_received) = result?;
                    // chitchat would log each of these, and without the peer.
                    match &envelope.message {
                        ChitchatMessage::BadCluster => {}
                        ChitchatMessage::Syn { cluster_id, .. } if *cluster_id != self.cluster => {
                            let refusal = ChitchatEnvelope {
                                version: envelope.version,
                                message: ChitchatMessage::BadCluster,
                            };
                            drop(self.send(from_addr, refusal).await);
                        }
                        _ => return Ok(RecvOutcome { from_addr, envelope, num_bytes_received }),
                    }
                    self.warn(from_addr, &Rejection::Cluster);
                }
            }
            let (length, from) = tokio::select! {
                biased;
                // It came too late, and must not be taken for the next sender's.
                late = self.serializer.next() => {
                    late?;
                    continue;
                }
                received = self.socket.recv_from(&mut buffer) => match received {
                    Err(error) if is_transient(&error) => continue,
                    received => received?,
                },
            };
            match self.codec.decode(&buffer[..length], self.clock.wall()) {
                Ok(Some(message)) if self.serializer.submit(&message).await => {
                    self.pending = Some((from, self.clock.now()));
                }
                Ok(_) => {}
                Err(rejection) => self.warn(from, &rejection),
            }
        }
    }
}

fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionRefused, ConnectionReset, Interrupted, OutOfMemory};
    matches!(error.kind(), ConnectionRefused | ConnectionReset | Interrupted | OutOfMemory)
}
