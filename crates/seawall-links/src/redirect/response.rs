//! Writes the response to a visit.
//!
//! Browsers may not cache a temporary redirect, so edits reach every visitor and every visit is counted. They would
//! cache a permanent one forever, so it gets a short `max-age`. A CDN may keep either for `links.cdn_ttl`.

use std::time::Duration;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName, LOCATION, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, StatusCode};
use seawall_net::exchange::InlineResponse;
use seawall_net::problem::Problem;

use super::target::Target;
use crate::{pages, visitor};

pub(super) const NO_STORE: HeaderValue = HeaderValue::from_static("private, max-age=0, no-store");
/// Matches the TTL of negative cache entries.
const NOT_FOUND_MAX_AGE: HeaderValue = HeaderValue::from_static("max-age=10");
/// Bounds how long a returning browser misses an edit of a permanent redirect.
const PERMANENT_MAX_AGE: Duration = Duration::from_secs(90);
const ROBOTS: HeaderName = HeaderName::from_static("x-robots-tag");

/// Who may cache a redirect, and for how long.
pub(super) struct Caching {
    cdn_ttl: Duration,
    /// The value for a temporary redirect that does not expire.
    usual: HeaderValue,
}

impl Caching {
    pub(super) fn new(cdn_ttl: Duration) -> Caching {
        Caching { cdn_ttl, usual: cache_control(Duration::ZERO, cdn_ttl) }
    }

    fn header(&self, target: &Target) -> HeaderValue {
        let is_permanent =
            matches!(target.status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT);
        if !is_permanent && target.valid_for >= self.cdn_ttl {
            return self.usual.clone();
        }
        let browser = if is_permanent { PERMANENT_MAX_AGE } else { Duration::ZERO };
        cache_control(browser.min(target.valid_for), self.cdn_ttl.min(target.valid_for))
    }
}

fn cache_control(browser: Duration, cdn: Duration) -> HeaderValue {
    let text = match (browser.as_secs(), cdn.as_secs()) {
        (0, 0) => return NO_STORE,
        (browser, 0) => format!("private, max-age={browser}"),
        (browser, cdn) => format!("public, max-age={browser}, s-maxage={cdn}"),
    };
    HeaderValue::try_from(text).unwrap_or(NO_STORE)
}

#[inline]
pub(super) fn write_redirect(
    target: Target,
    caching: &Caching,
    out: &mut InlineResponse,
) -> Result<(), Problem> {
    let cache_control = caching.header(&target);
    // Stored URLs are normalized, so they are ASCII without spaces or control characters.
    let location = HeaderValue::from_maybe_shared(target.location)
        .map_err(|_| Problem::internal("a stored URL is not a valid header value"))?;
    out.status = target.status;
    out.header(ROBOTS, HeaderValue::from_static("noindex"));
    out.header(LOCATION, location);
    out.header(CACHE_CONTROL, cache_control);
    Ok(())
}

/// A redirect to `links.root_url` or `links.not_found_url`. No cache may keep it: the code may exist in a moment.
pub(super) fn write_fallback(location: &HeaderValue, out: &mut InlineResponse) {
    out.status = StatusCode::FOUND;
    out.header(LOCATION, location.clone());
    out.header(CACHE_CONTROL, NO_STORE);
}

/// A page for a browser, and JSON for any other client.
pub(crate) fn write_problem(problem: &Problem, request: &HeaderMap, out: &mut InlineResponse) {
    out.status = problem.status;
    out.header(ROBOTS, HeaderValue::from_static("noindex"));
    out.header(CACHE_CONTROL, if problem.code == "link_not_found" { NOT_FOUND_MAX_AGE } else { NO_STORE });
    out.header(http::header::VARY, HeaderValue::from_static("accept"));
    if let Some(seconds) = problem.retry_after {
        out.header(RETRY_AFTER, seconds.into());
    }
    if visitor::accepts_html(request) {
        pages::visitor::write_page(problem, out);
    } else {
        out.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        out.body = problem.body().into();
    }
}
