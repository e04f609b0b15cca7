//! Finds what `seawall up` would refuse in a valid configuration: exposed addresses and unusable files.
//!
//! This is not part of loading, because the answer depends on the machine and on which systems run. A client
//! command or a reload must not fail over the files of a system that it does not use.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use seawall_net::clock::SystemClock;
use seawall_net::listeners::{Purpose, check_exposure};
use seawall_net::tls::NodeTls;

use super::node::is_set;
use super::{Config, tokens};
use crate::up::System;

/// Returns the problems that would keep `systems` from starting, each with its key.
pub(super) fn check(config: &Config, systems: &[System]) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, file) in [
        ("discovery.token_file", &config.discovery.token_file),
        ("store.password_file", &config.store.password_file),
    ] {
        problems.extend(tokens(file).err().map(|error| format!("{key}: {error}; {FILE_ADVICE}")));
    }
    problems.extend(config.exposure.tokens().err().map(|error| format!("{error}; {FILE_ADVICE}")));
    let tls = config.tls.files().map(|files| NodeTls::load(files, Arc::new(SystemClock::new())));
    problems.extend(tls.iter().filter_map(|tls| Some(format!("tls: {}", tls.as_ref().err()?))));
    let servers = config.store.databases(None).unwrap_or_default();
    let unusable = servers.iter().filter_map(|server| server.check_certificates().err());
    problems.extend(unusable.map(|error| format!("store.url: {}", error.source)));
    problems.extend(config.backup.check_files());
    problems.extend(config.tracing.check_files());
    if config.sso.check().is_empty() {
        problems.extend(config.sso.load().err().map(|error| error.to_string()));
    }
    let has_tokens = is_set(&config.exposure.token_file);
    for system in systems {
        for (key, addr, purpose) in listeners(config, *system) {
            // The balancer's traffic listeners and Raft have their own encryption settings.
            let uses_node_tls = purpose == Purpose::Api || matches!(system, System::Sharded(_));
            let may_expose = config.exposure.insecure || (uses_node_tls && tls.is_some());
            problems.extend(check_exposure(may_expose, has_tokens, &key, addr, purpose).err());
        }
        match system {
            System::Registry => {
                problems.extend(unreadable("registry.cluster.key_file", &config.registry.cluster.key_file));
                let token_file = &config.registry.federation.token_file;
                problems.extend(unreadable("registry.federation.token_file", token_file));
            }
            System::Agent => problems.extend(unreadable("agent.token_file", &config.agent.token_file)),
            System::Balancer => {
                problems.extend(seawall_balancer::check_files(&config.balancer));
                problems.extend(access_log(config));
            }
            System::Sharded(index) => problems.extend(config.sharded()[*index].check_files()),
            System::Operator => problems.extend(config.operator.check_files()),
        }
    }
    problems
}

/// The problem of an access log whose directory is missing.
fn access_log(config: &Config) -> Option<String> {
    let directory = config.balancer.access_log.path.parent().filter(|dir| is_set(dir) && !dir.is_dir())?;
    Some(format!("balancer.access_log.path: there is no directory {}; create it", directory.display()))
}

const FILE_ADVICE: &str = "correct the path or the file, or remove the key";

fn unreadable(key: &str, file: &Path) -> Option<String> {
    let error = std::fs::File::open(file).err().filter(|_| is_set(file))?;
    Some(format!("{key}: cannot read {}: {error}; {FILE_ADVICE}", file.display()))
}

/// The addresses that a system binds, each with its key.
pub(super) fn listeners(config: &Config, system: System) -> Vec<(String, SocketAddr, Purpose)> {
    let Config { registry, balancer, .. } = config;
    let api = |key: &str, addr| (key.to_owned(), addr, Purpose::Api);
    let proxy = |key: &str, addr| (key.to_owned(), addr, Purpose::Proxy);
    match system {
        System::Registry => {
            let raft = if is_set(&registry.cluster.key_file) { Purpose::Sealed } else { Purpose::Proxy };
            let raft = ("registry.cluster.listen".to_owned(), registry.cluster.listen, raft);
            let dns =
                registry.dns.listen.address(registry.listen).map(|addr| proxy("registry.dns.listen", addr));
            [api("registry.listen", registry.listen), raft].into_iter().chain(dns).collect()
        }
        System::Operator => vec![api(seawall_operator::LISTEN_KEY, config.operator.listener.listen)],
        System::Agent => vec![api("agent.listen", config.agent.listen)],
        System::Balancer => {
            let traffic = balancer.listeners().into_iter().map(|(key, l)| (key, l.listen, l.purpose()));
            let dns = balancer.geodns.iter().flat_map(|geodns| geodns.addresses());
            let traffic = traffic.chain(dns.map(|(key, addr)| (key, addr, Purpose::Proxy)));
            traffic.chain([api("balancer.admin.listen", balancer.admin.listen)]).collect()
        }
        System::Sharded(index) => {
            let ports = config.sharded()[index].ports().into_iter().filter(|port| port.is_bound);
            ports.map(|port| (port.key.to_owned(), port.addr, port.purpose)).collect()
        }
    }
}
