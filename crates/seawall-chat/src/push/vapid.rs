//! Identifies this server to push services (VAPID, RFC 8292). Browsers bind their subscriptions to its key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::error::Unspecified;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use seawall_policy::Wall;
use serde_json::json;

use crate::storage::{Storage, StorageError};

/// Half of what the RFC allows, in case the clocks differ.
const TOKEN_SECONDS: i64 = 12 * 3600;

pub(super) struct Vapid(EcdsaKeyPair);

impl Vapid {
    /// Reads the key from the store. The first process that needs one creates it.
    pub(super) async fn load(storage: &Storage) -> Result<Vapid, StorageError> {
        let failed =
            |error: &dyn std::fmt::Display| StorageError::Failed(format!("unusable VAPID key: {error}"));
        if storage.vapid_key().await?.is_none() {
            let new = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).map_err(|e| failed(&e))?;
            storage.vapid_key_put(new.as_ref()).await?;
        }
        let pkcs8 = storage.vapid_key().await?.ok_or(StorageError::Busy)?;
        EcdsaKeyPair::from_pkcs8(&ES256, &pkcs8, &SystemRandom::new()).map(Vapid).map_err(|e| failed(&e))
    }

    pub(super) fn public_key(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.0.public_key())
    }

    /// The value of `Authorization` for a request to the push service at `origin`.
    pub(super) fn authorization(
        &self,
        origin: &str,
        contact: &str,
        now: Wall,
    ) -> Result<String, Unspecified> {
        let mut claims = json!({ "aud": origin, "exp": now.0 / 1000 + TOKEN_SECONDS });
        if !contact.is_empty() {
            claims["sub"] = contact.into();
        }
        let parts =
            [r#"{"typ":"JWT","alg":"ES256"}"#, &claims.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.0.sign(&SystemRandom::new(), signed.as_bytes())?);
        Ok(format!("vapid t={signed}.{signature}, k={}", self.public_key()))
    }
}
