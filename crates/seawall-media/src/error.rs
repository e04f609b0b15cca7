//! Why an upload or a download failed.

use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_store::objects::ObjectError;
use seawall_store::{Mismatch, StorageError};

/// The message is for the client. The text in a variant is for the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the upload is too large; a file may have up to {0} bytes")]
    TooLarge(usize),
    #[error("there are too many files; send at most {0}")]
    TooManyFiles(usize),
    #[error("the picture is too large; it may have up to {0} pixels, and 32768 on a side")]
    TooManyPixels(u64),
    #[error("the file is not a JPEG, PNG, GIF or WebP picture, or it is damaged")]
    NotAPicture,
    #[error("the multipart body is incomplete or does not match its boundary")]
    Malformed,
    #[error("the server is busy with other uploads; try again")]
    Busy,
    #[error("the storage of files is unavailable; try again")]
    Storage(String),
    #[error("this server has no storage for files that all its hosts share; its operator must set files.url")]
    Misconfigured(String),
    #[error(
        "this server cannot find its files; its operator must correct files.url or run `seawall files restore`"
    )]
    NoMarker(String),
    #[error("another copy of this server holds the storage of files; try again later")]
    NotClaimed,
}

impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Error {
        Error::Storage(error.to_string())
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Error {
        match error {
            StorageError::Busy => Error::Busy,
            error => Error::Storage(error.to_string()),
        }
    }
}

impl From<Mismatch> for Error {
    fn from(error: Mismatch) -> Error {
        Error::Storage(error.to_string())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let (status, code) = match error {
            Error::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "body_too_large"),
            Error::Malformed => (StatusCode::BAD_REQUEST, "incomplete_body"),
            Error::TooManyFiles(_) => (StatusCode::BAD_REQUEST, "invalid"),
            Error::TooManyPixels(_) | Error::NotAPicture => (StatusCode::UNPROCESSABLE_ENTITY, "bad_picture"),
            Error::Busy => (StatusCode::SERVICE_UNAVAILABLE, "overloaded"),
            Error::Storage(_) | Error::Misconfigured(_) | Error::NoMarker(_) | Error::NotClaimed => {
                (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
            }
        };
        let problem = Problem::new(status, code, error.to_string());
        if status.is_server_error() { problem.retry_in(Duration::from_secs(1)) } else { problem }
    }
}
