//! Parses and encodes sessions in Consul's format.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::encode::json;
use super::error::ApiError;
use super::fields::{Fields, Result};
use super::limits::{CHECKS_MAX, limit_len};
use crate::machine::model::OWN_CHECK;
use crate::machine::{Behavior, Session, SessionSpec, Shared};

/// Minimum session TTL (Consul's default).
pub const TTL_MIN: Duration = Duration::from_secs(10);
/// Maximum session TTL (as in Consul).
pub const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Default lock delay (as in Consul).
const LOCK_DELAY_DEFAULT: Duration = Duration::from_secs(15);
/// Longer lock delays are capped to this (as in Consul).
const LOCK_DELAY_MAX: Duration = Duration::from_secs(60);
/// A unitless lock delay is in nanoseconds, but values below this are read as seconds (as in Consul).
const LOCK_DELAY_SECONDS: Duration = Duration::from_nanos(1000);

/// Parses the optional body of `/v1/session/create`. The registry fills in the id and the default node.
///
/// # Errors
/// 400 for an invalid body; 500 for a TTL out of range, as in Consul.
pub fn create(body: &[u8]) -> Result<SessionSpec> {
    let mut fields = if body.is_empty() { Fields::default() } else { Fields::parse(body)? };
    let (ttl, ttl_ms) = ttl(limit_len("TTL", fields.string("ttl")?)?)?;
    // An empty list means "no checks"; `Checks` is the older name.
    let requested = match fields.optional_strings("nodechecks")? {
        Some(checks) => Some(checks),
        None => fields.optional_strings("checks")?,
    };
    let has_default_checks = requested.is_none();
    let node_checks = requested.unwrap_or_else(|| vec![OWN_CHECK.to_owned()]);
    let mut bodies = fields.objects("servicechecks")?;
    let service_checks = bodies.iter_mut().map(|check| check.string("id")).collect::<Result<Vec<_>>>()?;
    if node_checks.len() + service_checks.len() > CHECKS_MAX {
        return Err(ApiError::bad_request(format!(
            "Too many checks for a session; the maximum is {CHECKS_MAX}"
        )));
    }
    Ok(SessionSpec {
        id: String::new(),
        name: limit_len("Name", fields.string("name")?)?,
        node: limit_len("Node", fields.string("node")?)?,
        lock_delay_ns: lock_delay(fields.duration("lockdelay")?),
        behavior: behavior(&fields.string("behavior")?)?,
        ttl,
        ttl_ms,
        node_checks,
        service_checks,
        owner: None,
        has_default_checks,
    })
}

fn ttl(text: String) -> Result<(String, Option<u64>)> {
    if text.is_empty() {
        return Ok((text, None));
    }
    let ttl = seawall_policy::duration::parse(&text)
        .map_err(|reason| ApiError::bad_request(format!("Session TTL '{text}' invalid: {reason}")))?;
    if ttl.is_zero() {
        return Ok((text, None));
    }
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        let ns = ttl.as_nanos();
        return Err(ApiError::internal(format!("Invalid Session TTL '{ns}', must be between [10s=24h0m0s]")));
    }
    Ok((text, Some(ttl.as_millis() as u64)))
}

fn lock_delay(requested: Option<Duration>) -> u64 {
    let delay = match requested {
        None => LOCK_DELAY_DEFAULT,
        Some(delay) if delay < LOCK_DELAY_SECONDS => Duration::from_secs(delay.as_nanos() as u64),
        Some(delay) => delay,
    };
    delay.min(LOCK_DELAY_MAX).as_nanos() as u64
}

fn behavior(value: &str) -> Result<Behavior> {
    match value {
        "" | "release" => Ok(Behavior::Release),
        "delete" => Ok(Behavior::Delete),
        other => Err(ApiError::bad_request(format!("Invalid Behavior setting '{other}'"))),
    }
}

#[must_use]
pub fn created(id: &str, pretty: bool) -> Bytes {
    json(&serde_json::json!({ "ID": id }), pretty)
}

#[must_use]
pub fn list(sessions: &[Shared<Session>], pretty: bool) -> Bytes {
    json(&sessions.iter().map(|session| session_json(session)).collect::<Vec<_>>(), pretty)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SessionJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    name: &'a str,
    node: &'a str,
    lock_delay: u64,
    behavior: Behavior,
    #[serde(rename = "TTL")]
    ttl: &'a str,
    node_checks: &'a [String],
    service_checks: Option<Vec<ServiceCheckJson<'a>>>,
    create_index: u64,
    modify_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceCheckJson<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    namespace: &'static str,
}

fn session_json(session: &Session) -> SessionJson<'_> {
    let spec = &session.spec;
    let checks = spec.service_checks.iter().map(|id| ServiceCheckJson { id, namespace: "" });
    SessionJson {
        id: &spec.id,
        name: &spec.name,
        node: &spec.node,
        lock_delay: spec.lock_delay_ns,
        behavior: spec.behavior,
        ttl: &spec.ttl,
        node_checks: &spec.node_checks,
        service_checks: (!spec.service_checks.is_empty()).then(|| checks.collect()),
        create_index: session.created,
        modify_index: session.created,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn body_is_optional_and_empty_checks_mean_none() {
        let spec = create(b"").unwrap();
        assert_eq!((spec.lock_delay_ns, spec.ttl_ms, spec.node_checks.len()), (15_000_000_000, None, 1));
        for (body, checks) in [
            (r#"{"Checks":[]}"#, &[][..]),
            (r#"{"checks":["a"]}"#, &["a"]),
            (r#"{"NodeChecks":["b"],"Checks":["a"]}"#, &["b"]),
            (r#"{"NodeChecks":null}"#, &["serfHealth"]),
        ] {
            assert_eq!(create(body.as_bytes()).unwrap().node_checks, checks, "{body}");
        }
    }

    #[test]
    fn lock_delay_accepts_durations_nanoseconds_and_seconds() {
        for (value, ms) in [
            (r#""15s""#, 15_000),
            (r#""0.001s""#, 1),
            ("5", 5_000),
            ("0", 0),
            ("15000000000", 15_000),
            (r#""5m""#, 60_000),
        ] {
            let body = format!(r#"{{"LockDelay":{value}}}"#);
            assert_eq!(create(body.as_bytes()).unwrap().lock_delay_ns, ms * 1_000_000, "{value}");
        }
    }

    #[test]
    fn ttl_is_validated_and_kept_verbatim() {
        let spec = create(br#"{"ttl":"15.0s"}"#).unwrap();
        assert_eq!((spec.ttl.as_str(), spec.ttl_ms), ("15.0s", Some(15_000)));
        assert_eq!(create(br#"{"TTL":"0s"}"#).unwrap().ttl_ms, None);
        for (ttl, expected) in [
            ("9s", "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]"),
            ("24h1s", "Invalid Session TTL '86401000000000', must be between [10s=24h0m0s]"),
        ] {
            let error = create(format!(r#"{{"TTL":"{ttl}"}}"#).as_bytes()).unwrap_err();
            assert!(error.status == 500 && error.message.starts_with(expected), "{error:?}");
        }
    }
}
