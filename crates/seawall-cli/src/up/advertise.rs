//! Finds the address at which other machines reach this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use super::System;
use crate::config::Config;

/// Resolves `up.advertise`. If that is empty, an address is needed only for an agent, and for a system that listens on
/// all of them.
pub(super) fn address(config: &Config, systems: &[System]) -> Result<Option<IpAddr>, String> {
    let name = config.up.advertise.as_str();
    let found = match name.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(format!("{ip} is not an address that other machines can call")),
        Ok(ip) => Ok(Some(ip)),
        Err(_) if !name.is_empty() => resolve(name).map(Some),
        Err(_) if systems.contains(&System::Agent) => {
            config.agent.advertise.map_or_else(|| toward(&config.agent.servers), Ok).map(Some)
        }
        Err(_) if listens_everywhere(config, systems) => own_addresses().and_then(only_one).map(Some),
        Err(_) => Ok(None),
    };
    found.map_err(|problem| format!("up.advertise: {problem}"))
}

/// The address from which this machine reaches `servers`. Unlike the list of interfaces, that leaves out the bridges of
/// containers. Connecting a UDP socket sends nothing.
fn toward(servers: &[String]) -> Result<IpAddr, String> {
    let source = |server: SocketAddr| {
        let any =
            if server.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(server).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
    };
    let addresses = servers.iter().filter_map(|server| server.to_socket_addrs().ok()).flatten();
    let best = addresses.filter_map(source).min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()));
    best.map_or_else(|| own_addresses().and_then(only_one), Ok)
}

fn listens_everywhere(config: &Config, systems: &[System]) -> bool {
    let registered = systems.iter().flat_map(|system| match system {
        System::Registry if config.registry.advertise.is_empty() => vec![config.registry.listen],
        System::Registry | System::Agent | System::Balancer => vec![],
        System::Operator => vec![system.ops_addr(config)],
        System::Sharded(index) => config.sharded()[*index].ports().iter().map(|port| port.addr).collect(),
    });
    registered.into_iter().any(|addr| addr.ip().is_unspecified())
}

fn resolve(name: &str) -> Result<IpAddr, String> {
    let found = (name, 0).to_socket_addrs().map_err(|error| format!("cannot resolve {name}: {error}"))?;
    match found.map(|addr| addr.ip()).min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6())) {
        Some(ip) if !ip.is_loopback() || name == "localhost" => Ok(ip),
        // Debian and Ubuntu map the machine's own name to 127.0.1.1.
        _ => own_addresses().and_then(only_one),
    }
}

/// The addresses of this machine's interfaces, without loopback and link-local ones.
fn own_addresses() -> Result<Vec<IpAddr>, String> {
    let all = if_addrs::get_if_addrs()
        .map_err(|e| format!("cannot list this machine's addresses: {e}; set the key"))?;
    Ok(all.iter().filter(|i| !i.is_loopback() && !i.is_link_local()).map(if_addrs::Interface::ip).collect())
}

/// Like Consul, refuses to guess among several addresses. IPv6 counts only if there is no IPv4.
fn only_one(mut addresses: Vec<IpAddr>) -> Result<IpAddr, String> {
    if addresses.iter().any(IpAddr::is_ipv4) {
        addresses.retain(IpAddr::is_ipv4);
    }
    match addresses[..] {
        [] => Ok(Ipv4Addr::LOCALHOST.into()),
        [ip] => Ok(ip),
        _ => Err(format!(
            "this machine has the addresses {addresses:?}; set the one that other machines should use"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_chosen_only_if_it_is_unambiguous() {
        let choose = |list: &[&str]| {
            only_one(list.iter().map(|ip| ip.parse().unwrap()).collect()).map(|ip| ip.to_string())
        };
        assert_eq!(choose(&[]).unwrap(), "127.0.0.1");
        assert_eq!(choose(&["2001:db8::1", "192.0.2.1"]).unwrap(), "192.0.2.1");
        assert_eq!(choose(&["2001:db8::1"]).unwrap(), "2001:db8::1");
        assert!(choose(&["192.0.2.1", "198.51.100.1"]).unwrap_err().contains("[192.0.2.1, 198.51.100.1]"));
    }

    #[test]
    fn key_takes_a_name_or_a_specific_address() {
        let advertise = |value: &str| {
            address(&Config::load(None, &[format!("up.advertise={value:?}")]).unwrap(), &System::ALL)
        };
        assert_eq!(advertise(""), Ok(None));
        assert_eq!(advertise("192.0.2.1"), Ok(Some([192, 0, 2, 1].into())));
        assert!(advertise("localhost").unwrap().unwrap().is_loopback());
        assert!(advertise("0.0.0.0").unwrap_err().starts_with("up.advertise: 0.0.0.0 is not"));
    }
}
