//! The name servers' GeoDNS configuration, and the records that delegate to them.
//!
//! Each public name is a zone of its own. The rest of the domain, with the hosts' own names, stays where it is.

use std::net::IpAddr;

use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{BALANCER_PORT, DNS_TTL, Region, Topology};
use toml::{Table, Value};

use crate::error::Error;
use crate::{acme, host, names};

pub const DELEGATION: &str = "delegation.zone";

pub fn is_name_server(topology: &Topology, host: &str) -> bool {
    topology.name_servers().iter().any(|server| server.host == host)
}

fn pool_name(region: &Region) -> String {
    format!("region-{}", region.name)
}

pub(super) fn add(config: &mut Table, topology: &Topology, domain: &str) -> Result<(), Error> {
    let port =
        if host::get_mut(config, "balancer.acme").is_some() { acme::HTTPS_PORT } else { BALANCER_PORT };
    let mut regions = Vec::new();
    for region in &topology.regions {
        let backends: Vec<_> = region.hosts.iter().map(|host| with_port(host, port)).collect();
        let links = format!("links.{domain}");
        // The probe passes through the balancer to links, which is ready while it reaches any primary. It carries no data, and
        // must still pass when a public certificate replaces the cluster's. A lost region does not degrade this balancer.
        let checks = table([
            ("backends", backends.into()),
            ("panic_threshold", 0.0.into()),
            ("probe", table([("path", "/-/ready".into()), ("host", links.as_str().into())])),
            ("tls", table([("server_name", links.into()), ("insecure_skip_verify", true.into())])),
        ]);
        host::set(config, &pool_key(region), checks)?;
        regions.push(entry(region));
    }
    let zone = |system| {
        let name = format!("{system}.{domain}");
        table([
            ("name", name.as_str().into()),
            ("geo_names", vec![name].into()),
            ("nameservers", server_names(topology, domain)),
        ])
    };
    host::set(config, "balancer.geodns.listen", vec!["0.0.0.0:53"])?;
    host::set(config, "balancer.geodns.ttl", seawall_policy::duration::format(DNS_TTL))?;
    host::set(config, "balancer.geodns.region", regions)?;
    host::set(config, "balancer.geodns.zone", names::PUBLIC.map(zone).to_vec())?;
    // DNS is not encrypted. Every other port keeps its TLS.
    host::set(config, "exposure.insecure", true)
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Value {
    Value::Table(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

/// The section and the pools that [`add`] writes.
fn keys(topology: &Topology) -> impl Iterator<Item = String> {
    topology.regions.iter().map(pool_key).chain(["balancer.geodns".to_owned()])
}

fn pool_key(region: &Region) -> String {
    format!("balancer.pool.{}", pool_name(region))
}

pub fn remove(config: &mut Table, topology: &Topology) -> Result<(), Error> {
    keys(topology).for_each(|key| drop(host::unset(config, &key)));
    host::set(config, "exposure.insecure", false)
}

/// Makes a host a name server like the one whose configuration is `from`.
pub fn copy(mut from: Table, to: &mut Table, topology: &Topology) -> Result<(), Error> {
    for key in keys(topology).chain(["exposure.insecure".to_owned()]) {
        if let Some(value) = host::unset(&mut from, &key) {
            host::set(to, &key, value)?;
        }
    }
    Ok(())
}

/// Adapts a name server to new hosts and regions. The operator's changes stay, such as another port for the balancers.
pub fn follow(config: &mut Table, old: &Topology, new: &Topology, domain: &str) -> Result<(), Error> {
    let Some(pool) = host::get_mut(config, &pool_key(&old.regions[0])).cloned() else { return Ok(()) };
    let first = pool.get("backends").and_then(|backends| backends.get(0)?.as_str());
    let port = first.and_then(|address| address.rsplit(':').next()?.parse().ok()).unwrap_or(BALANCER_PORT);

    for region in &new.regions {
        let before = old.region(&region.name);
        if before.is_none() {
            host::set(config, &pool_key(region), pool.clone())?;
            if let Some(Value::Array(entries)) = host::get_mut(config, "balancer.geodns.region") {
                entries
                    .retain(|entry| entry.get("name").and_then(Value::as_str) != Some(region.name.as_str()));
                entries.push(entry(region));
            }
        }
        if before.is_none_or(|before| before.hosts != region.hosts) {
            let backends: Vec<_> = region.hosts.iter().map(|host| with_port(host, port)).collect();
            host::set(config, &format!("{}.backends", pool_key(region)), backends)?;
        }
    }

    let zones = host::get_mut(config, "balancer.geodns.zone").and_then(Value::as_array_mut);
    for list in zones.into_iter().flatten().filter_map(|zone| zone.get_mut("nameservers")) {
        if *list == server_names(old, domain) {
            *list = server_names(new, domain);
        }
    }
    Ok(())
}

fn entry(region: &Region) -> Value {
    table([
        ("name", region.name.as_str().into()),
        ("pool", pool_name(region).into()),
        ("networks", region.networks.clone().into()),
        ("addresses", region.addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().into()),
    ])
}

fn server_names(topology: &Topology, domain: &str) -> Value {
    Value::Array(servers(topology, domain).into_iter().map(|(name, _)| name.into()).collect())
}

/// Each name server's name and host. One that is known by an address or a short name gets a name in `domain`.
fn servers<'a>(topology: &'a Topology, domain: &str) -> Vec<(String, &'a str)> {
    let mut servers = Vec::new();
    for region in &topology.regions {
        for (index, host) in region.hosts.iter().filter(|host| is_name_server(topology, host)).enumerate() {
            let is_full_name = host.contains('.') && host.parse::<IpAddr>().is_err();
            let name =
                if is_full_name { host.clone() } else { format!("ns{}-{}.{domain}", index + 1, region.name) };
            servers.push((name, host.as_str()));
        }
    }
    servers
}

/// In the syntax of a zone file.
pub(super) fn delegation(topology: &Topology, domain: &str) -> String {
    let servers = servers(topology, domain);
    let mut text = format!("; Add these records to the zone {domain}.\n");
    for system in names::PUBLIC {
        text.extend(servers.iter().map(|(name, _)| format!("{system}.{domain}. 3600 IN NS {name}.\n")));
    }
    text.extend(servers.iter().filter(|(name, host)| name != host).map(|(name, host)| match host.parse() {
        Ok(IpAddr::V4(ip)) => format!("{name}. 3600 IN A {ip}\n"),
        Ok(IpAddr::V6(ip)) => format!("{name}. 3600 IN AAAA {ip}\n"),
        Err(_) => format!("; Also add an A or AAAA record for {name}. with the public address of {host}.\n"),
    }));
    text
}
