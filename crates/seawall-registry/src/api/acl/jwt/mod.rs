//! Verifies the JWT of a login against an auth method.

mod claims;
mod config;

use http::StatusCode;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation};
use seawall_oidc::jwt::{DecodeError, FetchError, decode, is_supported};
use seawall_policy::Wall;

use crate::api::access::denial::denied;
use crate::api::error::ApiError;
use crate::filter::Claims;
pub(super) use config::JwtConfig;
use config::KeySource;
pub(super) use seawall_oidc::jwt::KeySets;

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

impl From<DecodeError> for JwtError {
    fn from(error: DecodeError) -> JwtError {
        match error {
            DecodeError::Keys(error) => JwtError::Keys(error),
            DecodeError::Jwt(ErrorKind::InvalidSignature) => JwtError::Signature,
            DecodeError::Jwt(ErrorKind::InvalidIssuer) => JwtError::Issuer,
            DecodeError::Jwt(ErrorKind::InvalidAudience) => JwtError::Audience,
            DecodeError::Jwt(ErrorKind::MissingRequiredClaim(name)) => JwtError::MissingClaim(name),
            DecodeError::Jwt(ErrorKind::InvalidClaimFormat(name)) => JwtError::ClaimType(name),
            DecodeError::Jwt(_) => JwtError::Malformed,
        }
    }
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
        key_sets.check(location).await.map_err(invalid)
    }

    pub(super) async fn verify(&self, jwt: &str, key_sets: &KeySets, now: Wall) -> Result<Claims, JwtError> {
        if jwt.len() > JWT_BYTES_MAX {
            return Err(JwtError::Malformed);
        }
        let header = jsonwebtoken::decode_header(jwt).map_err(|_| JwtError::Malformed)?;
        let is_listed = self.algorithms.is_empty() || self.algorithms.contains(&header.alg);
        if !is_listed || !is_supported(header.alg) {
            return Err(JwtError::Algorithm(header.alg));
        }

        let validation = self.validation(header.alg);
        let payload = match &self.keys {
            KeySource::Static(keys) => decode(jwt, &header, keys, &validation)?,
            KeySource::Remote(location) => key_sets.decode(location, jwt, &header, &validation).await?,
        };

        claims::check_times(&payload, &self.leeway, now)?;
        claims::map(&payload, self)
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
