//! Parses and validates the definition of a check.

use std::time::Duration;

use serde_json::json;

use super::error::ApiError;
use super::fields::{Fields, Result};
use super::limits::{limit_len, truncate_output};
use super::probe_bodies::probe;
use crate::machine::{CheckSpec, Shared, Status};

/// Maximum bytes of an external check's `Definition`.
const DEFINITION_MAX: usize = 4096;
/// `DeregisterCriticalServiceAfter` is at least this (Consul's limit).
const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);
const UNSUPPORTED_CHECK_FIELDS: [&str; 3] = ["udp", "h2ping", "osservice"];
const SCRIPT_CHECK_FIELDS: [&str; 5] = ["args", "scriptargs", "script", "shell", "dockercontainerid"];

/// Options that only affect some types of check. Consul accepts them on every type.
const ACTIVE_OPTIONS: [&str; 14] = [
    "timeout",
    "header",
    "method",
    "body",
    "disableredirects",
    "tlsservername",
    "tlsskipverify",
    "tcpusetls",
    "grpcusetls",
    "h2pingusetls",
    "successbeforepassing",
    "failuresbeforewarning",
    "failuresbeforecritical",
    "outputmaxsize",
];

pub(super) fn agent_check(fields: &mut Fields) -> Result<CheckSpec> {
    if let Some(name) = SCRIPT_CHECK_FIELDS.into_iter().find(|name| fields.has(name)) {
        return Err(invalid(format!(
            "{name:?} would run a program, which this registry never does; use a TTL check"
        )));
    }
    if let Some(name) = UNSUPPORTED_CHECK_FIELDS.into_iter().find(|name| fields.has(name)) {
        return Err(invalid(format!("{name:?} checks are not supported; use HTTP, TCP, GRPC or TTL")));
    }
    let ttl = fields.duration("ttl")?.filter(|ttl| !ttl.is_zero());
    let (kind, probe) = probe(fields, ttl.is_some())?.unzip();
    let after = fields.duration("deregistercriticalserviceafter")?.filter(|after| !after.is_zero());
    let check = CheckSpec {
        id: limit_len("CheckID", fields.either_string("checkid", "id")?)?,
        name: limit_len("Check name", fields.string("name")?)?,
        status: status(fields)?,
        notes: fields.string("notes")?,
        output: truncate_output(fields.string("output")?),
        service_id: limit_len("ServiceID", fields.string("serviceid")?)?,
        kind: kind.unwrap_or("ttl").to_owned(),
        ttl_ms: ttl.map(millis),
        probe: probe.map(Shared::new),
        deregister_after_ms: after.map(|after| millis(after.max(DEREGISTER_AFTER_MIN))),
        keep_status: true,
        ..CheckSpec::default()
    };
    fields.finish(&ACTIVE_OPTIONS)?;
    Ok(check)
}

/// Parses a check that an external monitor runs.
pub(super) fn catalog_check(fields: &mut Fields) -> Result<CheckSpec> {
    let name = limit_len("Check name", fields.string("name")?)?;
    let id = limit_len("CheckID", fields.string("checkid")?)?;
    if name.is_empty() && id.is_empty() {
        return Err(ApiError::bad_request("Must provide check name or CheckID"));
    }
    let definition = fields.raw_object("definition")?.unwrap_or_else(|| json!({}));
    if definition.to_string().len() > DEFINITION_MAX {
        return Err(ApiError::bad_request(format!("Definition may be at most {DEFINITION_MAX} bytes")));
    }
    let check = CheckSpec {
        id: if id.is_empty() { name.clone() } else { id },
        name,
        status: status(fields)?,
        notes: fields.string("notes")?,
        output: truncate_output(fields.string("output")?),
        service_id: limit_len("ServiceID", fields.string("serviceid")?)?,
        kind: limit_len("Type", fields.string("type")?)?,
        definition,
        // Not in Consul. The check turns critical unless it is registered again within this time.
        ttl_ms: fields.duration("ttl")?.filter(|ttl| !ttl.is_zero()).map(millis),
        ..CheckSpec::default()
    };
    fields.finish(&["servicename", "servicetags", "interval", "timeout", "exposedport"])?;
    Ok(check)
}

fn status(fields: &mut Fields) -> Result<Status> {
    match fields.string("status")?.as_str() {
        "" => Ok(Status::Critical),
        status_text => Status::parse(status_text)
            .ok_or_else(|| ApiError::bad_request("Status for checks must 'passing', 'warning', 'critical'")),
    }
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("Invalid check: {reason}"))
}

/// Whole milliseconds, at least one.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1)
}
