//! HTTP/2 with curl and nghttp2 as clients and nginx as the backend.

use std::net::SocketAddr;

use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::servers::program::Program;

use super::origin::Origin;
use super::peers::{Peer, run};
use super::{balancer, balancer_for};
use crate::fixture::wait_until;

const CURL: Program = Program { name: "curl" };
const NGHTTP: Program = Program { name: "nghttp" };
const H2LOAD: Program = Program { name: "h2load" };

fn h2c_backend(addr: SocketAddr, directives: &str) -> Peer {
    Peer::nginx(addr, "http2", &format!("{directives} return 200 $server_protocol;"))
}

/// Sends 2,000 requests, 40 at a time. All must succeed.
fn load(proxy: SocketAddr, args: &[&str]) {
    let url = format!("http://{proxy}/");
    let report = run(H2LOAD, &[&["-n", "2000", "-c", "2", "-m", "20", "-N", "20", &url], args].concat());
    assert!(report.contains("2000 succeeded") && report.contains("2000 2xx"), "{report}");
}

#[test]
fn large_bodies_cross_http2_in_both_directions() {
    needs!(CURL, NGHTTP);
    let (origin, body) = (Origin::start(), "0123456789".repeat(300_000));
    origin.respond_with("$OKContent-Length: 3000000||<300000*0123456789>");
    let second = balancer_for(origin.addr);
    let fixture = balancer("", "http2", &[("*", &[second.data])]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &body).unwrap();
    let (path, url) = (file.path().to_str().unwrap(), format!("http://{}/", fixture.data));
    for (client, args) in [
        (CURL, ["-sS", "--noproxy", "*", "-m", "20", "--http2-prior-knowledge", "-T", path, &url].as_slice()),
        (NGHTTP, &["-t", "20", "--padding", "100", "-d", path, &url]),
        (NGHTTP, &["-t", "20", "--no-content-length", "--trailer", "sum: 1", "-w", "12", "-d", path, &url]),
    ] {
        assert!(run(client, args) == body, "{args:?}");
        assert!(origin.take_requests()[0].body == body.as_bytes(), "{args:?}");
    }
}

#[test]
fn curl_can_send_json_in_a_query() {
    needs!(CURL);
    let origin = Origin::start();
    let fixture = balancer_for(origin.addr);
    // Only the long one is shorter in Huffman code.
    for path in ["e".to_owned(), "e".repeat(300)] {
        let url = format!(r#"http://{}/{path}?q={{"a":1}}"#, fixture.data);
        run(CURL, &["-gsS", "--noproxy", "*", "-m", "20", "--http2-prior-knowledge", &url]);
        assert_eq!(origin.take_requests()[0].word(1), format!("/{path}?q={{%22a%22:1}}"));
    }
}

#[test]
fn backend_limits_on_requests_and_streams_fail_no_post() {
    needs!(NGHTTP, NGINX);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "hi").unwrap();
    for directives in ["keepalive_requests 100;", "http2_max_concurrent_streams 4;"] {
        let nginx = h2c_backend(free_address().unwrap(), directives);
        let fixture = balancer("", "http2", &[("*", &[nginx.addr])]);
        load(fixture.data, &["-d", file.path().to_str().unwrap()]);
        assert_eq!(fixture.get("/").into_text(), "HTTP/2.0");
    }
}

#[test]
fn backend_restart_fails_no_request() {
    needs!(NGHTTP, NGINX);
    let addrs = [free_address().unwrap(), free_address().unwrap()];
    let [first, _second] = addrs.map(|addr| h2c_backend(addr, ""));
    let fixture = balancer("", "http2", &[("*", &addrs)]);
    let proxy = fixture.data;
    let client = std::thread::spawn(move || load(proxy, &[]));
    wait_until("requests are in flight", || fixture.in_flight() > 0 || client.is_finished());
    drop(first);
    let _first = h2c_backend(addrs[0], "");
    client.join().unwrap();
}
