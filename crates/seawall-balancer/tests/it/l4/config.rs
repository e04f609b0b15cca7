//! What the configuration check accepts.

use seawall_balancer::Config;
use seawall_net::listeners::Purpose;

fn config(listener: &str, pool: &str) -> Config {
    let listen = if listener.contains("listen =") { "" } else { "listen = '127.0.0.1:53'" };
    let backends = if pool.contains("backends =") { "" } else { "backends = ['127.0.0.1:5353']" };
    toml::from_str(&format!("[[listener]]\nname = 'l4'\n{listen}\n{listener}\n[pool.p]\n{backends}\n{pool}"))
        .unwrap()
}

const TCP: &str = "protocol = 'tcp'\npool = 'p'\n";
const UDP: &str = "protocol = 'udp'\npool = 'p'\n";
const TLS: &str = "protocol = 'tls-passthrough'\npool = 'p'\n";

#[test]
fn each_mistake_is_one_error_at_its_key() {
    for (base, listener, pool, key) in [
        ("", "protocol = 'tcp'", "", "listener[0].pool"),
        ("", "protocol = 'tls-passthrough'", "", "listener[0].pool"),
        ("", "protocol = 'tcp'\npool = 'q'", "", "listener[0].pool"),
        ("", "pool = 'p'", "", "listener[0].pool"),
        ("", "idle_timeout = '1s'", "", "listener[0].idle_timeout"),
        (TCP, "idle_timeout = '0s'", "", "listener[0].idle_timeout"),
        (TCP, "sni = { a = 'p' }", "", "listener[0].sni"),
        (TLS, "sni = { a = 'q' }", "", "listener[0].sni"),
        (TLS, "sni = { '*' = 'p' }", "", "listener[0].sni"),
        (TLS, "sni = { a = 'p', A = 'p' }", "", "listener[0].sni"),
        (TLS, "client_ca_file = 'ca.pem'", "", "listener[0].client_ca_file"),
        (TCP, "proxy_protocol = true", "", "listener[0].proxy_protocol"),
        (UDP, "proxy_protocol = true", "", "listener[0].proxy_protocol"),
        (UDP, "listen = '0.0.0.0:53'", "", "listener[0].listen"),
        (TCP, "listen = '127.0.0.1:8080'", "", "listener[0].listen"),
        (TCP, "", "backends = ['127.0.0.1:53']", "pool.p.backends"),
        (UDP, "", "backends = ['127.0.0.1:53']", "pool.p.backends"),
        (UDP, "", "backends = ['unix:socket']", "pool.p.backends"),
        (UDP, "", "proxy_protocol = 'v2'", "pool.p.proxy_protocol"),
        ("", "", "proxy_protocol = 'v1'\nprotocol = 'http2'", "pool.p.proxy_protocol"),
        (TCP, "", "protocol = 'http2'", "pool.p.protocol"),
        ("", "access = [{ deny = 'all' }]", "", "listener[0].access"),
        (UDP, "", "backend_in_flight_max = 1", "pool.p.backend_in_flight_max"),
        (TCP, "", "queue_max = 1", "pool.p.backend_in_flight_max"),
        (TCP, "", "close_on_down = true\nprobe.kind = 'none'", "pool.p.close_on_down"),
        (TCP, "", "probe = { kind = 'postgres', path = '/primary' }", "pool.p.probe.path"),
        (TCP, "", "probe.kind = 'mysql'", "pool.p.probe.user"),
        (TCP, "", "probe.kind = 'expect'", "pool.p.probe.expect"),
        (TCP, "", "probe.send = 'PING'", "pool.p.probe.kind"),
        (TLS, "", "tls = {}", "pool.p.tls"),
        (TCP, "", "algorithm = 'hash'\nhash_on = 'path'", "pool.p.hash_on"),
        (TCP, "", "sticky_cookie = 'id'", "pool.p.sticky_cookie"),
        (TCP, "", "[[route]]\nhost = '*'\npool = 'p'\nlisteners = ['l4']", "route[0].listeners"),
    ] {
        let errors = config(&format!("{base}{listener}"), pool).check();
        assert!(
            matches!(&errors[..], [error] if error.starts_with(&format!("balancer.{key}: "))),
            "{key}: {errors:?}"
        );
    }
}

#[test]
fn udp_and_tcp_have_separate_ports_and_http_may_share_a_pool() {
    for (base, listener, pool) in [
        (UDP, "listen = '127.0.0.1:8080'", ""),
        (UDP, "listen = '127.0.0.1:8081'", "backends = ['127.0.0.1:8080']"),
        (TCP, "", "sticky_cookie = 'id'\n[[route]]\nhost = '*'\npool = 'p'"),
    ] {
        assert_eq!(config(&format!("{base}{listener}"), pool).check(), [""; 0]);
    }
}

#[test]
fn only_passthrough_counts_as_encrypted() {
    let purposes = [TCP, UDP, TLS].map(|listener| config(listener, "").listener[0].purpose());
    assert_eq!(purposes, [Purpose::Proxy, Purpose::Proxy, Purpose::Sealed]);
}
