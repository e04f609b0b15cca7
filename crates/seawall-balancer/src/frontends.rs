//! Keeps the engine's listeners equal to the configured ones. A listener keeps its sockets for as long as its
//! address is unchanged, so no connection is lost to a change of anything else.

use std::net::SocketAddr;

use rustix::process::{Resource, getrlimit};
use seawall_net::host::{Host, chain};
use seawall_net::listeners::check_exposure;
use seawall_proxy::{Engine, Frontend, Mode, Socket};

use crate::config::{self, Config, ListenerProtocol};
use crate::files::Files;

/// File descriptors left for everything but proxied connections, at most a quarter of the limit.
const RESERVED_FILES: u64 = 1_000;
/// Pipes, at two descriptors each, may take a quarter of those.
const RESERVED_FILES_PER_PIPE: u64 = 8;

pub(crate) struct Frontends {
    engine: Engine,
    host: Host,
    open: Vec<Open>,
}

struct Open {
    config: config::Listener,
    bound: SocketAddr,
    listener: seawall_proxy::Listener,
}

/// The sockets that a configuration needs and that are not yet served.
#[must_use = "pass it to `commit`"]
pub(crate) struct Bound(Vec<(config::Listener, SocketAddr, Vec<Socket>)>);

/// Whether two configurations mean the same socket.
fn is_same_socket(a: &config::Listener, b: &config::Listener) -> bool {
    a.listen == b.listen && a.is_udp() == b.is_udp() && (a.listen.port() != 0 || a.name == b.name)
}

/// The limit on open files, and the part of it that connections may not use.
fn open_files() -> (u64, u64) {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files, RESERVED_FILES.min(files / 4))
}

/// `connections_max`, or what the limit on open files allows if each connection has one to a backend.
pub(crate) fn connections_max(config: &Config) -> usize {
    let (files, reserved) = open_files();
    let allowed = usize::try_from((files - reserved) / 2).unwrap_or(usize::MAX);
    if config.connections_max == 0 { allowed } else { config.connections_max }
}

impl Frontends {
    pub(crate) fn new(engine: Engine, host: &Host) -> Frontends {
        engine.set_pipes_max((open_files().1 / RESERVED_FILES_PER_PIPE) as usize);
        Frontends { engine, host: host.clone(), open: Vec::new() }
    }

    pub(crate) fn workers(&self) -> usize {
        self.engine.workers()
    }

    /// Open client connections.
    pub(crate) fn connections(&self) -> usize {
        self.engine.connections()
    }

    /// Each listener with its bound address.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&config::Listener, SocketAddr)> {
        self.open.iter().map(|open| (&open.config, open.bound))
    }

    /// Binds the new addresses of `config`: all of them, or none.
    pub(crate) fn bind(&self, config: &Config) -> Result<Bound, String> {
        let listeners = &self.host.listeners;
        let mut bound = Vec::new();
        let result = config.listeners().into_iter().try_for_each(|(key, listener)| {
            let (addr, purpose) = (listener.listen, listener.purpose());
            check_exposure(listeners.exposure().insecure, true, &key, addr, purpose)?;
            if !self.open.iter().any(|open| is_same_socket(&open.config, &listener)) {
                // Sockets with port 0 are told apart by this name, so it must not be a position in the list.
                let is_ephemeral = addr.port() == 0 && key != "balancer.listen";
                let name = if is_ephemeral { format!("listener {}", listener.name) } else { key };
                let count = self.engine.workers();
                let group = if listener.is_udp() {
                    let group = listeners.udp_group(&name, addr, purpose, count);
                    group.map(|group| (group.addr, group.sockets.into_iter().map(Socket::Udp).collect()))
                } else {
                    let group = listeners.tcp_group(&name, addr, purpose, count);
                    group.map(|group| (group.addr, group.sockets.into_iter().map(Socket::Tcp).collect()))
                };
                let (addr, sockets) = group.map_err(|e| chain(&e))?;
                bound.push((listener, addr, sockets));
            }
            Ok(())
        });
        if result.is_err() {
            bound.iter().for_each(|(listener, addr, _)| self.release(listener, *addr));
        }
        result.map(|()| Bound(bound))
    }

    /// Serves the new sockets, updates the others, and closes those that `config` no longer has.
    pub(crate) async fn commit(&mut self, config: &Config, files: &Files, bound: Bound) {
        let frontend = |listener: &config::Listener| Frontend {
            mode: match listener.protocol {
                ListenerProtocol::Http | ListenerProtocol::Https => Mode::Http,
                ListenerProtocol::Tcp | ListenerProtocol::Udp => Mode::Relay,
                ListenerProtocol::TlsPassthrough => Mode::TlsPassthrough,
            },
            proxy_protocol: listener.proxy_protocol,
            name: listener.name.as_str().into(),
            tls: files.listener_tls(&listener.name).cloned(),
            acme: files.acme_challenge_tls().cloned(),
            head_timeout: config.head_timeout,
            idle_timeout: config.client_keepalive,
        };
        self.engine.set_connections_max(connections_max(config));
        let wanted = config.listeners();
        for open in std::mem::take(&mut self.open) {
            match wanted.iter().find(|(_, listener)| is_same_socket(listener, &open.config)) {
                Some((_, listener)) => {
                    open.listener.update(frontend(listener));
                    self.open.push(Open { config: listener.clone(), ..open });
                }
                None => self.close(open).await,
            }
        }
        for (config, bound, sockets) in bound.0 {
            tracing::debug!(listener = config.name, addr = %bound, "listening");
            let listener = self.engine.listen(sockets, frontend(&config)).await;
            self.open.push(Open { config, bound, listener });
        }
    }

    /// Frees all ports. Open connections finish their current request.
    pub(crate) async fn close_all(&mut self) {
        // UDP last, because it waits for outstanding replies.
        self.open.sort_by_key(|open| open.config.is_udp());
        for open in std::mem::take(&mut self.open) {
            self.close(open).await;
        }
    }

    fn release(&self, listener: &config::Listener, bound: SocketAddr) {
        if listener.is_udp() {
            self.host.listeners.release_udp(bound);
        } else {
            self.host.listeners.release_tcp(bound);
        }
    }

    async fn close(&self, open: Open) {
        self.release(&open.config, open.bound);
        open.listener.close().await;
        tracing::debug!(listener = open.config.name, addr = %open.bound, "listener closed");
    }
}
