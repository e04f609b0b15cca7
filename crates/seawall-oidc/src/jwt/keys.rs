//! An issuer's public keys, from PEM or from a JSON Web Key.

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header};
use serde::Deserialize;
use serde_json::Value;
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION, OID_SIG_ED25519};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

/// A JWT without a key id is tried with each.
pub const KEYS_MAX: usize = 128;
/// Bytes of a point on P-256 and on P-384.
const POINT_LENGTHS: [usize; 2] = [65, 97];

/// A key that verifies signatures.
pub struct PublicKey {
    id: Option<String>,
    pub(super) key: DecodingKey,
}

impl PublicKey {
    /// Reads a public key or a certificate.
    #[must_use]
    pub fn from_pem(text: &str) -> Option<PublicKey> {
        let (_, pem) = parse_x509_pem(text.trim().as_bytes()).ok()?;
        let info = match pem.parse_x509() {
            Ok(certificate) => certificate.tbs_certificate.subject_pki,
            Err(_) => SubjectPublicKeyInfo::from_der(&pem.contents).ok()?.1,
        };

        let bytes: &[u8] = &info.subject_public_key.data;
        let kind = &info.algorithm.algorithm;
        let key = if *kind == OID_PKCS1_RSAENCRYPTION {
            DecodingKey::from_rsa_der(bytes)
        } else if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY && POINT_LENGTHS.contains(&bytes.len()) {
            DecodingKey::from_ec_der(bytes)
        } else if *kind == OID_SIG_ED25519 {
            DecodingKey::from_ed_der(bytes)
        } else {
            return None;
        };
        Some(PublicKey { id: None, key })
    }

    /// `None` for a key that cannot verify signatures. A key set may hold such keys too.
    pub(super) fn from_jwk(value: &Value) -> Option<PublicKey> {
        let jwk = Jwk::deserialize(value).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
        (signs && key.family() != AlgorithmFamily::Hmac).then_some(PublicKey { id: jwk.common.key_id, key })
    }

    pub(super) fn may_have_signed(&self, header: &Header) -> bool {
        let has_id = self.id.is_none() || header.kid.is_none() || self.id == header.kid;
        has_id && self.key.family() == header.alg.family()
    }
}
