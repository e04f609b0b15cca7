//! The name servers' GeoDNS configuration, and the records that delegate to them.
//!
//! Each public name is a zone of its own. The rest of the domain, with the hosts' own names, stays where it is.

use std::net::IpAddr;

use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::{BALANCER_PORT, DNS_TTL, Region, Topology};
use toml::{Table, Value};

use crate::cmd::cluster::{host, names};
use crate::exit::Failure;

pub(super) const DELEGATION: &str = "delegation.zone";

pub(super) fn is_name_server(topology: &Topology, host: &str) -> bool {
    topology.name_servers().iter().any(|server| server.host == host)
}

pub(super) fn pool_name(region: &Region) -> String {
    format!("region-{}", region.name)
}

pub(super) fn add(config: &mut Table, topology: &Topology, domain: &str) -> Result<(), Failure> {
    let mut regions = Vec::new();
    for region in &topology.regions {
        let pool = pool_name(region);
        let backends: Vec<_> = region.hosts.iter().map(|host| with_port(host, BALANCER_PORT)).collect();
        let links = format!("links.{domain}");
        // The probe passes through the balancer to links, which is ready while it reaches any primary. It carries no data, and
        // must still pass when a public certificate replaces the cluster's. A lost region does not degrade this balancer.
        let checks = table([
            ("backends", backends.into()),
            ("panic_threshold", 0.0.into()),
            ("probe", table([("path", "/-/ready".into()), ("host", links.as_str().into())])),
            ("tls", table([("server_name", links.into()), ("insecure_skip_verify", true.into())])),
        ]);
        host::set(config, &format!("balancer.pool.{pool}"), checks)?;
        regions.push(table([
            ("name", region.name.as_str().into()),
            ("pool", pool.into()),
            ("networks", region.networks.clone().into()),
            ("addresses", region.addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().into()),
        ]));
    }
    let servers: Vec<String> = servers(topology, domain).into_iter().map(|(name, _)| name).collect();
    let zone = |system| {
        let name = format!("{system}.{domain}");
        table([
            ("name", name.as_str().into()),
            ("geo_names", vec![name].into()),
            ("nameservers", servers.clone().into()),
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

/// Takes out the section and the pools that [`add`] wrote.
pub(super) fn remove(config: &mut Table, topology: &Topology) {
    let Some(Value::Table(balancer)) = config.get_mut("balancer") else { return };
    balancer.remove("geodns");
    if let Some(Value::Table(pools)) = balancer.get_mut("pool") {
        pools.retain(|name, _| topology.regions.iter().all(|region| pool_name(region) != name));
    }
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
