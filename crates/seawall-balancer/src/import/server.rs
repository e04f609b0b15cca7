//! A `server` block's names and addresses.

use std::net::{Ipv4Addr, SocketAddr};

use super::cases::Condition;
use super::directive::Directive;
use super::location::Location;
use super::pools;
use super::scope::Scope;
use crate::config::{HostPattern, Listener, ListenerProtocol};

pub(super) struct Server<'a> {
    pub(super) root: Location<'a>,
    /// `$server_name`.
    pub(super) primary_name: String,
    /// As the hosts of routes.
    pub(super) names: Vec<String>,
    /// A `server_name` with a name that a route cannot match.
    pub(super) unsupported_name: Option<&'a Directive>,
    /// Each with its `listen`, or with the server if it has none.
    pub(super) addresses: Vec<(SocketAddr, &'a Directive)>,
}

/// The greatest wins. A wildcard has the length of its text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Closeness {
    Prefix(usize),
    Suffix(usize),
    Exact,
}

fn host(name: &str) -> Option<String> {
    HostPattern::parse(name).filter(|host| *host != HostPattern::Any).map(|host| host.to_string())
}

impl<'a> Server<'a> {
    pub(super) fn new(scope: Scope<'a>) -> Server<'a> {
        let block = scope.block;
        let mut names = Vec::new();
        let mut unsupported_name = None;
        for directive in block.children("server_name") {
            for name in directive.words().into_iter().filter(|name| !matches!(*name, "" | "_")) {
                if name.starts_with(['~', '$']) {
                    unsupported_name = Some(directive);
                } else if let Some(domain) = name.strip_prefix('.') {
                    names.extend(host(domain).into_iter().chain(host(&format!("*{name}"))));
                } else if let Some(host) = host(name) {
                    names.push(host);
                } else {
                    directive.differs(format!("{name} is not a host name"));
                }
            }
        }

        let mut addresses = addresses(block);
        if block.children("listen").next().is_none() {
            addresses.push((SocketAddr::from((Ipv4Addr::UNSPECIFIED, 80)), block));
        }

        let first = block.children("server_name").next().map_or("", |directive| directive.arg(0));
        let primary_name = first.trim_start_matches('.').to_ascii_lowercase();
        Server { root: Location::root(scope), primary_name, names, unsupported_name, addresses }
    }

    /// Its names, and the hosts that its conditions name.
    pub(super) fn hosts(&self) -> Vec<String> {
        let locations = self.root.descendants().into_iter().chain([&self.root]);
        let conditions = locations.flat_map(|location| &location.scope.block.block).filter_map(Condition::of);
        let compared = conditions
            .filter(|condition| condition.left == "$host")
            .filter_map(|condition| host(condition.constant()?));
        self.names.iter().cloned().chain(compared).collect()
    }

    /// How closely one of its names matches.
    pub(super) fn closeness(&self, host: &str) -> Option<Closeness> {
        let of_name = |name: &String| match (name.strip_prefix('*'), name.strip_suffix('*')) {
            (Some(suffix), _) => host.ends_with(suffix).then_some(Closeness::Suffix(suffix.len())),
            (_, Some(prefix)) => host.starts_with(prefix).then_some(Closeness::Prefix(prefix.len())),
            _ => (name == host).then_some(Closeness::Exact),
        };
        self.names.iter().filter_map(of_name).max()
    }
}

pub(super) fn addresses(server: &Directive) -> Vec<(SocketAddr, &Directive)> {
    let mut addresses = Vec::new();
    for listen in server.children("listen") {
        match address(listen.arg(0)) {
            _ if listen.has("quic") => listen.differs("there is no HTTP/3"),
            Some(address) => {
                addresses.push((address, listen));
                if listen.has("ipv6only=off") && address.is_ipv6() && address.ip().is_unspecified() {
                    addresses.push((SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())), listen));
                }
            }
            None => {
                listen.refuse("a listener needs an IP address and one port");
            }
        }
    }
    addresses
}

fn address(text: &str) -> Option<SocketAddr> {
    let text = text.replace('*', "0.0.0.0").replace("localhost", "127.0.0.1");
    [format!("0.0.0.0:{text}"), format!("{text}:80"), text].iter().find_map(|form| form.parse().ok())
}

pub(super) fn listener(protocol: ListenerProtocol, address: SocketAddr) -> Listener {
    let place = match address {
        _ if !address.ip().is_unspecified() => address.to_string(),
        SocketAddr::V4(_) => address.port().to_string(),
        SocketAddr::V6(_) => format!("{}-v6", address.port()),
    };
    let name = pools::name(&format!("{protocol:?}-{place}").to_ascii_lowercase());
    Listener { protocol, ..Listener::new(&name, address) }
}
