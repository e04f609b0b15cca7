//! Converts chitchat's messages to and from bytes.
//!
//! chitchat lets a transport replace its socket, but keeps the wire format private to that socket. So its socket is
//! bound on loopback, and each message passes between it and a second one there. This costs two system calls.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use chitchat::ChitchatEnvelope;
use chitchat::transport::{Socket, UdpSocket as ChitchatSocket};
use tokio::net::UdpSocket;

/// Loopback delivers at once, so this only ends the wait for a message that chitchat has dropped as malformed.
pub(super) const TIMEOUT: Duration = Duration::from_millis(200);

pub(super) struct Serializer {
    messages: ChitchatSocket,
    bytes: UdpSocket,
    bytes_addr: SocketAddr,
    buffer: Vec<u8>,
}

impl Serializer {
    pub(super) async fn open() -> anyhow::Result<Serializer> {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let (messages, bytes) = (ChitchatSocket::open(loopback).await?, UdpSocket::bind(loopback).await?);
        bytes.connect(messages.local_addr()?).await?;
        Ok(Serializer { messages, bytes_addr: bytes.local_addr()?, bytes, buffer: vec![0; u16::MAX.into()] })
    }

    pub(super) async fn serialize(&mut self, envelope: ChitchatEnvelope) -> anyhow::Result<&[u8]> {
        // Left by a call that timed out.
        while self.bytes.try_recv(&mut self.buffer).is_ok() {}
        self.messages.send(self.bytes_addr, envelope).await?;
        let length = tokio::time::timeout(TIMEOUT, self.bytes.recv(&mut self.buffer)).await??;
        Ok(&self.buffer[..length])
    }

    /// Starts to deserialize `bytes`.
    pub(super) async fn submit(&self, bytes: &[u8]) -> bool {
        self.bytes.send(bytes).await.is_ok()
    }

    /// The next message that was submitted and is well formed. Cancel-safe.
    pub(super) async fn next(&mut self) -> anyhow::Result<(ChitchatEnvelope, usize)> {
        loop {
            let received = self.messages.recv().await?;
            // Other processes of this machine can reach the port too, and have not shown the cluster key.
            if received.from_addr == self.bytes_addr {
                return Ok((received.envelope, received.num_bytes_received));
            }
        }
    }
}
