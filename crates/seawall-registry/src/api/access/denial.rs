//! The names in the registry's scopes, and the errors for a request that lacks one.

use std::fmt::Display;

use http::StatusCode;
use seawall_net::access::{RuleKind, TokenError};

use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::machine::reserved::ACL;

pub(in crate::api) const SYSTEM: &str = "registry";
/// A token that may read all names of these kinds may list the sessions.
pub(in crate::api) const SESSION_LIST: [RuleKind; 3] = [RuleKind::Key, RuleKind::Service, RuleKind::Node];
/// Consul's clients recognise a refusal by status 403 and by these two beginnings.
const DENIED: &str = "Permission denied";
const NOT_FOUND: &str = "ACL not found";

pub(in crate::api) fn denied(cause: impl Display) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, format!("{DENIED}: {cause}"))
}

pub(in crate::api) fn refused_token(error: TokenError) -> ApiError {
    match error {
        // The token may be good, and clients give up on "ACL not found".
        TokenError::Suspended(_) => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        error => invalid_token(error),
    }
}

pub(super) fn invalid_token(cause: impl Display) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, format!("{NOT_FOUND}: {cause}"))
}

/// Refuses to read the ACL records as keys, for every caller.
pub(in crate::api) fn check_readable(key: &str) -> Result<()> {
    if key.starts_with(ACL) {
        return Err(denied("policies and their tokens are not keys; use /v1/acl"));
    }
    Ok(())
}
