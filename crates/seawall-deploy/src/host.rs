//! The files and keys that differ between hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use seawall_input::edit;
use seawall_net::access::Token;
use seawall_net::resolve::with_port;
use seawall_net::systems;
use seawall_net::tls::PEER_NAME;
use seawall_operator::regions::topology::BALANCER_ADMIN_PORT;
use toml::{Table, Value};

use crate::authority::Authority;
use crate::error::Error;
use crate::{directory, names};

pub const CONFIG: &str = "seawall.toml";
pub const NODE_CERTIFICATE: &str = "node.pem";
pub const BALANCER_CERTIFICATE: &str = "balancer.pem";
/// The secret that the host presents.
pub const OWN_TOKEN: &str = "host.token";
/// The hashes of the tokens that it accepts.
pub const TOKENS: &str = "tokens.jsonl";

/// `seawall status` and the operator read all metrics.
const METRICS_SCOPE: &str = "all:metrics";
/// The operators of different regions ask each other what they can reach.
const REGION_SCOPE: &str = "operator:read";
/// Of RFC 5280.
const COMMON_NAME_LEN_MAX: usize = 64;

/// Returns the secret and its stored form.
pub fn new_token(name: &str, scopes: &[&str]) -> Result<(String, Token), Error> {
    let scopes =
        scopes.iter().map(|scope| scope.parse()).collect::<Result<_, _>>().map_err(Error::Internal)?;
    Token::generate(name, scopes).map_err(|error| Error::Failed(error.to_string()))
}

/// Creates a token, writes its secret to `file`, and returns its stored form.
pub fn write_token(file: &Path, name: &str, scopes: &[&str]) -> Result<Token, Error> {
    let (secret, token) = new_token(name, scopes)?;
    directory::write(file, secret + "\n").map(|()| token)
}

pub fn write_own_token(dir: &Path, host: &str, has_regions: bool) -> Result<Token, Error> {
    let mut scopes: Vec<_> = systems::all().filter_map(|system| system.host_scope).collect();
    scopes.push(METRICS_SCOPE);
    scopes.extend(has_regions.then_some(REGION_SCOPE));
    write_token(&dir.join(OWN_TOKEN), &token_name(host), &scopes)
}

pub fn token_name(host: &str) -> String {
    format!("host-{}", plain_name(host))
}

/// `host` without the colons of an IPv6 address, for the names of tokens and backups.
pub fn plain_name(host: &str) -> String {
    host.replace(':', "-")
}

pub fn write_certificates(dir: &Path, host: &str, domain: &str, ca: &Authority) -> Result<(), Error> {
    write_node_certificate(dir, host, ca)?;
    // It faces the public, so it has neither the peer name nor the right to act as a client.
    let public = names::PUBLIC.map(|system| format!("{system}.{domain}")).to_vec();
    directory::write(&dir.join(BALANCER_CERTIFICATE), ca.issue("Seawall balancer", public, &[ServerAuth])?)
}

pub fn write_node_certificate(dir: &Path, host: &str, ca: &Authority) -> Result<(), Error> {
    let mut own = [host, "localhost", "127.0.0.1", PEER_NAME].map(str::to_owned).to_vec();
    own.dedup();
    let common_name = &host[..host.len().min(COMMON_NAME_LEN_MAX)];
    directory::write(&dir.join(NODE_CERTIFICATE), ca.issue(common_name, own, &[ServerAuth, ClientAuth])?)
}

/// Writes `shared` with the keys of `host`, one of `hosts`.
pub fn write_config(dir: &Path, shared: &Table, host: &str, hosts: &[String]) -> Result<(), Error> {
    let mut table = shared.clone();
    for (key, value) in own_keys(shared, host, hosts) {
        set(&mut table, key, value)?;
    }
    let ip = host.parse::<IpAddr>().ok();
    if let Some(ip) = ip {
        set(&mut table, "registry.advertise", ip.to_string())?;
    } else if let Some(Value::Table(registry)) = table.get_mut("registry") {
        registry.remove("advertise");
    }
    if ip.is_some_and(|ip| ip.is_ipv6()) {
        table.iter_mut().for_each(|(key, value)| listen_on_ipv6(key, value));
    }
    let text = toml::to_string(&table).map_err(Error::internal)?;
    let header = "`seawall config explain KEY` describes a key; those left out have their defaults.";
    directory::write(&dir.join(CONFIG), format!("# Seawall on {host}.\n# {header}\n\n{text}"))
}

/// Those whose values are lists name the other hosts.
pub fn own_keys(shared: &Table, host: &str, hosts: &[String]) -> Vec<(&'static str, Value)> {
    let get = |key: &str| {
        let (section, rest) = key.split_once('.')?;
        rest.split('.').try_fold(shared.get(section)?, |value, name| value.get(name))
    };
    let port = |key, default: SocketAddr| {
        get(key).and_then(|listen| listen.as_str()?.parse().ok()).unwrap_or(default).port()
    };
    let default = seawall_registry::Config::default();
    let (http, raft) =
        (port("registry.listen", default.listen), port("registry.cluster.listen", default.cluster.listen));
    let others = || hosts.iter().map(String::as_str).filter(|other| *other != host);
    let registries: Vec<_> = [host].into_iter().chain(others()).map(|host| with_port(host, http)).collect();
    let mut keys = vec![
        ("up.advertise", host.into()),
        ("discovery.registry", registries.clone().into()),
        ("registry.node_name", host.into()),
        ("registry.cluster.name", host.into()),
        ("registry.cluster.address", with_port(host, raft).into()),
        ("registry.cluster.join", others().map(|host| with_port(host, raft)).collect::<Vec<_>>().into()),
    ];
    // Only in a directory from release 0.2.0.
    if get("balancer.pool.registry.backends").is_some() {
        keys.push(("balancer.pool.registry.backends", registries.into()));
    }
    if get("balancer.pool.operator.backends").is_some() {
        let port = port("operator.listen", seawall_operator::Config::default().listener.listen);
        let operators: Vec<_> = hosts.iter().map(|host| with_port(host, port)).collect();
        keys.push(("balancer.pool.operator.backends", operators.into()));
    }
    // A directory without the key may belong to hosts whose release would refuse it.
    if get("balancer.rate_peers").is_some() {
        let port = port("balancer.admin.listen", (Ipv4Addr::LOCALHOST, BALANCER_ADMIN_PORT).into());
        let balancers: Vec<_> = hosts.iter().map(|host| with_port(host, port)).collect();
        keys.push(("balancer.rate_peers", balancers.into()));
    }
    if get("backup.url").is_some() {
        keys.push(("backup.host", plain_name(host).into()));
    }
    keys
}

/// Turns each `0.0.0.0:PORT` into `[::]:PORT`.
fn listen_on_ipv6(key: &str, value: &mut Value) {
    match value {
        Value::Table(table) => table.iter_mut().for_each(|(key, value)| listen_on_ipv6(key, value)),
        Value::Array(items) => items.iter_mut().for_each(|item| listen_on_ipv6(key, item)),
        Value::String(text) if key.ends_with("listen") => {
            if let Some(port) = text.strip_prefix("0.0.0.0:") {
                *text = format!("[{}]:{port}", Ipv6Addr::UNSPECIFIED);
            }
        }
        _ => {}
    }
}

pub fn get_mut<'a>(table: &'a mut Table, key: &str) -> Option<&'a mut Value> {
    let mut names = key.split('.');
    let section = table.get_mut(names.next()?)?;
    names.try_fold(section, |value, name| value.get_mut(name))
}

/// Returns the value that the key had.
pub fn unset(table: &mut Table, key: &str) -> Option<Value> {
    let (section, name) = key.rsplit_once('.')?;
    get_mut(table, section)?.as_table_mut()?.remove(name)
}

pub fn set(table: &mut Table, key: &str, value: impl Into<Value>) -> Result<(), Error> {
    let path: Vec<&str> = key.split('.').collect();
    edit::insert(table, &path, value.into()).map_err(|error| Error::Config(vec![format!("{key}: {error}")]))
}
