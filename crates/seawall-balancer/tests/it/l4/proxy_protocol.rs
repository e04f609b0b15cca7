//! The PROXY protocol, in and out, with HAProxy and nginx as peers.

use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;

use super::*;
use crate::backend::{Backend, Behavior};

const TRUSTED: &str = "trusted_proxies = ['127.0.0.1']\n";

/// An HTTP listener that takes PROXY headers, with a route to the pool `p`.
fn http(protocol: &str, backend: SocketAddr, pool_keys: &str) -> String {
    format!(
        "{TRUSTED}[[listener]]\nname = 'web'\nlisten = '127.0.0.1:0'\nprotocol = '{protocol}'\nproxy_protocol = true\n\
         [[route]]\nhost = '*'\npool = 'p'\n[pool.p]\nbackends = ['{backend}']\n{pool_keys}\n"
    )
}

/// Sends a request in one segment with its header, and returns the response.
fn get(addr: SocketAddr, header: &str) -> String {
    let (mut client, mut response) = (connect(addr), String::new());
    client
        .write_all(format!("{header}GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").as_bytes())
        .unwrap();
    client.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn client_of_haproxy_becomes_the_forwarded_address() {
    needs!(HAPROXY);
    let (backend, authority) = (Backend::start(Behavior::Respond), Authority::new());
    let issued = authority.issue(&["a.test"]);
    let certificate = format!("[[certificate]]\ncert_file = {:?}\nkey_file = {:?}", issued.cert, issued.key);
    for (protocol, options) in [
        ("http", "send-proxy"),
        ("http", "send-proxy-v2 proxy-v2-options crc32c"),
        ("https", "send-proxy-v2 ssl verify none sni str(a.test)"),
    ] {
        let (fixture, addr) =
            (Fixture::from_toml(&http(protocol, backend.addr, &certificate)), free_address().unwrap());
        let target = fixture.listener(0);
        let _haproxy = Peer::haproxy(
            &format!("listen l\n bind {addr} accept-proxy\n server s {target} {options}"),
            addr,
        );
        for (family, client, own) in
            [("TCP4", "192.0.2.7", "192.0.2.1"), ("TCP6", "2001:db8::7", "2001:db8::1")]
        {
            let response = get(addr, &format!("PROXY {family} {client} {own} 4000 80\r\n"));
            assert!(response.starts_with("HTTP/1.1 200"), "{options}: {response}");
            let head = backend.pop_request().head.to_lowercase();
            assert!(head.contains(&format!("x-forwarded-for: {client}\r\n")), "{options}: {head}");
        }
    }
}

#[test]
fn nginx_and_haproxy_learn_each_client_and_pass_the_probes() {
    needs!(HAPROXY, NGINX);
    let nginx = free_address().unwrap();
    let server = format!(
        "server {{ listen {nginx} proxy_protocol; return 200 '$proxy_protocol_addr $proxy_protocol_port'; }}"
    );
    let (_nginx, haproxy) = (Peer::nginx(&server, nginx), free_address().unwrap());
    let reply = "http-request return status 200 content-type text/plain lf-string '%[src] %[src_port]'";
    let _haproxy =
        Peer::haproxy(&format!("frontend f\n mode http\n bind {haproxy} accept-proxy\n {reply}"), haproxy);
    for (backend, version) in [(nginx, "v1"), (nginx, "v2"), (haproxy, "v1"), (haproxy, "v2")] {
        let keys = format!("proxy_protocol = '{version}'\nprobe.path = '/'");
        let tcp = format!("{TRUSTED}{}", single("tcp", "proxy_protocol = true", &[backend], &keys));
        for config in [tcp, http("http", backend, &keys)] {
            let fixture = Fixture::from_toml(&config);
            fixture.wait_for_pools("the probe passes", |pools| pools[0].backends[0].health == "up");
            for (family, client) in [("TCP4", "192.0.2.7"), ("TCP4", "192.0.2.8"), ("TCP6", "2001:db8::7")] {
                let response =
                    get(fixture.listener(0), &format!("PROXY {family} {client} {client} 4000 80\r\n"));
                assert!(response.ends_with(&format!("\r\n{client} 4000")), "{config}\n{response}");
            }
        }
    }
}

#[test]
fn header_without_addresses_leaves_those_of_the_connection() {
    let origin = Origin::new();
    let config = single("tcp", "proxy_protocol = true", &[origin.addr], "proxy_protocol = 'v1'");
    let fixture = Fixture::from_toml(&format!("{TRUSTED}{config}"));
    for header in [&b"PROXY UNKNOWN\r\n"[..], b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\x03\x04\0\0"] {
        let mut client = connect(fixture.listener(0));
        header.chunks(1).for_each(|byte| client.write_all(byte).unwrap());
        let (mut backend, from, to) =
            (origin.accept(), client.local_addr().unwrap().port(), fixture.listener(0).port());
        assert_receives(&mut backend, format!("PROXY TCP4 127.0.0.1 127.0.0.1 {from} {to}\r\n").as_bytes());
        assert_relays(&mut client, &mut backend);
    }
}

#[test]
fn header_is_required_in_time_and_only_from_a_trusted_proxy() {
    let origin = Origin::new();
    for (keys, input, end) in [
        ("trusted_proxies = ['127.0.0.2']\n", "PROXY UNKNOWN\r\n", "UntrustedProxy"),
        (TRUSTED, "GET / HTTP/1.0\r\n\r\n", "BadProxyHeader"),
        (&format!("{TRUSTED}head_timeout = '100ms'\n"), "PROXY TCP4", "BadProxyHeader"),
    ] {
        let tcp = single("tcp", "proxy_protocol = true", &[origin.addr], "");
        for config in [tcp, http("http", origin.addr, "probe.kind = 'none'").replace(TRUSTED, "")] {
            let fixture = Fixture::from_toml(&format!("{keys}{config}"));
            let mut client = connect(fixture.listener(0));
            drop(client.write_all(input.as_bytes()));
            assert_closed(&mut client);
            wait_for_ends(&fixture, end, 1);
        }
    }
    assert!(origin.listener.accept().is_err());
}
