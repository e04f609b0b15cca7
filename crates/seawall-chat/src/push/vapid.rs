//! Identifies this server to push services (VAPID, RFC 8292). Browsers bind their subscriptions to its key.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use ring::error::Unspecified;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};
use seawall_policy::Wall;
use serde_json::json;

use crate::storage::{Storage, StorageError};

/// Half of what the RFC allows, in case the clocks differ.
const TOKEN_SECONDS: i64 = 12 * 3600;
/// How long a token is used. Apple asks for at most one new token an hour.
const REUSE_SECONDS: u64 = 3 * 3600;
/// Push services whose tokens are kept.
const TOKENS_CACHED: usize = 256;

pub(super) struct Vapid {
    key: EcdsaKeyPair,
    contact: String,
    /// By origin.
    tokens: Mutex<Cache<String, Token>>,
}

struct Token {
    authorization: String,
    signed_at: Wall,
}

impl Vapid {
    fn new(key: EcdsaKeyPair, contact: &str) -> Vapid {
        Vapid { key, contact: contact.to_owned(), tokens: Mutex::new(Cache::new(TOKENS_CACHED)) }
    }

    /// Reads the key from the store. The first process that needs one creates it.
    pub(super) async fn load(storage: &Storage, contact: &str) -> Result<Vapid, StorageError> {
        let failed =
            |error: &dyn std::fmt::Display| StorageError::Failed(format!("unusable VAPID key: {error}"));
        if storage.vapid_key().await?.is_none() {
            let new = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).map_err(|e| failed(&e))?;
            storage.vapid_key_put(new.as_ref()).await?;
        }
        let pkcs8 = storage.vapid_key().await?.ok_or(StorageError::Busy)?;
        let key = EcdsaKeyPair::from_pkcs8(&ES256, &pkcs8, &SystemRandom::new()).map_err(|e| failed(&e))?;
        Ok(Vapid::new(key, contact))
    }

    pub(super) fn public_key(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.key.public_key())
    }

    /// The value of `Authorization` for a request to the push service at `origin`.
    pub(super) fn authorization(&self, origin: &str, now: Wall) -> Result<String, Unspecified> {
        let mut tokens = self.tokens.lock();
        // In both directions, so that a token from a wrong clock ends when the clock is corrected.
        if let Some(token) = tokens.get(origin)
            && token.signed_at.0.abs_diff(now.0) / 1000 < REUSE_SECONDS
        {
            return Ok(token.authorization.clone());
        }

        let authorization = self.sign(origin, now)?;
        tokens.insert(origin.to_owned(), Token { authorization: authorization.clone(), signed_at: now });
        Ok(authorization)
    }

    fn sign(&self, origin: &str, now: Wall) -> Result<String, Unspecified> {
        let claims = json!({ "aud": origin, "exp": now.0 / 1000 + TOKEN_SECONDS, "sub": self.contact });
        let parts =
            [r#"{"typ":"JWT","alg":"ES256"}"#, &claims.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = parts.join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(&SystemRandom::new(), signed.as_bytes())?);
        Ok(format!("vapid t={signed}.{signature}, k={}", self.public_key()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_gets_one_token_until_it_is_old_or_the_clock_is_corrected() {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&ES256, pkcs8.as_ref(), &random).unwrap();
        let vapid = Vapid::new(key, "mailto:ops@example.org");
        let token = |origin, hour: i64| vapid.authorization(origin, Wall(hour * 3_600_000)).unwrap();

        let first = token("a", 100);
        assert_ne!(token("b", 100), first);
        assert_eq!(token("a", 102), first);

        let second = token("a", 103);
        assert_ne!(second, first);
        assert_ne!(token("a", 50), second);
    }
}
