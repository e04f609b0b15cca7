//! Encrypts what balancers share through the registry.
//!
//! A value is a random salt, followed by the plaintext under AES-256-GCM. Its key derives by HKDF from the shared
//! secret, the salt and the value's name, so it is used once, and a value cannot be moved to another name.

use std::io;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk, Salt};
use seawall_net::key_ring::KeyRing;
use seawall_net::random;

const SECRET_BYTES_MIN: usize = 32;
const SALT_LEN: usize = 32;

/// Reads `shared_key_file`, and blocks meanwhile.
pub(crate) fn read_shared_key(file: &Path) -> io::Result<KeyRing> {
    let problem = match KeyRing::read(file) {
        Ok(key) if key.keys().len() == 1 && key.current().len() >= SECRET_BYTES_MIN => return Ok(key),
        Ok(_) => format!("it must hold one key of at least {SECRET_BYTES_MIN} characters"),
        Err(error) => error.to_string(),
    };
    let advice = "create it with `openssl rand -hex 32`, and copy it to every balancer";
    Err(io::Error::other(format!("cannot use {}: {problem}; {advice}", file.display())))
}

#[derive(Clone)]
pub(super) struct Cipher(Prk);

impl Cipher {
    pub(super) fn new(secret: &str) -> Cipher {
        Cipher(Salt::new(HKDF_SHA256, b"seawall acme v1").extract(secret.as_bytes()))
    }

    /// Fails only if the system has no random numbers.
    pub(super) fn seal(&self, name: &str, mut value: Vec<u8>) -> Option<Vec<u8>> {
        let salt = random::bytes::<SALT_LEN>().ok()?;
        let (key, nonce) = self.derive(&salt, name)?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut value).ok()?;
        Some([salt.as_slice(), value.as_slice()].concat())
    }

    pub(super) fn open(&self, name: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, ciphertext) = sealed.split_first_chunk::<SALT_LEN>()?;
        let (key, nonce) = self.derive(salt, name)?;
        let mut buffer = ciphertext.to_vec();
        Some(key.open_in_place(nonce, Aad::empty(), &mut buffer).ok()?.to_vec())
    }

    fn derive(&self, salt: &[u8], name: &str) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::from(self.0.expand(&[salt, name.as_bytes()], &AES_256_GCM).ok()?);
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_opens_only_whole_and_with_its_secret_and_name() {
        let cipher = Cipher::new("one");
        let sealed = cipher.seal("a", b"text".to_vec()).unwrap();
        assert_eq!(cipher.open("a", &sealed).unwrap(), b"text");
        assert_ne!(cipher.seal("a", b"text".to_vec()).unwrap(), sealed);

        assert_eq!(cipher.open("b", &sealed), None);
        assert_eq!(Cipher::new("two").open("a", &sealed), None);
        assert!((0..sealed.len()).all(|len| cipher.open("a", &sealed[..len]).is_none()));
    }

    #[test]
    fn key_file_holds_one_long_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = "k".repeat(32);
        let two = format!("{key}\nalso {key}");
        for (text, is_valid) in [(key.as_str(), true), (&key[1..], false), (two.as_str(), false)] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(read_shared_key(file.path()).is_ok(), is_valid, "{text}");
        }
    }
}
