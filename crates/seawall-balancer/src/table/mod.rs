//! The routing table: built from the configuration and service discovery, immutable, and replaced atomically.
//! A request keeps the table it started with.
//!
//! ## Precedence
//!
//! An exact host beats a wildcard, a longer wildcard beats a shorter one, and `*` comes last. There is no
//! fallback to a less specific host: the routes for `api.example.org` alone decide what is served there.
//! Among a host's routes the order is that of the Kubernetes Gateway API: an exact path, the longest prefix, a
//! method match, the most headers, the most query parameters, and then the order in the file. As in nginx, regular
//! expressions come between exact paths and prefixes, unless the longest prefix has `before_regex`.

mod alias;
mod builder;
mod index;
mod l4;
mod spelling;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use seawall_proxy::{Request, fields};

pub(crate) use self::alias::Alias;
pub use self::builder::TableBuilder;
use self::index::Index;
use self::l4::L4Route;
use crate::admission::RouteAdmission;
use crate::auth::PasswordFiles;
use crate::backend::Backend;
use crate::config::{Config, HostPattern, Route};
use crate::error_page::ErrorPages;
use crate::pool::{Pool, PoolId};
use crate::static_files::Site;

/// A route for one of its hosts, resolved to its admission control and pools.
pub struct RouteEntry {
    pub host: HostPattern,
    pub config: Route,
    pub admission: Arc<RouteAdmission>,
    /// Indices into [`Table::pools`], with their weights. Empty if the balancer responds itself.
    pub pools: Vec<(usize, u32)>,
    /// The index of `forward_auth`'s pool.
    pub(crate) auth_pool: Option<usize>,
    pub(crate) site: Option<Arc<Site>>,
    /// Whether any route of this host refuses clients.
    pub(crate) host_is_restricted: bool,
    /// Whether a request may be refused or answered before a pool is chosen. This and the following flags let a
    /// route skip what it does not use with one test.
    pub(crate) has_rules: bool,
    /// Whether a forwarded request is changed, or determines changes to its response.
    pub(crate) has_rewrites: bool,
    pub(crate) has_response_headers: bool,
    has_conditions: bool,
}

/// The host and the path, as in the access log.
impl fmt::Display for RouteEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.config.path_regex {
            Some(pattern) => write!(f, "{}~{}", self.host, pattern.as_str()),
            None => write!(f, "{}{}", self.host, self.config.path_pattern()),
        }
    }
}

impl RouteEntry {
    fn new(
        host: HostPattern,
        config: Route,
        admission: Arc<RouteAdmission>,
        pools: Vec<(usize, u32)>,
        auth_pool: Option<usize>,
        site: Option<Arc<Site>>,
        host_is_restricted: bool,
    ) -> RouteEntry {
        let Route { listeners, methods, headers, query, .. } = &config;
        let has_conditions = listeners.len() + methods.len() + headers.len() + query.len() > 0;
        let has_response_headers = config.response_headers.is_some() || config.success_headers.is_some();
        let has_rules = host_is_restricted || pools.is_empty() || site.is_some();
        let has_rewrites = config.rewrites_path()
            || config.request_headers.is_some()
            || config.authenticates()
            || config.compress.is_some()
            || !config.rewrite_location.is_empty();

        RouteEntry {
            host,
            config,
            admission,
            pools,
            auth_pool,
            site,
            host_is_restricted,
            has_rules,
            has_rewrites,
            has_response_headers,
            has_conditions,
        }
    }

    /// Whether the conditions other than host and path hold.
    fn accepts(&self, request: &Request, listener: &str) -> bool {
        let Route { listeners, methods, headers, query, .. } = &self.config;
        let is_in = |list: &[String], value: &str| list.is_empty() || list.iter().any(|item| item == value);
        is_in(listeners, listener)
            && is_in(methods, request.method.as_str())
            && headers.iter().all(|(name, expected)| has_header(request, name, expected))
            && query.iter().all(|(name, expected)| {
                parameter(request, name).is_some_and(|value| matches(expected, &value))
            })
    }
}

fn matches(expected: &str, value: &[u8]) -> bool {
    expected == "*" || value == expected.as_bytes()
}

fn has_header(request: &Request, name: &str, expected: &str) -> bool {
    match &request.upgrade {
        Some(protocols) if name.eq_ignore_ascii_case("upgrade") => fields::elements(protocols.as_bytes())
            .any(|protocol| expected == "*" || protocol.eq_ignore_ascii_case(expected.as_bytes())),
        _ => request.fields.get_all(name).any(|value| matches(expected, value)),
    }
}

/// The decoded value of the first query parameter of this name.
pub(crate) fn parameter(request: &Request, name: &str) -> Option<Vec<u8>> {
    let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).collect::<Vec<u8>>();
    let mut pairs = request.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(key, _)| decode(key) == name.as_bytes()).map(|(_, value)| decode(value))
}

/// The routing table; see the module documentation.
pub struct Table {
    /// The configuration it was built from.
    pub config: Arc<Config>,
    /// All routes, by host and then in matching order.
    pub routes: Vec<RouteEntry>,
    pub pools: Vec<Arc<Pool>>,
    /// Backends that have left their pool recently or still have requests, each with its service.
    pub(crate) removed: Vec<(String, Arc<Backend>)>,
    /// By the name of the listener.
    pub(crate) l4_routes: HashMap<String, L4Route>,
    pub error_pages: Arc<ErrorPages>,
    pub(crate) geodns: Option<Arc<crate::geodns::Loaded>>,
    pub(crate) passwords: PasswordFiles,
    index: Index,
}

impl Table {
    /// Whether a route or a layer 4 listener sends traffic to the pool with this index.
    pub(crate) fn is_routed(&self, pool: usize) -> bool {
        let mut shares = self.routes.iter().flat_map(|route| &route.pools);
        shares.any(|(own, weight)| *own == pool && *weight > 0)
            || self.routes.iter().any(|route| route.auth_pool == Some(pool))
            || self.l4_routes.values().any(|route| route.uses(pool))
    }

    /// The pool of `[balancer.pool.NAME]`.
    pub(crate) fn named_pool(&self, name: &str) -> Option<&Pool> {
        self.pools
            .iter()
            .map(|pool| &**pool)
            .find(|pool| matches!(&pool.id, PoolId::Named(own) if own == name))
    }

    /// The index of the route for a request whose path is [resolved](seawall_proxy::path::resolve).
    #[must_use]
    pub fn find(&self, request: &Request, listener: &str) -> Option<usize> {
        self.find_path(request, || request.path(), listener)
    }

    #[inline]
    fn is_internal(&self, listener: &str) -> bool {
        self.config.listener.iter().any(|own| own.internal && own.name == listener)
    }

    fn find_path<'a>(
        &self,
        request: &Request,
        path: impl FnOnce() -> &'a str,
        listener: &str,
    ) -> Option<usize> {
        let is_internal = self.is_internal(listener);
        // Only the routes for `*` match an empty host.
        let host = if is_internal { "" } else { request.host() };

        self.index.paths(host).find(&self.routes, path, |i| {
            let route = &self.routes[i];
            (!route.has_conditions || route.accepts(request, listener))
                && !(is_internal && route.config.listeners.is_empty())
        })
    }
}
