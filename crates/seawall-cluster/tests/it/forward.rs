//! Forwarding to the owner, and routes for peers only, between real HTTP ports.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{any, get, post};
use bytes::Bytes;
use http::{HeaderMap, Request};
use seawall_cluster::lease::TTL;
use seawall_cluster::ownership::forward::Forwarder;
use seawall_cluster::ownership::{CallError, RANGES, Range};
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
use seawall_policy::Clock;
use seawall_policy::placement::hash;
use seawall_testkit::http::request;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::HANG;
use tokio::net::TcpListener;

use crate::ownership::{Process, Store, bind};

pub(crate) fn bind_on(host: &Host) -> Bound {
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

/// Serves a route that returns the process's name and what it received. Every request belongs to the first range.
fn serve_echo(name: &'static str, process: &Process, bound: Bound) -> SocketAddr {
    let echo = async move |headers: HeaderMap, body: Bytes| {
        let header = |name| headers.get(name).map_or("-", |value| value.to_str().unwrap());
        format!("{name}|{}|{}|{}", header("authorization"), header("x-forwarded-for"), body.len())
    };
    let router = Router::new()
        .route("/shed", post(async || Problem::overloaded("")))
        .fallback(any(echo))
        .layer(DefaultBodyLimit::disable());
    let forwarder =
        Forwarder::new(process.ownership.clone(), Box::new(|_| Some(Range::FIRST)), &process.host);
    serve(forwarder.with_generated_keys(|path| path == "/keyed").wrap(router), bound, &process.host)
}

/// The first process keeps all ranges, because the second is unhealthy.
async fn owner_and_other(store: &Store, owner_addr: SocketAddr) -> (Process, Process) {
    let (a, b) = (store.join(&owner_addr.to_string()).await, store.join("b").await);
    b.ownership.set_healthy(false);
    // It joined as healthy, so it may first get its share.
    let stepped_down = store.clock.now() + TTL * 2;
    let has_all = || store.clock.now() > stepped_down && a.ranges().len() == RANGES && b.ranges().is_empty();
    store.run_until(&[&a, &b], has_all).await;
    store.settle(&[&a, &b]).await;
    (a, b)
}

#[tokio::test]
async fn credentials_client_addresses_and_bodies_are_forwarded_once() {
    let (store, bound) = (Store::new(None), bind());
    let (a, b) = owner_and_other(&store, bound.addr).await;
    let owner = serve_echo("a", &a, bound);
    let (other, client) = (serve_echo("b", &b, bind()), Client::for_peers(&b.host));
    for size in [0, 10, 3 << 20] {
        let post = Request::post("/").header("host", "test").header("authorization", "Bearer secret");
        let post = post.header("x-forwarded-for", "192.0.2.1").body(vec![b'x'; size].into()).unwrap();
        let response = client.call(other, post, HANG, 1024).await.unwrap();
        assert_eq!(response.headers()["seawall-owner"], hash::of(owner.to_string().as_bytes()).to_string());
        assert_eq!(response.body(), &format!("a|Bearer secret|192.0.2.1|{size}"));
    }
    let live = [&a, &b];
    tokio::select! {
        again = request(other, "GET", "/", "Seawall-Forwarded: true\r\n", b"") => {
            assert_eq!((again.status, &*again.error_code()), (503, "standby"));
        }
        () = store.run_until(&live, || false) => {}
    }
}

#[tokio::test]
async fn requests_to_a_silent_owner_go_to_its_successor_if_they_may_be_repeated() {
    let (store, silent) = (Store::new(None), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (a, b) = owner_and_other(&store, silent.local_addr().unwrap()).await;
    let other = serve_echo("b", &b, bind());
    let take_over = async {
        let mut received = Vec::new();
        while received.len() < 5 {
            let ((connection, _), mut start) = (silent.accept().await.unwrap(), [0; 6]);
            connection.peek(&mut start).await.unwrap();
            // Probes are not counted.
            received.extend((&start != b"GET /-").then_some(connection));
        }
        drop(a);
        store.settle(&[&b]).await;
        received
    };
    let (read, keyed, generated, unkeyed, shed, _open) = tokio::join!(
        request(other, "GET", "/", "", b""),
        request(other, "POST", "/", "Idempotency-Key: k\r\n", b"abc"),
        request(other, "POST", "/keyed", "", b"abcd"),
        request(other, "POST", "/", "", b"abc"),
        request(other, "POST", "/shed", "Idempotency-Key: k\r\n", b"abc"),
        take_over,
    );
    assert_eq!((read.text(), keyed.text(), generated.text()), ("b|-|-|0", "b|-|-|3", "b|-|-|4"));
    assert_eq!((unkeyed.status, &*unkeyed.error_code()), (503, "unknown_outcome"));
    assert_eq!((shed.status, &*shed.error_code()), (503, "unknown_outcome"));
}

#[tokio::test]
async fn protected_routes_need_the_members_key() {
    let (store, bound) = (Store::new(None), bind());
    let (a, b) = owner_and_other(&store, bound.addr).await;
    let addr = serve(a.ownership.protect(Router::new().route("/x", post(async || "done"))), bound, &a.host);
    let owner = b.ownership.view().owner(Range::FIRST).unwrap().clone();
    assert_eq!(b.ownership.call(&owner, "/x", Bytes::new(), HANG, 16).await.unwrap(), "done");
    assert_eq!(request(addr, "POST", "/x", "Authorization: Bearer guess\r\n", b"").await.status, 401);
    assert_eq!(request(addr, "GET", "/x", "", b"").await.status, 405);
}

#[tokio::test]
async fn call_counts_as_not_processed_only_after_a_refusal() {
    let store = Store::new(None);
    let bound = bind();
    let (a, b) = owner_and_other(&store, bound.addr).await;
    let owner = b.ownership.view().owner(Range::FIRST).unwrap().clone();

    let router = Router::new()
        .route("/echo", post(async |body: Bytes| body))
        .route("/shed", post(async || Problem::overloaded("")))
        .route("/unknown", post(async || Problem::outcome_unknown("")))
        .route("/older", post(async || Problem::outcome_unknown("").with_code("unknown_outcome")))
        .route("/late", post(async || Problem::deadline_exceeded("")))
        .route("/garbled", post(async || "not JSON"));
    serve(a.ownership.protect(router), bound, &a.host);

    for (path, expected) in [
        ("/echo", Ok(7_u32)),
        ("/missing", Err(CallError::NotProcessed)),
        ("/shed", Err(CallError::NotProcessed)),
        ("/unknown", Err(CallError::OutcomeUnknown)),
        ("/older", Err(CallError::OutcomeUnknown)),
        ("/late", Err(CallError::OutcomeUnknown)),
        ("/garbled", Err(CallError::OutcomeUnknown)),
    ] {
        assert_eq!(b.ownership.call_json::<u32>(&owner, path, &7, HANG, 1024).await, expected, "{path}");
    }
}

#[tokio::test]
async fn with_tls_restricted_routes_accept_only_direct_calls_from_peers() {
    let (ca, mut node, host) = (Authority::new(), Node::default(), seawall_testkit::host("test"));
    node.tls = Some(NodeTls::load(seawall_testkit::node::files(&ca), host.clock.clone()).unwrap());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host };
    let router = Router::new().route("/private/x", get(async || "")).route("/public", get(async || ""));
    let addr = serve(peers::restrict(router, "/private/", &host), bind_on(&host), &host);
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
