//! Renders one service as an nftables transaction.
//!
//! The transaction flushes the table's rules and its Maglev map and adds the new ones, so a packet meets either the
//! old rules or the new. It does not delete the table, whose flow map must survive.
//!
//! | | established TCP connections stay with their backend by | a UDP flow follows the Maglev table by |
//! |---|---|---|
//! | NAT | conntrack | a conntrack zone per backend |
//! | direct server return | the map `flows` | having no state |

mod dsr;
mod nat;

use std::net::SocketAddr;

use seawall_policy::placement::hash;
use seawall_policy::placement::maglev::Maglev;

use super::api::Share;
use crate::config::{Forwarding, KernelL4};

/// A prime. Shares are within 1 % of each other for up to 81 backends, and nft loads it in about 50 ms.
///
/// Nodes of different releases must agree on this, on [`SEED`] and on what is hashed.
const ENTRIES: u32 = 8_191;
/// Without one, each rule gets a random seed.
const SEED: u32 = 0x5ea_3a11;
/// How nft spells the type of a 32-bit integer in a key.
const INTEGER: &str = "numgen inc mod 2";

pub(super) struct Ruleset {
    pub(super) script: String,
    /// Identifies the script. The table's set `version` holds it.
    pub(super) version: u32,
    /// Identifies the Maglev table.
    pub(super) fingerprint: u64,
    pub(super) shares: Vec<Share>,
}

/// The family and name of the service's table.
pub(super) fn table_name(service: &KernelL4) -> String {
    let family = if service.mode == Forwarding::Dsr { "netdev" } else { ip_keyword(service) };
    let address = service.listen.ip().to_string().replace(['.', ':'], "_");
    format!("{family} seawall_{}_{address}_{}", service.protocol, service.listen.port())
}

fn ip_keyword(service: &KernelL4) -> &'static str {
    if service.listen.is_ipv4() { "ip" } else { "ip6" }
}

impl Ruleset {
    pub(super) fn new(service: &KernelL4, backends: &[(SocketAddr, u32)]) -> Ruleset {
        let maglev = Maglev::new(backends, ENTRIES);
        let (ip, protocol, listen) = (ip_keyword(service), service.protocol, service.listen);
        let mut writer = Writer {
            service,
            maglev: &maglev,
            table: table_name(service),
            ip,
            matches: format!("{ip} daddr {} {protocol} dport {}", listen.ip(), listen.port()),
            entry: entry(&format!("{ip} saddr . {protocol} sport")),
            script: format!("add table {0}\nflush table {0}\n", table_name(service)),
        };
        match service.mode {
            Forwarding::Nat => nat::write(&mut writer),
            Forwarding::Dsr => dsr::write(&mut writer),
        }
        let Writer { mut script, table, .. } = writer;
        let version = hash::of(script.as_bytes()) as u32;
        script += &format!(
            "add set {table} version {{ type mark; }}\nflush set {table} version\n\
             add element {table} version {{ {version} }}\n"
        );
        let mut shares: Vec<_> =
            maglev.members().iter().map(|&address| Share { address, entries: 0 }).collect();
        maglev.table().iter().for_each(|&member| shares[member as usize].entries += 1);
        let fingerprint = hash::of(format!("{:?} {:?}", maglev.members(), maglev.table()).as_bytes());
        Ruleset { script, version, fingerprint, shares }
    }
}

/// The expression for a flow's index into the Maglev table.
fn entry(client: &str) -> String {
    format!("jhash {client} mod {ENTRIES} seed {SEED:#x}")
}

struct Writer<'a> {
    service: &'a KernelL4,
    maglev: &'a Maglev<SocketAddr>,
    table: String,
    /// `ip` or `ip6`.
    ip: &'static str,
    /// Matches the service's packets.
    matches: String,
    /// See [`entry`].
    entry: String,
    script: String,
}

impl Writer<'_> {
    fn add(&mut self, kind: &str, rest: &str) {
        self.script += &format!("add {kind} {} {rest}\n", self.table);
    }

    fn rules(&mut self, chain: &str, rules: &[String]) {
        rules.iter().for_each(|rule| self.add("rule", &format!("{chain} {rule}")));
    }

    /// Makes `chain` drop the service's packets from denied clients. Call it before the chain gets other rules.
    fn filter_clients(&mut self, chain: &str) {
        let service = self.service;
        if service.access.is_empty() {
            return;
        }

        self.add("chain", "clients");
        for (is_allowed, network) in service.access.iter() {
            let source = match network.map(|network| network.parts()) {
                Some((ip, _)) if ip.is_ipv4() != service.listen.is_ipv4() => continue,
                Some((ip, len)) => format!("{} saddr {ip}/{len} ", self.ip),
                None => String::new(),
            };
            let verdict = if is_allowed { "return" } else { "drop" };
            self.add("rule", &format!("clients {source}{verdict}"));
        }
        self.add("rule", &format!("{chain} {} jump clients", self.matches));
    }

    /// Fills a map from each entry of the Maglev table to the `value` of its backend.
    fn map(&mut self, name: &str, value_type: &str, value: &dyn Fn(usize, SocketAddr) -> String) {
        self.add("map", &format!("{name} {{ typeof {INTEGER} : {value_type}; }}"));
        self.script += &format!("flush map {} {name}\n", self.table);
        let values: Vec<_> =
            self.maglev.members().iter().enumerate().map(|(i, addr)| value(i, *addr)).collect();
        let element = |(entry, member): (usize, &u32)| format!("{entry} : {},\n", values[*member as usize]);
        let elements: String = self.maglev.table().iter().enumerate().map(element).collect();
        if !elements.is_empty() {
            self.add("element", &format!("{name} {{\n{elements}}}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_rules_of_the_same_family_apply_in_order_before_forwarding() {
        let keys = "listen = '203.0.113.10:80'\npool = 'a'\n\
                    access = [{ deny = '10.0.0.9' }, { allow = ['10.0.0.0/8', '::1'] }, { deny = 'all' }]";
        for (mode, chain) in [("nat", "prerouting"), ("dsr", "service")] {
            let service: KernelL4 = toml::from_str(&format!("{keys}\nmode = '{mode}'")).unwrap();
            let script = Ruleset::new(&service, &[]).script;
            let rules = |chain: &str| -> Vec<String> {
                let start = format!("add rule {} {chain} ", table_name(&service));
                script.lines().filter_map(|line| line.strip_prefix(&start)).map(str::to_owned).collect()
            };
            assert_eq!(rules("clients"), ["ip saddr 10.0.0.9/32 drop", "ip saddr 10.0.0.0/8 return", "drop"]);
            assert_eq!(rules(chain)[0], "ip daddr 203.0.113.10 tcp dport 80 jump clients");
        }
    }

    #[test]
    fn table_depends_on_weights_but_not_on_order_mode_or_release() {
        let service = |keys: &str| -> KernelL4 {
            toml::from_str(&format!("listen = '203.0.113.10:80'\npool = 'a'\n{keys}")).unwrap()
        };
        let (nat, dsr) = (service("mode = 'nat'"), service("mode = 'dsr'\ninterface = 'eth0'"));
        let [a, b] = ["10.0.0.1:80", "10.0.0.2:80"].map(|text| text.parse().unwrap());
        let ruleset = Ruleset::new(&nat, &[(a, 1), (b, 3)]);
        assert_eq!(ruleset.script, Ruleset::new(&nat, &[(b, 3), (a, 1)]).script);
        assert_eq!(ruleset.fingerprint, Ruleset::new(&dsr, &[(b, 3), (a, 1)]).fingerprint);
        assert_eq!(ruleset.shares.iter().map(|share| share.entries).collect::<Vec<_>>(), [2_048, 6_143]);
        // A change here moves connections while a fleet runs two releases.
        assert_eq!(ruleset.fingerprint, 10_628_067_021_601_800_951);
        assert!(ruleset.script.contains("jhash ip saddr . tcp sport mod 8191 seed 0x5ea3a11 "));
    }
}
