//! The `Config` of an auth method of type `jwt`.

use std::collections::{BTreeMap, BTreeSet};

use jsonwebtoken::Algorithm;
use seawall_oidc::jwt::{KEYS_MAX, Location, PublicKey, is_supported};
use serde_json::Value;

use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Consul's defaults, in seconds.
const CLOCK_SKEW: i64 = 60;
const MISSING_CLAIM_LEEWAY: i64 = 150;

pub(in crate::api::acl) struct JwtConfig {
    pub(super) keys: KeySource,
    /// Empty means every supported one.
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) issuer: String,
    pub(super) audiences: Vec<String>,
    /// The names under `value`, by claim.
    pub(super) values: BTreeMap<String, String>,
    /// The names under `list`, by claim.
    pub(super) lists: BTreeMap<String, String>,
    pub(super) leeway: Leeway,
}

pub(super) enum KeySource {
    Static(Vec<PublicKey>),
    Remote(Location),
}

/// In seconds.
pub(super) struct Leeway {
    pub(super) clock_skew: i64,
    /// The lifetime of a JWT without `exp`.
    pub(super) expiration: i64,
    /// The lifetime of a JWT with only `exp`.
    pub(super) not_before: i64,
}

impl JwtConfig {
    pub(in crate::api::acl) fn parse(config: &Value) -> Result<JwtConfig> {
        let mut fields = Fields::parse(config.to_string().as_bytes())?;
        let mut parsed = JwtConfig {
            keys: key_source(&mut fields)?,
            algorithms: fields
                .strings("jwtsupportedalgs")?
                .iter()
                .map(|name| algorithm(name))
                .collect::<Result<_>>()?,
            issuer: fields.string("boundissuer")?,
            audiences: fields.strings("boundaudiences")?,
            values: mappings(fields.string_map("claimmappings")?)?,
            lists: mappings(fields.string_map("listclaimmappings")?)?,
            leeway: Leeway {
                clock_skew: leeway(config, &mut fields, "clockskewleeway", CLOCK_SKEW)?,
                expiration: leeway(config, &mut fields, "expirationleeway", MISSING_CLAIM_LEEWAY)?,
                not_before: leeway(config, &mut fields, "notbeforeleeway", MISSING_CLAIM_LEEWAY)?,
            },
        };
        fields.finish(&[])?;

        if let KeySource::Remote(Location { url, is_discovery: true, .. }) = &parsed.keys {
            if !parsed.issuer.is_empty() && parsed.issuer != *url {
                return Err(invalid("BoundIssuer must equal OIDCDiscoveryURL"));
            }
            parsed.issuer.clone_from(url);
        }
        Ok(parsed)
    }

    /// The names that a binding rule may use as `${value.NAME}`.
    pub(in crate::api::acl) fn value_names(&self) -> impl Iterator<Item = &String> {
        self.values.values()
    }
}

fn key_source(fields: &mut Fields) -> Result<KeySource> {
    let pems = fields.strings("jwtvalidationpubkeys")?;
    let jwks = fields.string("jwksurl")?;
    let discovery = fields.string("oidcdiscoveryurl")?;

    let location = match (pems.len(), jwks.is_empty(), discovery.is_empty()) {
        (0, false, true) => Location { url: jwks, ca: fields.string("jwkscacert")?, is_discovery: false },
        (0, true, false) => {
            Location { url: discovery, ca: fields.string("oidcdiscoverycacert")?, is_discovery: true }
        }
        (1..=KEYS_MAX, true, true) => {
            let keys: Option<Vec<PublicKey>> = pems.iter().map(|pem| PublicKey::from_pem(pem)).collect();
            let advice = "JWTValidationPubKeys takes RSA, P-256, P-384 and Ed25519 public keys in PEM";
            return keys.map(KeySource::Static).ok_or_else(|| invalid(advice));
        }
        _ => {
            let sources = "JWKSURL, OIDCDiscoveryURL and JWTValidationPubKeys";
            return Err(invalid(format!("set exactly one of {sources} (at most {KEYS_MAX})")));
        }
    };
    location.check().map_err(invalid)?;
    Ok(KeySource::Remote(location))
}

fn algorithm(name: &str) -> Result<Algorithm> {
    let supported = name.parse().ok().filter(|algorithm| is_supported(*algorithm));
    supported.ok_or_else(|| invalid(format!("the algorithm {name:?} is not supported")))
}

fn mappings(names: BTreeMap<String, String>) -> Result<BTreeMap<String, String>> {
    if names.values().collect::<BTreeSet<_>>().len() < names.len() {
        return Err(invalid("two claims are mapped to the same name"));
    }
    Ok(names)
}

/// As in Consul, zero means the default, and a negative duration means none.
fn leeway(config: &Value, fields: &mut Fields, name: &str, default: i64) -> Result<i64> {
    let given = config.as_object().into_iter().flatten().find(|(key, _)| key.eq_ignore_ascii_case(name));
    let duration = fields.duration(name);
    if given.is_some_and(|(_, value)| value.to_string().trim_start_matches('"').starts_with('-')) {
        return Ok(0);
    }

    let duration = duration?.filter(|duration| !duration.is_zero());
    Ok(duration.map_or(default, |duration| duration.as_secs().try_into().unwrap_or(i64::MAX)))
}

fn invalid(reason: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("Invalid Auth Method: {reason}"))
}
