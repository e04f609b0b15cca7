//! BIRD on a host: beside an anycast node, or as the router that spreads connections over such nodes.

use std::fs;
use std::net::{IpAddr, Ipv6Addr};

use super::program::BIRD;
use super::{Host, RigError};
use crate::fault::process::Process;

const ROUTER_ASN: u32 = 65_000;
const NODE_ASN: u32 = 65_001;

/// It hashes addresses, protocol and ports (0x37). The usual policy 1 would reuse the sender's own hash, which crosses
/// a veth link and changes when a segment is retransmitted.
const FORWARDING: &str = "cd /proc/sys/net
    for v in ipv4 ipv6; do
        echo 1 > $v/conf/all/forwarding; echo 3 > $v/fib_multipath_hash_policy; echo 55 > $v/fib_multipath_hash_fields
    done
    for name in all eth0; do echo 0 > ipv4/conf/$name/send_redirects; echo 0 > ipv4/conf/$name/rp_filter; done";

/// A BGP router with BFD and equal-cost multipath.
#[derive(Debug)]
pub struct Router {
    host: Host,
    _bird: Process,
}

impl Router {
    /// Starts BIRD on `host`, with an IPv4 and an IPv6 session for each of `nodes`. The hosts get IPv6 addresses.
    pub fn start(host: &Host, nodes: &[&Host]) -> Result<Router, RigError> {
        host.run(FORWARDING)?;
        host.add_ipv6()?;
        let mut config = "protocol bfd { interface \"*\" { interval 100 ms; multiplier 3; }; }\n".to_owned();
        for v in [4, 6] {
            config += &format!("protocol kernel {{ ipv{v} {{ export all; }}; merge paths on; }}\n");
        }
        for node in nodes {
            for (v, ip) in [(4, IpAddr::from(node.ip())), (6, node.add_ipv6()?.into())] {
                config += &format!(
                    "protocol bgp {}_{v} {{ local as {ROUTER_ASN}; neighbor {ip} as {NODE_ASN}; passive; bfd on; \
                     error wait time 1, 2; debug {{ routes }}; ipv{v} {{ import all; export none; }}; }}\n",
                    node.name()
                );
            }
        }
        Ok(Router { host: host.clone(), _bird: start_bird(host, &config)? })
    }

    /// Starts BIRD on a node, with a `bird.conf` that includes the file of [`Router::anycast_keys`].
    pub fn start_peer(node: &Host) -> Result<Process, RigError> {
        start_bird(node, &format!("include {:?};\n", node.dir().join("anycast*.conf")))
    }

    /// The keys of `[balancer.anycast]` with which `node` announces `addresses` to this router.
    #[must_use]
    pub fn anycast_keys(&self, node: &Host, addresses: &[IpAddr], bfd: bool) -> String {
        let neighbor = |ip: &IpAddr| {
            let own: IpAddr = if ip.is_ipv4() { self.host.ip().into() } else { self.host.ipv6().into() };
            format!("{{ address = '{own}', asn = {ROUTER_ASN}, bfd = {bfd} }}")
        };
        format!(
            "addresses = {:?}\nasn = {NODE_ASN}\nneighbor = [{}]\nbird_config = {:?}\nbird_socket = {:?}\n",
            addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>(),
            addresses.iter().map(neighbor).collect::<Vec<_>>().join(", "),
            node.dir().join("anycast.conf"),
            node.dir().join("bird.ctl"),
        )
    }

    /// Makes this router the default gateway of `client`.
    pub fn add_client(&self, client: &Host) -> Result<(), RigError> {
        client.add_ipv6()?;
        let routes = format!(
            "echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_redirects
            ip route add default via {}; ip -6 route add default via {}",
            self.host.ip(),
            self.host.ipv6()
        );
        client.run(&routes).map(drop)
    }

    /// Whether the kernel's route to `address` has exactly `nodes` as its next hops.
    pub fn routes_to(&self, address: IpAddr, nodes: &[&Host]) -> Result<bool, RigError> {
        let route =
            self.host.run(&format!("ip -{} route show {address}", if address.is_ipv4() { 4 } else { 6 }))?;
        let has = |node: &&Host| {
            route.contains(&format!("via {} ", node.ip())) || route.contains(&format!("via {} ", node.ipv6()))
        };
        Ok(route.matches("via ").count() == nodes.len() && nodes.iter().all(has))
    }

    /// Whether the IPv4 BFD session with `node` is up and at full speed.
    pub fn has_bfd(&self, node: &Host) -> Result<bool, RigError> {
        let socket = self.host.dir().join("bird.ctl");
        let sessions = self.host.run(&format!("birdc -s {socket:?} show bfd sessions"))?;
        let is_up = |row: &str| row.contains(" Up ") && row.trim_end().ends_with(" 0.300");
        Ok(sessions.lines().any(|row| row.starts_with(&format!("{} ", node.ip())) && is_up(row)))
    }

    /// How many times a route of `node` was added, replaced or removed.
    #[must_use]
    pub fn route_changes(&self, node: &Host) -> usize {
        let log = fs::read_to_string(self.host.dir().join("bird.stderr")).unwrap_or_default();
        let is_change =
            |line: &str| ["> added", "> replaced", "> removed"].iter().any(|verb| line.contains(verb));
        log.lines().filter(|line| line.contains(&format!("{}_", node.name())) && is_change(line)).count()
    }
}

fn start_bird(host: &Host, protocols: &str) -> Result<Process, RigError> {
    let [config, socket] = ["bird.conf", "bird.ctl"].map(|name| host.dir().join(name).display().to_string());
    fs::write(&config, format!("log stderr all;\nprotocol device {{}}\n{protocols}"))
        .map_err(RigError::io(format!("write {config}")))?;
    host.start("bird", BIRD.find()?, &["-f", "-c", &config, "-s", &socket])
}

impl Host {
    /// Its address after [`Host::add_ipv6`].
    #[must_use]
    pub fn ipv6(&self) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, self.ip().octets()[3].into())
    }

    /// Gives it an IPv6 address. Partitions and cuts do not apply to IPv6; silence does.
    pub fn add_ipv6(&self) -> Result<Ipv6Addr, RigError> {
        self.run(&format!("ip address replace {}/64 dev eth0 nodad", self.ipv6())).map(|_| self.ipv6())
    }
}
