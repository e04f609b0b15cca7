//! Maps errors to API responses. `docs/links/api.md` lists the codes.

use http::StatusCode;
use seawall_net::problem::Problem;

use crate::safety::UrlError;
use crate::service::LinkError;
use crate::storage::StorageError;

/// `Retry-After` for a busy store or an unknown outcome.
const BUSY_RETRY_SECONDS: u32 = 1;
/// `Retry-After` for a read-only store: an operator must free disk space first.
const READ_ONLY_RETRY_SECONDS: u32 = 10;

/// Converts a service error to its API response.
pub(crate) fn problem(error: LinkError) -> Problem {
    match error {
        LinkError::Url(reason) => bad_request(url_code(&reason), reason.to_string()),
        LinkError::Blocklisted(host) => {
            bad_request("blocked_domain", format!("{host} is on this server's blocklist; use another target"))
        }
        LinkError::Alias(reason) => bad_request("bad_alias", reason.to_string()),
        LinkError::Invalid { field, reason } => bad_request("bad_field", format!("{field}: {reason}")),
        LinkError::UnknownDomain(known) => {
            bad_request("unknown_domain", format!("domain: use one of {known}, or add it to links.domains"))
        }
        LinkError::DomainNotAllowed(only) => Problem::new(
            StatusCode::FORBIDDEN,
            "domain_not_allowed",
            format!("this key creates links on {only} only"),
        ),
        LinkError::VersionConflict(version) => {
            let message = format!("the link has changed and now has version {version}; read it again");
            Problem::new(StatusCode::CONFLICT, "version_conflict", message)
        }
        LinkError::TooManyAttempts(wait) => {
            let message = "too many wrong passwords; wait a little and try again";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message).retry_in(wait)
        }
        LinkError::AliasTaken => {
            Problem::new(StatusCode::CONFLICT, "alias_taken", "this alias is taken; choose another")
        }
        LinkError::AliasDeleted => {
            let message = "this alias belonged to a deleted link and is never reused; choose another";
            Problem::new(StatusCode::CONFLICT, "alias_taken", message)
        }
        LinkError::RestrictionDiffers { code, field } => {
            let message = format!(
                "{field}: the link {code} has this URL already, but differs in this restriction; \
                 edit that link, or give this one a code of its own"
            );
            Problem::new(StatusCode::CONFLICT, "restriction_differs", message)
        }
        LinkError::KeyReused => Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "idempotency_key_reused",
            "this Idempotency-Key was used for another request; use a new key for each link",
        ),
        LinkError::NotFound => link_not_found(),
        LinkError::Deleted => link_deleted(),
        LinkError::Exhausted => {
            tracing::error!("short codes are exhausted");
            unavailable("codes_exhausted", "no code is left; choose an alias")
        }
        LinkError::Store(error) => store_problem(error),
    }
}

fn url_code(reason: &UrlError) -> &'static str {
    match reason {
        UrlError::TooLong { .. } => "url_too_long",
        UrlError::Malformed(_) | UrlError::LineBreak => "bad_url",
        UrlError::Scheme => "bad_scheme",
        UrlError::Credentials => "url_credentials",
        UrlError::PrivateTarget => "private_target",
        UrlError::OwnDomain => "own_domain",
    }
}

/// The released codes are finer than [`StorageError::class`].
fn store_problem(error: StorageError) -> Problem {
    match error {
        StorageError::BreakerOpen(remaining) => {
            unavailable("store_unavailable", "the store is unavailable").retry_in(remaining)
        }
        StorageError::Timeout | StorageError::Unavailable(_) => {
            tracing::debug!(reason = error.to_string(), "cannot read the store");
            unavailable("store_unavailable", "the store is unavailable").retry_after(BUSY_RETRY_SECONDS)
        }
        StorageError::Busy => {
            unavailable("store_busy", "the store is overloaded or unreachable; nothing was written")
                .retry_after(BUSY_RETRY_SECONDS)
        }
        StorageError::ReadOnly | StorageError::Fenced => {
            unavailable("store_read_only", "the store is read-only; nothing was written")
                .retry_after(READ_ONLY_RETRY_SECONDS)
        }
        StorageError::Held => unavailable(
            "writes_held",
            "writes are held until another region has caught up; nothing was written",
        )
        .retry_after(BUSY_RETRY_SECONDS),
        StorageError::OutcomeUnknown => Problem::outcome_unknown(
            "the write may or may not have been applied; retry with the same Idempotency-Key",
        ),
        StorageError::DeadlineExceeded => Problem::deadline_exceeded(
            "deadline exceeded; a write may have been applied, so retry with the same Idempotency-Key",
        ),
        StorageError::ClockBehind => {
            let message = "the server's clock is behind its store, so a new code could repeat a lost one; correct the clock";
            unavailable("clock_behind", message).retry_after(BUSY_RETRY_SECONDS)
        }
        StorageError::Conflict { .. } | StorageError::KeyReused | StorageError::Failed(_) => {
            error.into_problem()
        }
    }
}

pub(crate) fn link_not_found() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "link_not_found", "there is no such link")
}

pub(crate) fn link_expired() -> Problem {
    Problem::new(StatusCode::GONE, "link_expired", "this link has expired")
}

/// Whether a write may have been applied although the request failed.
pub(crate) fn may_have_written(problem: &Problem) -> bool {
    matches!(problem.code, "outcome_unknown" | "deadline_exceeded")
}

pub(crate) fn link_deleted() -> Problem {
    Problem::new(StatusCode::GONE, "link_deleted", "this link was deleted")
}

pub(crate) fn unknown_endpoint() -> Problem {
    Problem::not_found("no such endpoint; the API is under /api/v1/links")
}

pub(crate) fn method_not_allowed() -> Problem {
    Problem::method_not_allowed("this endpoint does not support this method")
}

pub(crate) fn bad_query(message: impl Into<String>) -> Problem {
    bad_request("bad_query", message)
}

pub(crate) fn bad_request(code: &'static str, message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, code, message)
}

fn unavailable(code: &'static str, message: &'static str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn retryable_errors_carry_retry_after() {
        let retry = |error| problem(LinkError::Store(error)).retry_after;
        assert_eq!(retry(StorageError::BreakerOpen(Duration::from_millis(59_001))), Some(60));
        assert_eq!(retry(StorageError::BreakerOpen(Duration::ZERO)), Some(1));
        assert_eq!(retry(StorageError::Busy), Some(1));
        assert_eq!(retry(StorageError::OutcomeUnknown), Some(1));
        assert_eq!(retry(StorageError::DeadlineExceeded), None);
    }

    #[test]
    fn store_errors_keep_their_released_codes() {
        for (error, code) in [
            (StorageError::Busy, "store_busy"),
            (StorageError::Timeout, "store_unavailable"),
            (StorageError::Fenced, "store_read_only"),
            (StorageError::Held, "writes_held"),
            (StorageError::Conflict { op: 0 }, "internal"),
        ] {
            assert_eq!(store_problem(error).code, code);
        }
    }

    #[test]
    fn manual_lists_every_error_code() {
        let (table, code) = (include_str!("../../../../docs/links/api.md"), include_str!("problems.rs"));
        let body = include_str!("../../../seawall-net/src/body.rs");
        let used =
            [code.split("#[cfg(test)]").next().unwrap(), body.split("#[cfg(test)]").next().unwrap()].concat();
        let is_code =
            |text: &&str| text.contains('_') && text.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let constructors = used.split("Problem::").filter_map(|call| Some(call.split_once('(')?.0));
        let codes: Vec<_> = used.split('"').skip(1).step_by(2).chain(constructors).filter(is_code).collect();
        assert!(codes.len() > 20, "{codes:?}");
        for code in codes {
            assert!(table.contains(&format!("| `{code}` |")), "{code} is not in the table");
        }
    }
}
