//! Encrypts the secrets of ACL tokens, which Consul's API returns.
//!
//! Requests are checked against hashes, so a lost key stops no token. The key is derived from the cluster key, which
//! every server has and no snapshot holds. A server without one keeps a key in its data directory.
//!
//! That key reaches neither another server nor a restored snapshot. So such a server encrypts a second copy under the
//! secret of the token that made the request, which the registry never holds in clear and the client presents again.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use http::HeaderMap;
use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use seawall_consensus::Secret;
use seawall_net::access::Token;
use seawall_net::auth;
use seawall_net::file::{Durability, Replacement, create_dir_durably, unique_temporary};
use seawall_net::key_ring::KeyRing;
use seawall_net::random;
use seawall_net::tasks::Tasks;

use super::store::{Store, creator_copy_key, secret_key};
use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::api::query::Query;

/// In the data directory, beside the log's directory, which a recovery deletes.
pub(crate) const KEY_DIR: &str = "registry-acl";
/// In [`KEY_DIR`]. It has the format of the cluster key's file.
pub(super) const KEY_FILE: &str = "key";
/// A shorter secret may be a password, which a snapshot must not help to guess. Generated ones are longer.
const CALLER_SECRET_BYTES_MIN: usize = 32;
const ID_LEN: usize = 8;
/// Former keys and callers' keys that stay in memory, so that their secrets can be encrypted again.
const KNOWN_KEYS_MAX: usize = 32;

#[derive(Clone)]
pub(super) struct Key {
    id: hmac::Tag,
    material: hmac::Tag,
}

impl Key {
    pub(super) fn derive(source: impl AsRef<[u8]>) -> Key {
        let source = hmac::Key::new(hmac::HMAC_SHA256, source.as_ref());
        Key { id: hmac::sign(&source, b"acl key id"), material: hmac::sign(&source, b"acl secrets") }
    }

    /// The key that follows from the secret of `caller`.
    pub(super) fn of_caller(caller: &Token, headers: &HeaderMap, query: &Query) -> Option<Key> {
        let header = headers.get("x-consul-token").and_then(|value| value.to_str().ok());
        let presented = [query.get("token"), header, auth::bearer(headers)];
        let is_callers = |secret: &&str| Token::new("", secret, Vec::new()).sha256 == caller.sha256;
        let secret = presented.into_iter().flatten().find(is_callers)?;

        // The secret is the message: HMAC would replace a long key with its SHA-256, which is stored.
        let source = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"acl caller"), secret.as_bytes());
        (secret.len() >= CALLER_SECRET_BYTES_MIN).then(|| Key::derive(source))
    }

    fn id(&self) -> &[u8] {
        &self.id.as_ref()[..ID_LEN]
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&CHACHA20_POLY1305, self.material.as_ref()).ok().map(LessSafeKey::new)
    }

    pub(super) fn has_sealed(&self, sealed: &[u8]) -> bool {
        sealed.starts_with(self.id())
    }

    /// The key's id, a nonce and the ciphertext, which is bound to the token's hash.
    pub(super) fn seal(&self, sha256: &str, secret: &str) -> Result<Vec<u8>> {
        let failed = || ApiError::internal("Cannot encrypt the token's secret");
        let nonce = random::bytes::<NONCE_LEN>().map_err(|_| failed())?;

        let mut text = secret.as_bytes().to_vec();
        self.cipher()
            .ok_or_else(failed)?
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(sha256), &mut text)
            .map_err(|_| failed())?;
        Ok([self.id(), &nonce[..], &text[..]].concat())
    }

    fn open(&self, sha256: &str, sealed: &[u8]) -> Option<String> {
        let (nonce, text) = sealed.strip_prefix(self.id())?.split_first_chunk::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);

        let mut text = text.to_vec();
        let secret = self.cipher()?.open_in_place(nonce, Aad::from(sha256), &mut text).ok()?;
        String::from_utf8(secret.to_vec()).ok()
    }
}

/// The keys at one moment.
pub(super) struct Keys {
    /// Those that every server should have, starting with `current`.
    pub(super) shared: Vec<Key>,
    /// Encrypts new secrets.
    pub(super) current: Option<Key>,
    known: Vec<Key>,
}

impl Keys {
    /// The secret of the token with this hash, from either copy.
    pub(super) fn open(&self, store: &Store, sha256: &str) -> Option<String> {
        let mut copies =
            [secret_key(sha256), creator_copy_key(sha256)].into_iter().filter_map(|key| store.bytes(&key));
        copies.find_map(|sealed| self.known.iter().find_map(|key| key.open(sha256, &sealed)))
    }
}

pub(super) struct KeySource {
    cluster: Option<Secret>,
    file: PathBuf,
    local: OnceLock<Secret>,
    /// The newest first.
    known: Mutex<Vec<Key>>,
}

impl KeySource {
    /// Blocks. An unreadable key file must not keep the registry from serving.
    pub(super) fn load(cluster: Option<Secret>, data_dir: &Path) -> KeySource {
        let file = data_dir.join(KEY_DIR).join(KEY_FILE);
        let local = OnceLock::new();
        match read(&file) {
            Ok(secret) => _ = local.set(secret),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::error!(%error, file = %file.display(), "cannot read the key of the ACL secrets")
            }
        }
        KeySource { cluster, file, local, known: Mutex::default() }
    }

    /// `is_alone` says that this server is the only voter.
    pub(super) fn keys(&self, is_alone: bool) -> Keys {
        let derive = |secret: Option<&Secret>| -> Vec<Key> {
            secret.into_iter().flat_map(Secret::accepted).map(Key::derive).collect()
        };
        let own = derive(self.cluster.as_ref().or(self.local.get()));
        derive(self.local.get()).iter().chain(&own).for_each(|key| self.remember(key));

        let current = own.first().cloned();
        let shared = if self.has_cluster_key() || is_alone { own } else { Vec::new() };
        Keys { shared, current, known: self.known.lock().clone() }
    }

    pub(super) fn remember(&self, key: &Key) {
        let mut known = self.known.lock();
        known.retain(|other| other.id() != key.id());
        known.insert(0, key.clone());
        known.truncate(KNOWN_KEYS_MAX);
    }

    pub(super) fn has_cluster_key(&self) -> bool {
        self.cluster.is_some()
    }

    /// Creates the key file, unless there is a key.
    pub(super) async fn ensure_key(&self, tasks: &Tasks) -> Result<()> {
        if self.cluster.is_some() || self.local.get().is_some() {
            return Ok(());
        }

        let file = self.file.clone();
        let created = tasks.blocking(move || read_or_create(&file)).await;
        let created = created.unwrap_or_else(|panicked| Err(io::Error::other(panicked.to_string())));
        let failed = |error| {
            ApiError::internal(format!("Cannot use {KEY_DIR}/{KEY_FILE} in the data directory: {error}"))
        };
        _ = self.local.set(created.map_err(failed)?);
        Ok(())
    }
}

fn read(file: &Path) -> io::Result<Secret> {
    let ring = KeyRing::read(file)?;
    if ring.current().is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    Ok(Secret::from_ring(&ring))
}

fn read_or_create(file: &Path) -> io::Result<Secret> {
    // Two requests must not each create a key.
    static CREATING: Mutex<()> = Mutex::new(());
    let _turn = CREATING.lock();

    if !file.try_exists()? {
        std::path::absolute(file)?.parent().map_or(Ok(()), create_dir_durably)?;
        let replacement = Replacement::private(unique_temporary(file)?)?;
        writeln!(replacement.file(), "{}", random::hex_id().map_err(io::Error::other)?)?;
        replacement.commit(file, Durability::Durable)?;
    }
    read(file)
}
