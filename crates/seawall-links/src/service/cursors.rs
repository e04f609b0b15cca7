//! Encrypts the cursors that may name a link which the caller cannot read.
//!
//! A full page continues after its own last link, and that needs no secrecy. A scan that runs out of time stops at any
//! link. The key derives from the store's secret, so such a cursor works on every process and after a restart.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use seawall_net::random;

use crate::name::{self, Name};
use crate::storage::StorageError;

/// No plain cursor begins with it.
const SEALED_PREFIX: char = '.';
/// Holds a time, the longest code and the longest host name, so that a cursor's length says nothing.
const PADDED_LEN: usize = 276 + name::BYTES_MAX;

pub struct Cursors {
    key: LessSafeKey,
}

impl Cursors {
    pub(crate) fn new(secret: &[u8]) -> Cursors {
        let secret = Salt::new(HKDF_SHA256, b"seawall links cursors").extract(secret);
        let Ok(key) = secret.expand(&[], &CHACHA20_POLY1305).map(UnboundKey::from) else {
            unreachable!("HKDF yields up to 8,160 bytes")
        };
        Cursors { key: LessSafeKey::new(key) }
    }

    /// The cursor after a link that the caller has seen. No cursor needs escaping in a URL.
    pub(super) fn after(&self, code: &Name, position: String) -> Result<String, StorageError> {
        if name::is_plain(code.as_str()) { Ok(position) } else { self.seal(&position) }
    }

    pub(super) fn seal(&self, position: &str) -> Result<String, StorageError> {
        let nonce = random::bytes::<NONCE_LEN>().map_err(|fault| StorageError::Failed(fault.to_string()))?;
        let mut sealed = position.as_bytes().to_vec();
        sealed.resize(PADDED_LEN.max(position.len()), b' ');
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .map_err(|_| StorageError::Failed("cannot encrypt a cursor".to_owned()))?;

        Ok(format!("{SEALED_PREFIX}{}", URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat())))
    }

    /// The position in a plain or an encrypted cursor.
    pub fn parse<P>(&self, cursor: &str, parse_position: fn(&str) -> Option<P>) -> Option<P> {
        let Some(encoded) = cursor.strip_prefix(SEALED_PREFIX) else { return parse_position(cursor) };

        let mut bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let padded =
            self.key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?;
        parse_position(str::from_utf8(padded).ok()?.trim_end())
    }
}
