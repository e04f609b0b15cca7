//! HTTP ports and clients of a process that has a certificate.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use seawall_net::admission::Admission;
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::host::{Host, State, chain};
use seawall_net::listeners::{Exposure, Listeners, Purpose};
use seawall_net::node::Node;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use seawall_net::tasks::Tasks;
use seawall_net::tls::{ClientOptions, NodeFiles, NodeTls, PEER_NAME, client_config};
use seawall_net::transport::{Connector, Stream};
use seawall_testkit::node::files;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{FastPath, HANG, TestServer, host};

fn load(files: NodeFiles) -> Result<Arc<NodeTls>, String> {
    NodeTls::load(files, Arc::new(SystemClock::new())).map_err(|error| error.to_string())
}

fn serve(tls: &Arc<NodeTls>) -> TestServer {
    let mut node = Node::default();
    node.tls = Some(tls.clone());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() };
    TestServer::on_host(host, Limits::default(), |host| Admission::new(8, &host.metrics))
}

async fn get(server: &TestServer, connector: Connector) -> Result<Bytes, String> {
    let client = Client::with_connector(server.host.clock.clone(), server.host.tasks.clone(), connector);
    let request = Request::get("/-/healthy").header("host", "test").body(Bytes::new()).unwrap();
    client.call(server.addr, request, HANG, 1024).await.map(|r| r.into_body()).map_err(|e| chain(&e))
}

fn trusting(ca: &Authority, name: &str) -> Connector {
    let options = ClientOptions { ca_file: Some(ca.ca_file().into()), ..ClientOptions::default() };
    Connector::tls(client_config(&options).unwrap(), name.to_owned().try_into().unwrap())
}

#[tokio::test]
async fn port_serves_peers_and_clients_and_names_the_cause_of_a_refusal() {
    let (ca, foreign) = (Authority::new(), Authority::new());
    let server = serve(&load(files(&ca)).unwrap());
    assert_eq!(get(&server, server.host.node().connector()).await.unwrap(), "ok\n");
    assert_eq!(get(&server, trusting(&ca, "localhost")).await.unwrap(), "ok\n");

    let wrong_name = get(&server, trusting(&ca, "other.test")).await.unwrap_err();
    assert!(wrong_name.contains("not valid for the host name other.test"), "{wrong_name}");
    let unknown = get(&server, Connector::peers(Some(load(files(&foreign)).unwrap()))).await.unwrap_err();
    assert!(unknown.contains("from an unknown CA"), "{unknown}");
    let clear = server.get("/-/healthy").await;
    assert!(clear.starts_with("HTTP/1.1 400 ") && clear.contains("use https://"), "{clear}");
}

#[tokio::test]
async fn holding_port_responds_to_probes_and_leaves_requests_to_the_next_server() {
    let ca = Authority::new();
    let mut node = Node::default();
    node.tls = Some(load(files(&ca)).unwrap());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() };
    let bind =
        |host: &Host| host.listeners.tcp("test.listen", ([127, 0, 0, 1], 0).into(), Purpose::Api).unwrap();
    let addr = bind(&host).addr;

    let old_runtime = tokio::runtime::Runtime::new().unwrap();
    let old_tasks = Tasks::new(old_runtime.handle().clone());
    let old_host = Host { tasks: old_tasks.clone(), ..host.clone() };
    old_tasks.critical("hold", async move {
        let (_state, states) = watch::channel(State::Starting("reopening"));
        let server = Server {
            exchange: Arc::new(FastPath),
            general: axum::Router::new(),
            admission: Admission::new(8, &old_host.metrics),
            limits: Limits::default(),
            ops: Some(Ops::new("test", states, &old_host)),
        };
        match server.hold(&bind(&old_host), &old_host).await {}
    });

    let send = async |request: &[u8]| {
        let mut stream = timeout(HANG, host.node().connector().connect(addr)).await.unwrap().unwrap();
        stream.write_all(request).await.unwrap();
        stream
    };
    let receive = async |mut stream: Stream| {
        let mut response = String::new();
        timeout(HANG, stream.read_to_string(&mut response)).await.unwrap().unwrap();
        response
    };
    let head = b"POST /echo HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
                 Expect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    // On a busy machine, a probe can be late enough to be held.
    eventually("a probe gets 503", async || {
        let probe = send(b"GET /-/ready HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        timeout(Duration::from_secs(2), receive(probe))
            .await
            .is_ok_and(|text| text.starts_with("HTTP/1.1 503 "))
    })
    .await;

    let mut early = send(head).await;
    let mut silent = send(b"").await;
    let _next = TestServer::on_host(host.clone(), Limits::default(), |host| Admission::new(8, &host.metrics));
    silent.write_all(head).await.unwrap();
    for stream in [&mut early, &mut silent] {
        let mut interim = [0; 25];
        timeout(HANG, stream.read_exact(&mut interim)).await.unwrap().unwrap();
        assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    }

    host.tasks.blocking(|| drop(old_runtime)).await.unwrap();
    for mut stream in [early, silent] {
        stream.write_all(b"held").await.unwrap();
        let response = receive(stream).await;
        assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("held"), "{response}");
    }
}

#[tokio::test]
async fn client_names_a_server_without_tls() {
    let server = TestServer::start(8, Limits::default());
    let error = get(&server, trusting(&Authority::new(), "localhost")).await.unwrap_err();
    assert!(error.contains("does not speak TLS"), "{error}");
}

#[test]
fn certificate_that_peers_would_refuse_is_rejected_at_load() {
    let (ca, foreign) = (Authority::new(), Authority::new());
    let error = load(NodeFiles { ca_file: foreign.ca_file().into(), ..files(&ca) }).unwrap_err();
    assert!(error.contains("from an unknown CA"), "{error}");
    let user = ca.issue(&["alice.test"]);
    let error = load(NodeFiles { cert_file: user.cert, key_file: user.key, ..files(&ca) }).unwrap_err();
    assert!(error.contains(&format!("not valid for the host name {PEER_NAME}")), "{error}");
}

#[tokio::test]
async fn reload_replaces_the_certificate_only_with_a_valid_one() {
    let ca = Authority::new();
    let files = files(&ca);
    let tls = load(files.clone()).unwrap();
    let server = serve(&tls);
    let renewed = ca.issue(&[PEER_NAME, "renewed.test"]);
    std::fs::copy(&renewed.cert, &files.cert_file).unwrap();
    assert!(tls.reload().unwrap_err().to_string().contains("does not match"));
    assert!(get(&server, trusting(&ca, "localhost")).await.is_ok());
    std::fs::copy(&renewed.key, &files.key_file).unwrap();
    tls.reload().unwrap();
    assert!(get(&server, trusting(&ca, "renewed.test")).await.is_ok());
}
