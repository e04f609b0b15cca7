//! Kernel L4 with real nftables: a client, a forwarding node, and two balancers as its backends.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Host, rig};
use seawall_testkit::needs;

use super::edge::{V4, V6, ask, cli, configure, connect, metrics, start, try_start};
use crate::harness::{assert_contains, eventually};

const HOSTS: [&str; 4] = ["client", "node", "a", "b"];
/// With two backends of equal weight, the chance that one gets none is 2 in 10^9.
const FLOWS: usize = 30;

/// Routes the virtual addresses through `node`, which gets a service on each with `keys`. Starts no process.
fn prepare([client, node, a, b]: &[Host; 4], keys: &str) {
    for host in [client, node, a, b] {
        host.add_ipv6().unwrap();
        configure(host, "");
    }
    client
        .run(&format!("ip route add {V4} via {}; ip route add {V6} via {}", node.ip(), node.ipv6()))
        .unwrap();
    let backends = [a, b].map(|host| format!("'{}:80', '[{}]:80'", host.ip(), host.ipv6())).join(", ");
    let services =
        [V4, V6].map(|ip| format!("{{ listen = '{}', pool = 'web', {keys} }}", SocketAddr::new(ip, 80)));
    let pool = format!("pool.web = {{ backends = [{backends}], probe.kind = 'tcp' }}");
    configure(node, &format!("{pool}\nkernel_l4 = [{}]", services.join(", ")));
}

fn edit_config(host: &Host, sed_script: &str) {
    host.run(&format!("sed -i '{sed_script}' {:?}", host.dir().join("seawall.toml"))).unwrap();
}

fn enable_forwarding(node: &Host) {
    node.run("cd /proc/sys/net; for v in ipv4 ipv6; do echo 1 > $v/conf/all/forwarding; done").unwrap();
}

fn add_virtual_addresses(backend: &Host) {
    backend.run(&format!("ip address add {V4} dev lo; ip address add {V6} dev lo")).unwrap();
}

/// Waits until both Maglev tables have exactly `backends`.
#[track_caller]
fn wait_for_table(node: &Host, backends: &[&Host]) {
    eventually("the Maglev tables have the backends", || {
        let status = node.run("curl -sS http://127.0.0.1:8081/kernel-l4").unwrap();
        let has = |host: &&Host| {
            status.contains(&format!("\"{}:80\"", host.ip()))
                && status.contains(&format!("[{}]", host.ipv6()))
        };
        backends.iter().all(has) && status.matches("entries").count() == 2 * backends.len()
    });
}

/// Connections to both addresses, each with the backend that serves it.
fn open(client: &Host) -> Vec<(TcpStream, String)> {
    let streams = [V4, V6].into_iter().flat_map(|ip| (0..FLOWS).map(move |_| connect(client, (ip, 80))));
    streams.map(|stream| (ask(&stream).unwrap().0, stream)).map(|(name, stream)| (stream, name)).collect()
}

#[track_caller]
fn assert_served_by(connections: &[(TcpStream, String)], backends: &[&str]) {
    for family in connections.chunks(FLOWS) {
        assert_eq!(Vec::from_iter(BTreeSet::from_iter(family.iter().map(|(_, name)| name))), backends);
    }
    for (stream, name) in connections {
        assert_eq!(&ask(stream).unwrap().0, name);
    }
}

/// The client's IPv4 and IPv6 address, as a backend sees them.
fn seen_addresses(client: &Host) -> [IpAddr; 2] {
    [V4, V6].map(|ip| ask(&connect(client, (ip, 80))).unwrap().1)
}

fn addresses(host: &Host) -> [IpAddr; 2] {
    [host.ip().into(), host.ipv6().into()]
}

/// Removes a backend and adds it again, and restarts the node's process. No connection may notice.
fn change_backends([client, node, a, b]: &[Host; 4], up: Process, mut up_b: Process) -> [Process; 2] {
    let mut to_both = open(client);
    assert_served_by(&to_both, &["a", "b"]);
    for address in addresses(b) {
        cli(node, &format!("drain {}", SocketAddr::new(address, 80)));
    }
    wait_for_table(node, &[a]);
    assert_served_by(&to_both, &["a", "b"]);
    let to_a = open(client);
    for address in addresses(b) {
        cli(node, &format!("drain {} --undo", SocketAddr::new(address, 80)));
    }
    wait_for_table(node, &[a, b]);
    drop(up);
    assert_served_by(&to_a, &["a"]);
    let up = start(node);
    wait_for_table(node, &[a, b]);
    assert_served_by(&to_a, &["a"]);

    up_b.kill().unwrap();
    wait_for_table(node, &[a]);
    assert_served_by(&open(client), &["a"]);
    to_both.retain(|(_, name)| name == "a");
    assert_served_by(&to_both, &["a"]);
    drop(up_b);
    let up_b = start(b);
    wait_for_table(node, &[a, b]);
    [up, up_b]
}

#[test]
fn nat_follows_health_keeps_connections_and_leaves_other_rules_alone() {
    needs!(CURL, HOSTS, NFTABLES);
    let (_, hosts) = &rig(HOSTS);
    let [client, node, a, b] = hosts;
    prepare(hosts, "mode = 'nat'");
    node.run("cd /proc/sys/net; for v in ipv4 ipv6; do echo 0 > $v/conf/all/forwarding; done").unwrap();
    assert_contains(&try_start(node).unwrap_err().to_string(), &["net.ipv4.conf.all.forwarding = 1"]);
    enable_forwarding(node);
    let firewall = "add table inet own; add chain inet own c; add rule inet own c tcp dport 9 drop";
    let foreign = node.run(&format!("nft '{firewall}'; nft list ruleset")).unwrap();
    let [_up_a, up_b, up] = [a, b, node].map(start);
    wait_for_table(node, &[a, b]);
    assert_eq!(seen_addresses(client), addresses(node));
    assert_contains(&cli(node, "kernel-l4"), &["203.0.113.10:80/tcp", "10.0.0.3:80", "50.0 %"]);
    assert_contains(&metrics(node), &["kernel_l4_in_sync{service=\"203.0.113.10:80/tcp\"} 1"]);
    let [up, _up_b] = change_backends(hosts, up, up_b);

    node.run("nft delete table ip seawall_tcp_203_0_113_10_80").unwrap();
    eventually("the table is restored", || node.run("nft list tables").unwrap().contains("203_0_113_10"));
    assert_served_by(&open(client), &["a", "b"]);

    // Without source NAT, the backends must route their replies through the node.
    edit_config(node, "s/mode =/snat = false, &/g");
    node.run(&format!("kill -HUP {}", up.pid())).unwrap();
    eventually("both services are rewritten", || {
        !node.run("nft -t list ruleset").unwrap().contains("masquerade")
    });
    for backend in [a, b] {
        let ([v4, v6], [via4, via6]) = (addresses(client), addresses(node));
        backend.run(&format!("ip route add {v4} via {via4}; ip route add {v6} via {via6}")).unwrap();
    }
    assert_eq!(seen_addresses(client), addresses(client));

    drop(up);
    configure(node, "");
    let _up = start(node);
    eventually("only the other table is left", || node.run("nft -t list ruleset").unwrap() == foreign);
}

#[test]
fn direct_server_return_bypasses_the_node_and_keeps_connections() {
    needs!(CURL, HOSTS, NFTABLES);
    let (network, hosts) = &rig(HOSTS);
    let [client, node, a, b] = hosts;
    prepare(hosts, "mode = 'dsr', interface = 'eth0'");
    [a, b].into_iter().for_each(add_virtual_addresses);
    let [_up_a, up_b, up] = [a, b, node].map(start);
    wait_for_table(node, &[a, b]);
    let counter = format!(
        "add table netdev own; add chain netdev own c {{ type filter hook ingress device eth0 priority -1; }}
        add rule netdev own c ip saddr {V4} counter; add rule netdev own c ip6 saddr {V6} counter"
    );
    node.run(&format!("nft '{counter}'")).unwrap();
    network.cut(&[node], &[client]).unwrap();
    assert_eq!(seen_addresses(client), addresses(client));
    // A connection is remembered for long only while it is open.
    let stream = connect(client, (V4, 80));
    ask(&stream).unwrap();
    let key = format!(" . {} ", stream.local_addr().unwrap().port());
    let is_long_lived = || {
        let flows = node.run("nft list map netdev seawall_tcp_203_0_113_10_80 flows").unwrap();
        let (_, expiry) = flows.split_once(&key).and_then(|(_, rest)| rest.split_once("expires ")).unwrap();
        expiry.starts_with("14m") || expiry.starts_with("15m")
    };
    assert!(is_long_lived());
    drop(stream);
    eventually("the closed connection expires soon", || !is_long_lived());
    let [up, _up_b] = change_backends(hosts, up, up_b);
    assert_eq!(node.run("nft list table netdev own").unwrap().matches("packets 0 ").count(), 2);

    // A reload that the kernel could not follow is rejected, and the rules stay.
    node.run("cd /proc/sys/net; for v in ipv4 ipv6; do echo 0 > $v/conf/all/forwarding; done").unwrap();
    for (edit, problem) in [
        ("s/eth0/eth9/g", "there is no interface eth9"),
        ("s/dsr., interface = .eth9/nat/g", "NAT needs forwarding"),
    ] {
        edit_config(node, edit);
        node.run(&format!("kill -HUP {}", up.pid())).unwrap();
        eventually(problem, || node.run("curl -sS http://127.0.0.1:8081/config").unwrap().contains(problem));
        assert_served_by(&open(client), &["a", "b"]);
    }
}

#[test]
fn path_mtu_errors_reach_the_backend_with_direct_server_return() {
    needs!(CURL, HOSTS, NFTABLES);
    let (_, [client, node, a, b, gateway]) = &rig(["client", "node", "a", "b", "gateway"]);
    prepare(&[client, node, a, b].map(Host::clone), "mode = 'dsr', interface = 'eth0'");
    // Replies pass a gateway that has a small MTU towards the client.
    gateway.add_ipv6().unwrap();
    enable_forwarding(gateway);
    for (family, ip) in [V4, V6].into_iter().enumerate() {
        let [client, node, via] = [client, node, gateway].map(|host| addresses(host)[family]);
        gateway
            .run(&format!("ip route add {client} dev eth0 mtu lock 1280; ip route add {ip} via {node}"))
            .unwrap();
        for backend in [a, b] {
            backend.run(&format!("ip route add {client} via {via}")).unwrap();
        }
    }
    for backend in [a, b] {
        add_virtual_addresses(backend);
        let padding = format!("response_headers.set.x-padding = \"{}\", ", "x".repeat(1_400));
        edit_config(backend, &format!("s/redirect.to/{padding}&/"));
    }
    let _up = [a, b, node].map(start);
    wait_for_table(node, &[a, b]);
    // One connection at a time, and each must learn the MTU again.
    for ip in [V4, V6].repeat(6) {
        let name = ask(&connect(client, (ip, 80))).unwrap().0;
        let (backend, to) = (if name == "a" { a } else { b }, addresses(client)[usize::from(ip.is_ipv6())]);
        let route = backend
            .run(&format!("ip route get {to} from {ip}; ip route flush cache; ip -6 route flush cache"));
        assert_contains(&route.unwrap(), &["mtu 1280"]);
    }
}

#[test]
fn udp_flows_leave_a_drained_backend_in_both_modes() {
    needs!(CURL, HOSTS, NFTABLES);
    for keys in ["mode = 'nat'", "mode = 'dsr', interface = 'eth0'"] {
        let (_, hosts) = &rig(HOSTS);
        let [client, node, a, b] = hosts;
        prepare(hosts, &format!("protocol = 'udp', {keys}"));
        enable_forwarding(node);
        let is_dsr = keys.contains("dsr");
        if is_dsr {
            [a, b].into_iter().for_each(add_virtual_addresses);
        }
        // The pool's checks use TCP.
        let _checked = [a, b].map(|host| host.enter(|| TcpListener::bind("[::]:80")).unwrap().unwrap());
        let _up = start(node);
        wait_for_table(node, &[a, b]);
        for (family, ip) in [V4, V6].into_iter().enumerate() {
            let bind = |host: &Host, ip: IpAddr, port| {
                let socket = host.enter(|| UdpSocket::bind((ip, port))).unwrap().unwrap();
                socket.set_nonblocking(true).map(|()| socket).unwrap()
            };
            let servers =
                [a, b].map(|host| bind(host, if is_dsr { ip } else { addresses(host)[family] }, 80));
            let flows: Vec<_> = (0..FLOWS).map(|_| bind(client, addresses(client)[family], 0)).collect();
            let backends = || BTreeSet::from_iter(flows.iter().map(|flow| exchange(flow, ip, &servers)));
            assert_eq!(backends(), [0, 1].into());
            let gone = SocketAddr::new(addresses(b)[family], 80);
            cli(node, &format!("drain {gone}"));
            eventually("the backend has left", || !cli(node, "kernel-l4").contains(&gone.to_string()));
            assert_eq!(backends(), [0].into(), "{keys}");
        }
    }
}

/// Sends a datagram to `ip` and has it answered. Returns the index of the server that did.
fn exchange(flow: &UdpSocket, ip: IpAddr, servers: &[UdpSocket]) -> u8 {
    flow.connect((ip, 80)).and_then(|()| flow.send(b"?")).unwrap();
    let mut reply = [0];
    eventually("the reply arrives", || {
        for (index, server) in (0..).zip(servers) {
            if let Ok((_, from)) = server.recv_from(&mut [0]) {
                server.send_to(&[index], from).unwrap();
            }
        }
        flow.recv(&mut reply).is_ok()
    });
    reply[0]
}
