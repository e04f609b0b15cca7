//! HTTP ports and clients of a process that has a certificate.

use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::host::{Host, chain};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_net::server::Limits;
use seawall_net::tls::{ClientOptions, NodeFiles, NodeTls, PEER_NAME, client_config};
use seawall_net::transport::Connector;
use seawall_testkit::node::files;
use seawall_testkit::tls::Authority;

use crate::{HANG, TestServer, host};

fn load(files: NodeFiles) -> Result<Arc<NodeTls>, String> {
    NodeTls::load(files, Arc::new(SystemClock::new())).map_err(|error| error.to_string())
}

fn serve(tls: &Arc<NodeTls>) -> TestServer {
    let mut node = Node::default();
    node.tls = Some(tls.clone());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..host() };
    TestServer::on_host(host, Limits::default(), |host| {
        seawall_net::admission::Admission::new(8, &host.metrics)
    })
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
