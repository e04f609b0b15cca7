//! HTTP listeners, and the server that each gives a host to.
//!
//! nginx chooses by address and then by host. The balancer chooses by host first, so every host gets routes for every
//! listener, if need be those of the default server.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::directive::{Directive, Refused};
use super::routes::{Site, refusal};
use super::server::{self, Server};
use super::{Context, tls};
use crate::config::{Config, Listener, ListenerProtocol, Route, overlap};

#[derive(Default)]
struct Socket<'a> {
    /// Each with its `listen`.
    servers: Vec<(&'a Server<'a>, &'a Directive)>,
    /// The servers of a loopback address on the same port, whose connections now arrive here.
    displaced: Vec<&'a Server<'a>>,
}

impl<'a> Socket<'a> {
    fn has(&self, parameter: &str) -> bool {
        self.servers.iter().any(|(_, listen)| listen.has(parameter))
    }

    fn rejects_all(&self) -> bool {
        self.has("ssl")
            && self.servers.iter().all(|(server, _)| server.root.scope.flag("ssl_reject_handshake", false))
    }

    fn default_server(&self) -> Option<&'a Server<'a>> {
        let marked =
            self.servers.iter().find(|(_, listen)| listen.has("default_server") || listen.has("default"));
        marked.or(self.servers.first()).map(|(server, _)| *server)
    }

    fn listener(&self, context: &Context<'_>, address: SocketAddr, config: &mut Config) -> Listener {
        let is_https = self.has("ssl")
            || self.default_server().is_some_and(|server| server.root.scope.flag("ssl", false));
        let mut listener = server::listener(
            if is_https { ListenerProtocol::Https } else { ListenerProtocol::Http },
            address,
        );
        listener.proxy_protocol = self.has("proxy_protocol");

        if is_https {
            let servers =
                self.default_server().into_iter().chain(self.servers.iter().map(|(server, _)| *server));
            let scopes: Vec<_> = servers.map(|server| &server.root.scope).collect();
            tls::configure(context, &scopes, &mut listener);
            tls::add_certificates(context, &scopes, config);
        }
        listener
    }

    fn server_for(&self, host: &str) -> Result<&'a Server<'a>, Refused> {
        if self.displaced.iter().any(|server| server.closeness(host).is_some()) {
            return Err(Refused);
        }
        let named = self.servers.iter().filter_map(|(server, _)| Some((*server, server.closeness(host)?)));
        if let Some((server, _)) = named.min_by_key(|(_, closeness)| Reverse(*closeness)) {
            return Ok(server);
        }

        let default = self.default_server().ok_or(Refused)?;
        let others = self.servers.iter().filter(|(server, _)| !std::ptr::eq(*server, default));
        let mut result = Ok(default);
        for (server, listen) in others {
            if let Some(name) = server.unsupported_name {
                result = Err(name.refuse(
                    "a route cannot match this pattern, so all unlisted hosts are refused; list the names",
                ));
            } else if host.starts_with("*.") && server.names.iter().any(|name| name.ends_with('*')) {
                result = Err(listen.refuse(format!(
                    "{host}, of another port, may overlap this server's names, so it is refused here; list the names"
                )));
            }
        }
        result
    }

    fn routes(&self, context: &Context<'_>, listener: &Listener, host: &str) -> Result<Vec<Route>, Refused> {
        let server = self.server_for(host)?;
        let site = Site { context, server, listener, host };
        if site.is_https() {
            tls::require_same_clients(context, &server.root.scope, listener)?;
        }
        Ok(site.routes())
    }
}

fn sockets<'a>(servers: &'a [Server<'a>]) -> BTreeMap<SocketAddr, Socket<'a>> {
    const REASON: &str = "a port cannot have listeners both on one address and on all";

    let mut sockets: BTreeMap<SocketAddr, Socket<'a>> = BTreeMap::new();
    for server in servers {
        for &(address, listen) in &server.addresses {
            sockets.entry(address).or_default().servers.push((server, listen));
        }
    }

    let (wildcards, specific): (Vec<SocketAddr>, Vec<SocketAddr>) =
        sockets.keys().copied().partition(|address| address.ip().is_unspecified());
    for wildcard in wildcards {
        let Some(mut socket) = sockets.remove(&wildcard) else { continue };
        let covered: Vec<SocketAddr> =
            specific.iter().copied().filter(|address| overlap(*address, wildcard)).collect();

        // Remote clients of a specific address must not reach the servers for the other addresses.
        if covered.iter().any(|address| !address.ip().is_loopback()) {
            for (_, listen) in socket.servers {
                listen.refuse(REASON);
            }
            continue;
        }
        for (server, listen) in
            covered.iter().filter_map(|address| sockets.remove(address)).flat_map(|other| other.servers)
        {
            if server.addresses.iter().all(|(address, _)| *address != wildcard) {
                listen.refuse(REASON);
                socket.displaced.push(server);
            }
        }
        sockets.insert(wildcard, socket);
    }

    // Such a port serves nothing, and may have no certificate.
    for (_, listen) in
        sockets.values().filter(|socket| socket.rejects_all()).flat_map(|socket| &socket.servers)
    {
        listen.differs("all its servers reject handshakes, so the port stays closed");
    }
    sockets.retain(|_, socket| !socket.rejects_all());
    sockets
}

pub(super) fn translate(context: &Context<'_>, servers: &[Server<'_>], config: &mut Config) {
    let sockets = sockets(servers);
    let listeners: Vec<Listener> =
        sockets.iter().map(|(address, socket)| socket.listener(context, *address, config)).collect();
    let hosts: BTreeSet<String> = servers.iter().flat_map(Server::hosts).collect();

    let mut by_host = Vec::new();
    for host in hosts.iter().map(String::as_str).chain(["*"]) {
        let mut by_listener = Vec::new();
        for (socket, listener) in sockets.values().zip(&listeners) {
            let routes = socket.routes(context, listener, host).unwrap_or_else(|Refused| vec![refusal()]);
            group(&mut by_listener, routes, &listener.name);
        }
        for routes_and_listeners in by_listener {
            group(&mut by_host, routes_and_listeners, host);
        }
    }

    for ((routes, listeners), hosts) in by_host {
        config.route.extend(routes.into_iter().map(|route| Route {
            hosts: hosts.clone(),
            listeners: listeners.clone(),
            ..route
        }));
    }
    config.listener = listeners;
}

/// Collects the names that share a value.
fn group<T: PartialEq>(groups: &mut Vec<(T, Vec<String>)>, value: T, name: &str) {
    match groups.iter_mut().find(|(other, _)| *other == value) {
        Some((_, names)) => names.push(name.to_owned()),
        None => groups.push((value, vec![name.to_owned()])),
    }
}
