//! The pre-shared keys of a cluster, which can change while it runs.

use seawall_net::key_ring::KeyRing;
use sha2::{Digest, Sha256};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::channel::Channel;

pub(crate) type Key = [u8; 32];

/// The key that this node uses, and any others that it accepts. Clones share them.
#[derive(Clone)]
pub struct Secret(watch::Sender<Vec<Key>>);

impl Secret {
    /// Derives the keys from a key file's text. The configuration rejects fewer than 16 bytes as guessable.
    #[must_use]
    pub fn new(text: &str) -> Secret {
        Secret::from_ring(&KeyRing::parse(text))
    }

    #[must_use]
    pub fn from_ring(ring: &KeyRing) -> Secret {
        Secret(watch::Sender::new(derive(ring)))
    }

    /// Closes the connections whose key `ring` lacks. Returns whether the keys have changed.
    pub fn replace(&self, ring: &KeyRing) -> bool {
        let new = derive(ring);
        self.0.send_if_modified(|keys| std::mem::replace(keys, new) != *keys)
    }

    /// Whether the node at the other end of `stream` completes a handshake with the current key.
    pub async fn is_accepted(&self, stream: TcpStream) -> bool {
        Channel::connect(stream, Some(self)).await.is_ok()
    }

    pub(crate) fn current(&self) -> Key {
        self.0.borrow()[0]
    }

    /// Every key, the current one first. For another purpose, derive a key from them.
    #[must_use]
    pub fn accepted(&self) -> Vec<Key> {
        self.0.borrow().clone()
    }

    /// Completes once `key` is no longer accepted.
    pub(super) async fn removal_of(&self, key: &Key) {
        // Cannot fail: `self` is a sender.
        drop(self.0.subscribe().wait_for(|keys| !keys.contains(key)).await);
    }
}

fn derive(ring: &KeyRing) -> Vec<Key> {
    ring.keys().iter().map(|key| Sha256::digest(key).into()).collect()
}
