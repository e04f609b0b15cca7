//! Eureka's REST API, served by gossip nodes.
//!
//! A Eureka instance is an ordinary service with two checks: its lease, and its status. The status check also carries
//! the whole Eureka `instance` record, because Consul's `Meta` is too small for it. `listing` holds every instance of
//! the catalog in Eureka's form, `xml` converts to and from XML, and `api` handles the requests.

pub(crate) mod api;
pub(crate) mod instance;
pub(crate) mod listing;
mod xml;

/// Whether the path belongs to Eureka's API.
pub(crate) fn is_path(path: &str) -> bool {
    path.strip_prefix("/eureka").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Xml,
}
