//! Encodes errors for RESP: an uppercase prefix for programs, then a human-readable message.

use seawall_net::resp::Reply;

use crate::call::GraphError;

/// Retry delay in milliseconds for an error that carries none.
pub(super) const RETRY_MS: u64 = 1000;

/// An option name or value is missing or unexpected.
pub(super) const SYNTAX: &str = "ERR syntax error";
/// An argument is not an integer, or is out of range.
pub(super) const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";

pub(super) fn reply_error(error: &GraphError, reply: &mut Reply<'_>) {
    let prefix = match error {
        GraphError::Invalid(_) | GraphError::Internal(_) => "ERR",
        GraphError::NoObject(_) => "NOTFOUND",
        GraphError::WrongType(_) => "WRONGTYPE",
        GraphError::VersionConflict { .. } | GraphError::WatchFailed(_) => "CHANGED",
        GraphError::OutOfRange { .. } => "RANGE",
        GraphError::IdUsed(_) => "USED",
        GraphError::Taken { .. } => "TAKEN",
        GraphError::KeyReused => "KEYREUSED",
        GraphError::ReadOnly { .. }
        | GraphError::Held { .. }
        | GraphError::Unavailable { .. }
        | GraphError::IndexIncomplete(_)
        | GraphError::Busy
        | GraphError::Upgrading => "TRYAGAIN",
        GraphError::DeadlineExceeded => "LATE",
        GraphError::OutcomeUnknown => "UNKNOWN",
        GraphError::Standby => "LOADING",
    };
    match error {
        GraphError::ReadOnly { retry_ms, .. }
        | GraphError::Held { retry_ms, .. }
        | GraphError::Unavailable { retry_ms, .. } => {
            reply.error(format!("{prefix} {error}; retry in {retry_ms} ms"));
        }
        GraphError::IndexIncomplete(_) | GraphError::Busy | GraphError::Upgrading => {
            reply.error(format!("{prefix} {error}; retry in {RETRY_MS} ms"))
        }
        _ => reply.error(format!("{prefix} {error}")),
    }
}
