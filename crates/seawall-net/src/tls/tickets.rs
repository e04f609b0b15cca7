//! Session tickets that every node with the same secret can decrypt.
//!
//! A ticket is its issue time, a random nonce, and the session under AES-256-GCM. The key derives by HKDF from
//! the secret and the hour of issue, so nodes agree on it without communicating and no key sees enough nonces
//! for a collision. A holder of the secret can derive past keys: rotate it to limit that exposure.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use rustls::server::ProducesTickets;
use seawall_policy::Clock;

use super::{TlsError, pem};
use crate::random;

/// How long a ticket is valid, and how long one key encrypts.
const LIFETIME_SECONDS: u32 = 3600;
/// How far the issuing node's clock may be ahead of or behind this node's.
const SKEW_SECONDS: i64 = 60;
/// With skew, valid tickets span at most three periods.
const CACHED_PERIODS: usize = 3;
const SECRET_BYTES_MIN: usize = 32;
/// A foreign ticket costs one decryption per secret.
const SECRETS_MAX: usize = 8;

/// A digest of the client authentication that a session was established under.
pub(super) type Scope = [u8; 32];
const NO_CLIENT_AUTH: Scope = [0; 32];

/// The secrets that protect session tickets.
pub struct TicketKeys {
    /// Empty only if the system has no random numbers, which disables tickets.
    secrets: Vec<Prk>,
    clock: Arc<dyn Clock>,
    cache: [ArcSwapOption<PeriodKeys>; CACHED_PERIODS],
}

struct PeriodKeys {
    period: i64,
    /// One per secret.
    keys: Vec<LessSafeKey>,
}

impl TicketKeys {
    /// Reads one secret per line, skipping blank lines and `#` comments. A binary file is one secret.
    ///
    /// The first secret encrypts and all decrypt. To rotate, append the new secret on every node, then move it
    /// to the top, and remove the old one an hour later.
    ///
    /// # Errors
    /// The file is unreadable, has no secret or more than 8, or has one shorter than 32 bytes.
    pub fn load(file: &Path, clock: Arc<dyn Clock>) -> Result<Arc<TicketKeys>, TlsError> {
        let bytes = pem::read(file)?;
        let secrets = split_secrets(&bytes);
        let problem = if secrets.is_empty() || secrets.iter().any(|s| s.len() < SECRET_BYTES_MIN) {
            format!(
                "each session ticket secret needs at least {SECRET_BYTES_MIN} bytes; \
                 create one with `openssl rand -hex 32`"
            )
        } else if secrets.len() > SECRETS_MAX {
            format!("more than {SECRETS_MAX} session ticket secrets; remove the oldest lines")
        } else {
            return Ok(TicketKeys::new(&secrets, clock));
        };
        Err(TlsError::new(file.display(), problem))
    }

    /// Uses a secret that only this value knows, so sessions resume on this node until it restarts.
    #[must_use]
    pub fn random(clock: Arc<dyn Clock>) -> Arc<TicketKeys> {
        match random::bytes::<SECRET_BYTES_MIN>() {
            Ok(secret) => TicketKeys::new(&[&secret], clock),
            // Handshakes need random numbers too, and report the failure.
            Err(_) => TicketKeys::new(&[], clock),
        }
    }

    fn new(secrets: &[&[u8]], clock: Arc<dyn Clock>) -> Arc<TicketKeys> {
        let salt = Salt::new(HKDF_SHA256, b"seawall session ticket v1");
        let secrets = secrets.iter().map(|secret| salt.extract(secret)).collect();
        Arc::new(TicketKeys { secrets, clock, cache: Default::default() })
    }

    fn now_seconds(&self) -> i64 {
        self.clock.wall().0 / 1000
    }

    fn keys_at(&self, seconds: i64) -> Option<Arc<PeriodKeys>> {
        let period = seconds.div_euclid(LIFETIME_SECONDS.into());
        let slot = &self.cache[period.rem_euclid(CACHED_PERIODS as i64) as usize];
        if let Some(cached) = slot.load_full().filter(|cached| cached.period == period) {
            return Some(cached);
        }
        let derive = |secret: &Prk| {
            let key = UnboundKey::from(secret.expand(&[&period.to_be_bytes()], &AES_256_GCM).ok()?);
            Some(LessSafeKey::new(key))
        };
        let keys = self.secrets.iter().map(derive).collect::<Option<_>>()?;
        let derived = Arc::new(PeriodKeys { period, keys });
        slot.store(Some(derived.clone()));
        Some(derived)
    }

    fn seal(&self, scope: &Scope, session: &[u8]) -> Option<Vec<u8>> {
        let now = self.now_seconds();
        let (issued, nonce) = (now.to_be_bytes(), random::bytes::<NONCE_LEN>().ok()?);
        let mut body = session.to_vec();
        let aad = Aad::from([&issued[..], scope].concat());
        let period = self.keys_at(now)?;
        let key = period.keys.first()?;
        let tag = key.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), aad, &mut body).ok()?;
        Some([&issued[..], &nonce, &body, tag.as_ref()].concat())
    }

    fn open(&self, scope: &Scope, ticket: &[u8]) -> Option<Vec<u8>> {
        let (issued, rest) = ticket.split_first_chunk()?;
        let (nonce, sealed) = rest.split_first_chunk()?;
        let issued_seconds = i64::from_be_bytes(*issued);
        // Checked first, so that a forged time cannot evict cached keys.
        let age = self.now_seconds().checked_sub(issued_seconds)?;
        if !(-SKEW_SECONDS..=i64::from(LIFETIME_SECONDS) + SKEW_SECONDS).contains(&age) {
            return None;
        }
        let aad = [&issued[..], scope].concat();
        self.keys_at(issued_seconds)?.keys.iter().find_map(|key| {
            let mut body = sealed.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let length = key.open_in_place(nonce, Aad::from(&aad), &mut body).ok()?.len();
            body.truncate(length);
            Some(body)
        })
    }
}

fn split_secrets(bytes: &[u8]) -> Vec<&[u8]> {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(|c| !c.is_control() || c.is_ascii_whitespace()) => text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(str::as_bytes)
            .collect(),
        _ => vec![bytes],
    }
}

impl fmt::Debug for TicketKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TicketKeys").field("secrets", &self.secrets.len()).finish_non_exhaustive()
    }
}

impl ProducesTickets for TicketKeys {
    fn enabled(&self) -> bool {
        !self.secrets.is_empty()
    }

    fn lifetime(&self) -> u32 {
        LIFETIME_SECONDS
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.seal(&NO_CLIENT_AUTH, session)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.open(&NO_CLIENT_AUTH, ticket)
    }
}

/// Tickets that are valid under one client authentication setting only. Resumption skips certificate
/// verification, so a ticket from a laxer listener would otherwise bypass it.
#[derive(Debug)]
pub(super) struct ScopedTickets {
    pub(super) keys: Arc<TicketKeys>,
    pub(super) scope: Scope,
}

impl ProducesTickets for ScopedTickets {
    fn enabled(&self) -> bool {
        self.keys.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.keys.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        self.keys.seal(&self.scope, session)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.keys.open(&self.scope, ticket)
    }
}
