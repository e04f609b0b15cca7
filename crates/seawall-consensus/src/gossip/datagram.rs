//! Splits gossip messages into datagrams that need no IP fragmentation, encrypted if the nodes share a secret.
//!
//! ```text
//! format(1) session(16) counter(8)   then, encrypted:   time(8) part(1) parts(1) bytes … tag(16)
//! ```
//!
//! A process picks a random session at start and derives its ChaCha20-Poly1305 key from that and the secret, so the
//! counter never repeats under one key. A receiver takes each counter of a session once. A datagram replayed to another
//! node, or after a restart, passes that test, so it must also be recent. A recent one changes nothing: gossip ignores
//! versions that it already has.

use std::collections::HashMap;
use std::io;

use seawall_policy::Wall;
use sha2::{Digest, Sha256};
use snow::params::CipherChoice;
use snow::resolvers::{CryptoResolver, DefaultResolver};
use snow::types::Cipher;

use crate::peers::{Key, Secret};

/// With the IP and UDP headers, this fits IPv6's minimum MTU of 1,280 bytes, and so tunnels and overlay networks.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1232;
const HEADER_BYTES: usize = 1 + 16 + 8;
const TAG_BYTES: usize = 16;
const PART_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEADER_BYTES - (8 + 1 + 1) - TAG_BYTES;
const PLAINTEXT: u8 = 0xa0;
const ENCRYPTED: u8 = 0xa1;
/// How far a sender's clock may be from ours.
const AGE_MS_MAX: u64 = 10 * 60 * 1000;
/// Senders remembered. Beyond this, the one heard from longest ago is forgotten.
const SESSIONS_MAX: usize = 2048;

type SessionId = [u8; 16];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("not a gossip datagram")]
    Malformed,
    #[error("the peer has a different shared key, or none; see registry.cluster.key_file")]
    Authentication,
    #[error("it is a replay, or the peer's clock is more than 10 minutes from ours")]
    Old,
    #[error("the peer is in another datacenter; see registry.datacenter")]
    Cluster,
}

pub(super) struct Codec {
    secret: Option<Secret>,
    session: SessionId,
    counter: u64,
    senders: HashMap<SessionId, Sender>,
}

#[derive(Default)]
struct Sender {
    heard_ms: u64,
    highest: u64,
    /// Bit `n` is set if the counter `highest - n` has been received.
    received: u128,
    /// The first counter of the message being assembled. A sender's messages do not interleave.
    message: u64,
    parts: Vec<Option<Vec<u8>>>,
}

fn cipher(key: &Key, session: &SessionId) -> Box<dyn Cipher> {
    let mut cipher = DefaultResolver.resolve_cipher(&CipherChoice::ChaChaPoly).expect("an enabled cipher");
    cipher.set(&Sha256::digest([&b"seawall gossip"[..], key, session].concat()).into());
    cipher
}

impl Codec {
    pub(super) fn new(secret: Option<Secret>) -> io::Result<Codec> {
        let mut session = SessionId::default();
        let filled = DefaultResolver.resolve_rng().and_then(|mut rng| rng.try_fill_bytes(&mut session).ok());
        filled.ok_or_else(|| io::Error::other("the system has no random numbers"))?;
        Ok(Codec { secret, session, counter: 0, senders: HashMap::new() })
    }

    pub(super) fn encode(&mut self, message: &[u8], now: Wall) -> Vec<Vec<u8>> {
        let cipher = self.secret.as_ref().map(|secret| cipher(&secret.current(), &self.session));
        let format = if cipher.is_some() { ENCRYPTED } else { PLAINTEXT };
        let parts = message.len().div_ceil(PART_BYTES_MAX) as u8;
        let encode = |(part, bytes): (u8, &[u8])| {
            self.counter += 1;
            let header = [&[format][..], &self.session, &self.counter.to_le_bytes()].concat();
            let body = [&(now.0 as u64).to_le_bytes()[..], &[part, parts], bytes].concat();
            let Some(cipher) = &cipher else { return [header, body].concat() };
            let mut encrypted = vec![0; body.len() + TAG_BYTES];
            cipher.encrypt(self.counter, &header, &body, &mut encrypted);
            [header, encrypted].concat()
        };
        (0..parts).zip(message.chunks(PART_BYTES_MAX)).map(encode).collect()
    }

    /// Returns the message that this datagram completes.
    pub(super) fn decode(&mut self, datagram: &[u8], now: Wall) -> Result<Option<Vec<u8>>, Rejection> {
        let (&format, rest) = datagram.split_first().ok_or(Rejection::Malformed)?;
        let (session, rest) = rest.split_first_chunk::<16>().ok_or(Rejection::Malformed)?;
        let (counter, rest) = rest.split_first_chunk::<8>().ok_or(Rejection::Malformed)?;
        let (counter, mut body) = (u64::from_le_bytes(*counter), rest.to_vec());
        match (format, &self.secret) {
            (PLAINTEXT, None) => {}
            (ENCRYPTED, Some(secret)) if rest.len() >= TAG_BYTES => {
                let header = &datagram[..HEADER_BYTES];
                let decrypt = |key: &Key| cipher(key, session).decrypt(counter, header, rest, &mut body).ok();
                let length = secret.accepted().iter().find_map(decrypt);
                body.truncate(length.ok_or(Rejection::Authentication)?);
            }
            (PLAINTEXT | ENCRYPTED, _) => return Err(Rejection::Authentication),
            _ => return Err(Rejection::Malformed),
        }
        let Some((sent_ms, [part, parts, bytes @ ..])) = body.split_first_chunk::<8>() else {
            return Err(Rejection::Malformed);
        };
        if part >= parts {
            return Err(Rejection::Malformed);
        }
        if u64::from_le_bytes(*sent_ms).abs_diff(now.0 as u64) > AGE_MS_MAX {
            return Err(Rejection::Old);
        }
        if self.senders.len() >= SESSIONS_MAX && !self.senders.contains_key(session) {
            let oldest = self.senders.iter().min_by_key(|(_, sender)| sender.heard_ms).map(|(id, _)| *id);
            self.senders.remove(&oldest.unwrap_or_default());
        }
        let sender = self.senders.entry(*session).or_default();
        sender.heard_ms = now.0 as u64;
        Ok(if sender.accept(counter) { sender.assemble(counter, *part, *parts, bytes) } else { None })
    }
}

impl Sender {
    /// Whether the counter is new. Datagrams may be reordered by up to two full messages.
    fn accept(&mut self, counter: u64) -> bool {
        let shifted = |bits: u128, by: u64| if by < 128 { bits << by } else { 0 };
        if counter > self.highest {
            self.received = shifted(self.received, counter - self.highest);
            self.highest = counter;
        }
        let bit = shifted(1, self.highest - counter);
        let is_new = bit & !self.received != 0;
        self.received |= bit;
        is_new
    }

    fn assemble(&mut self, counter: u64, part: u8, parts: u8, bytes: &[u8]) -> Option<Vec<u8>> {
        if parts == 1 {
            return Some(bytes.to_vec());
        }
        let message = counter.checked_sub(part.into())?;
        if message > self.message {
            (self.message, self.parts) = (message, vec![None; parts.into()]);
        }
        *self.parts.get_mut(usize::from(part)).filter(|_| message == self.message)? = Some(bytes.to_vec());
        let is_complete = self.parts.iter().all(Option::is_some);
        is_complete
            .then(|| std::mem::take(&mut self.parts).into_iter().flatten().collect::<Vec<_>>().concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Wall = Wall(1_800_000_000_000);

    fn codec(secret: Option<&str>) -> Codec {
        Codec::new(secret.map(Secret::new)).unwrap()
    }

    #[test]
    fn further_keys_only_decrypt() {
        let mut both = codec(Some("old\nalso new"));
        let mut new = codec(Some("new"));
        assert_eq!(both.decode(&new.encode(b"a", Wall(0))[0], Wall(0)), Ok(Some(b"a".to_vec())));
        assert_eq!(new.decode(&both.encode(b"a", Wall(0))[0], Wall(0)), Err(Rejection::Authentication));
    }

    #[test]
    fn largest_message_arrives_once_in_any_order() {
        for secret in [None, Some("key")] {
            let (message, mut receiver) = (b"instance".repeat(8188), codec(secret));
            let datagrams = codec(secret).encode(&message, NOW);
            assert!(datagrams.iter().all(|datagram| datagram.len() <= DATAGRAM_BYTES_MAX));
            assert_eq!(datagrams[0].windows(8).any(|bytes| bytes == b"instance"), secret.is_none());
            let twice = datagrams.iter().rev().chain(&datagrams);
            let received: Vec<_> =
                twice.filter_map(|datagram| receiver.decode(datagram, NOW).unwrap()).collect();
            assert_eq!(received, [message]);
        }
    }

    #[test]
    fn lost_part_loses_only_its_message() {
        let (mut sender, mut receiver) = (codec(None), codec(None));
        let datagrams = [sender.encode(&[1; 3000], NOW), sender.encode(&[2; 3000], NOW)].concat();
        let received: Vec<_> =
            datagrams[1..].iter().filter_map(|d| receiver.decode(d, NOW).unwrap()).collect();
        assert_eq!(received, [vec![2; 3000]]);
    }

    #[test]
    fn changed_foreign_and_old_datagrams_are_rejected() {
        let (datagram, mut receiver) =
            (codec(Some("key")).encode(b"hello", NOW).remove(0), codec(Some("key")));
        for at in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[at] ^= 1;
            assert!(
                receiver.decode(&changed, NOW).is_err() && receiver.decode(&datagram[..at], NOW).is_err()
            );
        }
        for other in [None, Some("other")] {
            assert_eq!(codec(other).decode(&datagram, NOW), Err(Rejection::Authentication));
        }
        assert_eq!(receiver.decode(&datagram, Wall(NOW.0 + 601_000)), Err(Rejection::Old));
        assert_eq!(receiver.decode(&datagram, NOW), Ok(Some(b"hello".to_vec())));
    }
}
