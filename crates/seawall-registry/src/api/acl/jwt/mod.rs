//! Verifies the JWT of a login against an auth method.

mod claims;
mod config;
mod jwks;
mod keys;
mod provider;

use http::StatusCode;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Header, Validation};
use seawall_policy::Wall;
use serde_json::Value;

use crate::api::access::denial::denied;
use crate::api::error::ApiError;
use crate::filter::Claims;
pub(super) use config::JwtConfig;
use config::KeySource;
use jwks::FetchError;
pub(super) use jwks::KeySets;
use keys::PublicKey;

const JWT_BYTES_MAX: usize = 32 << 10;

/// Why a login is refused. No message holds the JWT, or the values that the auth method expects.
#[derive(Debug, thiserror::Error)]
pub(super) enum JwtError {
    #[error("the bearer token is not a signed JWT of at most {JWT_BYTES_MAX} bytes")]
    Malformed,
    #[error("the auth method does not accept the algorithm {0:?}")]
    Algorithm(Algorithm),
    #[error("no key of the auth method verifies the JWT's signature")]
    Signature,
    #[error("the JWT expired at {0}")]
    Expired(Wall),
    #[error("the JWT is not valid before {0}")]
    NotYetValid(Wall),
    #[error("the JWT's issuer (iss) is not the auth method's")]
    Issuer,
    #[error("the JWT's audience (aud) is not among the auth method's BoundAudiences")]
    Audience,
    #[error("the JWT lacks the claim {0:?}")]
    MissingClaim(String),
    #[error("the JWT's claim {0:?} has the wrong type")]
    ClaimType(String),
    #[error("Cannot fetch the keys of the auth method: {0}")]
    Keys(#[from] FetchError),
}

impl From<JwtError> for ApiError {
    fn from(error: JwtError) -> ApiError {
        match error {
            // The JWT may be good, so the client should try again.
            JwtError::Keys(_) => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
            _ => denied(error),
        }
    }
}

impl JwtConfig {
    /// Fails if the issuer's keys cannot be fetched.
    pub(super) async fn check_issuer(&self, key_sets: &KeySets) -> Result<(), ApiError> {
        let KeySource::Remote(location) = &self.keys else { return Ok(()) };
        let field = if location.is_discovery { "OIDCDiscoveryURL" } else { "JWKSURL" };

        // `nomad setup consul` recognises this text.
        let invalid =
            |error| ApiError::bad_request(format!("Invalid Auth Method: error checking {field}: {error}"));
        key_sets.fetch(location).await.map(drop).map_err(invalid)
    }

    pub(super) async fn verify(&self, jwt: &str, key_sets: &KeySets, now: Wall) -> Result<Claims, JwtError> {
        if jwt.len() > JWT_BYTES_MAX {
            return Err(JwtError::Malformed);
        }
        let header = jsonwebtoken::decode_header(jwt).map_err(|_| JwtError::Malformed)?;
        let is_listed = self.algorithms.is_empty() || self.algorithms.contains(&header.alg);
        if !is_listed || provider::scheme(header.alg).is_none() {
            return Err(JwtError::Algorithm(header.alg));
        }

        let payload = match &self.keys {
            KeySource::Static(keys) => self.decode(jwt, &header, keys)?,
            KeySource::Remote(location) => {
                let cached = key_sets.get(location).await?;
                match self.decode(jwt, &header, &cached) {
                    // The issuer may have a new key.
                    Err(JwtError::Signature) => {
                        let current = key_sets.refresh(location).await?;
                        self.decode(jwt, &header, &current)?
                    }
                    result => result?,
                }
            }
        };

        claims::check_times(&payload, &self.leeway, now)?;
        claims::map(&payload, self)
    }

    fn decode(&self, jwt: &str, header: &Header, keys: &[PublicKey]) -> Result<Value, JwtError> {
        provider::install();
        let validation = self.validation(header.alg);

        for key in keys.iter().filter(|key| key.may_have_signed(header)) {
            return match jsonwebtoken::decode::<Value>(jwt, &key.key, &validation)
                .map_err(|error| error.into_kind())
            {
                Ok(decoded) => Ok(decoded.claims),
                Err(ErrorKind::InvalidSignature) => continue,
                Err(ErrorKind::InvalidIssuer) => Err(JwtError::Issuer),
                Err(ErrorKind::InvalidAudience) => Err(JwtError::Audience),
                Err(ErrorKind::MissingRequiredClaim(name)) => Err(JwtError::MissingClaim(name)),
                Err(ErrorKind::InvalidClaimFormat(name)) => Err(JwtError::ClaimType(name)),
                Err(_) => Err(JwtError::Malformed),
            };
        }
        Err(JwtError::Signature)
    }

    /// Everything but the times, which [`claims::check_times`] judges.
    fn validation(&self, algorithm: Algorithm) -> Validation {
        let mut validation = Validation::new(algorithm);
        validation.validate_exp = false;
        validation.required_spec_claims.clear();

        if !self.issuer.is_empty() {
            validation.set_issuer(&[&self.issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        if !self.audiences.is_empty() {
            validation.set_audience(&self.audiences);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        validation
    }
}
