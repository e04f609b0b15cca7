//! Checks the service prefixes of a token, for instances that the private registry does not have.

use http::StatusCode;
use seawall_net::access::{Grant, Level, Resource};

use super::claim::Body;
use crate::api::error::ApiError;

const SYSTEM: &str = "registry";

pub(crate) fn allows(grant: &Grant, level: Level, service: &str) -> bool {
    grant.token().is_none_or(|token| token.allows(SYSTEM, level, Resource::Service(service)))
}

pub(crate) fn allows_all(grant: &Grant, level: Level) -> bool {
    grant.token().is_none_or(|token| token.allows(SYSTEM, level, Resource::Whole))
}

fn denied(level: Level, limit: &str) -> ApiError {
    let message =
        format!("Permission denied: this request needs the scope {SYSTEM}:{}{limit}", level.as_str());
    ApiError::new(StatusCode::FORBIDDEN, message)
}

pub(crate) fn require(grant: &Grant, level: Level, service: &str) -> Result<(), ApiError> {
    if allows(grant, level, service) { Ok(()) } else { Err(denied(level, &format!(":service:{service}"))) }
}

pub(crate) fn require_all(grant: &Grant, level: Level) -> Result<(), ApiError> {
    if allows_all(grant, level) { Ok(()) } else { Err(denied(level, "")) }
}

/// Refuses to change an instance or node that was found by its id, without revealing the service's name.
pub(crate) fn require_body(grant: &Grant, body: &Body) -> Result<(), ApiError> {
    match &body.service {
        Some(service) if allows(grant, Level::Write, &service.name) => Ok(()),
        _ => require_all(grant, Level::Write),
    }
}
