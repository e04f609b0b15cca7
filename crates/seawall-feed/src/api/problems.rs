//! Maps errors to HTTP problem responses. The table lists every error that a client can receive.
//!
//! | status | code | meaning |
//! |---|---|---|
//! | 400 | `invalid` | a value is invalid or out of range; the message names it |
//! | 400 | `bad_id` | an id in the path is malformed |
//! | 400 | `bad_json` | the body is not JSON |
//! | 400 | `bad_body` | the JSON has an unknown, missing, repeated or wrongly typed field |
//! | 400 | `incomplete_body` | the body was truncated |
//! | 400 | `bad_query` | a query parameter is invalid or unknown |
//! | 400 | `bad_idempotency_key` | not 1 to 255 printable ASCII characters, or sent twice |
//! | 401 | `token_required` | no valid token in `Authorization: Bearer` |
//! | 403 | `not_yours` | only the author may change this |
//! | 403 | `blocked` | one of the two users blocks the other |
//! | 403 | `locked` | a locked account's post cannot be shared |
//! | 403 | `suspended` | the caller's account is suspended |
//! | 403 | `moderators_only` | the endpoint is for moderators |
//! | 403 | `operators_only` | the endpoint is for operators |
//! | 403 | `invite_required` | `feed.sign_up` is not `open` |
//! | 404 | `no_user` | no user has this id or handle |
//! | 404 | `no_post` | the post does not exist or was deleted |
//! | 404 | `not_found` | unknown path, report or follow request |
//! | 405 | `method_not_allowed` | the path does not support the method |
//! | 409 | `handle_taken` | another user has this handle, or a deleted account had it |
//! | 409 | `deactivated` | a deactivated account cannot be given a reset link |
//! | 413 | `body_too_large` | more than `body_max` bytes |
//! | 422 | `idempotency_key_reused` | the key was used for a different request within a day |
//! | 422 | `bad_picture` | the upload is not a picture, or has too many pixels |
//! | 422 | `model_refused` | the model was not shown to beat chronological order |
//! | 429 | `too_many` | per-user rate limit exceeded; see `Retry-After` |
//! | 429 | `rate_limited` | too many sign-ups from this address; see `Retry-After` |
//! | 500 | `failed` | internal error; details are in the log |
//! | 503 | `graph_schema` | the graph's schema lacks a built-in type or field; the message names it |
//! | 503 | `writes_held` | a region is beyond the lag bound; nothing was written |
//! | 503 | `read_only` | writes are temporarily disabled; reads still work |
//! | 503 | `unavailable` | the graph or the store is temporarily unavailable |
//! | 503 | `upgrading` | a process runs an earlier release or does not respond; nothing was written |
//! | 503 | `overloaded` | the server is overloaded |
//! | 503 | `standby` | the user's owner could not be reached before the deadline; nothing was written |
//! | 503 | `unknown_outcome` | the write may have been applied; retry with the same `Idempotency-Key` |
//! | 504 | `deadline_exceeded` | the deadline passed before the request completed |

use http::StatusCode;
use seawall_net::problem::Problem;

use crate::error::FeedError;

pub(crate) fn problem(error: FeedError) -> Problem {
    let message = error.to_string();
    match error {
        FeedError::Invalid(_) => bad_request("invalid", message),
        FeedError::Unauthenticated => Problem::new(StatusCode::UNAUTHORIZED, "token_required", message),
        FeedError::NotAuthor => Problem::new(StatusCode::FORBIDDEN, "not_yours", message),
        FeedError::Blocked => Problem::new(StatusCode::FORBIDDEN, "blocked", message),
        FeedError::Locked => Problem::new(StatusCode::FORBIDDEN, "locked", message),
        FeedError::Suspended => Problem::new(StatusCode::FORBIDDEN, "suspended", message),
        FeedError::NotModerator => Problem::new(StatusCode::FORBIDDEN, "moderators_only", message),
        FeedError::TargetIsModerator => Problem::new(StatusCode::FORBIDDEN, "operators_only", message),
        FeedError::NotFound(_) => Problem::not_found(message),
        FeedError::Upgrading => {
            Problem::unavailable(message).with_code("upgrading").retry_in(crate::graph::RETRY_AFTER)
        }
        FeedError::UserNotFound => Problem::not_found(message).with_code("no_user"),
        FeedError::PostNotFound(_) => Problem::not_found(message).with_code("no_post"),
        FeedError::HandleTaken(_) => Problem::new(StatusCode::CONFLICT, "handle_taken", message),
        FeedError::KeyReused => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", message)
        }
        FeedError::RateLimited { retry_after } => {
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many", message).retry_in(retry_after)
        }
        FeedError::ReadOnly { retry_after } => Problem::read_only(message).retry_in(retry_after),
        FeedError::Held { retry_after } => {
            Problem::read_only(message).with_code("writes_held").retry_in(retry_after)
        }
        FeedError::Unavailable { retry_after } => Problem::unavailable(message).retry_in(retry_after),
        FeedError::GraphSchema(_) => Problem::unavailable(message).with_code("graph_schema"),
        FeedError::Overloaded => Problem::overloaded(message),
        FeedError::OutcomeUnknown => Problem::outcome_unknown(message).with_code("unknown_outcome"),
        FeedError::DeadlineExceeded => Problem::deadline_exceeded(message),
        FeedError::Internal(reason) => Problem::internal(&reason).with_code("failed"),
    }
}

impl From<FeedError> for Problem {
    fn from(error: FeedError) -> Problem {
        problem(error)
    }
}

pub(super) fn bad_request(code: &'static str, message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, code, message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn error_tables_list_every_code() {
        let post = crate::id::Id::try_from(5_u64).unwrap();
        let retry_after = Duration::from_millis(1);
        let all = [
            FeedError::Invalid("x".to_owned()),
            FeedError::Unauthenticated,
            FeedError::NotAuthor,
            FeedError::Blocked,
            FeedError::Locked,
            FeedError::Suspended,
            FeedError::NotModerator,
            FeedError::TargetIsModerator,
            FeedError::NotFound("report"),
            FeedError::Upgrading,
            FeedError::UserNotFound,
            FeedError::PostNotFound(post),
            FeedError::HandleTaken("ada".to_owned()),
            FeedError::KeyReused,
            FeedError::RateLimited { retry_after },
            FeedError::ReadOnly { retry_after },
            FeedError::Unavailable { retry_after },
            FeedError::GraphSchema(String::new()),
            FeedError::Overloaded,
            FeedError::OutcomeUnknown,
            FeedError::DeadlineExceeded,
            FeedError::Internal("a page of it".to_owned()),
        ];
        let (source, docs) = (include_str!("problems.rs"), include_str!("../../../../docs/feed/overview.md"));
        for error in all {
            let problem = problem(error);
            let row = format!("| {} | `{}` |", problem.status.as_u16(), problem.code);
            assert!(source.contains(&row) && docs.contains(&row), "{row}");
            assert!(!problem.message.contains("a page of it"), "internal details must not reach the client");
            assert_eq!(problem.retry_after.is_some(), matches!(problem.status.as_u16(), 429 | 503), "{row}");
        }
    }
}
