//! Errors of feed operations. `api/problems.rs` maps them to HTTP responses.

use std::time::Duration;

use crate::id::Id;

/// Why a feed operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FeedError {
    /// The request is invalid. The message says how to fix it.
    #[error("{0}")]
    Invalid(String),
    /// The request has no valid token.
    #[error("a valid token is needed; sign up with `POST /api/v1/users` to get one")]
    Unauthenticated,
    #[error("only its author may change this")]
    NotAuthor,
    #[error("there is no such user")]
    UserNotFound,
    /// The post does not exist or was deleted.
    #[error("there is no post {0}")]
    PostNotFound(Id),
    #[error("one of you blocks the other")]
    Blocked,
    #[error("the posts of a locked account cannot be shared")]
    Locked,
    #[error("this account is suspended; the moderators can lift that")]
    Suspended,
    #[error("only moderators may do this")]
    NotModerator,
    #[error("only the operator may suspend a moderator, or lift that")]
    TargetIsModerator,
    #[error("there is no such {0}")]
    NotFound(&'static str),
    #[error("this needs all of the feed's processes to be upgraded and to respond; nothing was changed")]
    Upgrading,
    #[error("the handle `{0}` is taken")]
    HandleTaken(String),
    /// The idempotency key was used for a different request within the last day.
    #[error("the idempotency key was already used for a different request")]
    KeyReused,
    #[error("rate limit exceeded; retry later")]
    RateLimited {
        /// Time until the next request is allowed.
        retry_after: Duration,
    },
    /// Writes are disabled; reads still work (level 3).
    #[error("writes are temporarily disabled; reads still work")]
    ReadOnly { retry_after: Duration },
    /// A region is beyond the lag bound.
    #[error("writes are held until another region has caught up; reads still work")]
    Held { retry_after: Duration },
    #[error("the graph or the store is temporarily unavailable")]
    Unavailable { retry_after: Duration },
    #[error("the graph's schema lacks something that the feed needs ({0}); add the built-in types to it")]
    GraphSchema(String),
    #[error("the server is overloaded")]
    Overloaded,
    /// The write may or may not have been applied.
    #[error("the outcome is unknown; retry the request with the same Idempotency-Key")]
    OutcomeUnknown,
    #[error("deadline exceeded before the request completed")]
    DeadlineExceeded,
    /// An internal error. The message is only for the log.
    #[error("{0}")]
    Internal(String),
}

/// Wraps a step that follows a committed write: a transient error now leaves the request partly applied, so
/// its outcome is unknown.
pub(crate) fn after_write<T>(result: Result<T, FeedError>) -> Result<T, FeedError> {
    result.map_err(|error| match error {
        FeedError::Overloaded
        | FeedError::DeadlineExceeded
        | FeedError::ReadOnly { .. }
        | FeedError::Held { .. }
        | FeedError::Unavailable { .. } => FeedError::OutcomeUnknown,
        other => other,
    })
}
