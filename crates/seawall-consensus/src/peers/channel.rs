//! Frames over a connection, sealed where the nodes share a secret.
//!
//! ```text
//! plain   "seawall0"  then  length(4) bytes  length(4) bytes …
//! sealed  "seawall1"  then  a Noise handshake, then the same stream in sealed pieces: length(2) bytes …
//! ```
//!
//! The handshake is `Noise_NNpsk0` (X25519, ChaCha20-Poly1305, SHA-256): whoever lacks the secret learns nothing and
//! is believed nothing, and a secret that leaks later does not open what was recorded before. Certificates would say
//! which node speaks; one secret says that it is one of ours, which is what a cluster of equals has to know, and needs
//! no authority, no expiry and no clock.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use snow::StatelessTransportState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PLAIN: &[u8; 8] = b"seawall0";
const SEALED: &[u8; 8] = b"seawall1";
const NOISE: &str = "Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// Noise's longest message, and what its seal takes of it.
const PIECE_MAX: usize = 65_535;
const SEAL: usize = 16;
/// Bytes read at once.
const READ: usize = 64 * 1024;

/// What all nodes of a cluster know and nobody else.
#[derive(Clone)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Of a text as long as one likes; shorter than 16 bytes can be guessed, and the configuration refuses it.
    #[must_use]
    pub fn new(text: &str) -> Secret {
        use sha2::Digest;
        Secret(sha2::Sha256::digest(text.trim()).into())
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    #[error("it was closed")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it took too long")]
    Slow,
    #[error("it speaks something else: {0}")]
    Strange(&'static str),
    #[error("it has another shared key, or none; see registry.cluster.key_file")]
    Secret,
    #[error("it speaks version {theirs} of the protocol and this build {ours}")]
    Protocol { ours: u32, theirs: u32 },
    #[error("it belongs to another cluster")]
    Foreign,
    #[error("it is this node")]
    Itself,
    #[error("it has this node's own id: one data folder was copied to another node")]
    Twin,
}

/// One connection.
pub(super) struct Channel {
    stream: TcpStream,
    seal: Option<Seal>,
    /// Bytes as they came, and opened ones.
    raw: BytesMut,
    open: BytesMut,
}

struct Seal {
    state: Arc<StatelessTransportState>,
    sent: u64,
    read: u64,
}

/// Puts a length before what `fill` writes.
pub(super) fn frame(size: usize, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + size);
    out.put_u32_le(0);
    fill(&mut out);
    let length = (out.len() - 4) as u32;
    out[..4].copy_from_slice(&length.to_le_bytes());
    out.freeze()
}

impl Channel {
    pub(super) async fn call(mut stream: TcpStream, secret: Option<&Secret>) -> Result<Channel, Trouble> {
        let Some(secret) = secret else {
            stream.write_all(PLAIN).await?;
            return Ok(Channel::new(stream, None));
        };
        let mut handshake = builder(secret).build_initiator().map_err(|_| Trouble::Secret)?;
        let mut message = [0; 96];
        let length = handshake.write_message(&[], &mut message).map_err(|_| Trouble::Secret)?;
        stream.write_all(&[&SEALED[..], &message[..length]].concat()).await?;
        stream.read_exact(&mut message[..HANDSHAKE]).await.map_err(|_| Trouble::Secret)?;
        handshake.read_message(&message[..HANDSHAKE], &mut []).map_err(|_| Trouble::Secret)?;
        let state = handshake.into_stateless_transport_mode().map_err(|_| Trouble::Secret)?;
        Ok(Channel::new(stream, Some(state)))
    }

    pub(super) async fn accept(mut stream: TcpStream, secret: Option<&Secret>) -> Result<Channel, Trouble> {
        let mut greeting = [0; 8];
        stream.read_exact(&mut greeting).await?;
        match (&greeting, secret) {
            (PLAIN, None) => return Ok(Channel::new(stream, None)),
            (PLAIN, Some(_)) | (SEALED, None) => return Err(Trouble::Secret),
            (SEALED, Some(_)) => {}
            _ => return Err(Trouble::Strange("no greeting of a registry node")),
        }
        let secret = secret.ok_or(Trouble::Secret)?;
        let mut handshake = builder(secret).build_responder().map_err(|_| Trouble::Secret)?;
        let mut message = [0; 96];
        stream.read_exact(&mut message[..HANDSHAKE]).await?;
        handshake.read_message(&message[..HANDSHAKE], &mut []).map_err(|_| Trouble::Secret)?;
        let length = handshake.write_message(&[], &mut message).map_err(|_| Trouble::Secret)?;
        stream.write_all(&message[..length]).await?;
        let state = handshake.into_stateless_transport_mode().map_err(|_| Trouble::Secret)?;
        Ok(Channel::new(stream, Some(state)))
    }

    fn new(stream: TcpStream, state: Option<StatelessTransportState>) -> Channel {
        let seal = state.map(|state| Seal { state: Arc::new(state), sent: 0, read: 0 });
        Channel { stream, seal, raw: BytesMut::new(), open: BytesMut::new() }
    }

    /// Writes whole frames.
    pub(super) async fn write(&mut self, frames: &[u8]) -> Result<(), Trouble> {
        let Some(seal) = &mut self.seal else { return Ok(self.stream.write_all(frames).await?) };
        let mut sealed = Vec::with_capacity(frames.len() + (frames.len() / PIECE_MAX + 1) * (SEAL + 2));
        for piece in frames.chunks(PIECE_MAX - SEAL) {
            let at = sealed.len() + 2;
            sealed.extend_from_slice(&((piece.len() + SEAL) as u16).to_le_bytes());
            sealed.resize(at + piece.len() + SEAL, 0);
            let written = seal.state.write_message(seal.sent, piece, &mut sealed[at..]);
            written.map_err(|_| Trouble::Secret)?;
            seal.sent += 1;
        }
        Ok(self.stream.write_all(&sealed).await?)
    }

    /// The next frame, of at most `max` bytes. May be dropped while it waits: what has come is kept.
    pub(super) async fn read(&mut self, max: usize) -> Result<Bytes, Trouble> {
        loop {
            if let Some(length) = self.open.first_chunk::<4>() {
                let length = u32::from_le_bytes(*length) as usize;
                if length > max {
                    return Err(Trouble::Strange("a message longer than any may be"));
                }
                if self.open.len() >= 4 + length {
                    self.open.advance(4);
                    return Ok(self.open.split_to(length).freeze());
                }
            }
            let into = if self.seal.is_some() { &mut self.raw } else { &mut self.open };
            into.reserve(READ);
            if self.stream.read_buf(into).await? == 0 {
                return Err(Trouble::Closed);
            }
            self.open_pieces()?;
        }
    }

    fn open_pieces(&mut self) -> Result<(), Trouble> {
        let Some(seal) = &mut self.seal else { return Ok(()) };
        while let Some(length) =
            self.raw.first_chunk::<2>().map(|length| u16::from_le_bytes(*length) as usize)
        {
            if self.raw.len() < 2 + length {
                return Ok(());
            }
            let at = self.open.len();
            self.open.resize(at + length, 0);
            let read = seal.state.read_message(seal.read, &self.raw[2..2 + length], &mut self.open[at..]);
            let read = read.map_err(|_| Trouble::Secret)?;
            self.open.truncate(at + read);
            self.raw.advance(2 + length);
            seal.read += 1;
        }
        Ok(())
    }
}

/// Bytes of either message of the handshake: a public key and a seal.
const HANDSHAKE: usize = 32 + SEAL;

fn builder(secret: &Secret) -> snow::Builder<'_> {
    // The name is one the library knows, and the key has the length it wants.
    let params = NOISE.parse().expect("a pattern of the Noise specification");
    snow::Builder::new(params).psk(0, &secret.0).expect("a key of 32 bytes")
}
