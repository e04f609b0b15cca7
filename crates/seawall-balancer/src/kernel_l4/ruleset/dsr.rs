//! Rules for direct server return. They send each packet to a backend's MAC address, which the kernel resolves.

use super::{INTEGER, SEED, Writer, entry};
use crate::config::{KernelL4, Transport};

/// Connections that a service remembers. Further ones follow the Maglev table.
const FLOWS_MAX: u32 = 1_000_000;
/// For an established connection, as in IPVS.
const IDLE_TIMEOUT: &str = "15m";
/// For a connection that has only sent its SYN, or has sent a FIN or RST.
const SHORT_TIMEOUT: &str = "30s";

pub(super) fn write(out: &mut Writer<'_>) {
    let KernelL4 { listen, protocol, interface, backend_interface, .. } = out.service;
    let (ip, interface) = (out.ip, interface.as_deref().unwrap_or_default());
    let device = backend_interface.as_deref().unwrap_or(interface);
    let forward = |to: &str| format!("fwd {ip} to {to} device \"{device}\"");
    out.add("chain", "pick");
    out.add("chain", "service");
    out.filter_clients("service");
    let flow = (*protocol == Transport::Tcp).then(|| track_flows(out, &forward));
    for (index, backend) in out.maglev.members().iter().map(|addr| addr.ip().to_string()).enumerate() {
        out.add("chain", &format!("backend{index}"));
        // A rule of its own, since it ends early if the map is full.
        let record = flow
            .as_ref()
            .map(|flow| format!("update @flows {{ {flow} timeout {SHORT_TIMEOUT} : {backend} }}"));
        out.rules(&format!("backend{index}"), &Vec::from_iter(record.into_iter().chain([forward(&backend)])));
    }
    out.map("maglev", "verdict", &|index, _| format!("goto backend{index}"));
    out.rules("pick", &[format!("{} vmap @maglev", out.entry), "drop".to_owned()]);
    out.rules("service", &["goto pick".to_owned()]);

    // Path MTU discovery: the error quotes a backend's reply, from byte 8 on. The offsets, in bits, are those of
    // its protocol, its source port, and the client's address and port.
    let (error, quoted_protocol, quoted_port, client) = match listen.is_ipv4() {
        true => ("icmp type destination-unreachable", 136, 224, "@th,192,32 . @th,240,16"),
        false => ("icmpv6 type packet-too-big", 112, 384, "@th,256,128 . @th,400,16"),
    };
    let number = if *protocol == Transport::Tcp { 6 } else { 17 };
    let quotes_reply = format!("@th,{quoted_protocol},8 {number} @th,{quoted_port},16 {}", listen.port());
    // A chain's device cannot change, so its name includes it.
    let chain = format!("ingress_{interface}");
    out.add("chain", &format!("{chain} {{ type filter hook ingress device \"{interface}\" priority 0; }}"));
    let rules = [
        // A switch may flood a frame that another node has sent to a backend.
        "meta pkttype != host accept".to_owned(),
        format!("{} goto service", out.matches),
        format!("{ip} daddr {} {error} {quotes_reply} {} vmap @maglev", listen.ip(), entry(client)),
    ];
    out.rules(&chain, &rules);
}

/// Adds the rules that forward a known connection to its backend. Returns a connection's key. Conntrack cannot do
/// this: it runs after the ingress hook, and expects to see replies.
fn track_flows(out: &mut Writer<'_>, forward: &dyn Fn(&str) -> String) -> String {
    // nft 1.0.6 aborts on a key above 16 bytes, so IPv6 has the client's /64 and a hash of its address.
    let (key_type, flow, unused) = match out.service.listen.is_ipv4() {
        true => ("ip saddr . tcp sport".to_owned(), "ip saddr . tcp sport".to_owned(), "0.0.0.0"),
        false => (
            format!("@nh,64,64 . {INTEGER} . tcp sport"),
            format!("@nh,64,64 . jhash ip6 saddr mod {} seed {SEED:#x} . tcp sport", u32::MAX),
            "::",
        ),
    };
    let limits = format!("size {FLOWS_MAX}; flags dynamic, timeout;");
    out.add(
        "map",
        &format!("flows {{ typeof {key_type} : {} daddr; {limits} timeout {IDLE_TIMEOUT}; }}", out.ip),
    );
    out.add("set", &format!("closing {{ typeof {key_type}; {limits} timeout {SHORT_TIMEOUT}; }}"));
    // `update` and `delete` need a value, and ignore it for a key that exists.
    let rules = [
        format!(
            "tcp flags & (syn | ack) == syn delete @flows {{ {flow} : {unused} }} delete @closing {{ {flow} }} goto pick"
        ),
        format!("tcp flags & (fin | rst) != 0 update @closing {{ {flow} }}"),
        format!("{flow} != @flows goto pick"),
        format!(
            "{flow} @closing update @flows {{ {flow} timeout {SHORT_TIMEOUT} : {unused} }} update @closing {{ {flow} }}"
        ),
        format!("{flow} != @closing update @flows {{ {flow} : {unused} }}"),
        forward(&format!("{flow} map @flows")),
    ];
    out.rules("service", &rules);
    flow
}
