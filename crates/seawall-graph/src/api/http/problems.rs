//! Every error that the HTTP API returns. RESP reports the same [`GraphError`]s.
//!
//! | status | code | meaning |
//! |---|---|---|
//! | 400 | `invalid` | a name is not in the schema, or a field or limit is out of bounds; see the message |
//! | 400 | `bad_id` | invalid id in the path |
//! | 400 | `bad_json` | the body is not JSON |
//! | 400 | `bad_body` | an unknown, missing, repeated or wrongly typed JSON field; the message names it |
//! | 400 | `incomplete_body` | the body ended early |
//! | 400 | `bad_query` | invalid or unknown query parameter |
//! | 400 | `bad_idempotency_key` | not 1 to 255 printable ASCII characters, or sent twice |
//! | 400 | `bad_ticket` | `Seawall-Ticket` is not a valid ticket |
//! | 400 | `bad_schema` | the schema is invalid or would lose data; the message lists every problem |
//! | 400 | `line_too_long` | among an import's `problems`: the line exceeds `body_max` bytes |
//! | 404 | `no_object` | the object does not exist |
//! | 404 | `not_found` | unknown path |
//! | 405 | `method_not_allowed` | the path does not support the method |
//! | 409 | `changed` | the object's version differs from `if_version` |
//! | 409 | `id_used` | an object with this id was already created, though it may be deleted |
//! | 409 | `other_type` | the fields belong to a different object type |
//! | 409 | `out_of_range` | an increment would overflow, or pass its `min` or `max` |
//! | 409 | `taken` | another object has this value of a unique field |
//! | 410 | `changes_gone` | these changes are no longer retained; start again without `after` |
//! | 413 | `body_too_large` | the body exceeds `body_max` bytes |
//! | 422 | `idempotency_key_reused` | the key was used for a different request in the last day |
//! | 500 | `store_failed` | internal error; the log has details |
//! | 503 | `writes_held` | a region is beyond the lag bound; nothing was written |
//! | 503 | `read_only` | the shard is rejecting writes but serving reads; retry after `Retry-After` |
//! | 503 | `unavailable` | neither the cache nor the store can serve the read; retry after `Retry-After` |
//! | 503 | `index_incomplete` | a look-up found nothing, but not all objects are indexed yet |
//! | 503 | `overloaded` | retry after `Retry-After` |
//! | 503 | `standby` | no leader could be reached before the deadline; nothing was written |
//! | 503 | `upgrading` | the request needs every process to be upgraded; nothing was written |
//! | 503 | `unknown_outcome` | the write may have been committed; retry with the same Idempotency-Key |
//! | 504 | `deadline_exceeded` | the deadline passed before the request completed |
//!
//! The server adds `shed` (503), `head_too_large` (431), `token_required` (401) and a few codes for malformed
//! request heads (`seawall_net::server`).

use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;

use crate::call::GraphError;

/// `Retry-After` of a standby process: the duration of a lease.
const STANDBY_RETRY: Duration = Duration::from_secs(3);

pub(super) fn problem(error: GraphError) -> Problem {
    let message = error.to_string();
    match error {
        GraphError::Invalid(_) => bad_request("invalid", message),
        GraphError::NoObject(_) => Problem::not_found(message).with_code("no_object"),
        GraphError::WrongType(_) => Problem::new(StatusCode::CONFLICT, "other_type", message),
        GraphError::OutOfRange { .. } => Problem::new(StatusCode::CONFLICT, "out_of_range", message),
        GraphError::VersionConflict { .. } | GraphError::WatchFailed(_) => {
            Problem::new(StatusCode::CONFLICT, "changed", message)
        }
        GraphError::IdUsed(_) => Problem::new(StatusCode::CONFLICT, "id_used", message),
        GraphError::KeyReused => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", message)
        }
        GraphError::ReadOnly { retry_ms, .. } => {
            Problem::read_only(message).retry_in(Duration::from_millis(retry_ms))
        }
        GraphError::Held { retry_ms, .. } => {
            Problem::read_only(message).with_code("writes_held").retry_in(Duration::from_millis(retry_ms))
        }
        GraphError::Unavailable { retry_ms, .. } => {
            Problem::unavailable(message).retry_in(Duration::from_millis(retry_ms))
        }
        GraphError::Taken { .. } => Problem::new(StatusCode::CONFLICT, "taken", message),
        GraphError::IndexIncomplete(_) => Problem::unavailable(message).with_code("index_incomplete"),
        GraphError::Busy => Problem::overloaded(message),
        GraphError::OutcomeUnknown => Problem::outcome_unknown(message).with_code("unknown_outcome"),
        GraphError::Upgrading => Problem::unavailable(message).with_code("upgrading").retry_in(STANDBY_RETRY),
        GraphError::Standby => Problem::unavailable(message).with_code("standby").retry_in(STANDBY_RETRY),
        GraphError::DeadlineExceeded => Problem::deadline_exceeded(message),
        GraphError::Internal(reason) => Problem::internal(&reason).with_code("store_failed"),
    }
}

/// Whether the same request may succeed later.
pub(super) fn is_retryable(error: &GraphError) -> bool {
    matches!(
        error,
        GraphError::ReadOnly { .. }
            | GraphError::Held { .. }
            | GraphError::Unavailable { .. }
            | GraphError::Busy
            | GraphError::IndexIncomplete(_)
            | GraphError::OutcomeUnknown
            | GraphError::Standby
            | GraphError::Upgrading
            | GraphError::DeadlineExceeded
    )
}

pub(super) fn bad_request(code: &'static str, message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, code, message)
}

pub(super) fn bad_query(message: impl Into<String>) -> Problem {
    bad_request("bad_query", message)
}

pub(super) fn invalid(message: impl Into<String>) -> Problem {
    problem(GraphError::Invalid(message.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Version;
    use crate::id::Id;

    fn all_errors() -> Vec<GraphError> {
        let id = Id::try_from(5_u64).unwrap();
        vec![
            GraphError::Invalid("x".to_owned()),
            GraphError::NoObject(id),
            GraphError::WrongType(id),
            GraphError::VersionConflict { id, current: Version(3) },
            GraphError::IdUsed(id),
            GraphError::Taken { field: "user.email".to_owned(), holder: id },
            GraphError::IndexIncomplete("user.email".to_owned()),
            GraphError::OutOfRange { id, field: "n".to_owned(), current: 1 },
            GraphError::Upgrading,
            GraphError::KeyReused,
            GraphError::ReadOnly { shard: 0, retry_ms: 59_001 },
            GraphError::Unavailable { shard: 0, retry_ms: 1 },
            GraphError::Busy,
            GraphError::DeadlineExceeded,
            GraphError::OutcomeUnknown,
            GraphError::Standby,
            GraphError::Internal("a page of it".to_owned()),
        ]
    }

    #[test]
    fn error_tables_list_every_code() {
        let table = include_str!("problems.rs").split_once("\nuse ").unwrap().0;
        let manual = include_str!("../../../../../docs/graph/overview.md");
        let routing = [Problem::not_found(""), Problem::method_not_allowed("")];
        for response in all_errors().into_iter().map(problem).chain(routing) {
            let row = format!("| {} | `{}` |", response.status.as_u16(), response.code);
            assert!(table.contains(&row) && manual.contains(&row), "{row}");
        }
        let body = include_str!("../../../../seawall-net/src/body.rs");
        let sources = [
            include_str!("problems.rs"),
            include_str!("mod.rs"),
            include_str!("objects.rs"),
            include_str!("assocs.rs"),
            include_str!("admin.rs"),
            include_str!("import.rs"),
            include_str!("export.rs"),
            body,
        ];
        let used: String =
            sources.iter().map(|source| source.split("#[cfg(test)]").next().unwrap()).collect();
        let is_code = |text: &&str| {
            ["bad_", "incomplete_", "body_too", "line_too", "changes_gone"]
                .iter()
                .any(|prefix| text.starts_with(prefix))
                && text.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
        };
        let codes: Vec<_> = used.split('"').filter(is_code).collect();
        assert!(codes.len() > 8, "{codes:?}");
        for code in codes {
            let row = format!("| `{code}` |");
            assert!(table.contains(&row) && manual.contains(&row), "{code}");
        }
    }

    #[test]
    fn only_retryable_errors_set_retry_after() {
        for error in all_errors() {
            let response = problem(error.clone());
            let is_deadline = error == GraphError::DeadlineExceeded;
            assert_eq!(response.retry_after.is_some(), is_retryable(&error) && !is_deadline, "{error:?}");
        }
        assert_eq!(problem(GraphError::ReadOnly { shard: 0, retry_ms: 59_001 }).retry_after, Some(60));
    }

    #[test]
    fn internal_error_details_are_not_exposed() {
        assert!(!problem(GraphError::Internal("a page of it".to_owned())).message.contains("page"));
    }
}
