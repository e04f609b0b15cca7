//! Eureka's REST API, served by Raft servers and gossip nodes.
//!
//! A Eureka instance is an ordinary service with two checks: its lease, and its status. The status check also carries
//! the whole Eureka `instance` record, because Consul's `Meta` is too small for it. `listing` holds every instance of
//! the catalog in Eureka's form, `xml` converts to and from XML, and `api` handles the requests. Each mode
//! has its own `store`.

use http::header::WWW_AUTHENTICATE;
use http::{HeaderValue, Response};

pub(crate) mod api;
pub(crate) mod gzip;
pub(crate) mod instance;
pub(crate) mod listing;
mod projection;
mod raft;
pub(crate) mod store;
mod xml;

/// Whether the path belongs to Eureka's API.
pub(crate) fn is_path(path: &str) -> bool {
    path.strip_prefix("/eureka").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Adds a Basic challenge to a 401 of Eureka's API, because some clients send their credentials only after one.
///
/// A browser then sends them unasked to every path in the same directory, so `/eureka` itself gets no challenge.
pub(crate) fn with_challenge<B>(path: &str, mut response: Response<B>) -> Response<B> {
    if path.starts_with("/eureka/")
        && let Some(bearer) = response.headers_mut().remove(WWW_AUTHENTICATE)
    {
        for challenge in [HeaderValue::from_static("Basic realm=\"Eureka\""), bearer] {
            response.headers_mut().append(WWW_AUTHENTICATE, challenge);
        }
    }
    response
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Xml,
}
