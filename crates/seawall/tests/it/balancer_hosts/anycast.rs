//! Anycast, with BIRD on each node and as the router. Every check reads the router's kernel routes.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;

use seawall_rig::hosts::Router;
use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;

use super::edge::{KillOnDrop, V4, V6, ask, cli, configure, connect, metrics, start};
use super::fixture::read;
use crate::harness::{assert_contains, binary, eventually};

fn configure_node(node: &Host, router: &Router, keys: &str) {
    // A loaded machine can delay BFD's packets; the drill judges the default timers.
    let anycast = router.anycast_keys(node, &[V4, V6], true) + "bfd_interval = '2s'\nhold_down = '200ms'\n";
    configure(node, &format!("pool.app.backends = ['127.0.0.1:3000']\n[balancer.anycast]\n{anycast}{keys}"));
}

/// The node is healthy for as long as this socket is open.
fn backend(node: &Host) -> TcpListener {
    let listener = node.enter(|| TcpListener::bind("127.0.0.1:3000")).unwrap().unwrap();
    // Nothing accepts the health checks' connections.
    rustix::net::listen(&listener, 4096).unwrap();
    listener
}

#[track_caller]
fn wait_for_routes(router: &Router, nodes: &[&Host]) {
    let names: Vec<&str> = nodes.iter().map(|node| node.name()).collect();
    let has_routes = || [V4, V6].iter().all(|ip| router.routes_to(*ip, nodes).unwrap());
    eventually(&format!("the router sends to {names:?}"), has_routes);
}

#[track_caller]
fn wait_for_status(node: &Host, text: &str) {
    eventually(text, || cli(node, "anycast status").contains(text));
}

#[test]
fn routes_follow_health_and_the_operator() {
    needs!(BIRD, CURL, HOSTS);
    let [client, gateway, a, b] = &network(["client", "gateway", "a", "b"]);
    let router = &Router::start(gateway, &[a, b]).unwrap();
    router.add_client(client).unwrap();
    let _birds = [a, b].map(|node| Router::start_peer(node).unwrap());
    let [backend_a, backend_b] = [a, b].map(backend);
    [a, b].iter().for_each(|node| configure_node(node, router, "lease = '20s'"));
    let [mut up_a, _up_b] = [a, b].map(start);
    wait_for_routes(router, &[a, b]);
    for ip in [V4, V6] {
        let names: BTreeSet<String> = (0..40).map(|_| ask(&connect(client, (ip, 80))).unwrap().0).collect();
        assert_eq!(Vec::from_iter(names), ["a", "b"]);
    }
    wait_for_status(a, "203.0.113.10/32, 2001:db8::10/128: announced (healthy)");
    for line in [
        "bgp_up{neighbor=\"10.0.0.2\"} 1",
        "bfd_up{neighbor=\"fd00::2\"} 1",
        "state{state=\"announced\"} 1",
        "bird_error 0",
    ] {
        eventually(line, || metrics(a).contains(&format!("seawall_balancer_anycast_{line}")));
    }

    assert_contains(&cli(a, "anycast withdraw"), &["withdrawn (withdrawn by an operator)"]);
    wait_for_routes(router, &[b]);
    up_a.kill().unwrap();
    drop(up_a);
    let _up_a = start(a);
    assert_contains(&cli(a, "anycast status"), &["withdrawn by an operator"]);
    cli(a, "anycast announce");
    wait_for_routes(router, &[a, b]);
    assert_contains(&cli(a, "config audit"), &["withdraw", "announce"]);

    drop(backend_a);
    wait_for_routes(router, &[b]);
    wait_for_status(a, "last-resort (no pool has a backend that is up)");
    drop(backend_b);
    wait_for_routes(router, &[a, b]);
    let _backend_a = backend(a);
    wait_for_routes(router, &[a]);
}

#[test]
fn announcement_ends_with_the_process_and_returns_with_bird() {
    needs!(BIRD, HOSTS);
    let [gateway, node] = &network(["gateway", "node"]);
    let router = &Router::start(gateway, &[node]).unwrap();
    configure_node(node, router, "lease = '2s'\nwhen_unhealthy = 'withdraw'");
    let first_backend = backend(node);
    let mut up = start(node);
    wait_for_status(node, "unknown (healthy)");
    let mut bird = Router::start_peer(node).unwrap();
    wait_for_routes(router, &[node]);

    up.pause().unwrap();
    wait_for_routes(router, &[]);
    up.resume().unwrap();
    wait_for_routes(router, &[node]);

    bird.kill().unwrap();
    wait_for_routes(router, &[]);
    drop(bird);
    let _bird = Router::start_peer(node).unwrap();
    wait_for_routes(router, &[node]);

    drop(first_backend);
    wait_for_routes(router, &[]);
    let _backend = backend(node);
    wait_for_routes(router, &[node]);

    up.kill().unwrap();
    wait_for_routes(router, &[]);
}

#[test]
fn upgrade_keeps_the_route_and_a_stop_withdraws_it_before_the_ports_close() {
    needs!(BIRD, HOSTS);
    let [gateway, node] = &network(["gateway", "node"]);
    let _successor = KillOnDrop(node);
    let router = &Router::start(gateway, &[node]).unwrap();
    configure_node(node, router, "lease = '1m'\nwithdraw_delay = '5m'");
    let (_backend, _bird, mut up) = (backend(node), Router::start_peer(node).unwrap(), start(node));
    wait_for_routes(router, &[node]);
    wait_for_status(node, "announced (healthy)");

    let changes = router.route_changes(node);
    node.run(&format!("kill -USR2 {}", up.pid())).unwrap();
    eventually("the old process has exited", || up.check_alive().is_err());
    wait_for_status(node, "announced (healthy)");
    assert_eq!(router.route_changes(node), changes, "{}", read(gateway, "bird.stderr"));

    node.run(&format!("kill -TERM {}", read(node, "data/seawall.pid"))).unwrap();
    wait_for_routes(router, &[]);
    assert_eq!(router.route_changes(node), changes + 2);
    assert_eq!(ask(&connect(gateway, (node.ip(), 80))).unwrap().0, "node");
}

#[test]
fn missing_capability_and_missing_include_are_explained() {
    needs!(BIRD, HOSTS);
    let [gateway, node] = &network(["gateway", "node"]);
    let router = &Router::start(gateway, &[node]).unwrap();
    configure_node(node, router, "");
    let mut unprivileged = node.command("setpriv");
    unprivileged.args(["--bounding-set", "-net_admin"]).arg(binary()).args(["up", "balancer"]);
    let output = unprivileged.current_dir(node.dir()).output().unwrap();
    assert!(!output.status.success());
    assert_contains(&String::from_utf8_lossy(&output.stderr), &["needs CAP_NET_ADMIN"]);

    let _bird = Router::start_peer(node).unwrap();
    fs::write(node.dir().join("bird.conf"), "protocol device {}\n").unwrap();
    let (_backend, _up) = (backend(node), start(node));
    wait_for_status(node, "bird.conf does not include");
    wait_for_status(node, "no-session (healthy)");
}
