//! API errors: an HTTP status and a plain-text message.
//!
//! Consul's clients print the body verbatim ("Unexpected response code: 400 (Invalid index)") and some match
//! on it, so messages are Consul's wherever it has one.

use http::StatusCode;

use crate::service::RegistryError;
use crate::storage::RaftError;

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
    pub fn method_not_allowed(method: &str, allow: &'static str) -> ApiError {
        let message = format!("method {method} not allowed");
        ApiError { allow: Some(allow), ..ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message) }
    }
}

impl From<RegistryError> for ApiError {
    fn from(error: RegistryError) -> ApiError {
        let (status, message) = match error {
            RegistryError::NoService(id) => (
                StatusCode::NOT_FOUND,
                format!(
                    "Unknown service ID {id:?}. Ensure that the service ID is passed, not the service name."
                ),
            ),
            RegistryError::NoCheck(id) => (
                StatusCode::NOT_FOUND,
                format!("Unknown check ID {id:?}. Ensure that the check ID is passed, not the check name."),
            ),
            RegistryError::NotTtl(id) => {
                (StatusCode::INTERNAL_SERVER_ERROR, format!("CheckID {id:?} does not have associated TTL"))
            }
            RegistryError::OrphanCheck(id) => {
                (StatusCode::INTERNAL_SERVER_ERROR, format!("ServiceID {id:?} does not exist"))
            }
            RegistryError::Reserved => (
                StatusCode::BAD_REQUEST,
                "This entry describes the registry itself and cannot be changed; use another ID".to_owned(),
            ),
            RegistryError::NoSession(id) => (StatusCode::NOT_FOUND, format!("Session id '{id}' not found")),
            RegistryError::Invalid(message) => (StatusCode::INTERNAL_SERVER_ERROR, message),
            RegistryError::Full(message) => (StatusCode::SERVICE_UNAVAILABLE, message),
            RegistryError::NoMember(peer) => (
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("No such server {peer:?} in the Raft configuration"),
            ),
            RegistryError::InvalidSnapshot(reason) => {
                (StatusCode::BAD_REQUEST, format!("Invalid snapshot; nothing was changed: {reason}"))
            }
            RegistryError::Raft(error) => {
                let status = match error {
                    RaftError::Busy => StatusCode::TOO_MANY_REQUESTS,
                    RaftError::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
                    RaftError::NoLeader | RaftError::OutcomeUnknown => StatusCode::INTERNAL_SERVER_ERROR,
                };
                (status, error.to_string())
            }
        };
        ApiError::new(status, message)
    }
}
