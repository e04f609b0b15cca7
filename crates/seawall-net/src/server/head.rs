//! Validates a request head, parses its Seawall headers, and builds the [`Head`] for an exchange.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use http::header::HOST;
use http::{HeaderMap, Method, Request, StatusCode};
use seawall_policy::Mono;
use seawall_policy::deadline::{self, Deadline};
use seawall_policy::priority::{self, Priority};
use seawall_policy::retry::{self, Attempt};

use crate::body::bad_request;
use crate::exchange::Head;
use crate::problem::Problem;

/// Maximum length of a request target; a longer one gets 414.
const TARGET_MAX: usize = 16 * 1024;

/// Rejects malformed, oversized and unsupported requests.
pub(super) fn check(request: &Request<Body>, headers_max: usize) -> Result<(), Problem> {
    let headers = request.headers();
    if headers.len() > headers_max {
        let message = format!("{} headers; at most {headers_max} are accepted", headers.len());
        return Err(Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "head_too_large", message));
    }
    if request.method() == Method::CONNECT {
        return Err(Problem::method_not_allowed("CONNECT is not supported"));
    }
    let uri = request.uri();
    // An authority-form target (`GET example.org`) has no path.
    if uri.path().is_empty() || uri.path_and_query().is_none() {
        return Err(bad_request("bad_target", "the request target must be a path"));
    }
    if uri.path_and_query().is_some_and(|p| p.as_str().len() > TARGET_MAX) {
        let message = format!("the request target is longer than {TARGET_MAX} bytes");
        return Err(Problem::new(StatusCode::URI_TOO_LONG, "target_too_long", message));
    }
    match headers.get_all(HOST).iter().count() {
        0 if request.version() == http::Version::HTTP_11 => {
            Err(bad_request("bad_host", "HTTP/1.1 requires a Host header"))
        }
        0 | 1 => Ok(()),
        _ => Err(bad_request("bad_host", "more than one Host header")),
    }
}

pub(super) fn view(
    request: &Request<Body>,
    peer: SocketAddr,
    attempt: Attempt,
    deadline: Mono,
) -> Result<Head<'_>, Problem> {
    let uri = request.uri();
    let host = match uri.host() {
        Some(host) => host,
        None => match request.headers().get(HOST) {
            None => "",
            Some(value) => {
                host_only(value.to_str().map_err(|_| bad_request("bad_host", "the Host header is not text"))?)
            }
        },
    };
    Ok(Head {
        method: request.method(),
        path: uri.path(),
        query: uri.query(),
        host,
        headers: request.headers(),
        peer,
        attempt,
        deadline,
    })
}

/// Strips the port from `name:port` or `[v6]:port`.
fn host_only(value: &str) -> &str {
    match value.rfind(':') {
        Some(colon) if !value[colon..].contains(']') => &value[..colon],
        _ => value,
    }
}

/// The headers that control how a request is served, each with its first value. Most requests have none, and one pass
/// over their names is cheaper than four lookups.
#[derive(Default)]
pub(super) struct Controls<'a> {
    deadline: Option<&'a str>,
    grpc_timeout: Option<&'a str>,
    priority: Option<&'a str>,
    attempt: Option<&'a str>,
}

impl<'a> Controls<'a> {
    pub(super) fn of(headers: &'a HeaderMap) -> Controls<'a> {
        let mut controls = Controls::default();
        for (name, value) in headers {
            let control = match name.as_str() {
                deadline::HEADER => &mut controls.deadline,
                deadline::GRPC_HEADER => &mut controls.grpc_timeout,
                priority::HEADER => &mut controls.priority,
                retry::HEADER => &mut controls.attempt,
                _ => continue,
            };
            control.get_or_insert(value.to_str().unwrap_or_default());
        }
        controls
    }

    /// The client's deadline, capped by the port's limit.
    pub(super) fn deadline(&self, now: Mono, limit: Duration) -> Result<Deadline, Problem> {
        let own = self.deadline.map(|text| Deadline::parse(text, now));
        let grpc = self.grpc_timeout.map(|text| Deadline::parse_grpc(text, now));
        let mut strictest = Deadline::after(now, limit);
        for requested in own.into_iter().chain(grpc) {
            strictest = strictest.min(requested.map_err(|e| bad_request("bad_deadline", e.to_string()))?);
        }
        Ok(strictest)
    }

    pub(super) fn attempt(&self) -> Result<Attempt, Problem> {
        let attempt = self.attempt.map_or(Ok(Attempt::FIRST), Attempt::parse);
        attempt.map_err(|e| bad_request("bad_attempt", e.to_string()))
    }

    /// The priority that the client requests.
    pub(super) fn priority(&self) -> Result<Option<Priority>, Problem> {
        self.priority.map(Priority::parse).transpose().map_err(|e| bad_request("bad_priority", e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::host_only;

    #[test]
    fn host_only_strips_the_port() {
        for (value, host) in [
            ("links.localhost", "links.localhost"),
            ("links.localhost:8080", "links.localhost"),
            ("[::1]:80", "[::1]"),
            ("[::1]", "[::1]"),
            ("", ""),
        ] {
            assert_eq!(host_only(value), host);
        }
    }
}
