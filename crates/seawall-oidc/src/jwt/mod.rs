//! Verifies JWTs with an issuer's public keys.

mod crypto;
mod jwks;
mod keys;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Header, Validation};
use serde_json::Value;

pub use self::jwks::KeySets;
pub use self::keys::{KEYS_MAX, PublicKey};
pub use crate::fetch::{FetchError, Location};

/// Why a JWT was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("cannot fetch the issuer's keys: {0}")]
    Keys(#[from] FetchError),
    #[error("the JWT is not valid: {0:?}")]
    Jwt(ErrorKind),
}

/// Whether signatures of this algorithm can be verified. No HMAC can.
#[must_use]
pub fn is_supported(algorithm: Algorithm) -> bool {
    crypto::scheme(algorithm).is_some()
}

/// The claims of a JWT that one of `keys` has signed.
///
/// # Errors
/// None has, or `validation` does not hold.
pub fn decode(
    jwt: &str,
    header: &Header,
    keys: &[PublicKey],
    validation: &Validation,
) -> Result<Value, DecodeError> {
    crypto::install();

    for key in keys.iter().filter(|key| key.may_have_signed(header)) {
        match jsonwebtoken::decode::<Value>(jwt, &key.key, validation).map_err(|error| error.into_kind()) {
            Ok(decoded) => return Ok(decoded.claims),
            Err(ErrorKind::InvalidSignature) => {}
            Err(kind) => return Err(DecodeError::Jwt(kind)),
        }
    }
    Err(DecodeError::Jwt(ErrorKind::InvalidSignature))
}
