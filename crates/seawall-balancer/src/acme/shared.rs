//! The registry keys of the balancers that have one `shared_key_file`. Every value is encrypted JSON.
//!
//! ```text
//! seawall/acme/KEY-ID/CA/account
//!                        domains/NAME      a Record; read when needed, since all of them can take megabytes
//!                        challenges/NAME   a Proof, during an order; every balancer watches these
//! ```
//!
//! The path names the key, so groups with different keys never meet, and a new key starts an empty tree that the
//! balancers fill from their disks.

use std::convert::Infallible;

use bytes::Bytes;
use http::{Response, StatusCode};
use seawall_cluster::discovery::Registries;
use seawall_cluster::registry::{KeyPath, KeyValue, Request};
use seawall_net::key_ring::KeyRing;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::challenge::{Proof, Responder};
use super::cipher::Cipher;
use super::domain::Progress;
use super::store::{file_stem, short_hash};

#[derive(Debug, thiserror::Error)]
pub(super) enum SharedError {
    #[error("registry request failed: {0}")]
    Registry(String),
    #[error("another balancer has taken the lease")]
    LeaseLost,
    #[error("cannot encrypt: the system has no random numbers")]
    Encrypt,
}

/// The shared state of a domain.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The key and the chain in PEM.
    pub(super) certificate: Option<String>,
    pub(super) progress: Progress,
    /// The id of the lease, while a balancer orders.
    pub(super) holder: Option<String>,
}

#[derive(Clone)]
pub(super) struct Shared {
    pub(super) prefix: String,
    pub(super) datacenter: Option<String>,
    registries: Registries,
    cipher: Cipher,
}

impl Shared {
    pub(super) fn new(registries: Registries, datacenter: Option<String>, key: &KeyRing, ca: &str) -> Shared {
        let id = short_hash(&format!("seawall acme key id {}", key.current()));
        Shared {
            prefix: format!("seawall/acme/{id:016x}/{ca}/"),
            datacenter,
            registries,
            cipher: Cipher::new(key.current()),
        }
    }

    pub(super) async fn record(&self, domain: &str) -> Result<(u64, Record), SharedError> {
        let (index, record) = self.read::<Record>(&record_name(domain)).await?;
        Ok((index, record.unwrap_or_default()))
    }

    /// Returns false if the record no longer has `index`.
    pub(super) async fn write_record(
        &self,
        domain: &str,
        index: u64,
        record: &Record,
    ) -> Result<bool, SharedError> {
        self.write(self.put(&record_name(domain), record)?.cas(index)).await
    }

    /// Tries twice: a request that is repeated at another server conflicts with its own first attempt.
    pub(super) async fn publish(&self, proof: &Proof) -> Result<(), SharedError> {
        let name = challenge_name(&proof.domain);
        let mut last_error = SharedError::LeaseLost;
        for _ in 0..2 {
            let (index, _) = self.read::<Proof>(&name).await?;
            last_error = match self.write(self.put(&name, proof)?.cas(index)).await {
                Ok(true) => return Ok(()),
                Ok(false) => SharedError::LeaseLost,
                Err(error) => error,
            };
        }
        Err(last_error)
    }

    pub(super) async fn withdraw(&self, domain: &str) -> Result<(), SharedError> {
        self.delete(&challenge_name(domain)).await
    }

    /// Makes `responder` answer the challenges of all balancers. It keeps the last ones during an outage.
    pub(super) async fn follow_challenges(&self, responder: &Responder) -> Infallible {
        let path = self.path(&challenge_name("")).get().recurse().datacenter(self.datacenter.as_deref()).path;
        let publish = |result: Result<Vec<KeyValue>, String>| {
            if let Ok(entries) = result {
                responder.replace(entries.iter().filter_map(|entry| self.decode::<Proof>(entry)).collect());
            }
        };
        self.registries.follow(&path, KeyValue::parse, publish).await
    }

    /// The key's modify index, which is 0 if it does not exist, and its value.
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<(u64, Option<T>), SharedError> {
        let response = self.call(self.path(name).get().consistent()).await?;
        let entries = KeyValue::parse(&response).map_err(SharedError::Registry)?;
        Ok(entries.first().map_or((0, None), |entry| (entry.modify_index, self.decode(entry))))
    }

    /// The request that stores `value`. The registry declines it without `cas`.
    pub(super) fn put(&self, name: &str, value: &impl Serialize) -> Result<Request, SharedError> {
        let key = format!("{}{name}", self.prefix);
        let sealed = serde_json::to_vec(value).ok().and_then(|json| self.cipher.seal(&key, json));
        Ok(KeyPath::new(&key).put(sealed.ok_or(SharedError::Encrypt)?))
    }

    /// Returns whether the request's condition held.
    pub(super) async fn write(&self, request: Request) -> Result<bool, SharedError> {
        let response = self.call(request).await?;
        match response.status() {
            StatusCode::OK => Ok(response.body().trim_ascii() == b"true"),
            status => Err(SharedError::Registry(format!("status {status}"))),
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), SharedError> {
        self.write(self.path(name).delete()).await.map(drop)
    }

    /// A value that no holder of the key has written counts as missing, and is overwritten.
    fn decode<T: DeserializeOwned>(&self, entry: &KeyValue) -> Option<T> {
        let json = self.cipher.open(&entry.key, &entry.value);
        let value = json.and_then(|json| serde_json::from_slice::<T>(&json).ok());
        if value.is_none() {
            tracing::warn!(key = entry.key, "ignoring a shared ACME value that cannot be decrypted");
        }
        value
    }

    fn path(&self, name: &str) -> KeyPath {
        KeyPath::new(&format!("{}{name}", self.prefix))
    }

    async fn call(&self, request: Request) -> Result<Response<Bytes>, SharedError> {
        let request = request.datacenter(self.datacenter.as_deref());
        self.registries.call(request.method, &request.path, request.body).await.map_err(SharedError::Registry)
    }
}

fn record_name(domain: &str) -> String {
    format!("domains/{}", file_stem(domain))
}

fn challenge_name(domain: &str) -> String {
    format!("challenges/{}", file_stem(domain))
}
