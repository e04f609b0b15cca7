//! `[[balancer.route]]`: which requests match, and what happens to them.

use std::collections::BTreeMap;

use seawall_policy::priority::Priority;
use seawall_policy::{inflight, rate};
use serde::{Deserialize, Serialize};

use super::units::{Size, Timeout};
use super::{Backend, Template};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Route {
    /// `links.localhost`, `*.example.org` (all subdomains) or `*` (any other host).
    pub host: String,
    /// Path prefix, matched by whole segments: `/api` matches `/api` and `/api/x`, not `/apix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_prefix: Option<String>,
    /// An exact path, instead of `path_prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Names of listeners. Empty, like the next three, matches all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// Exact values of headers; `*` matches any value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// The same for query parameters.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub query: BTreeMap<String, String>,

    /// The destination is exactly one of this and the next four.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<Backend>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub split: Vec<Split>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Redirect>,

    /// Remove `path_prefix` from the path.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strip_prefix: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_headers: Option<HeaderChanges>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_headers: Option<HeaderChanges>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<Timeout>,
    /// Overrides the pool's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub try_timeout: Option<Timeout>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Timeout>,
    /// The largest request body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_max: Option<Size>,
    /// Read the whole request body before contacting a backend, and send it with its length.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub buffer_body: bool,
    /// Priority of the route's requests, from `p0` (never shed by load) to `p4`. A client can lower its own
    /// priority.
    #[serde(skip_serializing_if = "is_highest_priority")]
    pub priority: Priority,
    /// Limits on concurrent requests, and on requests and streams together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulkhead: Option<inflight::Policy>,
    /// Per-client rate limit; with `keys_max` 0, one limit for all clients together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<rate::Policy>,
}

/// A pool's share of a route's requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    pub pool: String,
    pub weight: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Redirect {
    pub to: Template,
    /// 302 unless set, because browsers cache a permanent redirect even if it was a mistake.
    #[serde(default = "found")]
    pub status: u16,
}

fn found() -> u16 {
    302
}

/// Applied in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    pub remove: Vec<String>,
    pub set: BTreeMap<String, Template>,
    pub add: BTreeMap<String, Template>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the value by reference")]
fn is_highest_priority(priority: &Priority) -> bool {
    *priority == Priority::P0
}

impl Default for Route {
    /// A catch-all route without a destination, for the caller to fill in.
    fn default() -> Route {
        Route {
            host: "*".to_owned(),
            path_prefix: None,
            path: None,
            listeners: Vec::new(),
            methods: Vec::new(),
            headers: BTreeMap::new(),
            query: BTreeMap::new(),
            service: None,
            backends: Vec::new(),
            pool: None,
            split: Vec::new(),
            redirect: None,
            strip_prefix: false,
            request_headers: None,
            response_headers: None,
            idle_timeout: None,
            try_timeout: None,
            deadline: None,
            body_max: None,
            buffer_body: false,
            priority: Priority::P0,
            bulkhead: None,
            rate: None,
        }
    }
}

impl Route {
    /// Routes `NAME.localhost`, which browsers resolve to loopback, to the service `NAME`.
    pub(crate) fn to_service(name: &str) -> Route {
        Route { host: format!("{name}.localhost"), service: Some(name.to_owned()), ..Route::default() }
    }

    /// The exact path or the prefix. Empty matches all paths.
    #[must_use]
    pub fn path_pattern(&self) -> &str {
        self.path.as_deref().or(self.path_prefix.as_deref()).unwrap_or_default()
    }

    /// Whether both routes match the same requests.
    #[must_use]
    pub fn has_same_match(&self, other: &Route) -> bool {
        self.host.eq_ignore_ascii_case(&other.host)
            && self.path_pattern() == other.path_pattern()
            && self.conditions() == other.conditions()
    }

    /// What the route matches beyond its host and path, such as `method=POST header:x-beta=1`.
    #[must_use]
    pub fn conditions(&self) -> String {
        let exact = self.path.iter().map(|_| "exact".to_owned());
        let lists = [("listener", &self.listeners), ("method", &self.methods)];
        let lists = lists
            .iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(k, list)| format!("{k}={}", list.join(",")));
        let headers =
            self.headers.iter().map(|(name, value)| format!("header:{}={value}", name.to_ascii_lowercase()));
        let query = self.query.iter().map(|(name, value)| format!("query:{name}={value}"));
        exact.chain(lists).chain(headers).chain(query).collect::<Vec<_>>().join(" ")
    }
}
