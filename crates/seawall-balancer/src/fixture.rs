//! Builds configurations, tables and requests for unit tests.

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_net::admission::Admission;
use seawall_net::telemetry::Scope;
use seawall_policy::{Mono, probe};
use seawall_proxy::handler::Client;
use seawall_proxy::{Address, Request};

use crate::config::{Config, DEFAULT_LISTENER};
use crate::exchange::Balancer;
use crate::files::Files;
use crate::metrics::Metrics;
use crate::table::{Table, TableBuilder};

pub(crate) const NOW: Mono = Mono(1_000_000_000);

/// Parses the keys of a valid `[balancer]` section.
pub(crate) fn config(text: &str) -> Arc<Config> {
    let config: Config = toml::from_str(text).unwrap();
    assert_eq!(config.check(), [""; 0]);
    Arc::new(config)
}

pub(crate) fn table(text: &str) -> Table {
    TableBuilder::default().build(&config(text), &Files::default(), NOW)
}

/// A balancer whose backends are all up.
pub(crate) fn balancer(text: &str) -> (Arc<Balancer>, Scope) {
    let (table, scope) = (table(text), Scope::new("balancer"));
    for member in table.pools.iter().flat_map(|pool| &pool.members) {
        member.backend.record_check(&probe::Policy::fast(), Ok(()));
    }
    let admission = Admission::new(table.config.main.in_flight_max, &scope);
    (Arc::new(Balancer::new(table, admission, Metrics::new(&scope), None)), scope)
}

/// Parses `METHOD HOST/TARGET`, followed by `name: value` lines.
pub(crate) fn request(head: &str) -> Request {
    let mut lines = head.lines();
    let (method, url) = lines.next().unwrap().split_once(' ').unwrap();
    let (authority, target) = url.split_at(url.find('/').unwrap());
    let (method, authority, target) = (method.parse().unwrap(), authority.to_owned(), target.to_owned());
    let mut request = Request { method, authority, target, ..Request::default() };
    lines
        .map(|line| line.split_once(": ").unwrap())
        .for_each(|(name, value)| request.fields.push(name, value));
    request
}

/// A client at this IP address on the default listener.
pub(crate) fn client(ip: &str) -> Client {
    Client::new(
        SocketAddr::new(ip.parse().unwrap(), 50_000),
        ([127, 0, 0, 1], 8080).into(),
        DEFAULT_LISTENER.into(),
    )
}

pub(crate) fn port(address: &Address) -> u16 {
    let Address::Ip { addr, .. } = address else { panic!("{address} has no port") };
    addr.port()
}
