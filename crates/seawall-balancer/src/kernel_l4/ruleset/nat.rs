//! Rules for NAT. They see only a flow's first packet, and conntrack translates the others.

use std::net::SocketAddr;

use seawall_policy::placement::hash;

use super::Writer;
use crate::config::{KernelL4, Transport};

pub(super) fn write(out: &mut Writer<'_>) {
    let (ip, matches, entry) = (out.ip, out.matches.clone(), out.entry.clone());
    let KernelL4 { listen, protocol, snat, .. } = *out.service;
    out.map("maglev", &format!("{ip} daddr . {protocol} dport"), &|_, to| {
        format!("{} . {}", to.ip(), to.port())
    });
    out.add("chain", "prerouting { type nat hook prerouting priority dstnat; }");
    out.filter_clients("prerouting");
    out.rules(
        "prerouting",
        &[format!("{matches} dnat {ip} to {entry} map @maglev"), format!("{matches} drop")],
    );
    if snat.unwrap_or(true) {
        out.add("chain", "postrouting { type nat hook postrouting priority srcnat; }");
        let original =
            format!("ct original {ip} daddr {} ct original proto-dst {}", listen.ip(), listen.port());
        out.rules("postrouting", &[format!("meta l4proto {protocol} ct status dnat {original} masquerade")]);
    }
    // Conntrack would keep a busy UDP flow on a dead backend for ever. In another zone it is a new flow.
    if protocol == Transport::Udp {
        let zone =
            |_, to: SocketAddr| (1 + hash::of(to.to_string().as_bytes()) % u64::from(u16::MAX)).to_string();
        out.map("zones", "ct zone", &zone);
        out.add("chain", "zone_by_backend { type filter hook prerouting priority raw; }");
        out.rules("zone_by_backend", &[format!("{matches} ct original zone set {entry} map @zones")]);
    }
}
