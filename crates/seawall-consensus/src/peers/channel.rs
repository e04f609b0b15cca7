//! Length-prefixed frames over TCP, encrypted if the nodes share a secret.
//!
//! ```text
//! plaintext  "seawall0"  then  length(4) bytes  length(4) bytes …
//! encrypted  "seawall1"  then  a Noise handshake, then the same stream in records: length(2) bytes …
//! ```
//!
//! The handshake is `Noise_NNpsk0` (X25519, ChaCha20-Poly1305, SHA-256). It gives confidentiality,
//! authentication and forward secrecy. Certificates would identify each node; a shared secret proves only
//! membership, which is enough among equal peers and needs no certificate authority, expiry or clock.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use snow::StatelessTransportState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Key, Secret};

const PLAINTEXT_MAGIC: &[u8; 8] = b"seawall0";
const ENCRYPTED_MAGIC: &[u8; 8] = b"seawall1";
const NOISE_PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// The maximum size of a Noise message, and the size of its authentication tag.
const RECORD_BYTES_MAX: usize = 65_535;
const TAG_BYTES: usize = 16;
const READ_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("connection closed")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("timed out")]
    Timeout,
    #[error("protocol violation: {0}")]
    Malformed(&'static str),
    #[error("the peer has a different shared key, or none; see registry.cluster.key_file")]
    Authentication,
    #[error("the peer uses protocol version {theirs}; this build uses {ours}")]
    VersionMismatch { ours: u32, theirs: u32 },
    #[error("the peer belongs to another cluster")]
    OtherCluster,
    #[error("the peer is this node itself")]
    SelfConnection,
    #[error("the peer has this node's id: a data directory was copied to another node")]
    DuplicateId,
}

impl From<snow::Error> for ConnectionError {
    fn from(_: snow::Error) -> ConnectionError {
        ConnectionError::Authentication
    }
}

/// A framed connection to a peer.
pub(super) struct Channel {
    stream: TcpStream,
    cipher: Option<Cipher>,
    /// Received bytes, before and after decryption.
    ciphertext: BytesMut,
    plaintext: BytesMut,
}

struct Cipher {
    state: Arc<StatelessTransportState>,
    send_nonce: u64,
    receive_nonce: u64,
    /// The connection lasts only while `secret` has the `key` of its handshake.
    secret: Secret,
    key: Key,
}

impl Cipher {
    fn new(handshake: snow::HandshakeState, secret: &Secret, key: Key) -> Result<Cipher, ConnectionError> {
        let state = Arc::new(handshake.into_stateless_transport_mode()?);
        Ok(Cipher { state, send_nonce: 0, receive_nonce: 0, secret: secret.clone(), key })
    }
}

/// Builds a frame: a length prefix, then what `fill` writes.
pub(super) fn frame(size: usize, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + size);
    out.put_u32_le(0);
    fill(&mut out);
    let length = (out.len() - 4) as u32;
    out[..4].copy_from_slice(&length.to_le_bytes());
    out.freeze()
}

impl Channel {
    pub(super) async fn connect(
        mut stream: TcpStream,
        secret: Option<&Secret>,
    ) -> Result<Channel, ConnectionError> {
        let Some(secret) = secret else {
            stream.write_all(PLAINTEXT_MAGIC).await?;
            return Ok(Channel::new(stream, None));
        };
        let key = secret.current();
        let mut handshake = builder(&key).build_initiator()?;
        let mut message = [0; 96];
        let length = handshake.write_message(&[], &mut message)?;
        stream.write_all(&[&ENCRYPTED_MAGIC[..], &message[..length]].concat()).await?;
        let read = stream.read_exact(&mut message[..HANDSHAKE_BYTES]).await;
        // A peer with another key closes the connection.
        read.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => ConnectionError::Timeout,
            _ => ConnectionError::Authentication,
        })?;
        handshake.read_message(&message[..HANDSHAKE_BYTES], &mut [])?;
        Ok(Channel::new(stream, Some(Cipher::new(handshake, secret, key)?)))
    }

    pub(super) async fn accept(
        mut stream: TcpStream,
        secret: Option<&Secret>,
    ) -> Result<Channel, ConnectionError> {
        let mut greeting = [0; 8];
        stream.read_exact(&mut greeting).await?;
        let secret = match (&greeting, secret) {
            (PLAINTEXT_MAGIC, None) => return Ok(Channel::new(stream, None)),
            (ENCRYPTED_MAGIC, Some(secret)) => secret,
            (PLAINTEXT_MAGIC | ENCRYPTED_MAGIC, _) => return Err(ConnectionError::Authentication),
            _ => return Err(ConnectionError::Malformed("not a registry peer greeting")),
        };
        let mut message = [0; 96];
        stream.read_exact(&mut message[..HANDSHAKE_BYTES]).await?;
        for key in secret.accepted() {
            let mut handshake = builder(&key).build_responder()?;
            if handshake.read_message(&message[..HANDSHAKE_BYTES], &mut []).is_ok() {
                let length = handshake.write_message(&[], &mut message)?;
                stream.write_all(&message[..length]).await?;
                return Ok(Channel::new(stream, Some(Cipher::new(handshake, secret, key)?)));
            }
        }
        Err(ConnectionError::Authentication)
    }

    fn new(stream: TcpStream, cipher: Option<Cipher>) -> Channel {
        Channel { stream, cipher, ciphertext: BytesMut::new(), plaintext: BytesMut::new() }
    }

    pub(super) async fn write(&mut self, frames: &[u8]) -> Result<(), ConnectionError> {
        let Some(cipher) = &mut self.cipher else { return Ok(self.stream.write_all(frames).await?) };
        let mut encrypted =
            Vec::with_capacity(frames.len() + (frames.len() / RECORD_BYTES_MAX + 1) * (TAG_BYTES + 2));
        for record in frames.chunks(RECORD_BYTES_MAX - TAG_BYTES) {
            let start = encrypted.len() + 2;
            encrypted.extend_from_slice(&((record.len() + TAG_BYTES) as u16).to_le_bytes());
            encrypted.resize(start + record.len() + TAG_BYTES, 0);
            cipher.state.write_message(cipher.send_nonce, record, &mut encrypted[start..])?;
            cipher.send_nonce += 1;
        }
        Ok(self.stream.write_all(&encrypted).await?)
    }

    /// Reads the next frame, of at most `max` bytes. Cancel-safe.
    pub(super) async fn read(&mut self, max: usize) -> Result<Bytes, ConnectionError> {
        loop {
            if let Some(length) = self.plaintext.first_chunk::<4>() {
                let length = u32::from_le_bytes(*length) as usize;
                if length > max {
                    return Err(ConnectionError::Malformed("frame exceeds the maximum size"));
                }
                if self.plaintext.len() >= 4 + length {
                    self.plaintext.advance(4);
                    return Ok(self.plaintext.split_to(length).freeze());
                }
            }
            let buffer = if self.cipher.is_some() { &mut self.ciphertext } else { &mut self.plaintext };
            buffer.reserve(READ_BUFFER_BYTES);
            let received = match &self.cipher {
                None => self.stream.read_buf(buffer).await?,
                Some(cipher) => tokio::select! {
                    biased;
                    () = cipher.secret.removal_of(&cipher.key) => 0,
                    received = self.stream.read_buf(buffer) => received?,
                },
            };
            if received == 0 {
                return Err(ConnectionError::Closed);
            }
            self.decrypt_records()?;
        }
    }

    fn decrypt_records(&mut self) -> Result<(), ConnectionError> {
        let Some(cipher) = &mut self.cipher else { return Ok(()) };
        while let Some(length) =
            self.ciphertext.first_chunk::<2>().map(|length| u16::from_le_bytes(*length) as usize)
        {
            if self.ciphertext.len() < 2 + length {
                return Ok(());
            }
            let start = self.plaintext.len();
            self.plaintext.resize(start + length, 0);
            let record = &self.ciphertext[2..2 + length];
            let read =
                cipher.state.read_message(cipher.receive_nonce, record, &mut self.plaintext[start..])?;
            self.plaintext.truncate(start + read);
            self.ciphertext.advance(2 + length);
            cipher.receive_nonce += 1;
        }
        Ok(())
    }
}

/// The size of each handshake message: a public key and a tag.
const HANDSHAKE_BYTES: usize = 32 + TAG_BYTES;

fn builder(key: &Key) -> snow::Builder<'_> {
    // Cannot fail: the pattern name and the key length are constants.
    let params = NOISE_PATTERN.parse().expect("valid Noise pattern");
    snow::Builder::new(params).psk(0, key).expect("32-byte key")
}
