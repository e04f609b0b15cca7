//! The routing table: built from the configuration and service discovery, immutable, and replaced atomically.
//! A request keeps the table it started with.
//!
//! ## Precedence
//!
//! An exact host beats a wildcard, a longer wildcard beats a shorter one, and `*` comes last. There is no
//! fallback to a less specific host: the routes for `api.example.org` alone decide what is served there.
//! Among a host's routes the order is that of the Kubernetes Gateway API: an exact path, the longest prefix, a
//! method match, the most headers, the most query parameters, and then the order in the file.

mod builder;
mod index;
mod l4;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use seawall_proxy::{Request, path};

pub use self::builder::TableBuilder;
use self::index::Index;
use self::l4::L4Route;
use crate::admission::RouteAdmission;
use crate::backend::Backend;
use crate::config::{Config, HostPattern, Route};
use crate::error_page::ErrorPages;
use crate::pool::{Pool, PoolId};

/// A route, resolved to its admission control and pools.
pub struct RouteEntry {
    pub host: HostPattern,
    pub config: Route,
    pub admission: Arc<RouteAdmission>,
    /// Indices into [`Table::pools`], with their weights. Empty for a redirect.
    pub pools: Vec<(usize, u32)>,
}

/// The host and the path, as in the access log.
impl fmt::Display for RouteEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.config.path_pattern())
    }
}

impl RouteEntry {
    /// Whether the conditions other than host and path hold.
    fn accepts(&self, request: &Request, listener: &str) -> bool {
        let Route { listeners, methods, headers, query, .. } = &self.config;
        let is_in = |list: &[String], value: &str| list.is_empty() || list.iter().any(|item| item == value);
        let matches = |expected: &str, value: &[u8]| expected == "*" || value == expected.as_bytes();
        is_in(listeners, listener)
            && is_in(methods, request.method.as_str())
            && headers
                .iter()
                .all(|(name, expected)| request.fields.get_all(name).any(|value| matches(expected, value)))
            && query.iter().all(|(name, expected)| {
                parameter(request, name).is_some_and(|value| matches(expected, &value))
            })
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
    index: Index,
}

impl Table {
    /// Whether a route or a layer 4 listener sends traffic to the pool with this index.
    pub(crate) fn is_routed(&self, pool: usize) -> bool {
        let mut shares = self.routes.iter().flat_map(|route| &route.pools);
        shares.any(|(own, weight)| *own == pool && *weight > 0)
            || self.l4_routes.values().any(|route| route.uses(pool))
    }

    /// The pool of `[balancer.pool.NAME]`.
    pub(crate) fn named_pool(&self, name: &str) -> Option<&Pool> {
        self.pools
            .iter()
            .map(|pool| &**pool)
            .find(|pool| matches!(&pool.id, PoolId::Named(own) if own == name))
    }

    /// The index of the route for a request whose path is [resolved](path::resolve).
    #[must_use]
    pub fn find(&self, request: &Request, listener: &str) -> Option<usize> {
        let is_internal = self.config.listener.iter().any(|own| own.internal && own.name == listener);
        // Only the routes for `*` match an empty host.
        let host = if is_internal { "" } else { request.host() };

        self.index.find(host, &path::match_key(request.path()), |i| {
            let route = &self.routes[i];
            route.accepts(request, listener) && !(is_internal && route.config.listeners.is_empty())
        })
    }
}
