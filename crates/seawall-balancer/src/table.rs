//! The routing table: built from the configuration and service discovery, immutable, and replaced atomically.
//! A request keeps the table it started with.
//!
//! ## Precedence
//!
//! An exact host beats a wildcard, a longer wildcard beats a shorter one, and `*` comes last. Among that
//! host's routes the longest path prefix wins. There is no fallback to a less specific host: the routes for
//! `api.example.org` alone decide what is served there.
//!
//! ## State across rebuilds
//!
//! [`TableBuilder`] outlives the tables. It keeps backend state by address, retry budgets by pool source, and
//! each service's last instance list. An empty list replaces that list only if it is fresh from the registry,
//! or if `fail-closed` dropped an expired one.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use seawall_cluster::{Freshness, Snapshot};
use seawall_policy::retry::Budget;
use seawall_policy::{Mono, breaker};

use crate::admission::RouteAdmission;
use crate::backend::Backend;
use crate::config::{Config, Route};
use crate::pick::PoolHealth;

/// How long a removed backend's state is kept: long enough for a restart at the same address.
const BACKEND_RETENTION: Duration = Duration::from_secs(60);
/// Longest host name (RFC 1035).
const HOST_LEN_MAX: usize = 253;

/// The hosts that a route matches. Lower case, without a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HostPattern {
    /// Exactly this name or address.
    Exact(String),
    /// Every name with this suffix, which starts with a dot.
    Suffix(String),
    Any,
}

impl HostPattern {
    /// Parses `links.localhost`, `*.example.org` or `*`; `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<HostPattern> {
        let lower = text.to_ascii_lowercase();
        match lower.strip_prefix('*') {
            Some("") => Some(HostPattern::Any),
            Some(rest) => is_host_name(rest.strip_prefix('.')?).then(|| HostPattern::Suffix(rest.to_owned())),
            None => {
                let bare = lower.trim_start_matches('[').trim_end_matches(']');
                let is_address = bare.parse::<IpAddr>().is_ok();
                (is_address || is_host_name(&lower)).then(|| HostPattern::Exact(bare.to_owned()))
            }
        }
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostPattern::Exact(host) => f.write_str(host),
            HostPattern::Suffix(suffix) => write!(f, "*{suffix}"),
            HostPattern::Any => f.write_str("*"),
        }
    }
}

fn is_host_name(name: &str) -> bool {
    let is_label = |l: &str| {
        (1..=63).contains(&l.len()) && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    name.len() <= HOST_LEN_MAX && name.split('.').all(is_label)
}

/// Where a pool's backends come from; also its identity.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    Service(String),
    /// The configuration.
    Static(Vec<SocketAddr>),
}

impl Source {
    fn of(route: &Route) -> Source {
        match &route.service {
            Some(service) => Source::Service(service.clone()),
            None => Source::Static(route.backends.clone()),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Service(name) => f.write_str(name),
            Source::Static(addrs) => {
                let addrs: Vec<String> = addrs.iter().map(SocketAddr::to_string).collect();
                f.write_str(&addrs.join(","))
            }
        }
    }
}

/// A set of interchangeable backends.
pub struct Pool {
    pub source: Source,
    pub freshness: Freshness,
    /// The backends, in a stable order.
    pub members: Vec<Arc<Backend>>,
    /// Retry budget shared by all requests to this pool.
    pub budget: Arc<Budget>,
}

/// A route, resolved to its admission control and pool.
pub struct RouteEntry {
    pub host: HostPattern,
    /// The path prefix it matches; empty matches all paths.
    pub path_prefix: String,
    pub admission: Arc<RouteAdmission>,
    pub pool: Arc<Pool>,
}

/// The routing table; see the module documentation.
pub struct Table {
    /// The configuration it was built from.
    pub config: Arc<Config>,
    /// All routes, sorted by host, then longest path prefix first.
    pub routes: Vec<RouteEntry>,
    pub pools: Vec<Arc<Pool>>,
    exact: HashMap<String, Range<usize>>,
    /// Longest suffix first.
    suffixes: Vec<(String, Range<usize>)>,
    any: Range<usize>,
}

impl Table {
    /// Finds the route for a request.
    #[must_use]
    pub fn route(&self, host: &str, path: &str) -> Option<&RouteEntry> {
        let lower;
        let host = host.strip_suffix('.').unwrap_or(host);
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let host = if host.bytes().any(|b| b.is_ascii_uppercase()) {
            lower = host.to_ascii_lowercase();
            lower.as_str()
        } else {
            host
        };
        let range = match self.exact.get(host) {
            Some(range) => range,
            None => {
                let wildcard = self.suffixes.iter().find(|(suffix, _)| host.ends_with(suffix.as_str()));
                wildcard.map_or(&self.any, |(_, range)| range)
            }
        };
        self.routes[range.clone()].iter().find(|r| has_path_prefix(path, &r.path_prefix))
    }

    pub fn pool_health(&self, now: Mono) -> impl Iterator<Item = (&Arc<Pool>, PoolHealth)> {
        let threshold = self.config.panic_threshold;
        self.pools.iter().map(move |p| (p, PoolHealth::of(&p.members, threshold, now)))
    }
}

/// Whether `path` starts with `prefix`, comparing whole segments.
fn has_path_prefix(path: &str, prefix: &str) -> bool {
    match path.strip_prefix(prefix) {
        Some(rest) => rest.is_empty() || prefix.is_empty() || prefix.ends_with('/') || rest.starts_with('/'),
        None => false,
    }
}

/// Builds tables and holds the state that survives a rebuild.
#[derive(Default)]
pub struct TableBuilder {
    backends: HashMap<SocketAddr, BackendEntry>,
    budgets: HashMap<Source, Arc<Budget>>,
    /// By host and path prefix.
    admissions: HashMap<(HostPattern, String), Arc<RouteAdmission>>,
    seed: u64,
    services: HashMap<String, InstanceList>,
    last_config: Option<Arc<Config>>,
}

struct BackendEntry {
    backend: Arc<Backend>,
    /// Whether the newest table contains it.
    is_listed: bool,
    /// When it was last in a table.
    last_listed: Mono,
}

struct InstanceList {
    addrs: Vec<SocketAddr>,
    freshness: Freshness,
}

impl TableBuilder {
    #[must_use]
    pub fn new() -> TableBuilder {
        TableBuilder::default()
    }

    /// Sets the hash seed. It must be secret, or clients could choose addresses that share a rate limit
    /// bucket.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> TableBuilder {
        TableBuilder { seed, ..self }
    }

    /// Records a discovery snapshot. An empty list that is not authoritative never empties a pool.
    pub fn update_service(&mut self, service: &str, snapshot: &Snapshot) {
        let mut addrs: Vec<SocketAddr> = snapshot.instances.iter().map(|i| i.addr).collect();
        addrs.sort_unstable();
        addrs.dedup();
        let freshness = snapshot.freshness;
        match self.services.get_mut(service) {
            Some(existing)
                if addrs.is_empty() && !existing.addrs.is_empty() && !is_authoritative(freshness) =>
            {
                existing.freshness = freshness;
            }
            _ => {
                self.services.insert(service.to_owned(), InstanceList { addrs, freshness });
            }
        }
    }

    /// Builds the table for `config` and the recorded instance lists.
    pub fn build(&mut self, config: &Arc<Config>, now: Mono) -> Table {
        if self.last_config.as_ref().is_some_and(|last| last.probe != config.probe) {
            let policy = config.probe.policy();
            self.backends.values().for_each(|r| r.backend.set_probe(&policy));
        }
        // Backends in the previous table were in use until now, however old that table is.
        for entry in self.backends.values_mut().filter(|r| r.is_listed) {
            (entry.is_listed, entry.last_listed) = (false, now);
        }
        if self.last_config.as_ref().is_some_and(|last| last.retry_budget != config.retry_budget) {
            self.budgets.clear();
        }
        let breaker = Arc::new(config.breaker.clone());
        let mut pools: HashMap<Source, Arc<Pool>> = HashMap::new();
        let mut order = Vec::new();
        let mut routes = Vec::new();
        let mut admissions = HashMap::new();
        for route in &config.route {
            // `Config::check` has already rejected invalid hosts.
            let Some(host) = HostPattern::parse(&route.host) else { continue };
            let source = Source::of(route);
            let pool = pools.entry(source).or_insert_with_key(|source| {
                let pool = Arc::new(self.build_pool(source.clone(), config, &breaker, now));
                order.push(pool.clone());
                pool
            });
            let path_prefix = route.path_prefix.clone().unwrap_or_default();
            let key = (host.clone(), path_prefix.clone());
            let admission =
                match self.admissions.get(&key).filter(|admission| admission.matches_config(route)) {
                    Some(admission) => admission.clone(),
                    None => Arc::new(RouteAdmission::new(route, self.seed)),
                };
            admissions.insert(key, admission.clone());
            routes.push(RouteEntry { host, path_prefix, admission, pool: pool.clone() });
        }
        self.admissions = admissions;
        self.prune(&pools, now);
        self.last_config = Some(config.clone());
        index(config.clone(), routes, order)
    }

    fn build_pool(
        &mut self,
        source: Source,
        config: &Config,
        breaker: &Arc<breaker::Policy>,
        now: Mono,
    ) -> Pool {
        let (addrs, freshness) = match &source {
            Source::Static(addrs) => (addrs.clone(), Freshness::Static),
            Source::Service(name) => match self.services.get(name) {
                Some(list) => (list.addrs.clone(), list.freshness),
                None => (Vec::new(), Freshness::Unknown),
            },
        };
        let mut member = |addr: SocketAddr| {
            let entry = self.backends.entry(addr).or_insert_with(|| BackendEntry {
                backend: Arc::new(Backend::new(addr, breaker)),
                is_listed: true,
                last_listed: now,
            });
            entry.is_listed = true;
            entry.backend.set_breaker(breaker);
            entry.backend.clone()
        };
        let members = addrs.into_iter().map(&mut member).collect();
        let budget = self.budgets.entry(source.clone());
        let budget = budget.or_insert_with(|| Arc::new(Budget::new(config.retry_budget))).clone();
        Pool { source, freshness, members, budget }
    }

    fn prune(&mut self, pools: &HashMap<Source, Arc<Pool>>, now: Mono) {
        self.backends.retain(|_, r| {
            r.is_listed || now.since(r.last_listed) < BACKEND_RETENTION || r.backend.in_flight() > 0
        });
        self.budgets.retain(|source, _| pools.contains_key(source));
        self.services.retain(|name, _| pools.contains_key(&Source::Service(name.clone())));
    }
}

/// Whether an empty list is authoritative: fresh from the registry, or expired under `fail-closed`.
fn is_authoritative(freshness: Freshness) -> bool {
    match freshness {
        Freshness::Fresh | Freshness::Expired => true,
        Freshness::Cached { .. } | Freshness::Static | Freshness::Unknown => false,
    }
}

fn index(config: Arc<Config>, mut routes: Vec<RouteEntry>, pools: Vec<Arc<Pool>>) -> Table {
    let by_length = |r: &RouteEntry| std::cmp::Reverse(r.path_prefix.len());
    routes.sort_by(|a, b| a.host.cmp(&b.host).then_with(|| by_length(a).cmp(&by_length(b))));
    let (mut exact, mut suffixes, mut any) = (HashMap::new(), Vec::new(), 0..0);
    let mut start = 0;
    for group in routes.chunk_by(|a, b| a.host == b.host) {
        let range = start..start + group.len();
        start = range.end;
        match &group[0].host {
            HostPattern::Exact(host) => drop(exact.insert(host.clone(), range)),
            HostPattern::Suffix(suffix) => suffixes.push((suffix.clone(), range)),
            HostPattern::Any => any = range,
        }
    }
    suffixes.sort_by_key(|(suffix, _)| std::cmp::Reverse(suffix.len()));
    Table { config, routes, pools, exact, suffixes, any }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use seawall_cluster::Instance;
    use seawall_policy::{Outcome, Wall};

    use super::*;

    const NOW: Mono = Mono(1_000_000_000);

    fn addr(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn route_to(host: &str, path_prefix: Option<&str>, port: u16) -> Route {
        let path_prefix = path_prefix.map(str::to_owned);
        Route { host: host.to_owned(), path_prefix, backends: vec![addr(port)], ..Route::default() }
    }

    fn config(route: Vec<Route>) -> Arc<Config> {
        let config = Config { route, ..Config::default() };
        assert_eq!(config.check(), [] as [&str; 0]);
        Arc::new(config)
    }

    fn links() -> Arc<Config> {
        Arc::new(Config::default())
    }

    fn snapshot(ports: &[u16], freshness: Freshness) -> Snapshot {
        let instance = |port: &u16| Instance {
            id: format!("links-{port}"),
            addr: addr(*port),
            weight: 1,
            tags: Vec::new(),
            meta: BTreeMap::new(),
        };
        Snapshot { instances: ports.iter().map(instance).collect(), freshness }
    }

    fn ports(table: &Table) -> Vec<u16> {
        table.pools[0].members.iter().map(|b| b.addr().port()).collect()
    }

    #[test]
    fn most_specific_route_wins() {
        let table = TableBuilder::new().build(
            &config(vec![
                route_to("*", None, 1),
                route_to("*.example.org", None, 2),
                route_to("*.eu.example.org", None, 3),
                route_to("api.example.org", Some("/v1"), 4),
                route_to("api.example.org", Some("/v1/users"), 5),
                route_to("api.example.org", Some("/static/"), 6),
                route_to("::1", None, 7),
                route_to("127.0.0.1", Some("/"), 8),
            ]),
            NOW,
        );
        for (host, path, port) in [
            ("api.example.org", "/v1", Some(4)),
            ("api.example.org", "/v1/", Some(4)),
            ("api.example.org", "/v1/users/7", Some(5)),
            // Whole segments.
            ("api.example.org", "/v1/usersonly", Some(4)),
            ("api.example.org", "/static/x", Some(6)),
            // An exact host never falls back to a wildcard, even if no path matches.
            ("api.example.org", "/static", None),
            ("api.example.org", "/v10", None),
            ("API.Example.ORG", "/v1", Some(4)),
            ("api.example.org.", "/v1", Some(4)),
            ("www.example.org", "/", Some(2)),
            ("a.b.example.org", "/", Some(2)),
            ("www.eu.example.org", "/", Some(3)),
            // A wildcard matches subdomains only.
            ("eu.example.org", "/", Some(2)),
            ("example.org", "/", Some(1)),
            ("badexample.org", "/", Some(1)),
            ("", "/", Some(1)),
            ("[::1]", "/", Some(7)),
            ("127.0.0.1", "/x", Some(8)),
            ("other", "*", Some(1)),
        ] {
            let found = table.route(host, path).map(|r| r.pool.members[0].addr().port());
            assert_eq!(found, port, "{host}{path}");
        }
    }

    #[test]
    fn unknown_host_has_no_route_without_catch_all() {
        let table = TableBuilder::new().build(&links(), NOW);
        assert!(table.route("links.localhost", "/x").is_some());
        assert!(table.route("localhost", "/x").is_none());
    }

    #[test]
    fn host_pattern_accepts_names_addresses_and_wildcards() {
        for good in
            ["links.localhost", "LINKS", "*.a-b.example.org", "*", "[::1]", "::1", "10.0.0.1", "a_b.test"]
        {
            assert!(HostPattern::parse(good).is_some(), "{good}");
        }
        for bad in
            ["", "*.", "**", "*x.org", "a.*.org", "a b", "a..b", ".a", "a:80", "[::1]:80", "ü.org", "a/b"]
        {
            assert_eq!(HostPattern::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn backend_state_survives_table_rebuild() {
        let mut builder = TableBuilder::new();
        let first = builder.build(&config(vec![route_to("a.test", None, 1)]), NOW);
        let attempt = first.pools[0].members[0].begin(None, NOW);
        let second =
            builder.build(&config(vec![route_to("b.test", None, 1), route_to("c.test", None, 2)]), NOW);
        let backend = &second.route("b.test", "/").unwrap().pool.members[0];
        assert_eq!((backend.in_flight(), backend.requests()), (1, 1));
        attempt.end(Outcome::Failed, false, NOW);
        assert_eq!((backend.in_flight(), backend.failures()), (0, 1));
    }

    #[test]
    fn removed_backend_is_retained_for_one_minute() {
        let requests_after = |gone_for: u64| {
            let mut builder = TableBuilder::new();
            builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
            drop(builder.build(&links(), NOW).pools[0].members[0].begin(None, NOW));
            // The backend is removed after an hour without changes.
            let removed_at = NOW + Duration::from_secs(3600);
            builder.update_service("links", &snapshot(&[], Freshness::Fresh));
            assert!(ports(&builder.build(&links(), removed_at)).is_empty());
            let returned_at = removed_at + Duration::from_secs(gone_for);
            assert!(ports(&builder.build(&links(), returned_at)).is_empty());
            builder.update_service("links", &snapshot(&[1], Freshness::Fresh));
            builder.build(&links(), returned_at).pools[0].members[0].requests()
        };
        assert_eq!(requests_after(59), 1);
        assert_eq!(requests_after(60), 0);
    }

    #[test]
    fn only_authoritative_lists_empty_a_pool() {
        let mut builder = TableBuilder::new();
        assert_eq!(builder.build(&links(), NOW).pools[0].freshness, Freshness::Unknown);
        let cached = Freshness::Cached { since: Wall(0) };
        for (discovered, freshness, expected) in [
            (&[2, 1][..], Freshness::Static, &[1, 2][..]),
            (&[3], cached, &[3]),
            (&[], Freshness::Unknown, &[3]),
            (&[], cached, &[3]),
            (&[], Freshness::Static, &[3]),
            (&[4, 4], Freshness::Fresh, &[4]),
            (&[], Freshness::Fresh, &[]),
            (&[5], cached, &[5]),
            (&[], Freshness::Expired, &[]),
        ] {
            builder.update_service("links", &snapshot(discovered, freshness));
            let table = builder.build(&links(), NOW);
            assert_eq!((ports(&table).as_slice(), table.pools[0].freshness), (expected, freshness));
        }
    }

    #[test]
    fn routes_with_same_backends_share_pool_and_budget() {
        let mut builder = TableBuilder::new();
        let two = config(vec![route_to("a.test", None, 1), route_to("b.test", None, 1)]);
        let table = builder.build(&two, NOW);
        assert_eq!(table.pools.len(), 1);
        assert!(Arc::ptr_eq(&table.pools[0].budget, &builder.build(&two, NOW).pools[0].budget));
    }
}
