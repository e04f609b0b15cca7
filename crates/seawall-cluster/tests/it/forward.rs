//! Forwarding to the leader, and routes for peers only, between real HTTP ports.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{any, get};
use bytes::Bytes;
use http::{HeaderMap, Request};
use seawall_cluster::forward::Forwarder;
use seawall_cluster::lease::TTL;
use seawall_cluster::peers;
use seawall_net::admission::Admission;
use seawall_net::client::Client;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::Host;
use seawall_net::listeners::{Bound, Exposure, Listeners, Purpose};
use seawall_net::node::Node;
use seawall_net::problem::Problem;
use seawall_net::server::{Limits, Server};
use seawall_net::tls::{ClientOptions, NodeTls, client_config};
use seawall_net::transport::Connector;
use seawall_policy::Wall;
use seawall_testkit::http::request;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::{HANG, eventually};
use tokio::net::TcpListener;

use crate::election::{Member, Store};

fn bind(host: &Host) -> Bound {
    host.listeners.tcp("test", SocketAddr::from(([127, 0, 0, 1], 0)), Purpose::Proxy).unwrap()
}

pub(crate) fn serve(general: Router, bound: Bound, host: &Host) -> SocketAddr {
    let (admission, limits) =
        (Admission::new(64, &host.metrics), Limits { deadline: HANG, ..Limits::default() });
    let server = Server { exchange: Arc::new(RouterOnly), general, admission, limits, ops: None };
    let (addr, serving) = (bound.addr, host.clone());
    host.tasks.critical("serve", async move { _ = server.serve(bound, &serving).await });
    addr
}

/// Serves a route that returns the process's name and what it received.
fn serve_echo(name: &'static str, member: &Member, bound: Bound) -> SocketAddr {
    let echo = async move |headers: HeaderMap, body: Bytes| {
        let header = |name| headers.get(name).map_or("-", |value| value.to_str().unwrap());
        format!("{name}|{}|{}|{}", header("authorization"), header("x-forwarded-for"), body.len())
    };
    let router = Router::new().fallback(any(echo)).layer(DefaultBodyLimit::disable());
    let forwarder =
        Forwarder::new(member.leadership.clone(), &member.host).with_generated_keys(|path| path == "/keyed");
    serve(forwarder.with_stale_reads(|method, _| method.is_safe()).wrap(router), bound, &member.host)
}

#[tokio::test]
async fn standby_forwards_credentials_client_addresses_and_bodies_once() {
    let store = Store::new();
    let bound = bind(&seawall_testkit::host("test"));
    let (a, _) = store.join(&bound.addr.to_string()).await;
    let (b, _) = store.join("b").await;
    let (leader, standby) = (serve_echo("a", &a, bound), serve_echo("b", &b, bind(&b.host)));
    let client = Client::for_peers(&b.host);
    for size in [0, 10, 3 << 20] {
        let post = Request::post("/").header("host", "test").header("authorization", "Bearer secret");
        let post = post.header("x-forwarded-for", "192.0.2.1").body(vec![b'x'; size].into()).unwrap();
        let response = client.call(standby, post, HANG, 1024).await.unwrap();
        assert_eq!(response.body(), &format!("a|Bearer secret|192.0.2.1|{size}"));
    }
    let again = request(standby, "GET", "/", "Seawall-Forwarded: true\r\n", b"").await;
    assert_eq!((again.status, &*again.error_code()), (503, "standby"));

    assert_eq!(request(leader, "GET", "/", "", b"").await.header("seawall-stale"), None);
    store.clock.advance(TTL);
    assert_eq!(request(leader, "GET", "/", "", b"").await.header("seawall-stale"), Some("true"));
}

#[tokio::test]
async fn requests_to_a_silent_leader_end_when_it_is_replaced() {
    let store = Store::new();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    store.set_row("silent", &silent.local_addr().unwrap().to_string(), Wall(0));
    let (b, mut election) = store.join("b").await;
    let standby = serve_echo("b", &b, bind(&b.host));
    let take_over = async {
        let mut received = Vec::new();
        for _ in 0..4 {
            let (connection, _) = silent.accept().await.unwrap();
            connection.peek(&mut [0]).await.unwrap();
            received.push(connection);
        }
        store.clock.advance(TTL);
        election.poll().await;
        received
    };
    let (read, keyed, generated, unkeyed, _open) = tokio::join!(
        request(standby, "GET", "/", "", b""),
        request(standby, "POST", "/", "Idempotency-Key: k\r\n", b"abc"),
        request(standby, "POST", "/keyed", "", b"abcd"),
        request(standby, "POST", "/", "", b"abc"),
        take_over,
    );
    assert_eq!((read.text(), keyed.text(), generated.text()), ("b|-|-|0", "b|-|-|3", "b|-|-|4"));
    assert_eq!((unkeyed.status, &*unkeyed.error_code()), (503, "unknown_outcome"));
}

#[tokio::test]
async fn request_that_outlasts_the_term_is_sent_again() {
    let store = Store::new();
    let bound = bind(&seawall_testkit::host("test"));
    let (a, _) = store.join(&bound.addr.to_string()).await;
    let (b, _) = store.join("b").await;
    let is_fenced = Arc::new(AtomicBool::new(true));
    let fenced_once = async move || match is_fenced.swap(false, Ordering::SeqCst) {
        true => Err(Problem::unavailable("fenced").with_code("standby")),
        false => Ok("written"),
    };
    let router = Router::new().fallback(fenced_once);
    serve(Forwarder::new(a.leadership.clone(), &a.host).wrap(router), bound, &a.host);
    let standby = serve_echo("b", &b, bind(&b.host));
    assert_eq!(request(standby, "POST", "/", "", b"").await.text(), "written");
}

#[tokio::test]
async fn request_without_a_leader_fails_at_its_deadline() {
    let store = Store::new();
    let (a, _) = store.join("a").await;
    let addr = serve_echo("a", &a, bind(&a.host));
    store.clock.advance(TTL);
    let time_passes = eventually("the response", async || {
        store.clock.advance(TTL);
        false
    });
    tokio::select! {
        response = request(addr, "POST", "/", "", b"") => assert_eq!(response.error_code(), "standby"),
        () = time_passes => {}
    }
}

#[tokio::test]
async fn with_tls_restricted_routes_accept_only_direct_calls_from_peers() {
    let (ca, mut node, host) = (Authority::new(), Node::default(), seawall_testkit::host("test"));
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(&ca), host.clock.clone()).unwrap());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host };
    let router = Router::new().route("/private/x", get(async || "")).route("/public", get(async || ""));
    let addr = serve(peers::restrict(router, "/private/", &host), bind(&host), &host);
    let options = ClientOptions { ca_file: Some(ca.ca_file().into()), ..ClientOptions::default() };
    let anonymous = Connector::tls(client_config(&options).unwrap(), "localhost".try_into().unwrap());
    let peer = host.node().connector();
    for (connector, path, header, status) in [
        (&peer, "/private/x", "x-other", 200),
        (&peer, "/private/x", "x-forwarded-for", 403),
        (&anonymous, "/private/x", "x-other", 403),
        (&anonymous, "/public", "x-other", 200),
    ] {
        let client = Client::with_connector(host.clock.clone(), host.tasks.clone(), connector.clone());
        let get = Request::get(path).header("host", "test").header(header, "192.0.2.1").body(Bytes::new());
        let response = client.call(addr, get.unwrap(), HANG, 1024).await.unwrap();
        assert_eq!(response.status(), status, "{path} {header}");
    }
}
