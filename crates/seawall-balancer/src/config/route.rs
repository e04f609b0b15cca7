//! `[[balancer.route]]`: which requests match, and what happens to them.

use std::collections::BTreeMap;

use seawall_policy::priority::Priority;
use seawall_policy::{inflight, rate};
use serde::{Deserialize, Serialize};

use super::units::{Size, Timeout};
use super::{
    AccessRules, Backend, BasicAuth, Compress, ForwardAuth, LocationRewrite, Pattern, Rewrite, Satisfy,
    StaticFiles, Template,
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Route {
    /// `links.localhost`, `*.example.org` (all subdomains) or `*` (any other host).
    pub host: String,
    /// Several hosts, instead of `host`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// Path prefix, matched by whole segments: `/api` matches `/api` and `/api/x`, not `/apix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_prefix: Option<String>,
    /// An exact path, instead of `path_prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A prefix that may end inside a segment: `/api` also matches `/apix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_starts_with: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_regex: Option<Pattern>,
    /// If this route has the longest prefix, regular expressions are not tried.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub before_regex: bool,
    /// Try `path_regex` only, and always, when this is the longest prefix that matches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub within: Option<String>,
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

    #[serde(skip_serializing_if = "AccessRules::is_empty")]
    pub access: AccessRules,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_auth: Option<ForwardAuth>,
    /// `all` unless set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub satisfy: Option<Satisfy>,

    /// The destination is exactly one of this and the next five.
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub respond: Option<Respond>,
    /// A destination by itself, or tried before the backends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<StaticFiles>,

    /// Remove `path_prefix` from the path.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strip_prefix: bool,
    /// What replaces the matched start of the path.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<Rewrite>,
    /// Forward dot segments as sent. Unless set, only a route for all paths does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preserve_path: Option<bool>,
    /// The first rule that matches applies.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rewrite_location: Vec<LocationRewrite>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_headers: Option<HeaderChanges>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_headers: Option<HeaderChanges>,
    /// Further changes, to 2xx and 3xx responses only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub success_headers: Option<HeaderChanges>,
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
    /// Read the response ahead of a slow client, so that the backend is free sooner.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub buffer_response: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compress: Option<Compress>,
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

/// A fixed response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Respond {
    pub status: u16,
    pub body: String,
    pub content_type: String,
}

impl Default for Respond {
    fn default() -> Respond {
        Respond { status: 200, body: String::new(), content_type: "text/plain; charset=utf-8".to_owned() }
    }
}

/// Applied in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    pub remove: Vec<String>,
    pub set: BTreeMap<String, Template>,
    pub add: BTreeMap<String, Template>,
}

impl HeaderChanges {
    /// The values of `set`, and then those of `add`.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Template> {
        self.set.values().chain(self.add.values())
    }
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
            hosts: Vec::new(),
            path_prefix: None,
            path: None,
            path_starts_with: None,
            path_regex: None,
            before_regex: false,
            within: None,
            listeners: Vec::new(),
            methods: Vec::new(),
            headers: BTreeMap::new(),
            query: BTreeMap::new(),
            access: AccessRules::default(),
            basic_auth: None,
            forward_auth: None,
            satisfy: None,
            service: None,
            backends: Vec::new(),
            pool: None,
            split: Vec::new(),
            redirect: None,
            respond: None,
            files: None,
            strip_prefix: false,
            replace_prefix: None,
            rewrite: None,
            preserve_path: None,
            rewrite_location: Vec::new(),
            request_headers: None,
            response_headers: None,
            success_headers: None,
            idle_timeout: None,
            try_timeout: None,
            deadline: None,
            body_max: None,
            buffer_body: false,
            buffer_response: false,
            compress: None,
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

    /// The patterns in `hosts`, or else the one in `host`. Never empty.
    #[must_use]
    pub fn hosts(&self) -> &[String] {
        if self.hosts.is_empty() { std::slice::from_ref(&self.host) } else { &self.hosts }
    }

    /// The exact path, the prefix or the regular expression. Empty matches all paths.
    #[must_use]
    pub fn path_pattern(&self) -> &str {
        let path = self.path.as_deref().or(self.path_prefix.as_deref()).or(self.path_starts_with.as_deref());
        path.or_else(|| self.path_regex.as_ref().map(Pattern::as_str)).unwrap_or_default()
    }

    /// The prefix of either kind, which is `/` for a route without a path.
    pub(crate) fn prefix(&self) -> Option<&str> {
        let prefix = self.path_prefix.as_deref().or(self.path_starts_with.as_deref()).unwrap_or("/");
        (self.path.is_none() && self.path_regex.is_none()).then_some(prefix)
    }

    pub(crate) fn authenticates(&self) -> bool {
        self.basic_auth.is_some() || self.forward_auth.is_some()
    }

    /// Whether the route refuses some or all clients.
    pub(crate) fn is_restricted(&self) -> bool {
        !self.access.is_empty()
            || self.authenticates()
            || self.respond.as_ref().is_some_and(|respond| respond.status >= 400)
    }

    pub(crate) fn has_same_restrictions(&self, other: &Route) -> bool {
        self.access == other.access
            && self.basic_auth == other.basic_auth
            && self.forward_auth == other.forward_auth
            && self.satisfy == other.satisfy
            && self.respond == other.respond
    }

    pub(crate) fn rewrites_path(&self) -> bool {
        self.strip_prefix || self.replace_prefix.is_some() || self.rewrite.is_some()
    }

    /// Whether the route does more with a path than to match and forward it.
    pub(super) fn interprets_path(&self) -> bool {
        self.rewrites_path()
            || self.path_regex.is_some()
            || self.redirect.is_some()
            || self.files.is_some()
            || self.forward_auth.is_some()
    }

    pub(crate) fn preserves_path(&self) -> bool {
        !self.interprets_path() && self.preserve_path.unwrap_or(self.prefix() == Some("/"))
    }

    /// Whether both routes match the same requests for some host.
    #[must_use]
    pub fn has_same_match(&self, other: &Route) -> bool {
        let is_shared = |host: &String| other.hosts().iter().any(|other| other.eq_ignore_ascii_case(host));
        self.hosts().iter().any(is_shared)
            && self.path_pattern() == other.path_pattern()
            && self.conditions() == other.conditions()
    }

    /// What the route matches beyond its host and path, such as `method=POST header:x-beta=1`.
    #[must_use]
    pub fn conditions(&self) -> String {
        let kinds = [
            ("exact", self.path.is_some()),
            ("starts-with", self.path_starts_with.is_some()),
            ("regex", self.path_regex.is_some()),
        ];
        let kind = kinds.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
        let lists = [("listener", &self.listeners), ("method", &self.methods)];
        let lists = lists
            .iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(k, list)| format!("{k}={}", list.join(",")));
        let headers =
            self.headers.iter().map(|(name, value)| format!("header:{}={value}", name.to_ascii_lowercase()));
        let query = self.query.iter().map(|(name, value)| format!("query:{name}={value}"));
        let within = self.within.iter().map(|prefix| format!("within={prefix}"));
        kind.chain(within).chain(lists).chain(headers).chain(query).collect::<Vec<_>>().join(" ")
    }
}
