//! `[[balancer.route]]`: which requests match, and what happens to them.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;

use seawall_policy::priority::Priority;
use seawall_policy::{inflight, rate};
use seawall_proxy::{fields, path};
use serde::{Deserialize, Serialize};

use super::check::Report;
use super::pool::check_source;
use super::{Backend, Config, DEFAULT_LISTENER, Template, Timeout, WEIGHT_MAX};
use super::{HostPattern, Size};

/// Maximum number of routes. Building a table visits all of them; a request visits only a few.
const ROUTES_MAX: usize = 10_000;
const BUFFERED_BODY_MAX: u64 = 64 << 20;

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
    pub(super) fn to_service(name: &str) -> Route {
        Route { host: format!("{name}.localhost"), service: Some(name.to_owned()), ..Route::default() }
    }

    /// The exact path or the prefix. Empty matches all paths.
    #[must_use]
    pub fn path_pattern(&self) -> &str {
        self.path.as_deref().or(self.path_prefix.as_deref()).unwrap_or_default()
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

    fn check_match(&self, config: &Config, report: &mut Report<'_>) {
        for (key, path) in [("path_prefix", &self.path_prefix), ("path", &self.path)] {
            let Some(path) = path else { continue };
            let is_normal = path::resolve(path).is_ok_and(|resolved| resolved == *path);
            report.require(
                path.starts_with('/')
                    && !path.contains(['?', '#', ' '])
                    && fields::is_value(path.as_bytes())
                    && is_normal,
                format_args!(
                    "{key}: invalid path {path:?}; start with /, and omit the query, spaces and dot segments"
                ),
            );
        }
        report.require(
            self.path.is_none() || self.path_prefix.is_none(),
            "path: set either path or path_prefix, not both",
        );
        if let Some(path) = self.path.as_ref().filter(|path| path.contains('*')) {
            report.error(format!("path: {path:?} has no wildcards; use path_prefix, or %2A for an asterisk"));
        }
        for name in &self.listeners {
            report.require(
                name == DEFAULT_LISTENER || config.listener.iter().any(|listener| listener.name == *name),
                format_args!("listeners: no listener is named {name:?}; add it as a [[balancer.listener]]"),
            );
        }
        for method in &self.methods {
            report.require(
                fields::is_token(method.as_bytes()) && !method.bytes().any(|byte| byte.is_ascii_lowercase()),
                format_args!("methods: invalid method {method:?}; use upper case, such as \"GET\""),
            );
        }
        self.headers.keys().for_each(|name| check_header_name("headers", name, report));
    }

    fn check_destination(&self, config: &Config, listening: &[SocketAddr], report: &mut Report<'_>) {
        let is_inline = self.service.is_some() || !self.backends.is_empty();
        match [is_inline, self.pool.is_some(), !self.split.is_empty(), self.redirect.is_some()] {
            [true, false, false, false] => {
                check_source(self.service.as_deref(), &self.backends, listening, report)
            }
            set if set.iter().filter(|is_set| **is_set).count() == 1 => {}
            _ => report.error("service: set exactly one of service, backends, pool, split and redirect"),
        }
        let named = self
            .pool
            .iter()
            .map(|name| ("pool", name))
            .chain(self.split.iter().map(|split| ("split", &split.pool)));
        for (key, name) in named.filter(|(_, name)| !config.pool.contains_key(*name)) {
            report.error(format!("{key}: no pool is named {name:?}; add a [balancer.pool.{name}] section"));
        }
        let weights = || self.split.iter().map(|split| split.weight);
        report.require(
            weights().max().is_none_or(|max| (1..=WEIGHT_MAX).contains(&max)),
            format_args!(
                "split: use weights from 0 to {WEIGHT_MAX}, at least one above 0; got {:?}",
                Vec::from_iter(weights())
            ),
        );
        if let Some(Redirect { status, to }) = &self.redirect {
            report.require(
                matches!(status, 301..=303 | 307 | 308),
                format_args!("redirect.status: use 301, 302, 303, 307 or 308; got {status}"),
            );
            report.require(
                to.as_str().starts_with('/')
                    || to.as_str().starts_with("{path}")
                    || to.as_str().contains("://"),
                "redirect.to: start with a scheme or a slash, such as \"https://{host}{path}{query}\"",
            );
        }
    }

    fn check_options(&self, report: &mut Report<'_>) {
        report
            .require(!self.strip_prefix || self.path_prefix.is_some(), "strip_prefix: also set path_prefix");
        for (key, changes) in
            [("request_headers", &self.request_headers), ("response_headers", &self.response_headers)]
        {
            let Some(changes) = changes else { continue };
            let is_request = key == "request_headers";
            let set = changes.set.keys().filter(|name| !(is_request && name.eq_ignore_ascii_case("host")));
            set.chain(changes.add.keys())
                .chain(&changes.remove)
                .for_each(|name| check_header_name(key, name, report));
            for (name, value) in changes.set.iter().chain(&changes.add) {
                report.require(
                    is_request || value.literal().is_some(),
                    format_args!("{key}: {name} has a placeholder; only request headers and redirects may"),
                );
            }
        }
        report.require(
            !self.buffer_body || self.body_max.is_some_and(|max| max.0 <= BUFFERED_BODY_MAX),
            "buffer_body: also set body_max, to at most \"64MiB\"; bodies are buffered in memory",
        );
        report.positive("idle_timeout", self.idle_timeout);
        report.policy("bulkhead", self.bulkhead.iter().flat_map(inflight::Policy::check));
        report.policy("rate", self.rate.iter().flat_map(rate::Policy::check));
    }
}

fn check_header_name(key: &str, name: &str, report: &mut Report<'_>) {
    if !fields::is_token(name.as_bytes()) {
        report.error(format!("{key}: invalid header name {name:?}; use letters, digits and '-'"));
    } else if fields::is_managed(name) {
        report.error(format!("{key}: the balancer handles {name} itself; remove it"));
    }
}

impl Config {
    pub(super) fn check_routes(&self, listening: &[SocketAddr], report: &mut Report<'_>) {
        if self.route.len() > ROUTES_MAX {
            return report.error(format!("route: use at most {ROUTES_MAX}; there are {}", self.route.len()));
        }
        let mut seen = HashSet::new();
        for (i, route) in self.route.iter().enumerate() {
            let mut report = report.within(&format!("route[{i}]"));
            match HostPattern::parse(&route.host) {
                Some(host) => report.require(
                    seen.insert((host, path::match_key(route.path_pattern()), route.conditions())),
                    format_args!(
                        "host: an earlier route also matches {}{}; remove one of them",
                        route.host,
                        route.path_pattern()
                    ),
                ),
                None => report.error(format!(
                    "host: invalid host {:?}; use a form like \"links.localhost\", \"*.example.org\" or \"*\", without a port",
                    route.host
                )),
            }
            route.check_match(self, &mut report);
            route.check_destination(self, listening, &mut report);
            route.check_options(&mut report);
        }
    }
}
