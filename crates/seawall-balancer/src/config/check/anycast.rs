//! Validation of `[balancer.anycast]`.

use std::net::IpAddr;
use std::time::Duration;

use seawall_policy::duration;

use crate::config::Config;
use crate::config::anycast::{Anycast, Neighbor, is_routable, parse_community};
use crate::config::report::Report;

/// Of addresses, prefixes, communities and neighbors, each.
const ENTRIES_MAX: usize = 64;

impl Anycast {
    pub(super) fn check(&self, config: &Config, report: &mut Report<'_>) {
        for (key, len, min) in [
            ("addresses", self.addresses.len(), 1),
            ("neighbor", self.neighbor.len(), 1),
            ("prefixes", self.prefixes.len(), 0),
            ("communities", self.communities.len(), 0),
        ] {
            let is_valid = (min..=ENTRIES_MAX).contains(&len);
            report.require(is_valid, format_args!("{key}: list {min} to {ENTRIES_MAX}; there are {len}"));
        }
        report.require(self.asn > 0, "asn: set this node's AS number, such as 65001");
        for text in self.communities.iter().filter(|text| parse_community(text).is_none()) {
            report.error(format!("communities: invalid community {text:?}; use a form like \"64500:100\""));
        }
        for name in self.pools.iter().filter(|name| !config.pool.contains_key(*name)) {
            report.error(format!("pools: no pool is named {name:?}; add a [balancer.pool.{name}] section"));
        }
        for (key, value, min, max) in [
            ("hold_down", self.hold_down, 0, 600_000),
            ("withdraw_delay", self.withdraw_delay, 0, 600_000),
            ("lease", self.lease, 2_000, 60_000),
            ("hold_time", self.hold_time, 3_000, 3_600_000),
            ("bfd_interval", self.bfd_interval, 10, 10_000),
        ] {
            let [min, max] = [min, max].map(Duration::from_millis);
            let range = format!("{} to {}", duration::format(min), duration::format(max));
            report.require((min..=max).contains(&value), format_args!("{key}: use {range}"));
        }
        report.require(self.bfd_multiplier > 0, "bfd_multiplier: use 1 to 255, such as 3");
        for (key, path) in [("bird_config", &self.bird_config), ("bird_socket", &self.bird_socket)] {
            report.require(path.is_absolute(), format_args!("{key}: use an absolute path"));
        }
        self.check_addresses(report);
        for index in 0..self.neighbor.len() {
            self.check_neighbor(index, &mut report.within(&format!("neighbor[{index}]")));
        }
    }

    fn check_addresses(&self, report: &mut Report<'_>) {
        for &ip in &self.addresses {
            if !is_routable(ip) {
                report.error(format!("addresses: routers do not forward to {ip}; use a unicast address"));
            } else if !self.prefixes.is_empty() && !self.prefixes.iter().any(|prefix| prefix.contains(ip)) {
                report.error(format!("prefixes: none contains {ip}; add one, or remove the address"));
            } else if !self.neighbor.iter().any(|neighbor| neighbor.address.is_ipv4() == ip.is_ipv4()) {
                report.error(format!("neighbor: add one with the address family of {ip}"));
            }
        }
        for &prefix in &self.prefixes {
            let text = String::from(prefix);
            report.require(
                is_routable(prefix.parts().0) && !prefix.has_host_bits(),
                format_args!("prefixes: {text} is not a unicast network; use a form like \"203.0.113.0/24\""),
            );
            report.require(
                self.addresses.iter().any(|ip| prefix.contains(*ip)),
                format_args!("prefixes: {text} contains none of the addresses; remove it"),
            );
        }
    }

    fn check_neighbor(&self, index: usize, report: &mut Report<'_>) {
        let neighbor @ Neighbor { address, multihop, source, .. } = &self.neighbor[index];
        let is_own_family = |ip: &IpAddr| ip.is_ipv4() == address.is_ipv4();
        for (is_valid, message) in [
            (is_routable(*address), "address: use a unicast address that is not link-local"),
            (
                self.neighbor[..index].iter().all(|other| other.address != *address),
                "address: it is listed twice; remove one",
            ),
            (
                self.addresses.iter().any(is_own_family),
                "address: there is nothing to announce in its address family; remove this neighbor",
            ),
            (neighbor.asn > 0, "asn: set the router's AS number, such as 65000"),
            (*multihop != Some(0), "multihop: use 1 to 255, or remove it"),
            (
                source
                    .is_none_or(|ip| is_own_family(&ip) && is_routable(ip) && !self.addresses.contains(&ip)),
                "source: use this node's own unicast address, in the neighbor's address family",
            ),
            (
                multihop.is_none() || source.is_some() || !neighbor.has_bfd(),
                "source: multihop BFD needs this node's address; set it, or set bfd = false",
            ),
        ] {
            report.require(is_valid, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_sections_are_refused_with_their_key() {
        let valid = "addresses = ['203.0.113.10']\nasn = 1\nneighbor = [{ address = '10.0.0.1', asn = 2 }]";
        let problems = |line: &str| {
            let mut keys: toml::Table = valid.parse().unwrap();
            keys.extend(line.parse::<toml::Table>().unwrap());
            Config { anycast: Some(keys.try_into().unwrap()), ..Config::default() }.check()
        };
        assert_eq!(problems("prefixes = ['203.0.113.0/24']\ncommunities = ['1:2']"), [""; 0]);
        for (line, expected) in [
            ("addresses = []", "addresses: list 1 to 64"),
            ("addresses = ['127.0.0.1']", "addresses: routers do not"),
            ("addresses = ['203.0.113.10', '2001:db8::1']", "neighbor: add one"),
            ("prefixes = ['203.0.113.10/24']", "prefixes: 203.0.113.10/24 is not"),
            ("prefixes = ['198.51.100.0/24']", "prefixes: none contains"),
            ("asn = 0", "asn: set"),
            ("communities = ['1:2)); accept;']", "communities: invalid"),
            ("pools = ['web']", "pools: no pool"),
            ("lease = '1s'", "lease: use 2s to 1m"),
            ("bird_config = 'a.conf'", "bird_config: use an absolute"),
            ("neighbor = [{ address = '10.0.0.1', asn = 2, multihop = 2 }]", "neighbor[0].source: multihop"),
        ] {
            let problems = problems(line);
            assert!(problems[0].starts_with(&format!("balancer.anycast.{expected}")), "{line}: {problems:?}");
        }
    }
}
