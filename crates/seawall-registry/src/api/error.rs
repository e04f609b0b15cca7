//! API errors: an HTTP status and a plain-text message.
//!
//! Consul's clients print the body verbatim ("Unexpected response code: 400 (Invalid index)") and some match
//! on it, so messages are Consul's wherever it has one.

use http::StatusCode;

use crate::error::{RaftError, RegistryError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    pub status: StatusCode,
    pub message: String,
    /// For 405: the allowed methods.
    pub allow: Option<&'static str>,
}

impl ApiError {
    #[must_use]
    pub fn new(status: StatusCode, message: impl Into<String>) -> ApiError {
        ApiError { status, message: message.into(), allow: None }
    }

    #[must_use]
    pub fn bad_request(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, message)
    }

    #[must_use]
    pub fn internal(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    #[must_use]
    pub fn method_not_allowed(method: &str, allow: &'static str) -> ApiError {
        let message = format!("method {method} not allowed");
        ApiError { allow: Some(allow), ..ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message) }
    }
}

/// Refuses the endpoints of Consul that have no counterpart here. Clients such as py-consul raise no error for a 404.
pub(super) fn refuse_unsupported(
    method: &str,
    path: &str,
    are_acls_off: impl Fn() -> bool,
) -> Result<(), ApiError> {
    const MESH: [&str; 3] = ["/v1/config", "/v1/connect/", "/v1/peering"];

    let message = match path {
        _ if method != "GET" && MESH.iter().any(|prefix| path.starts_with(prefix)) => {
            "This registry has no service mesh and no peering"
        }
        "/v1/coordinate/update" => "This registry has no network coordinates",
        "/v1/agent/monitor" => "Streaming the log is not supported; read the process's output",
        "/v1/operator/keyring" => "There is no gossip keyring; servers use registry.cluster.key_file",
        _ if !path.starts_with("/v1/agent/token/") => return Ok(()),
        _ if are_acls_off() => return Err(ApiError::new(StatusCode::UNAUTHORIZED, "ACL support disabled")),
        _ => {
            "Setting a token over HTTP is not supported; a server needs none, and an agent reads agent.token_file, \
             or acl.tokens in agent.config_dir"
        }
    };
    Err(ApiError::bad_request(message))
}

impl From<RegistryError> for ApiError {
    fn from(error: RegistryError) -> ApiError {
        let not_found = |message: String| Self::new(StatusCode::NOT_FOUND, message);
        match error {
            RegistryError::NoService(id) => not_found(format!(
                "Unknown service ID {id:?}. Ensure that the service ID is passed, not the service name."
            )),
            RegistryError::NoCheck(id) => not_found(format!(
                "Unknown check ID {id:?}. Ensure that the check ID is passed, not the check name."
            )),
            RegistryError::NotTtl(id) => {
                Self::internal(format!("CheckID {id:?} does not have associated TTL"))
            }
            RegistryError::OrphanCheck(id) => not_found(format!("ServiceID {id:?} does not exist")),
            RegistryError::Reserved => Self::bad_request(
                "This entry describes the registry itself and cannot be changed; use another ID",
            ),
            RegistryError::BalancedNodeCheck => Self::bad_request(
                "A check without a ServiceID describes one machine; register it at that machine's server or \
                 agent, not through a balancer",
            ),
            RegistryError::IdInUse(id) => Self::new(
                StatusCode::CONFLICT,
                format!(
                    "The ID {id:?} belongs to an instance at another address, and must be unique behind a balancer. \
                     Use another ID, deregister that instance, or wait until its check fails"
                ),
            ),
            RegistryError::NoSession(id) => not_found(format!("Session id '{id}' not found")),
            RegistryError::Invalid(message) => Self::internal(message),
            RegistryError::Full(message) => Self::new(StatusCode::SERVICE_UNAVAILABLE, message),
            RegistryError::NoMember(peer) => {
                Self::bad_request(format!("No such server {peer:?} in the Raft configuration"))
            }
            RegistryError::InvalidSnapshot(reason) => {
                Self::bad_request(format!("Invalid snapshot; nothing was changed: {reason}"))
            }
            RegistryError::Raft(error) => {
                let status = match error {
                    RaftError::Busy => StatusCode::TOO_MANY_REQUESTS,
                    RaftError::ReadOnly => StatusCode::SERVICE_UNAVAILABLE,
                    RaftError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
                    RaftError::NoLeader | RaftError::OutcomeUnknown => StatusCode::INTERNAL_SERVER_ERROR,
                };
                Self::new(status, error.to_string())
            }
        }
    }
}
