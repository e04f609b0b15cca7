//! Compares a service for direct server return with the host's network interfaces.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use if_addrs::IfAddr;

use crate::config::KernelL4;

/// `nft --check` does not notice a missing interface.
pub(super) fn check_exist(service: &KernelL4) -> Result<(), String> {
    let is_missing = |name: &&String| !Path::new("/proc/sys/net/ipv4/conf").join(name).exists();
    let missing = service.interface.iter().chain(&service.backend_interface).find(is_missing);
    missing.map_or(Ok(()), |name| Err(format!("there is no interface {name}; see `ip link`")))
}

/// Warns of backends that pass their checks through a router, but that forwarded packets cannot reach. They stay in the
/// table, because a route can put an address on the link, and all nodes must have the same table.
pub(super) fn warn_of_distant_backends(service: &KernelL4, backends: &[(SocketAddr, u32)]) {
    let Some(name) = service.backend_interface.as_ref().or(service.interface.as_ref()) else { return };
    let Ok(mut own) = if_addrs::get_if_addrs() else { return };
    own.retain(|interface| interface.name == *name);
    for (backend, _) in backends {
        if !own.iter().any(|interface| is_in_subnet(&interface.addr, backend.ip())) {
            tracing::warn!(
                %service,
                %backend,
                interface = name,
                "backend is in no subnet of the interface; direct server return needs it on the same link"
            );
        }
    }
}

fn is_in_subnet(own: &IfAddr, other: IpAddr) -> bool {
    match (own, other) {
        (IfAddr::V4(own), IpAddr::V4(other)) => own.ip & own.netmask == other & own.netmask,
        (IfAddr::V6(own), IpAddr::V6(other)) => own.ip & own.netmask == other & own.netmask,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnet_of_loopback_holds_only_loopback_addresses() {
        let all = if_addrs::get_if_addrs().unwrap();
        let own = all.iter().find(|interface| interface.ip() == IpAddr::from([127, 0, 0, 1])).unwrap();
        for (other, expected) in [("127.9.0.2", true), ("10.9.0.2", false), ("::1", false)] {
            assert_eq!(is_in_subnet(&own.addr, other.parse().unwrap()), expected, "{other}");
        }
    }
}
