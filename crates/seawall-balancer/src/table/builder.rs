//! Builds tables, and holds the state that survives a rebuild: backends, their connections, pools' policies,
//! routes' limits, and the last known addresses of each service and host name.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use seawall_cluster::{Freshness, Instance, Snapshot};
use seawall_net::tls::NodeTls;
use seawall_policy::Mono;
use seawall_proxy::{Address, Endpoint, Protocol, UpstreamTls};

use super::index::Index;
use super::{HostPattern, L4Route, RouteEntry, Table};
use crate::admission::RouteAdmission;
use crate::backend::Backend;
use crate::config::{self, Config, Location, PoolProtocol, Route, StaticFiles};
use crate::files::Files;
use crate::own_services;
use crate::pool::{Member, Pool, PoolId, Settings};
use crate::static_files::Site;

/// How long a removed backend's state is kept: long enough for a restart at the same address.
const BACKEND_RETENTION: Duration = Duration::from_secs(60);
/// The key in a registered instance's metadata that names its zone.
const ZONE_KEY: &str = "zone";

/// A backend's named pool, if any, and its address.
type BackendKey = (Option<String>, Address);
/// A route's first host, its path and its conditions.
type RouteKey = (HostPattern, String, String);

#[derive(Default)]
pub struct TableBuilder {
    backends: HashMap<BackendKey, BackendEntry>,
    pools: HashMap<PoolId, Arc<Pool>>,
    admissions: HashMap<RouteKey, Arc<RouteAdmission>>,
    sites: HashMap<RouteKey, (StaticFiles, Arc<Site>)>,
    services: HashMap<String, Snapshot>,
    hosts: HashMap<String, Vec<IpAddr>>,
    seed: u64,
    /// For Seawall's own services, if this process has a certificate.
    peer_tls: Option<UpstreamTls>,
    /// Whether hash tables are outdated although their members are unchanged.
    is_reweighted: bool,
}

struct BackendEntry {
    backend: Arc<Backend>,
    /// By authority, since one address may have several names.
    endpoints: HashMap<String, Arc<Endpoint>>,
    /// The service that last listed it.
    service: Option<String>,
    /// Whether the newest table contains it.
    is_listed: bool,
    /// When it was last in a table.
    last_listed: Mono,
}

/// A member before it has state.
struct Listed {
    address: Address,
    authority: String,
    weight: u32,
    zone: Option<String>,
    is_backup: bool,
    in_flight_max: Option<NonZeroU32>,
    has_peer_tls: bool,
}

impl TableBuilder {
    /// `seed` must be secret, or clients could choose addresses that share a rate limit bucket.
    #[must_use]
    pub fn new(seed: u64) -> TableBuilder {
        TableBuilder { seed, ..TableBuilder::default() }
    }

    /// Records a discovery snapshot. An empty list replaces the last one only if it is fresh from the
    /// registry, or if `fail-closed` dropped an expired one.
    pub fn update_service(&mut self, service: &str, snapshot: &Snapshot) {
        let is_authoritative = matches!(snapshot.freshness, Freshness::Fresh | Freshness::Expired);
        match self.services.get_mut(service) {
            Some(last) if snapshot.instances.is_empty() && !is_authoritative => {
                last.freshness = snapshot.freshness
            }
            _ => drop(self.services.insert(service.to_owned(), snapshot.clone())),
        }
    }

    /// Records the node's current certificate. Returns whether it changed.
    pub fn update_peer_tls(&mut self, node: &NodeTls) -> bool {
        let (config, server_name) = (node.client(), node.peer_name().clone());
        let last = self.peer_tls.replace(UpstreamTls { config: config.clone(), server_name });
        last.is_none_or(|last| !Arc::ptr_eq(&last.config, &config))
    }

    /// Records the addresses of a host name. Returns whether they changed.
    pub fn update_host(&mut self, name: &str, addresses: &[IpAddr]) -> bool {
        self.hosts.insert(name.to_owned(), addresses.to_vec()).is_none_or(|last| last != addresses)
    }

    /// Builds the table for `config`, which must be valid, and the recorded addresses.
    pub fn build(&mut self, config: &Arc<Config>, files: &Files, now: Mono) -> Table {
        // Backends in the previous table were in use until now, however old that table is.
        for entry in self.backends.values_mut().filter(|entry| entry.is_listed) {
            (entry.is_listed, entry.last_listed) = (false, now);
        }
        let (mut positions, mut pools) = (HashMap::new(), Vec::new());
        let mut position = |builder: &mut TableBuilder, id: PoolId| {
            *positions.entry(id).or_insert_with_key(|id| {
                pools.push(builder.pool(id, config, files, now));
                pools.len() - 1
            })
        };
        let mut routes = self.routes(config, &mut position);
        let l4_routes = L4Route::all(config, |name| position(self, PoolId::Named(name.clone())));
        // Also the pools that no route uses yet, so that their health is known when one does.
        for name in config.pool.keys() {
            position(self, PoolId::Named(name.clone()));
        }
        self.pools = pools.iter().map(|pool| (pool.id.clone(), pool.clone())).collect();
        self.prune(config, now);
        let error_pages = files.error_pages.clone();
        Table {
            config: config.clone(),
            index: Index::new(&mut routes),
            routes,
            pools,
            removed: self.removed(),
            l4_routes,
            error_pages,
            passwords: files.passwords.clone(),
            geodns: files.geodns.clone(),
        }
    }

    /// Like [`TableBuilder::build`], after an operator has changed a weight, which hash tables have built in.
    pub(crate) fn build_reweighted(&mut self, config: &Arc<Config>, files: &Files, now: Mono) -> Table {
        self.is_reweighted = true;
        let table = self.build(config, files, now);
        self.is_reweighted = false;
        table
    }

    /// One entry for each host of each route. `position` gives a pool's index in the table.
    fn routes(
        &mut self,
        config: &Config,
        mut position: impl FnMut(&mut TableBuilder, PoolId) -> usize,
    ) -> Vec<RouteEntry> {
        let previous = std::mem::take(&mut self.admissions);
        let mut previous_sites = std::mem::take(&mut self.sites);
        let restricted: HashSet<HostPattern> =
            config.route.iter().filter(|route| route.is_restricted()).flat_map(host_patterns).collect();

        let mut entries = Vec::with_capacity(config.route.len());
        for route in &config.route {
            // A route's hosts share its limits.
            let Some(first_host) = host_patterns(route).next() else { continue };
            let key = (first_host, route.path_pattern().to_owned(), route.conditions());
            let kept = previous.get(&key).filter(|admission| admission.matches_config(route)).cloned();
            let admission = kept.unwrap_or_else(|| Arc::new(RouteAdmission::new(route, self.seed)));
            self.admissions.insert(key.clone(), admission.clone());

            let site = route.files.as_ref().map(|files| {
                let kept = previous_sites.remove(&key).filter(|(before, _)| before == files);
                let site = kept.map_or_else(|| Site::new(files), |(_, site)| site);
                self.sites.insert(key, (files.clone(), site.clone()));
                site
            });

            let pools: Vec<_> =
                destinations(route).into_iter().map(|(id, weight)| (position(self, id), weight)).collect();
            let auth_pool =
                route.forward_auth.as_ref().map(|auth| position(self, PoolId::Named(auth.pool.clone())));

            let without_hosts = Route { hosts: Vec::new(), ..route.clone() };
            for host in host_patterns(route) {
                let own = Route { host: host.to_string(), ..without_hosts.clone() };
                let is_restricted = restricted.contains(&host);
                entries.push(RouteEntry::new(
                    host,
                    own,
                    admission.clone(),
                    pools.clone(),
                    auth_pool,
                    site.clone(),
                    is_restricted,
                ));
            }
        }
        entries
    }

    fn pool(&mut self, id: &PoolId, config: &Config, files: &Files, now: Mono) -> Arc<Pool> {
        let (name, own) = match id {
            PoolId::Named(name) => (Some(name), config.pool_section(name)),
            PoolId::Service(name) => {
                (None, config::Pool { service: Some(name.clone()), ..config::Pool::default() })
            }
            PoolId::Static(backends) => {
                (None, config::Pool { backends: backends.clone(), ..config::Pool::default() })
            }
        };
        let snapshot = own.service.as_ref().and_then(|service| self.services.get(service));
        let (mut listed, freshness) = match (&own.service, snapshot) {
            (Some(service), Some(snapshot)) => (registered(service, snapshot), snapshot.freshness),
            (Some(_), None) => (Vec::new(), Freshness::Unknown),
            (None, _) => {
                (own.backends.iter().flat_map(|backend| self.expand(backend)).collect(), Freshness::Static)
            }
        };
        let mut seen = HashSet::new();
        listed.retain(|member| seen.insert(member.address.to_string()));
        let mut settings = Settings::new(own, config, config.has_configured_probe(name));
        own_services::adjust(&mut settings, snapshot.map_or(&[], |snapshot| &snapshot.instances), config);
        let members: Vec<Member> =
            listed.into_iter().map(|listed| self.member(name, listed, &settings, files, now)).collect();
        let previous = self.pools.get(id);
        let is_unchanged = |pool: &&Arc<Pool>| {
            (pool.freshness, pool.members.len(), &pool.settings) == (freshness, members.len(), &settings)
                && pool.members.iter().zip(&members).all(|(a, b)| a.is_same(b))
                && !(self.is_reweighted && settings.own.algorithm.is_hashed())
        };
        match previous.filter(is_unchanged) {
            Some(pool) => pool.clone(),
            None => Arc::new(Pool::new(
                id.clone(),
                settings,
                freshness,
                members,
                previous.map(|pool| &**pool),
                now,
            )),
        }
    }

    /// The members that one entry of `backends` stands for. A name's IPv6 addresses are the same machines as
    /// its IPv4 addresses, so they are members only if it has none of those.
    fn expand(&self, backend: &config::Backend) -> Vec<Listed> {
        let (addresses, authority) = match backend.location() {
            Some(Location::Ip(addr)) => (vec![addr.into()], &*backend.address),
            Some(Location::Unix(path)) => (vec![Address::Unix(path.to_owned())], "localhost"),
            Some(Location::Name(name, port)) => {
                let all = self.hosts.get(name).into_iter().flatten().map(|ip| SocketAddr::new(*ip, port));
                let addresses = match all.partition::<Vec<_>, _>(SocketAddr::is_ipv4) {
                    (v4, v6) if v4.len() == 1 => {
                        vec![Address::Ip { addr: v4[0], fallback: v6.first().copied() }]
                    }
                    (v4, v6) => if v4.is_empty() { v6 } else { v4 }.into_iter().map(Address::from).collect(),
                };
                (addresses, &*backend.address)
            }
            None => return Vec::new(),
        };
        let config::Backend { weight, zone, backup, .. } = backend;
        let listed = |address| Listed {
            address,
            authority: authority.to_owned(),
            weight: *weight,
            zone: zone.clone(),
            is_backup: *backup,
            in_flight_max: backend.in_flight_max,
            has_peer_tls: false,
        };
        addresses.into_iter().map(listed).collect()
    }

    fn member(
        &mut self,
        pool: Option<&String>,
        listed: Listed,
        settings: &Settings,
        files: &Files,
        now: Mono,
    ) -> Member {
        let Listed { address, authority, weight, zone, is_backup, in_flight_max, has_peer_tls } = listed;
        let entry = self.backends.entry((pool.cloned(), address.clone())).or_insert_with(|| BackendEntry {
            backend: Arc::new(Backend::new(address.clone(), &settings.breaker)),
            endpoints: HashMap::new(),
            service: None,
            is_listed: true,
            last_listed: now,
        });
        entry.is_listed = true;
        if settings.own.service.is_some() {
            entry.service.clone_from(&settings.own.service);
        }
        entry.backend.set_breaker(&settings.breaker);
        let protocol = match settings.own.protocol {
            PoolProtocol::Http1 => Protocol::Http1,
            PoolProtocol::Http2 => Protocol::Http2,
        };
        let tls = pool.and_then(|name| files.pool_tls(name)).map(|config| {
            let configured = settings.own.tls.as_ref().and_then(|tls| tls.server_name.as_deref());
            UpstreamTls { config: config.clone(), server_name: server_name(configured, &authority) }
        });
        let new_endpoint = |tls| {
            let mut new =
                Endpoint::new(address.clone(), authority.clone(), protocol, tls, settings.keepalive);
            new.proxy_protocol = settings.own.proxy_protocol.map(Into::into);
            new.is_persistent = settings.trusts_probe;
            new.abort =
                (settings.trusts_probe || settings.own.close_on_down).then(|| entry.backend.abort.clone());
            new
        };
        let peer_tls = self.peer_tls.clone().filter(|_| has_peer_tls && tls.is_none());
        let without_peer_tls = peer_tls.is_some().then(|| Arc::new(new_endpoint(None)));
        let fresh = new_endpoint(tls.or(peer_tls));
        let endpoint = match entry.endpoints.get(&authority).filter(|kept| kept.has_same_settings(&fresh)) {
            Some(kept) => kept.clone(),
            None => entry.endpoints.entry(authority).insert_entry(Arc::new(fresh)).get().clone(),
        };
        let mut member = Member::new(entry.backend.clone(), endpoint, weight, zone, is_backup);
        member.in_flight_max = in_flight_max.or(settings.own.backend_in_flight_max);
        if let Some(endpoint) = without_peer_tls {
            member.flow_endpoint = endpoint;
        }
        member
    }

    fn removed(&self) -> Vec<(String, Arc<Backend>)> {
        let unlisted = self.backends.values().filter(|entry| !entry.is_listed);
        unlisted.filter_map(|entry| Some((entry.service.clone()?, entry.backend.clone()))).collect()
    }

    fn prune(&mut self, config: &Config, now: Mono) {
        self.backends.retain(|_, entry| {
            entry.backend.set_removed(!entry.is_listed);
            entry.is_listed
                || now.since(entry.last_listed) < BACKEND_RETENTION
                || entry.backend.in_flight() > 0
        });
        let (services, hosts) = (config.services(), config.host_names());
        self.services.retain(|name, _| services.contains(name.as_str()));
        self.hosts.retain(|name, _| hosts.contains(name.as_str()));
    }
}

fn host_patterns(route: &Route) -> impl Iterator<Item = HostPattern> {
    route.hosts().iter().filter_map(|host| HostPattern::parse(host))
}

/// A route's pools and their weights.
fn destinations(route: &Route) -> Vec<(PoolId, u32)> {
    let single = match (&route.pool, &route.service) {
        (Some(name), _) => PoolId::Named(name.clone()),
        (None, Some(service)) => PoolId::Service(service.clone()),
        _ if !route.backends.is_empty() => PoolId::Static(route.backends.clone()),
        _ => {
            return route
                .split
                .iter()
                .map(|split| (PoolId::Named(split.pool.clone()), split.weight))
                .collect();
        }
    };
    vec![(single, 1)]
}

fn registered(service: &str, Snapshot { instances, freshness }: &Snapshot) -> Vec<Listed> {
    let listed = |instance @ Instance { addr, weight, meta, .. }: &Instance| Listed {
        address: (*addr).into(),
        authority: addr.to_string(),
        // Consul's own limit, which keeps products of weights and loads within 64 bits.
        weight: (*weight).min(u16::MAX.into()),
        zone: meta.get(ZONE_KEY).cloned(),
        is_backup: false,
        in_flight_max: None,
        has_peer_tls: own_services::has_peer_tls(service, instance, *freshness),
    };
    let mut members: Vec<Listed> = instances.iter().map(listed).collect();
    members.sort_by(|a, b| a.address.cmp(&b.address));
    members
}

/// The configured name, or else the host of `authority`.
fn server_name(configured: Option<&str>, authority: &str) -> ServerName<'static> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    // A name that TLS cannot express fails verification, with an error that shows this address.
    ServerName::try_from(configured.unwrap_or(host).to_owned()).unwrap_or(IpAddr::from([0, 0, 0, 0]).into())
}
